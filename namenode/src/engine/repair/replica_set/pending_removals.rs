//! Good replicas that wait to be removed, because their block is over-replicated or their node is draining.
//!
//! A block's locations say nothing about the content of its replicas, and a node may just have lost its replica with a
//! disk. So the excess replica could be the last good one, and its removal waits for the nodes with the remaining
//! replicas (the *keepers*), as many as the replication factor:
//!
//! 1. Each keeper verifies its replica against the block's hash, on a command issued after the wait began.
//! 2. Each keeper then sends a block report that confirms everything listed for it. This shows that no replica was lost
//!    while the others were verified.
//!
//! A keeper whose replica is corrupt or missing is removed instead, and the block is assessed again.
//!
//! A report covers a whole node ([`block_report`](crate::engine::cluster::block_report)) and serves all removals that
//! wait for it, so a million removals cost a few requests per node. The number of pending removals is bounded, also
//! for each keeper, and the others wait in the repair queue.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;
use doldam_runtime::planted::{Safeguard, is_off};

use super::deletions::Key;
use super::verifications;
use crate::engine::cluster::Uptime;

/// The maximum number of pending removals.
pub const PARTINGS_MAX: Limit = Limit::new("namenode.removals_pending", 65_536);
/// At most one in this many pending removals may rely on the same keeper, so that a slow one leaves room for others.
const KEEPER_SHARES: usize = 4;
/// A block whose removal has been pending this long is assessed again: it may have been deleted, or its other locations
/// may have changed.
const REASSESS_AFTER: Duration = Duration::from_mins(1);
/// The shortest pause before a failed verification is requested again.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);

/// A replica to remove, and the nodes that must first confirm their replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRemoval {
    /// The replica to remove.
    pub leaves: Key,
    /// The nodes with the replicas that must remain.
    pub keepers: Vec<NodeId>,
}

/// The replica removals that are waiting until the remaining replicas are verified and confirmed.
#[derive(Debug, Default)]
pub struct PendingRemovals {
    under_way: BTreeMap<BlockId, PendingEntry>,
    /// The pending removals, each indexed by the first node that has yet to confirm one of the remaining replicas.
    awaited: BTreeSet<(NodeId, Uptime, BlockId)>,
    look_at: BTreeSet<(Uptime, BlockId)>,
    /// The number of pending removals that rely on each keeper.
    relying: BTreeMap<NodeId, usize>,
    /// For each node, when its latest block report without missing replicas was requested.
    asked_at: BTreeMap<NodeId, Uptime>,
    /// The nodes from which a block report is needed, each with the start time of the newest removal that waits for
    /// that report.
    wanted: BTreeMap<NodeId, Uptime>,
    /// The nodes with a new block report, whose waiting removals have not been processed yet.
    newly_confirmed: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct PendingEntry {
    parting: PendingRemoval,
    began: Uptime,
    /// The keepers that have not verified their replicas yet.
    unverified: Vec<NodeId>,
    /// When the last keeper verified its replica. Only block reports requested since then count.
    since: Uptime,
    /// The node under which this removal is indexed in `awaited`, if it waits for a block report.
    awaits: Option<NodeId>,
    look_at: Uptime,
}

impl PendingRemovals {
    /// If the replica may be removed now, ends its wait and returns when that began. Otherwise records the removal as
    /// pending, if it is not already. Its block becomes [due](Self::due) when the result may have changed.
    pub fn may_leave(&mut self, now: Uptime, parting: PendingRemoval) -> Option<Uptime> {
        let (_, block, _) = parting.leaves;
        let (began, unverified, since) = match self.end(block) {
            Some(before) if before.parting == parting => {
                (before.began, before.unverified, before.since)
            }
            Some(_) | None if is_off(Safeguard::VerifyRemaining) => (now, Vec::new(), now),
            Some(_) | None => (now, parting.keepers.clone(), now),
        };
        let mut awaits = None;
        if unverified.is_empty() {
            awaits = first_unconfirmed(&parting.keepers, since, &self.asked_at);
            let Some(first) = awaits else { return Some(began) };
            for keeper in &parting.keepers {
                let wanted = self.wanted.entry(*keeper).or_default();
                *wanted = since.max(*wanted);
            }
            self.awaited.insert((first, since, block));
        }
        let look_at = now + REASSESS_AFTER;
        self.look_at.insert((look_at, block));
        for keeper in &parting.keepers {
            *self.relying.entry(*keeper).or_default() += 1;
        }
        let entry = PendingEntry { parting, began, unverified, since, awaits, look_at };
        self.under_way.insert(block, entry);
        None
    }

