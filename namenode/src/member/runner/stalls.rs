//! Lets a leader that is silent for a moment keep its role. A leader whose process has ended is replaced as usual.
//!
//! This only delays elections. Reads and changes still need a quorum, and no lease depends on the time.

use std::time::Duration;

use doldam_runtime::clock::Uptime;

use super::Runner;
use crate::engine::leader_choice::{STALL_ALLOWANCE_MAX, stall_allowance};
use crate::engine::membership::has_quorum;

pub(super) struct Stalls {
    /// The setting `stall_allowance`; `None` if it follows the number of datanodes.
    fixed: Option<Duration>,
    /// The allowance that this member announces while it leads, and otherwise zero.
    pub(super) allowance: Duration,
}

impl Stalls {
    pub(super) const fn new(fixed: Option<Duration>) -> Self {
        Self { fixed, allowance: Duration::ZERO }
    }
}

impl Runner {
    pub(super) fn update_stall_allowance(&mut self) {
        let datanodes = self.datanodes().filter(|_| self.consensus.is_leader());
        let allowance = |count| self.stalls.fixed.unwrap_or_else(|| stall_allowance(count));
        self.stalls.allowance = datanodes.map_or(Duration::ZERO, allowance);
    }

    /// Whether the leader and this member, or the leader and its quorum, were in contact within the allowance.
    pub(super) fn is_within_stall_allowance(&self) -> bool {
        let is_within = |at: Option<Uptime>, allowance| {
            at.is_some_and(|at| self.now.saturating_sub(at) < allowance)
        };
        if self.consensus.is_leader() {
            let Stalls { allowance, .. } = self.stalls;
            let responded_at = |id| self.peers.get(id).and_then(|peer| peer.responded_at);
            let is_in_contact = |id| id == self.id || is_within(responded_at(id), allowance);
            return !allowance.is_zero() && has_quorum(self.consensus.membership(), is_in_contact);
        }
        self.consensus.leader().and_then(|id| self.peers.get(id)).is_some_and(|leader| {
            let allowance = Duration::from_millis(leader.status.stall_allowance_ms);
            is_within(leader.led_at(), allowance.min(STALL_ALLOWANCE_MAX))
        })
    }
}
