//! Replicas that are being added to their blocks' locations, and their nodes' recent reports about them.
//!
//! A node runs a command some time after it was issued, and its reports arrive later still. If a replica were added
//! while its deletion is in flight, the locations would list a missing replica, and a good one might be removed as
//! excess. So a replica may be pending addition or pending deletion, but never both:
//!
//! 1. No deletion is issued for a replica that is listed, or whose addition is in progress (`ReplicaSets::may_delete`).
//! 2. No addition is proposed while a deletion of that replica may still run (`ReplicaSets::add`,
//!    [`Deletions::is_under_way`](super::deletions::Deletions::is_under_way)).
//! 3. A block report may be older than an incremental report that arrived before it. So it adds no replica that its
//!    node recently *denied*, by deleting it or finding it corrupt.
//! 4. A replica that is denied during its addition is removed as soon as the addition is applied, and no decision
//!    relies on it meanwhile.
//!
//! The node's next block report finds anything that these rules skipped.
//!
//! None of this needs to be durable. After a namenode restart no command or change is in flight: a datanode discards
//! the deletions that it has not started when it registers, before its block report is requested. A deletion that has
//! started has already removed its replica from the node's list.

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::time::Duration;

use super::deletions::Key;
use crate::engine::cluster::Uptime;
use crate::engine::cluster::block_report::ANSWER_MAX;

/// The maximum age of a block report when it is processed.
const BLOCK_REPORT_AGE_MAX: Duration = ANSWER_MAX;

/// The replicas being added to their blocks' locations, and those that their nodes recently reported deleted or corrupt
/// (*denied*).
#[derive(Debug, Default)]
pub struct PendingAdditions {
    /// The replicas whose addition is in flight, and whether the node has since reported each deleted or corrupt.
    proposed: BTreeMap<Key, bool>,
    /// The replicas reported deleted or corrupt, each with the time until which an older block report may still list
    /// it.
    denied: BTreeMap<Key, Uptime>,
    /// The entries of `denied` in order of expiry, including those that were since renewed or cleared.
    denials: VecDeque<(Uptime, Key)>,
}

impl PendingAdditions {
    /// Starts the addition of a replica, or returns false if one is already in flight. It is in flight until it has
    /// [ended](Self::ended).
    pub fn start(&mut self, key: Key) -> bool {
        match self.proposed.entry(key) {
            btree_map::Entry::Vacant(entry) => {
                entry.insert(false);
                true
            }
            btree_map::Entry::Occupied(_) => false,
        }
    }

    /// Returns whether an addition of the replica is in flight.
    pub fn is_under_way(&self, key: &Key) -> bool {
        self.proposed.contains_key(key)
    }

    /// Returns the number of additions in flight.
    pub fn under_way(&self) -> usize {
        self.proposed.len()
    }

    /// Ends an addition that was applied or rejected. Returns whether the node reported the replica deleted or corrupt
    /// meanwhile.
    pub fn ended(&mut self, key: &Key) -> bool {
        self.proposed.remove(key).unwrap_or(false)
    }

    /// Records the node's report that it has the replica.
    pub fn told(&mut self, key: &Key) {
        self.denied.remove(key);
        if let Some(is_denied) = self.proposed.get_mut(key) {
            *is_denied = false;
        }
    }

    /// Records the node's report that the replica is deleted or corrupt.
    pub fn denied(&mut self, now: Uptime, key: Key) {
        let until = now + BLOCK_REPORT_AGE_MAX;
        self.denied.insert(key, until);
        self.denials.push_back((until, key));
        if let Some(is_denied) = self.proposed.get_mut(&key) {
            *is_denied = true;
        }
    }

    /// Returns whether the node reported the replica deleted or corrupt so recently that a block report listing it may
    /// be stale.
    pub fn is_denied(&self, now: Uptime, key: &Key) -> bool {
        self.denied.get(key).is_some_and(|until| *until > now)
    }

    /// Forgets reports of deleted or corrupt replicas once no older block report can still arrive.
    pub fn expire(&mut self, now: Uptime) {
        while let Some((until, key)) = self.denials.pop_front_if(|(until, _)| *until <= now) {
            if self.denied.get(&key) == Some(&until) {
                self.denied.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::id::{BlockId, Generation, NodeId};

    use super::*;

    const KEY: Key = (NodeId(1), BlockId(7), Generation(1));

    #[test]
    fn a_replica_has_at_most_one_pending_addition() {
        let mut pending_additions = PendingAdditions::default();
        assert!(
            pending_additions.start(KEY)
                && !pending_additions.start(KEY)
                && pending_additions.is_under_way(&KEY)
        );
        assert!(!pending_additions.ended(&KEY) && !pending_additions.is_under_way(&KEY));
        assert!(pending_additions.start(KEY));
    }

    #[test]
    fn the_latest_report_from_the_datanode_wins() {
        let mut pending_additions = PendingAdditions::default();
        pending_additions.start(KEY);
        pending_additions.denied(Duration::ZERO, KEY);
        pending_additions.told(&KEY);
        assert!(
            !pending_additions.is_denied(Duration::ZERO, &KEY) && !pending_additions.ended(&KEY)
        );
        pending_additions.start(KEY);
        pending_additions.denied(Duration::ZERO, KEY);
        assert!(pending_additions.is_denied(Duration::ZERO, &KEY) && pending_additions.ended(&KEY));
    }

    #[test]
    fn a_reported_loss_expires_after_the_maximum_block_report_age() {
        let mut pending_additions = PendingAdditions::default();
        pending_additions.denied(Duration::ZERO, KEY);
        pending_additions.denied(Duration::from_secs(1), KEY);
        pending_additions.expire(BLOCK_REPORT_AGE_MAX);
        assert!(pending_additions.is_denied(BLOCK_REPORT_AGE_MAX, &KEY), "it was denied again");
        let end = BLOCK_REPORT_AGE_MAX + Duration::from_secs(1);
        assert!(!pending_additions.is_denied(end, &KEY));
        pending_additions.expire(end);
        assert!(pending_additions.denied.is_empty() && pending_additions.denials.is_empty());
    }
}