    /// Returns the keepers of `block` that still have to verify their replicas.
    pub fn unverified(&self, block: BlockId) -> &[NodeId] {
        self.under_way.get(&block).map_or(&[], |under_way| &under_way.unverified)
    }

    /// Records that a node verified its replica, on a command that was issued at `ordered_at`.
    pub fn verified(&mut self, now: Uptime, key: Key, ordered_at: Uptime) {
        let (node, block, generation) = key;
        let counts = |entry: &&mut PendingEntry| {
            entry.parting.leaves.2 == generation
                && entry.began <= ordered_at
                && entry.unverified.contains(&node)
        };
        let Some(entry) = self.under_way.get_mut(&block).filter(counts) else { return };
        entry.unverified.retain(|keeper| *keeper != node);
        if entry.unverified.is_empty() {
            self.look_at.remove(&(entry.look_at, block));
            (entry.since, entry.look_at) = (now, now);
            self.look_at.insert((now, block));
        }
    }

    /// Records that a keeper has refused or failed a verification, so that it is requested again soon. The pause grows
    /// with the time that the removal has waited.
    pub fn verification_failed(&mut self, now: Uptime, node: NodeId, block: BlockId) {
        let waits = |entry: &&mut PendingEntry| entry.unverified.contains(&node);
        let Some(entry) = self.under_way.get_mut(&block).filter(waits) else { return };
        let pause = (now.saturating_sub(entry.began) / 4).max(RETRY_AFTER_MIN);
        self.look_at.remove(&(entry.look_at, block));
        entry.look_at = entry.look_at.min(now + pause);
        self.look_at.insert((entry.look_at, block));
    }

    /// Cancels the removals that rely on a node that has registered again, because its disks may have been changed.
    /// Returns their blocks.
    pub fn forget_keeper(&mut self, node: NodeId) -> Vec<BlockId> {
        let relying = self.under_way.iter().filter(|(_, it)| it.parting.keepers.contains(&node));
        let blocks: Vec<BlockId> = relying.map(|(block, _)| *block).collect();
        for block in &blocks {
            self.forget(*block);
        }
        blocks
    }

    /// Records that a block report requested at `asked_at` confirmed all replicas then listed for the node.
    pub fn shown(&mut self, node: NodeId, asked_at: Uptime) {
        self.asked_at.insert(node, asked_at);
        if self.wanted.get(&node).is_some_and(|since| *since <= asked_at) {
            self.wanted.remove(&node);
        }
        self.newly_confirmed.insert(node);
    }

    /// Returns whether a pending removal needs a fresh block report from this node.
    pub fn awaits(&self, node: NodeId) -> bool {
        !self.under_way.is_empty() && self.wanted.contains_key(&node)
    }

    /// Returns the next block whose remaining replicas are all verified or all confirmed, or whose removal has been
    /// pending for long enough to be assessed again.
    pub fn due(&mut self, now: Uptime) -> Option<BlockId> {
        while let Some(node) = self.newly_confirmed.first().copied() {
            let asked_at = self.asked_at.get(&node).copied().unwrap_or_default();
            let shown = (node, Uptime::ZERO, BlockId(0))..=(node, asked_at, BlockId(u64::MAX));
            let Some(next) = self.awaited.range(shown).next().copied() else {
                self.newly_confirmed.remove(&node);
                continue;
            };
            self.awaited.remove(&next);
            let (_, since, block) = next;
            let Some(under_way) = self.under_way.get_mut(&block) else { continue };
            let keepers = &under_way.parting.keepers;
            under_way.awaits = first_unconfirmed(keepers, since, &self.asked_at);
            match under_way.awaits {
                Some(keeper) => _ = self.awaited.insert((keeper, since, block)),
                None => return Some(block),
            }
        }
        let (look_at, block) = self.look_at.first().copied().filter(|(at, _)| *at <= now)?;
        self.look_at.remove(&(look_at, block));
        let under_way = self.under_way.get_mut(&block)?;
        under_way.look_at = now + REASSESS_AFTER;
        self.look_at.insert((under_way.look_at, block));
        Some(block)
    }

