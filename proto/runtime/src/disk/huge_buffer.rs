//! A process-wide pool of aligned frame buffers in transparent huge pages.
//!
//! A direct transfer reaches the disk as one segment for each physically contiguous piece of its buffer. With ordinary
//! pages, a frame has up to 256 segments, which can halve the throughput of a virtual disk.
//!
//! The pool is one mapping that is never freed. A page of it becomes resident when it is first used, and recently
//! returned buffers are reused first, so the pool occupies only as much memory as was needed concurrently.

use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;

use doldam_proto::limits::FRAME_PAYLOAD_BYTES;
use memmap2::MmapMut;
use parking_lot::Mutex;

use super::direct::ALIGNMENT;

const HUGE_PAGE_BYTES: usize = 2 << 20;
const POOL_BYTES: usize = 40 << 20;

static FREE: LazyLock<Mutex<Vec<&'static mut [u8]>>> = LazyLock::new(|| Mutex::new(map_pool()));

/// An aligned buffer from the huge page pool. Its initial contents are arbitrary.
pub struct HugeBuffer(&'static mut [u8]);

impl HugeBuffer {
    /// The length of each buffer: a frame's payload, plus space for the header and for aligning the payload.
    pub const BYTES: usize = FRAME_PAYLOAD_BYTES + 2 * ALIGNMENT;

    /// Takes a buffer from the pool. Returns `None` if all buffers are in use.
    pub fn take() -> Option<Self> {
        FREE.lock().pop().map(Self)
    }

    /// Takes a buffer only if more than half of the pool is free. For callers that may hold the buffer for a long time.
    pub fn take_spare() -> Option<Self> {
        let mut free = FREE.lock();
        (free.len() > POOL_BYTES / Self::BYTES / 2).then(|| free.pop().map(Self))?
    }
}

impl Deref for HugeBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0
    }
}

impl DerefMut for HugeBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.0
    }
}

impl Drop for HugeBuffer {
    fn drop(&mut self) {
        FREE.lock().push(std::mem::take(&mut self.0));
    }
}

/// Maps the pool and returns its buffers in descending address order. The list is empty if the mapping fails.
fn map_pool() -> Vec<&'static mut [u8]> {
    let mapping = match MmapMut::map_anon(POOL_BYTES + HUGE_PAGE_BYTES) {
        Ok(mapping) => Box::leak(Box::new(mapping)),
        Err(cause) => {
            tracing::warn!(%cause, "cannot allocate buffers for direct I/O");
            return Vec::new();
        }
    };
    #[cfg(target_os = "linux")]
    if let Err(cause) = mapping.advise(memmap2::Advice::HugePage) {
        tracing::debug!(%cause, "transparent huge pages are unavailable");
    }
    let start = mapping.as_ptr().addr().wrapping_neg() % HUGE_PAGE_BYTES;
    mapping[start..start + POOL_BYTES].chunks_exact_mut(HugeBuffer::BYTES).rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::direct::is_aligned;

    #[test]
    fn the_pool_is_bounded_and_reuses_the_last_buffer_first() {
        let mut all: Vec<HugeBuffer> = std::iter::from_fn(HugeBuffer::take_spare).collect();
        assert_eq!(all.len(), (POOL_BYTES / HugeBuffer::BYTES).div_ceil(2));
        all.extend(std::iter::from_fn(HugeBuffer::take));
        assert_eq!(all.len(), POOL_BYTES / HugeBuffer::BYTES);
        assert!(all.iter().all(|buffer| is_aligned(buffer, 0)));
        let address = all.swap_remove(3).as_ptr();
        assert_eq!(HugeBuffer::take().unwrap().as_ptr(), address);
    }
}
