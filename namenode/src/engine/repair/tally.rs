//! Sums of the health of blocks, for reports.

use std::collections::BTreeMap;

use super::assess::Health;

/// The number of blocks in each unhealthy condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Blocks with fewer live good replicas than their replication factor.
    pub under_replicated: u64,
    /// Blocks without any live good replica.
    pub missing: u64,
    /// The same for the blocks that only history keeps. They are in no other sum.
    pub missing_past: u64,
    /// Blocks with a corrupt replica.
    pub corrupt: u64,
    /// Stripes with a member that has no live replica.
    pub degraded_stripes: u64,
    /// Stripes with too many members on one datanode, host or rack.
    pub misplaced_stripes: u64,
}

/// The sums over a set of blocks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tally {
    /// The number of blocks in each unhealthy condition.
    pub counts: Counts,
    /// The number of under-replicated blocks for each count of live good replicas.
    pub at_risk: BTreeMap<usize, u64>,
    /// The number of blocks that need a copy.
    pub todo_blocks: u64,
    /// The total bytes of the copies that the blocks need.
    pub todo_bytes: u64,
}

impl Counts {
    /// Returns the sums of both counts.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            under_replicated: self.under_replicated + other.under_replicated,
            missing: self.missing + other.missing,
            missing_past: self.missing_past + other.missing_past,
            corrupt: self.corrupt + other.corrupt,
            degraded_stripes: self.degraded_stripes + other.degraded_stripes,
            misplaced_stripes: self.misplaced_stripes + other.misplaced_stripes,
        }
    }
}

impl Tally {
    /// Adds a block.
    pub fn add(&mut self, health: Health) {
        self.change(health, u64::saturating_add);
    }

    /// Removes a block. No sum falls below zero, even if the block was added with another health.
    pub fn remove(&mut self, health: Health) {
        self.change(health, u64::saturating_sub);
    }

    fn change(&mut self, health: Health, apply: fn(u64, u64) -> u64) {
        if health.is_past && health.is_missing() {
            self.counts.missing_past = apply(self.counts.missing_past, 1);
            return;
        }
        for (sum, amount) in [
            (&mut self.counts.under_replicated, health.is_under_replicated().into()),
            (&mut self.counts.missing, health.is_missing().into()),
            (&mut self.counts.corrupt, health.is_corrupt().into()),
            (&mut self.counts.degraded_stripes, health.counts_stripe.into()),
            (&mut self.counts.misplaced_stripes, health.counts_misplaced.into()),
            (&mut self.todo_blocks, (health.todo_bytes > 0).into()),
            (&mut self.todo_bytes, health.todo_bytes),
        ] {
            *sum = apply(*sum, amount);
        }
        if health.is_under_replicated() {
            let blocks = self.at_risk.entry(health.live).or_default();
            *blocks = apply(*blocks, 1);
            if *blocks == 0 {
                self.at_risk.remove(&health.live);
            }
        }
    }
}
