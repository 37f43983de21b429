//! Replicas on their way into the sets of their blocks, and what their nodes said of them lately.
//!
//! A node carries out an order some time after it was given, and what it says is heard some time later. If a replica
//! joined its set while the order to drop it is out, the set would list what is gone, and a good one elsewhere might be
//! trimmed for it. So at any moment a replica may be about to join its set or about to be dropped, never both:
//!
//! 1. No drop is ordered of a replica that is in its set, or for which a change that adds it is under way
//!    (`RepairPlanner::may_drop`).
//! 2. No change that adds a replica is proposed while a drop of it may still be carried out
//!    (`RepairPlanner::propose_add`, [`Deletions::is_under_way`](super::deletions::Deletions::is_under_way)).
//! 3. A list of what a node holds may be older than news that were heard before it. It adds no replica that its node
//!    *denied* lately, which is to say that it dropped it or found it bad.
//! 4. A replica that is denied while the change that adds it is under way leaves the set as soon as it is there, and
//!    nothing rests on it until it has.
//!
//! Whatever is passed over for one of these reasons is found again by the next comparison with its node.
//!
//! Nothing of this has to outlive the namenode. In a new run no order and no change is under way: a datanode forgets
//! the drops that it has not begun when it registers with that run, before it is asked what it holds. And a drop that
//! has begun took its replica out of the node's list first.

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
