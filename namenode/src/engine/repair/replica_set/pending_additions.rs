//! Replicas that are being added to their blocks' locations, and what their nodes recently reported about them.
//!
//! A node runs a command some time after it was issued, and its reports arrive later still. If a replica were added
//! while its deletion is in flight, the locations would list a missing replica, and a good one might be removed as
//! excess. So a replica may be pending addition or pending deletion, but never both:
//!
//! 1. No deletion is issued for a replica that is listed, or whose addition is in progress
//!    (`RepairPlanner::may_drop`).
//! 2. No addition is proposed while a deletion of that replica may still run
//!    (`RepairPlanner::propose_add`, [`Deletions::is_under_way`](super::deletions::Deletions::is_under_way)).
//! 3. A block report may be older than an incremental report that arrived before it. So it adds no replica that its
//!    node recently *denied*, by deleting it or finding it corrupt.
//! 4. A replica that is denied during its addition is removed as soon as the addition is applied, and no decision
//!    relies on it meanwhile.
//!
//! The next comparison with the node finds anything that these rules skipped.
//!
//! None of this needs to be durable. After a namenode restart no command or change is in flight: a datanode discards
//! the deletions that it has not started when it registers, before its block report is requested. A deletion that has
//! started has already removed its replica from the node's list.

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::time::Duration;

use super::deletions::Key;
use crate::engine::cluster::Uptime;
use crate::engine::cluster::block_report::ANSWER_MAX;

/// A list is not older than this when it is looked at.
const LISTED_WITHIN: Duration = ANSWER_MAX;

/// See the module.
#[derive(Debug, Default)]
pub struct PendingAdditions {
    /// Replicas for which a change that adds them is under way, and whether they were denied since.
    proposed: BTreeMap<Key, bool>,
    /// Replicas that were denied, and until when a list may not know it.
    denied: BTreeMap<Key, Uptime>,
    /// The same in the order of time, with those that were denied again or are there again.
    denials: VecDeque<(Uptime, Key)>,
}

impl PendingAdditions {
    /// Whether a change that adds the replica may be proposed; if so it is under way until it has [ended](Self::ended).
    pub fn start(&mut self, key: Key) -> bool {
        match self.proposed.entry(key) {
            btree_map::Entry::Vacant(entry) => {
                entry.insert(false);
                true
            }
            btree_map::Entry::Occupied(_) => false,
        }
    }

    /// Whether a change that adds the replica is under way.
    pub fn is_under_way(&self, key: &Key) -> bool {
        self.proposed.contains_key(key)
    }

    /// The change was applied or refused. Whether the replica was denied meanwhile.
    pub fn ended(&mut self, key: &Key) -> bool {
        self.proposed.remove(key).unwrap_or(false)
    }

    /// The node says that it has the replica.
    pub fn told(&mut self, key: &Key) {
        self.denied.remove(key);
        if let Some(is_denied) = self.proposed.get_mut(key) {
            *is_denied = false;
        }
    }

    /// The node says that it no longer has the replica, or that it is bad.
    pub fn denied(&mut self, now: Uptime, key: Key) {
        let until = now + LISTED_WITHIN;
        self.denied.insert(key, until);
        self.denials.push_back((until, key));
        if let Some(is_denied) = self.proposed.get_mut(&key) {
            *is_denied = true;
        }
    }

    /// Whether a list that shows the replica may be older than the word of its node that it is not there.
    pub fn is_denied(&self, now: Uptime, key: &Key) -> bool {
        self.denied.get(key).is_some_and(|until| *until > now)
    }

    /// Forgets denials that every list knows by now.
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
    fn a_replica_joins_once_at_a_time_and_again_when_that_has_ended() {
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
    fn the_last_word_of_its_node_counts() {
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
    fn a_denial_counts_until_every_list_knows_it_and_leaves_nothing_behind() {
        let mut pending_additions = PendingAdditions::default();
        pending_additions.denied(Duration::ZERO, KEY);
        pending_additions.denied(Duration::from_secs(1), KEY);
        pending_additions.expire(LISTED_WITHIN);
        assert!(pending_additions.is_denied(LISTED_WITHIN, &KEY), "it was denied again");
        let end = LISTED_WITHIN + Duration::from_secs(1);
        assert!(!pending_additions.is_denied(end, &KEY));
        pending_additions.expire(end);
        assert!(pending_additions.denied.is_empty() && pending_additions.denials.is_empty());
    }
}
