//! Remembers long uncached reads, so that only data that is read repeatedly enters the page cache.
//!
//! A scan reads most data once. Caching it costs more CPU time than sending it, and evicts hot data. So the first long
//! read of a range bypasses the cache, and the second one fills it.

use std::collections::VecDeque;

use doldam_proto::id::BlockId;
use doldam_runtime::limit::Limit;

/// Most reads that are remembered. With blocks of the default size, they cover 512 GiB.
const READS_MAX: Limit = Limit::new("datanode.read_history", 4096);

/// Long reads that bypassed the cache, oldest first. A read is identified by its block and its end.
#[derive(Debug, Default)]
pub(crate) struct ReadHistory(VecDeque<(BlockId, u64)>);

impl ReadHistory {
    /// Records a long uncached read. Returns true if it repeats an earlier read, and so should fill the page cache.
    ///
    /// The earlier read is then forgotten. If the range is later found uncached again, the kernel has evicted it as
    /// unused, so it counts as a first read.
    pub(crate) fn admits(&mut self, block: BlockId, end: u64) -> bool {
        if let Some(index) = self.0.iter().rposition(|read| *read == (block, end)) {
            self.0.remove(index);
            return true;
        }
        if self.0.len() >= READS_MAX.get() {
            self.0.pop_front();
        }
        self.0.push_back((block, end));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_repetition_is_admitted() {
        let mut history = ReadHistory::default();
        let reads = [(1, 100), (1, 200), (2, 100), (1, 100), (1, 100)];
        let admitted = reads.map(|(block, end)| history.admits(BlockId(block), end));
        assert_eq!(admitted, [false, false, false, true, false]);
        for block in 10..10 + READS_MAX.get() as u64 {
            history.admits(BlockId(block), 100);
        }
        assert!(!history.admits(BlockId(1), 100));
    }
}
