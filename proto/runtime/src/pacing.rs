//! Decides how many writers share one sync.
//!
//! Group commit alone makes tiny batches on a fast disk, and each batch costs a sync and several thread wake-ups. So a
//! batch *lingers* until it has a target size, or until a time limit. A batch that reaches the limit shows how many
//! writers are active, and half of them become the target: the other half keep the processors busy during the sync.
//! With fewer than four writers, the target is one.

/// The largest target. Larger batches save little more.
const TARGET_MAX: usize = 16;
/// The number of writes after which one batch tests for more writers, if any writes have overlapped.
const PROBE_AFTER: usize = 256;

/// The target size of the batches of one log.
#[derive(Debug, Clone, Default)]
pub struct Pacer {
    half_of_writers: usize,
    writes: usize,
    has_overlap: bool,
}

impl Pacer {
    /// Returns the number of writes that the next batch waits for.
    pub fn target(&self) -> usize {
        if self.is_probing() { 2 * TARGET_MAX } else { self.half_of_writers.max(1) }
    }

    /// Records that a batch starts with `count` writes. `overlaps` says that the previous one is not finished.
    pub fn note_batch(&mut self, count: usize, overlaps: bool) {
        if self.is_probing() {
            *self = Self { half_of_writers: (count / 2).min(TARGET_MAX), ..Self::default() };
            return;
        }
        if count < self.target() {
            // Halve it, so that one pause of the writers does not discard what is known.
            self.half_of_writers = count.max(self.half_of_writers / 2);
        }
        self.writes = self.writes.saturating_add(count);
        self.has_overlap |= overlaps || count > 1;
    }

    fn is_probing(&self) -> bool {
        self.has_overlap && self.writes >= PROBE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 10,000 writes of `writers` who each wait for their last write. Returns the number of batches, and how many
    /// of them reached the time limit.
    fn run(pacer: &mut Pacer, writers: usize) -> (usize, usize) {
        let mut writes = 0;
        let mut batches = 0;
        let mut late = 0;
        while writes < 10_000 {
            let count = pacer.target().min(writers);
            late += usize::from(count < pacer.target());
            pacer.note_batch(count, writers > 1);
            (writes, batches) = (writes + count, batches + 1);
        }
        (batches, late)
    }

    #[test]
    fn many_writers_share_syncs_and_a_lone_one_does_not_wait() {
        let mut pacer = Pacer::default();
        assert_eq!(run(&mut pacer, 1), (10_000, 0));
        assert!(run(&mut pacer, 2).1 < 50);
        let (batches, late) = run(&mut pacer, 16);
        assert!(batches < 1_500 && late < 50, "{batches} batches, {late} late");
        assert_eq!(run(&mut pacer, 100).1, 0);
        assert!(run(&mut pacer, 1).1 <= 5);
    }
}
