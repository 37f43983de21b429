//! Handles quarantined replicas that are intact: they match their own checksum files, but perhaps not the namenode's
//! hash.
//!
//! A datanode checks its quarantined replicas again, and reports the hash of each intact one. If that is the block's
//! hash, the namenode has the replica verified once more, and it returns to service. Otherwise the replica is
//! *disputed*. One disputed replica is merely stale, and is replaced like a corrupt one. If all replicas of a block
//! report the same other hash, the metadata is the likely fault: the planner raises an alarm. Nothing is deleted then,
//! because a bad replica is removed only after enough good ones exist.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::digest::ChainingValue;
use doldam_proto::id::{BlockId, NodeId};

use crate::engine::namespace::view::Block;

/// The maximum number of tracked blocks whose intact replicas disagree with the metadata. The replicas of further
/// blocks are kept too, but not counted.
const DISPUTES_MAX: usize = 10_000;

/// The lengths and hashes that datanodes reported for intact replicas that disagree with the metadata.
#[derive(Debug, Default)]
pub(super) struct Disputes {
    reports: BTreeMap<BlockId, BTreeMap<NodeId, (u64, ChainingValue)>>,
    /// Blocks whose replicas all agree with each other and disagree with the metadata.
    unanimous: BTreeSet<BlockId>,
}

impl Disputes {
    /// Records the length and hash that a node reported for its replica.
    pub(super) fn note(&mut self, block: &Block, node: NodeId, content: (u64, ChainingValue)) {
        if self.reports.len() >= DISPUTES_MAX && !self.reports.contains_key(&block.id) {
            return;
        }
        let reports = self.reports.entry(block.id).or_default();
        reports.insert(node, content);
        let mut holders = block.good.iter().chain(&block.bad);
        if holders.all(|holder| reports.get(holder) == Some(&content)) {
            self.unanimous.insert(block.id);
        } else {
            self.unanimous.remove(&block.id);
        }
    }

    /// Forgets a block's conflicting hashes, because it is healthy or deleted, or a replica matches the metadata.
    pub(super) fn forget(&mut self, block: BlockId) {
        self.reports.remove(&block);
        self.unanimous.remove(&block);
    }

    /// Returns the blocks whose replicas all agree with each other and disagree with the metadata.
    pub(super) fn unanimous(&self) -> &BTreeSet<BlockId> {
        &self.unanimous
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::id::Generation;
    use doldam_proto::wire::order;

    use super::*;
    use crate::engine::cluster::block_report::Finding;
    use crate::engine::repair::test_world::{World, drops, proposals, replica};
    use crate::engine::repair::{Action, Event};

    const OTHER: ChainingValue = ChainingValue([0xee; 32]);

    fn verified(actions: &[Action]) -> Vec<u32> {
        let node = |action: &Action| match action {
            Action::Order(node, order) if matches!(order.kind, Some(order::Kind::Verify(_))) => {
                Some(node.0)
            }
            _ => None,
        };
        actions.iter().filter_map(node).collect()
    }

    /// Reports an intact quarantined replica, applies what the planner proposes, and returns its actions.
    fn report(world: &mut World, node: u32, block: BlockId, hash: ChainingValue) -> Vec<Action> {
        world.event(Event::Intact(NodeId(node), replica(block), hash));
        let actions = world.poll();
        for change in proposals(&actions) {
            world.carry_out(change);
        }
        actions
    }

    #[test]
    fn replicas_that_agree_against_the_metadata_raise_the_alarm_and_are_kept() {
        let mut world = World::new(&["/a", "/a", "/a"]);
        let block = world.file("/f", 3, &[1, 2, 3]);
        assert_eq!(verified(&report(&mut world, 1, block, OTHER)), [2, 3]);
        // A block report that was requested earlier lacks the quarantined replica.
        world.event(Event::Found(NodeId(1), Finding::Missing(block, Generation(1))));
        assert_eq!(proposals(&world.poll()), []);
        report(&mut world, 2, block, OTHER);
        assert!(world.planner.disputed_blocks().is_empty(), "node 3 may still be right");
        report(&mut world, 3, block, OTHER);
        assert_eq!(*world.planner.disputed_blocks(), [block].into());
        let actions = world.poll();
        assert_eq!((drops(&actions), proposals(&actions)), (vec![], vec![]));
        assert_eq!(world.block(block).bad.len(), 3);
    }

    #[test]
    fn replicas_that_differ_from_each_other_raise_no_alarm() {
        let mut world = World::new(&["/a", "/a"]);
        let block = world.file("/f", 2, &[1, 2]);
        report(&mut world, 1, block, OTHER);
        report(&mut world, 2, block, ChainingValue([0xdd; 32]));
        assert!(world.planner.disputed_blocks().is_empty());
    }

    #[test]
    fn a_quarantined_replica_with_the_right_hash_is_verified_and_counts_again() {
        let mut world = World::new(&["/a"]);
        let block = world.file("/f", 1, &[1]);
        let hash = world.block(block).chaining_value;
        assert_eq!(verified(&report(&mut world, 1, block, hash)), [1]);
        assert!(world.good(block).is_empty(), "it counts only once it is verified");
        world.store(block, 1);
        world.settle();
        assert_eq!(world.good(block), [1].into());
    }
}
