//! Tracks the latency and failures that this client has observed for each datanode, and orders replicas for reading.
//!
//! A datanode's *cost* is its expected time to deliver the first byte and one more MiB. Its *class* compares that cost
//! with the best among the block's replicas: 0 for up to twice the best, then one more for each doubling. Datanodes of
//! the same class keep the namenode's random order. Otherwise, all readers would overload the one datanode that was
//! once the fastest.
//!
//! A datanode that was slow gets another chance: its cost above the best halves for every [`HALF_LIFE`] in which
//! nothing was read from it. A datanode that failed or became unresponsive is *penalized*: it is tried last, for a
//! period that doubles with each consecutive failure. A datanode that does not even respond to a writer's probe also
//! gets no new blocks for that period.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::NodeId;
use doldam_proto::node::{Locality, NodeAddress, NodeState};
use doldam_runtime::clock::Uptime;

/// The maximum number of datanodes tracked. Beyond it, the least recently observed one is evicted.
const NODES_MAX: usize = 1024;
/// The time after which half of a datanode's measured slowness, compared with the fastest datanode, is forgotten.
const HALF_LIFE: Duration = Duration::from_secs(15);
/// The initial and the maximum period for which a failed datanode is tried last.
const HOLD_MIN: Duration = Duration::from_secs(10);
const HOLD_MAX: Duration = Duration::from_secs(80);
/// Differences in expected read time up to this value do not affect the order of datanodes.
const SLACK_MICROS: u64 = 1_000;
/// A new sample has a weight of one over this value in the moving average.
const SAMPLE_SHARE: u64 = 4;
/// The minimum size of a piece (frame of data) for it to count as a throughput sample.
const PIECE_BYTES_MIN: u64 = 256 << 10;

/// The observed performance of all datanodes.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    nodes: BTreeMap<NodeId, NodeStats>,
}

/// The observed performance of one datanode. Averages are in microseconds.
#[derive(Debug, Clone, Copy, Default)]
struct NodeStats {
    /// The average time from a request to the first byte of its response.
    first_byte: Option<u64>,
    /// The average time to receive one MiB in the middle of a stream.
    mebibyte: Option<u64>,
    /// The time of the last observation.
    at: Uptime,
    /// The number of failures since the datanode last delivered data.
    failures: u32,
    /// The datanode is tried last until this time.
    penalized_until: Uptime,
    /// The datanode gets no new blocks until this time.
    excluded_until: Uptime,
}

/// The sort key of a replica. Earlier fields take precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    held: bool,
    state: NodeState,
    nearness: Locality,
    class: u32,
}

impl Latencies {
    /// Records that the first byte of a response from `node` arrived after `took`.
    pub(crate) fn answered(&mut self, node: NodeId, took: Duration, now: Uptime) {
        let seen = self.seen(node, now);
        add_sample(&mut seen.first_byte, micros(took));
    }

    /// Records that `node` delivered `bytes` verified bytes, which clears its failures. `took` is the time spent
    /// waiting for these bytes. It is `None` for the first bytes of a stream.
    pub(crate) fn delivered(
        &mut self,
        node: NodeId,
        bytes: u64,
        took: Option<Duration>,
        now: Uptime,
    ) {
        let seen = self.seen(node, now);
        (seen.failures, seen.penalized_until, seen.excluded_until) =
            (0, Uptime::ZERO, Uptime::ZERO);
        if let Some(took) = took.filter(|_| bytes >= PIECE_BYTES_MIN) {
            add_sample(&mut seen.mebibyte, micros(took).saturating_mul(1 << 20) / bytes);
        }
    }

    /// Records that `node` failed or was late, so that it is tried last for some time.
    pub(crate) fn failed(&mut self, node: NodeId, now: Uptime) {
        let seen = self.seen(node, now);
        let doubled = HOLD_MIN.saturating_mul(1 << seen.failures.min(16));
        seen.failures = seen.failures.saturating_add(1);
        seen.penalized_until = now + doubled.min(HOLD_MAX);
    }

