//! Chooses how each frame of a block reaches the disk: inline through the page cache, or as a bulk write.
//!
//! Bulk writes run on another thread and normally use direct I/O. They suit only long runs of large, aligned frames. A
//! small file, or a writer that flushes often, would wait for the disk on every frame. A switch from the page cache to
//! direct I/O also costs a sync. So bulk writes begin only after a run of large frames has gone through the page cache,
//! and any small or unaligned frame ends the run.

/// Minimum size of a frame that qualifies for bulk writes, unless the router's `threshold` is smaller.
pub(crate) const LARGE_FRAME_BYTES: u64 = 256 << 10;

/// How a frame is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// Written to the page cache, on the thread that received the frame.
    Inline,
    /// Written on a blocking thread, normally with direct I/O.
    Bulk,
}

/// Routes the frames of one block stream.
#[derive(Debug)]
pub(crate) struct WriteRouter {
    threshold: u64,
    /// Bytes of consecutive large frames so far.
    run: u64,
}

impl WriteRouter {
    /// Creates a router that switches to bulk writes after `threshold` consecutive bytes in large frames. The count
    /// starts at `earlier`.
    pub(crate) fn new(threshold: u64, earlier: u64) -> Self {
        Self { threshold, run: earlier }
    }

    /// The route of the next frame, which has `bytes` new bytes.
    pub(crate) fn route(&mut self, bytes: u64, is_aligned: bool) -> Route {
        if !is_aligned || bytes < LARGE_FRAME_BYTES.min(self.threshold) {
            self.run = 0;
            return Route::Inline;
        }
        let route = if self.run >= self.threshold { Route::Bulk } else { Route::Inline };
        self.run = self.run.saturating_add(bytes);
        route
    }
}

#[cfg(test)]
mod tests {
    use super::Route::{Bulk, Inline};
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_the_start_of_a_file_goes_through_the_cache() {
        let mut first = WriteRouter::new(2 * MIB, 0);
        assert_eq!([MIB; 4].map(|bytes| first.route(bytes, true)), [Inline, Inline, Bulk, Bulk]);
        assert_eq!(WriteRouter::new(2 * MIB, 128 * MIB).route(MIB, true), Bulk);
    }

    #[test]
    fn a_small_or_unaligned_frame_ends_the_run() {
        for (bytes, is_aligned) in [(64 << 10, true), (MIB, false)] {
            let mut router = WriteRouter::new(2 * MIB, u64::MAX);
            assert_eq!(router.route(bytes, is_aligned), Inline);
            assert_eq!([MIB; 3].map(|bytes| router.route(bytes, true)), [Inline, Inline, Bulk]);
        }
    }

    #[test]
    fn a_threshold_of_zero_sends_every_aligned_frame_to_the_disk() {
        let mut router = WriteRouter::new(0, 0);
        assert_eq!([true, false, true].map(|is| router.route(4096, is)), [Bulk, Inline, Bulk]);
    }
}
