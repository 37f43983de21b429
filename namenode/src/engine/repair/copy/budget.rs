//! Limits the concurrent copies per datanode, so that re-replication does not starve clients.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::NodeId;

/// The limits on a datanode's concurrent repair copies. They apply separately to sending and receiving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetLimits {
    /// The maximum number of concurrent copies in each direction.
    pub copies_max: usize,
    /// The maximum bytes in flight in each direction. A single copy may exceed this.
    pub bytes_max: u64,
}

/// A limited resource that a block in the repair queue may have to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// The node's budget for outgoing copies.
    Sends(NodeId),
    /// The node's budget for incoming copies.
    Receives(NodeId),
    /// The node's capacity for pending replica deletions, and for pending removals that rely on its replicas.
    Deletions(NodeId),
    /// The cluster-wide rate limit of copies.
    RateLimiter,
}

/// Tracks each datanode's incoming and outgoing copies against the limits.
#[derive(Debug)]
pub struct Budget {
    limits: BudgetLimits,
    outgoing: BTreeMap<NodeId, Use>,
    incoming: BTreeMap<NodeId, Use>,
    freed: BTreeSet<Resource>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Use {
    copies: usize,
    bytes: u64,
}

impl Budget {
    /// Creates a budget with no copies in progress.
    pub fn new(limits: BudgetLimits) -> Self {
        Self {
            limits,
            outgoing: BTreeMap::new(),
            incoming: BTreeMap::new(),
            freed: BTreeSet::new(),
        }
    }

    /// Whether `node` may be the source of another copy of `bytes`.
    pub fn may_send(&self, node: NodeId, bytes: u64) -> bool {
        self.has_room(&self.outgoing, node, bytes)
    }

    /// Whether `node` may be the target of another copy of `bytes`.
    pub fn may_receive(&self, node: NodeId, bytes: u64) -> bool {
        self.has_room(&self.incoming, node, bytes)
    }

    /// Returns the number of copies that `node` is sending.
    pub fn sending(&self, node: NodeId) -> usize {
        self.outgoing.get(&node).map_or(0, |used| used.copies)
    }

    /// Returns how many more copies the resource `hand` allows, assuming that they are small. For resources that this
    /// budget does not track, returns `copies_max`.
    pub fn room(&self, hand: Resource) -> usize {
        let used = match hand {
            Resource::Sends(node) => self.outgoing.get(&node),
            Resource::Receives(node) => self.incoming.get(&node),
            Resource::Deletions(_) | Resource::RateLimiter => return self.limits.copies_max,
        };
        match used {
            None => self.limits.copies_max,
            Some(used) if used.bytes >= self.limits.bytes_max => 0,
            Some(used) => self.limits.copies_max.saturating_sub(used.copies),
        }
    }

    /// Charges a new copy to the budgets of its source and target.
    pub fn take(&mut self, source: NodeId, target: NodeId, bytes: u64) {
        self.take_all(&[source], target, bytes);
    }

    /// Charges work for which `target` reads `bytes` from each of `sources`.
    pub fn take_all(&mut self, sources: &[NodeId], target: NodeId, bytes: u64) {
        let take = |used: &mut Use| {
            used.copies += 1;
            used.bytes = used.bytes.saturating_add(bytes);
        };
        for node in sources {
            take(self.outgoing.entry(*node).or_default());
        }
        take(self.incoming.entry(target).or_default());
    }

    /// Releases the budget of a copy that has ended, successfully or not.
    pub fn give_back(&mut self, source: NodeId, target: NodeId, bytes: u64) {
        self.give_back_all(&[source], target, bytes);
    }

    /// Releases the budget that [`take_all`](Self::take_all) has charged.
    pub fn give_back_all(&mut self, sources: &[NodeId], target: NodeId, bytes: u64) {
        let give_back = |uses: &mut BTreeMap<NodeId, Use>, node| {
            let Some(used) = uses.get_mut(&node) else { return };
            used.copies = used.copies.saturating_sub(1);
            used.bytes = used.bytes.saturating_sub(bytes);
            if used.copies == 0 {
                uses.remove(&node);
            }
        };
        for node in sources {
            give_back(&mut self.outgoing, *node);
            self.freed.insert(Resource::Sends(*node));
        }
        give_back(&mut self.incoming, target);
        self.freed.insert(Resource::Receives(target));
    }

    /// Returns the resources of the copies that have ended since the last call.
    pub fn take_freed(&mut self) -> BTreeSet<Resource> {
        std::mem::take(&mut self.freed)
    }

    fn has_room(&self, uses: &BTreeMap<NodeId, Use>, node: NodeId, bytes: u64) -> bool {
        let used = uses.get(&node).copied().unwrap_or_default();
        used.copies == 0
            || (used.copies < self.limits.copies_max
                && used.bytes.saturating_add(bytes) <= self.limits.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: BudgetLimits = BudgetLimits { copies_max: 2, bytes_max: 100 };
    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    #[test]
    fn copy_and_byte_limits_apply_separately_to_sending_and_receiving() {
        let mut budget = Budget::new(LIMITS);
        budget.take(A, B, 60);
        assert!(budget.may_send(A, 40) && !budget.may_send(A, 41));
        assert!(budget.may_receive(B, 40) && !budget.may_receive(B, 41));
        assert!(budget.may_send(B, 1000) && budget.may_receive(A, 1000), "nothing under way");
        budget.take(A, B, 1);
        assert!(!budget.may_send(A, 1) && !budget.may_receive(B, 1));
        assert_eq!(budget.sending(A), 2);
        assert_eq!((budget.room(Resource::Sends(A)), budget.room(Resource::Receives(A))), (0, 2));
    }

    #[test]
    fn released_budget_is_available_again() {
        let mut budget = Budget::new(LIMITS);
        budget.take(A, B, 1000);
        assert!(!budget.may_send(A, 0), "larger than the limit, but alone");
        budget.give_back(A, B, 1000);
        assert!(budget.may_send(A, 1000));
        budget.give_back(A, B, 1000);
        assert_eq!(budget.sending(A), 0);
    }
}