    /// Records that `node` did not respond to a writer's probe, so that it also gets no new blocks for some time.
    pub(crate) fn stuck(&mut self, node: NodeId, now: Uptime) {
        self.failed(node, now);
        let seen = self.seen(node, now);
        seen.excluded_until = seen.penalized_until;
    }

    /// Returns the datanodes to exclude from new blocks: those that recently failed a probe and have delivered no data
    /// since.
    pub(crate) fn excluded_from_writes(&self, now: Uptime) -> Vec<NodeId> {
        let excluded_from_writes = self.nodes.iter().filter(|(_, seen)| now < seen.excluded_until);
        excluded_from_writes.map(|(node, _)| *node).collect()
    }

    /// Returns whether `node` recently failed or was late, and is therefore tried last.
    pub(crate) fn is_penalized(&self, node: NodeId, now: Uptime) -> bool {
        self.nodes.get(&node).is_some_and(|seen| now < seen.penalized_until)
    }

    /// Sorts the replicas of a block, best first. Replicas of equal rank keep their order.
    pub(crate) fn order(
        &self,
        replicas: &mut [NodeAddress],
        nearness: impl Fn(&NodeAddress) -> Locality,
        now: Uptime,
    ) {
        let known = |node: &NodeAddress| self.nodes.get(&node.id);
        let least = |part: fn(&NodeStats) -> Option<u64>| {
            replicas.iter().filter_map(|node| part(known(node)?)).min().unwrap_or(0)
        };
        let (first_byte, mebibyte) = (least(|seen| seen.first_byte), least(|seen| seen.mebibyte));
        let best = first_byte + mebibyte;
        let class = |node: &NodeAddress| {
            let Some(seen) = known(node) else { return 0 };
            // A missing measurement is assumed to equal the best one.
            let cost = seen.first_byte.unwrap_or(first_byte) + seen.mebibyte.unwrap_or(mebibyte);
            let excess = cost.saturating_sub(best);
            let halvings = now.saturating_sub(seen.at).as_micros() / HALF_LIFE.as_micros();
            let excess = u32::try_from(halvings).ok().and_then(|by| excess.checked_shr(by));
            class_of(excess.unwrap_or(0), best)
        };
        replicas.sort_by_cached_key(|node| Rank {
            held: self.is_penalized(node.id, now),
            state: node.state,
            nearness: nearness(node),
            class: class(node),
        });
    }

    /// Returns the entry of `node`, creating it if necessary, and marks it as observed at `now`.
    fn seen(&mut self, node: NodeId, now: Uptime) -> &mut NodeStats {
        if self.nodes.len() >= NODES_MAX && !self.nodes.contains_key(&node) {
            let oldest = self.nodes.iter().min_by_key(|(_, seen)| seen.at).map(|(id, _)| *id);
            oldest.map(|id| self.nodes.remove(&id));
        }
        let seen = self.nodes.entry(node).or_default();
        seen.at = now;
        seen
    }
}

/// Returns the speed class of a datanode whose expected read time is `excess` above the `best` one. The class is 0 for
/// up to twice `best` (or `best` plus `SLACK_MICROS`), and grows by one with each further doubling.
fn class_of(excess: u64, best: u64) -> u32 {
    let tolerated = best.max(SLACK_MICROS);
    if excess <= tolerated { 0 } else { 1 + (excess / tolerated).ilog2() }
}

fn micros(time: Duration) -> u64 {
    // Cap at one hour, which exceeds every timeout, so that sums cannot overflow.
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX).min(3_600_000_000)
}

fn add_sample(average: &mut Option<u64>, sample: u64) {
    *average = Some(match *average {
        Some(before) => (before * (SAMPLE_SHARE - 1) + sample) / SAMPLE_SHARE,
        None => sample,
    });
}

#[cfg(test)]
mod tests;
