//! Lists the blocks of several datanodes in order of their ids, in bounded steps and memory.
//!
//! Blocks with close ids share pages of the store. In the order of a datanode's own list, which is by bucket, each
//! block would cost three page reads to assess, and more to repair. So a [`Listing`] visits all buckets to collect a
//! *window* of the lowest remaining ids, returns those, and then collects the next window.

use std::collections::BTreeSet;
use std::ops::Bound;

use doldam_proto::fingerprint::bucket_of;
use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;

use crate::engine::records::{BREAK, CONTINUE, replicas};
use crate::engine::tables::{StoreError, Tables};

/// The number of ids in a window. Up to twice as many are kept while it is collected.
const WINDOW_BLOCKS: Limit =
    Limit::new("namenode.survey_window", if cfg!(test) { 50 } else { 250_000 });
/// The number of entries that one step reads.
const STEP_ENTRIES: Limit = Limit::new("namenode.survey_step", 4096).at_least(4 * SEEK_ENTRIES);
/// A seek counts as this many entries.
const SEEK_ENTRIES: usize = 8;

/// A place in the list of a datanode.
#[derive(Debug, Clone, Copy)]
struct Position {
    node: NodeId,
    bucket: u32,
    after: BlockId,
}

/// One window of ids.
#[derive(Debug)]
pub(super) struct Listing {
    /// The window starts after this id.
    after: BlockId,
    /// Its last id, if later ones were left for the next window.
    end: Option<BlockId>,
    /// Where collecting continues; `None` once `blocks` is complete and sorted.
    position: Option<Position>,
    blocks: Vec<BlockId>,
    taken: usize,
}

impl Listing {
    /// Starts after the id `after`. All calls must pass the same `nodes`.
    pub(super) fn new(nodes: &BTreeSet<NodeId>, after: BlockId) -> Self {
        let position = nodes.first().map(|node| Position { node: *node, bucket: 0, after });
        Self { after, end: None, position, blocks: Vec::new(), taken: 0 }
    }

    /// Returns whether all blocks were taken.
    pub(super) fn is_done(&self) -> bool {
        self.position.is_none() && self.end.is_none() && self.taken == self.blocks.len()
    }

    /// Returns up to `count` of the next blocks, as far as they are known.
    pub(super) fn peek(&self, count: usize) -> &[BlockId] {
        let rest = &self.blocks[self.taken..];
        if self.position.is_some() { &[] } else { &rest[..count.min(rest.len())] }
    }

    /// Takes up to `count` blocks. There are none until the window is complete.
    pub(super) fn take(
        &mut self,
        nodes: &BTreeSet<NodeId>,
        count: usize,
        tables: &dyn Tables,
    ) -> Result<Vec<BlockId>, StoreError> {
        let mut budget = STEP_ENTRIES.get();
        while let Some(from) = self.position.filter(|_| budget > 0) {
            budget = budget.saturating_sub(SEEK_ENTRIES);
            let next = nodes.range((Bound::Excluded(from.node), Bound::Unbounded)).next();
            let next = next.map(|node| Position { node: *node, bucket: 0, after: self.after });
            self.position = self.collect(from, &mut budget, tables)?.or(next);
            if self.position.is_none() {
                self.trim();
            }
        }
        let blocks = self.peek(count).to_vec();
        self.taken += blocks.len();
        if let Some(end) = self.end.filter(|end| blocks.last() == Some(end)) {
            *self = Self::new(nodes, end);
        }
        Ok(blocks)
    }

    /// Collects consecutive entries of the window. Returns where to continue, or `None` at the datanode's end.
    fn collect(
        &mut self,
        from: Position,
        budget: &mut usize,
        tables: &dyn Tables,
    ) -> Result<Option<Position>, StoreError> {
        let node = from.node;
        let mut next = None;
        replicas::scan_from(tables, node, from.bucket, from.after, &mut |block| {
            let bucket = bucket_of(block);
            next = if block <= self.after {
                Some(Position { node, bucket, after: self.after })
            } else if self.end.is_some_and(|end| block > end) {
                Some(Position { node, bucket: bucket + 1, after: self.after })
            } else {
                self.blocks.push(block);
                if self.blocks.len() >= 2 * WINDOW_BLOCKS.get() {
                    self.trim();
                }
                *budget = budget.saturating_sub(1);
                (*budget == 0).then_some(Position { node, bucket, after: block })
            };
            if next.is_some() { BREAK } else { CONTINUE }
        })?;
        Ok(next)
    }

    fn trim(&mut self) {
        self.blocks.sort_unstable();
        self.blocks.dedup();
        if self.blocks.len() > WINDOW_BLOCKS.get() {
            self.blocks.truncate(WINDOW_BLOCKS.get());
            self.end = self.blocks.last().copied();
        }
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::fingerprint::ReplicaId;
    use doldam_proto::id::Generation;

    use super::*;
    use crate::engine::placement::SeededRng;
    use crate::engine::tables::{MemoryTables, WriteSet};

    #[test]
    fn each_block_of_the_datanodes_is_listed_once_and_in_order() {
        let mut rng = SeededRng::new(1);
        let nodes = BTreeSet::from([1, 2, 4, 9].map(NodeId));
        for (count, id_max, after) in
            [(0, 9, 0), (900, 50, 0), (900, 51, 0), (2000, 3000, 1500), (1500, 1 << 60, 0)]
        {
            let mut tables = MemoryTables::new();
            let mut set = WriteSet::new(&tables);
            let mut expected = BTreeSet::new();
            for _ in 0..count {
                let node = NodeId(1 + rng.below(5) as u32);
                let block = BlockId(1 + rng.below(id_max));
                replicas::put(
                    &mut set,
                    node,
                    &ReplicaId { block, generation: Generation(1), length: 1 },
                );
                expected.extend((nodes.contains(&node) && block.0 > after).then_some(block));
            }
            let changes = set.into_changes();
            tables.apply_changes(changes);
            let mut listing = Listing::new(&nodes, BlockId(after));
            let mut batches = Vec::new();
            while !listing.is_done() {
                batches.push(listing.take(&nodes, 7, &tables).unwrap());
                assert!(listing.blocks.len() < 2 * WINDOW_BLOCKS.get());
            }
            assert_eq!(batches.concat(), expected.into_iter().collect::<Vec<_>>());
            assert!(count < 1000 || batches[0].is_empty(), "a step is bounded");
        }
    }
}
