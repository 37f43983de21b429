//! Decides whether one datanode of a pipeline is so slow that the write should continue without it.
//!
//! A datanode is compared with the others in the same pipeline, not with a fixed expected disk rate. Each datanode
//! periodically reports how many bytes it has received, how long it spent verifying and writing them, and how long it
//! was blocked forwarding them to the next datanode. Two such reports give the following for the interval between them:
//!
//! - A datanode's *potential* rate: its bytes, divided by the time it spent on them or by the time of its incoming
//!   link, whichever is longer. The link's time is the time that the upstream datanode was blocked, minus the time that
//!   this datanode spent forwarding and storing, since that work may also have blocked the upstream datanode.
//! - Whether a datanode *limits* the pipeline: it or its incoming link was busy for most of the interval. A slow
//!   datanode that is mostly idle, because the application writes little, does no harm.
//!
//! A datanode is removed if, over a whole period, it limits the pipeline and its potential rate is below a fraction of
//! the others' median. Both the fraction and the period are configurable.

use std::time::Duration;

use doldam_proto::id::NodeId;

/// The minimum number of bytes (one frame) that each datanode must receive in a period for the rates to be compared.
const BYTES_MIN: u64 = 1 << 20;

/// The thresholds at which a datanode counts as slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlowNodeLimits {
    /// How many times slower than the others' median a datanode must be; 0 disables the check.
    pub(crate) factor: u32,
    /// The minimum period over which the rates are measured.
    pub(crate) period: Duration,
}

/// A datanode's cumulative report for one stream: bytes received, and time spent storing and forwarding them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timing {
    pub(crate) node: NodeId,
    pub(crate) bytes: u64,
    pub(crate) store: Duration,
    pub(crate) forward: Duration,
}

/// A datanode that was found to be slow, with the measured rates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlowNode {
    pub(crate) node: NodeId,
    /// The datanode's rate in bytes per second. `others` is the median rate of the other datanodes.
    pub(crate) rate: u64,
    pub(crate) others: u64,
}

/// Detects a slow datanode from the timing reports of one pipeline.
#[derive(Debug)]
pub(crate) struct SlowNodeWatch {
    limits: SlowNodeLimits,
    /// The start of the current period, relative to the start of the stream, and the timings reported at that moment.
    start: Option<(Duration, Vec<Timing>)>,
}

/// The work that one datanode did in a period.
struct Work {
    node: NodeId,
    bytes: u64,
    /// The time that the datanode or its incoming link needed for `bytes`, whichever is longer.
    needed: Duration,
}

impl Work {
    fn rate(&self) -> u64 {
        let micros = self.needed.as_micros().max(1);
        u64::try_from(u128::from(self.bytes) * 1_000_000 / micros).unwrap_or(u64::MAX)
    }
}

impl SlowNodeWatch {
    pub(crate) fn new(limits: SlowNodeLimits) -> Self {
        Self { limits, start: None }
    }

    /// Processes the timings of all datanodes, in pipeline order, reported at `now` after the start of the stream.
    /// Returns the datanode to remove, if any.
    pub(crate) fn handle(&mut self, now: Duration, timings: &[Timing]) -> Option<SlowNode> {
        if self.limits.factor == 0 || timings.len() < 2 {
            return None;
        }
        let same = |before: &[Timing]| {
            before.iter().map(|timing| timing.node).eq(timings.iter().map(|timing| timing.node))
        };
        let Some((since, before)) = self.start.take_if(|(_, before)| same(before)) else {
            self.start = Some((now, timings.to_vec()));
            return None;
        };
        let elapsed = now.saturating_sub(since);
        let work = work(&before, timings);
        let few = work.iter().any(|work| work.bytes < BYTES_MIN);
        if elapsed < self.limits.period || few {
            self.start = Some((since, before));
            return None;
        }
        self.start = Some((now, timings.to_vec()));
        judge(&work, elapsed, self.limits.factor)
    }
}

fn work(before: &[Timing], after: &[Timing]) -> Vec<Work> {
    let mut held_up = Duration::ZERO;
    let mut work = Vec::with_capacity(after.len());
    for (before, after) in before.iter().zip(after) {
        let store = after.store.saturating_sub(before.store);
        let forward = after.forward.saturating_sub(before.forward);
        let link = held_up.saturating_sub(store + forward);
        work.push(Work {
            node: after.node,
            bytes: after.bytes.saturating_sub(before.bytes),
            needed: store.max(link),
        });
        held_up = forward;
    }
    work
}

/// Returns the slowest datanode if it limits the pipeline and is more than `factor` times slower than the others.
fn judge(work: &[Work], elapsed: Duration, factor: u32) -> Option<SlowNode> {
    let slowest = work.iter().min_by_key(|work| work.rate())?;
    if slowest.needed * 2 < elapsed {
        return None;
    }
    let mut others: Vec<u64> =
        work.iter().filter(|work| work.node != slowest.node).map(Work::rate).collect();
    others.sort_unstable();
    // With an even count, use the lower median.
    let median = *others.get(others.len().checked_sub(1)? / 2)?;
    let rate = slowest.rate();
    let slow = rate.saturating_mul(u64::from(factor)) < median;
    slow.then_some(SlowNode { node: slowest.node, rate, others: median })
}

#[cfg(test)]
mod tests;
