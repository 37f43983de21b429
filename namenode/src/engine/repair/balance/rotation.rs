//! Lets the sources and targets of a large cluster take turns, so that a move does not examine all of them.

use std::time::Duration;

use doldam_proto::id::NodeId;
use doldam_runtime::limit::Limit;

use super::{Balance, Side};
use crate::engine::cluster::Uptime;

/// The delay before the balancer looks for movable blocks again, after a search that started no move.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A pass over more datanodes than this is repeated only after a [`pause`].
const PASS_NODES: Limit = Limit::new("namenode.balancer_pass", 64);
/// The maximum number of source nodes examined in one poll.
const SOURCES_PER_POLL: Limit = Limit::new("namenode.balancer_sources", 8);

/// Returns the time between two passes over this many datanodes. It keeps their cost per second constant.
fn pause(nodes: usize) -> Duration {
    LOOK_EVERY * (nodes / PASS_NODES.get()) as u32
}

/// How a target suits a block, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Never,
    /// The target is still deleting an older replica of the block.
    Deleting,
    /// The move must wait for the copy or rate limits.
    Later,
    Now,
}

/// The imbalance as last computed, less the moves that have started since.
#[derive(Debug)]
pub(super) struct Rotation {
    pub(super) balance: Balance,
    /// When the imbalance must be computed again.
    pub(super) until: Uptime,
    next_giver: usize,
    /// When the next pass over the sources may begin.
    pass_at: Uptime,
    next_taker: usize,
}

impl Rotation {
    pub(super) fn new(now: Uptime, balance: Balance, cluster_size: usize) -> Self {
        let until = now + pause(cluster_size);
        Self { balance, until, next_giver: 0, pass_at: now, next_taker: 0 }
    }

    /// Returns the positions of the next sources that are ready.
    pub(super) fn givers(&mut self, now: Uptime, is_ready: impl Fn(NodeId) -> bool) -> Vec<usize> {
        if now < self.pass_at {
            return Vec::new();
        }
        let all = &self.balance.givers;
        let ready = (self.next_giver..all.len()).filter(|at| is_ready(all[*at].node));
        let ready: Vec<usize> = ready.take(SOURCES_PER_POLL.get()).collect();
        self.next_giver =
            ready.get(SOURCES_PER_POLL.get() - 1).map_or(0, |last| (last + 1) % all.len());
        if self.next_giver == 0 {
            self.pass_at = now + pause(all.len());
        }
        ready
    }

    /// Returns the position of a target that fits now, or else the best fit that was found. All targets are examined
    /// only if few of them fit at all.
    pub(super) fn taker(&mut self, fit: impl Fn(Side) -> Fit) -> Result<usize, Fit> {
        let all = &self.balance.takers;
        let first = if all.len() > PASS_NODES.get() { self.next_taker } else { 0 };
        let mut best = Fit::Never;
        for (examined, at) in (first..all.len()).chain(0..first).enumerate() {
            if best == Fit::Later && examined >= PASS_NODES.get() {
                break;
            }
            self.next_taker = at;
            best = best.max(fit(all[at]));
            if best == Fit::Now {
                return Ok(at);
            }
        }
        Err(best)
    }
}