    /// Returns whether new block reports may have confirmed some removals.
    pub fn has_news(&self) -> bool {
        !self.newly_confirmed.is_empty()
    }

    /// Returns the node whose replica of `block` is pending removal.
    pub fn leaves(&self, block: BlockId) -> Option<NodeId> {
        self.under_way.get(&block).map(|under_way| under_way.parting.leaves.0)
    }

    /// Cancels the pending removal for `block`, if any.
    pub fn forget(&mut self, block: BlockId) {
        self.end(block);
    }

    /// Cancels all pending removals, because the block reports that they rely on would become outdated. Returns whether
    /// there were any.
    pub fn clear(&mut self) -> bool {
        let had_any = !self.under_way.is_empty();
        let asked_at = std::mem::take(&mut self.asked_at);
        *self = Self { asked_at, ..Self::default() };
        had_any
    }

    /// Returns how many more removals may be pending.
    pub fn room(&self) -> usize {
        PARTINGS_MAX.get().saturating_sub(self.under_way.len())
    }

    /// Returns how many more removals may rely on `keeper`. Their verifications must fit in its queue, because one
    /// that does not fit is requested again only after `REASSESS_AFTER`.
    pub fn room_for(&self, keeper: NodeId) -> usize {
        let share =
            PARTINGS_MAX.get().div_ceil(KEEPER_SHARES).min(verifications::WAITING_MAX.get());
        let relying = self.relying.get(&keeper).copied().unwrap_or_default();
        share.saturating_sub(relying).min(self.room())
    }

    fn end(&mut self, block: BlockId) -> Option<PendingEntry> {
        let ended = self.under_way.remove(&block)?;
        if let Some(keeper) = ended.awaits {
            self.awaited.remove(&(keeper, ended.since, block));
        }
        self.look_at.remove(&(ended.look_at, block));
        for keeper in &ended.parting.keepers {
            if let btree_map::Entry::Occupied(mut relying) = self.relying.entry(*keeper) {
                *relying.get_mut() -= 1;
                if *relying.get() == 0 {
                    relying.remove();
                }
            }
        }
        Some(ended)
    }
}

/// Returns the first of `keepers` that has not confirmed its replicas in a block report requested at or after `since`.
fn first_unconfirmed(
    keepers: &[NodeId],
    since: Uptime,
    asked_at: &BTreeMap<NodeId, Uptime>,
) -> Option<NodeId> {
    let is_shown = |keeper: &&NodeId| asked_at.get(keeper).is_some_and(|at| *at >= since);
    keepers.iter().find(|keeper| !is_shown(keeper)).copied()
}

#[cfg(test)]
mod tests {
    use doldam_proto::id::Generation;

    use super::*;

    const BLOCK: BlockId = BlockId(7);
    const SINCE: Uptime = Duration::from_secs(10);

    fn parting(block: BlockId, keepers: &[u32]) -> PendingRemoval {
        let leaves = (NodeId(1), block, Generation(1));
        PendingRemoval { leaves, keepers: keepers.iter().copied().map(NodeId).collect() }
    }

    /// Returns whether the removal still waits after all its keepers have verified their replicas.
    fn waits(pending_removals: &mut PendingRemovals, now: Uptime, parting: PendingRemoval) -> bool {
        let (_, block, generation) = parting.leaves;
        if pending_removals.may_leave(now, parting.clone()).is_some() {
            return false;
        }
        for keeper in &parting.keepers {
            pending_removals.verified(now, (*keeper, block, generation), now);
        }
        pending_removals.may_leave(now, parting).is_none()
    }

    fn all_due(pending_removals: &mut PendingRemovals, now: Uptime) -> Vec<BlockId> {
        std::iter::from_fn(|| pending_removals.due(now)).collect()
    }

    #[test]
    fn a_removal_waits_for_a_fresh_block_report_from_every_retained_replica() {
        let just_before = SINCE.saturating_sub(Duration::from_nanos(1));
        let mut pending_removals = PendingRemovals::default();
        pending_removals.shown(NodeId(2), just_before);
        pending_removals.shown(NodeId(3), just_before);
        assert!(waits(&mut pending_removals, SINCE, parting(BLOCK, &[2, 3])));
        assert!(pending_removals.awaits(NodeId(2)) && pending_removals.awaits(NodeId(3)));
        assert!(!pending_removals.awaits(NodeId(1)), "it matters only who stays");
        pending_removals.shown(NodeId(2), SINCE);
        assert_eq!(all_due(&mut pending_removals, SINCE), []);
        assert!(!pending_removals.awaits(NodeId(2)) && pending_removals.awaits(NodeId(3)));
        pending_removals.shown(NodeId(3), just_before);
        assert_eq!(all_due(&mut pending_removals, SINCE), []);
        pending_removals.shown(NodeId(3), SINCE);
        assert_eq!(all_due(&mut pending_removals, SINCE), [BLOCK]);
        assert!(!waits(&mut pending_removals, SINCE * 2, parting(BLOCK, &[2, 3])));
    }

    #[test]
    fn a_pending_removal_restarts_if_the_removed_or_retained_replicas_change() {
        let other_leaves =
            PendingRemoval { leaves: (NodeId(4), BLOCK, Generation(1)), ..parting(BLOCK, &[2]) };
        let newer =
            PendingRemoval { leaves: (NodeId(1), BLOCK, Generation(2)), ..parting(BLOCK, &[2]) };
        for other in [parting(BLOCK, &[2, 3]), parting(BLOCK, &[3]), other_leaves, newer] {
            let mut pending_removals = PendingRemovals::default();
            assert!(waits(&mut pending_removals, SINCE, parting(BLOCK, &[2])));
            pending_removals.shown(NodeId(2), SINCE);
            pending_removals.shown(NodeId(3), SINCE);
            assert!(waits(&mut pending_removals, SINCE * 2, other.clone()), "{other:?}");
            assert_eq!(pending_removals.leaves(BLOCK), Some(other.leaves.0));
        }
    }

    #[test]
    fn one_block_report_serves_all_removals_that_wait_for_its_node() {
        let blocks: Vec<BlockId> = (0..1000).map(BlockId).collect();
        let mut pending_removals = PendingRemovals::default();
        for block in &blocks {
            assert!(waits(&mut pending_removals, SINCE, parting(*block, &[2, 3])));
        }
        assert_eq!(pending_removals.room(), PARTINGS_MAX.get() - 1000);
        pending_removals.shown(NodeId(3), SINCE);
        pending_removals.shown(NodeId(2), SINCE);
        assert_eq!(all_due(&mut pending_removals, SINCE), blocks);
    }

    #[test]
    fn a_long_pending_removal_is_reassessed_without_restarting() {
        let mut pending_removals = PendingRemovals::default();
        assert!(waits(&mut pending_removals, SINCE, parting(BLOCK, &[2])));
        let again = SINCE + REASSESS_AFTER;
        assert_eq!(pending_removals.due(again.saturating_sub(Duration::from_nanos(1))), None);
        assert_eq!(all_due(&mut pending_removals, again), [BLOCK]);
        assert!(waits(&mut pending_removals, again, parting(BLOCK, &[2])));
        pending_removals.shown(NodeId(2), SINCE);
        assert!(!waits(&mut pending_removals, again, parting(BLOCK, &[2])));
    }

    #[test]
    fn a_completed_or_cancelled_removal_leaks_no_state() {
        let (left, gone) = (BlockId(1), BlockId(2));
        let mut pending_removals = PendingRemovals::default();
        for block in [left, gone] {
            assert!(waits(&mut pending_removals, SINCE, parting(block, &[2])));
        }
        pending_removals.forget(gone);
        pending_removals.shown(NodeId(2), SINCE);
        assert_eq!(all_due(&mut pending_removals, SINCE), [left]);
        assert!(!waits(&mut pending_removals, SINCE, parting(left, &[2])));
        let PendingRemovals {
            under_way, awaited, look_at, relying, wanted, newly_confirmed, ..
        } = pending_removals;
        assert!(under_way.is_empty() && awaited.is_empty() && look_at.is_empty());
        assert!(relying.is_empty() && wanted.is_empty() && newly_confirmed.is_empty());
    }

    #[test]
    fn a_cleared_removal_needs_new_confirmations() {
        let mut pending_removals = PendingRemovals::default();
        assert!(waits(&mut pending_removals, SINCE, parting(BLOCK, &[2])));
        pending_removals.shown(NodeId(2), SINCE);
        assert!(pending_removals.clear());
        assert_eq!(all_due(&mut pending_removals, SINCE * 2), []);
        assert!(waits(&mut pending_removals, SINCE * 2, parting(BLOCK, &[2])));
    }
}
