//! Computes rates from the counters in successive cluster reports. Performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_client::{ClusterReport, DatanodeReport, NodeId, NodeState};

/// A datanode's throughput in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeRate {
    /// Block bytes received per second.
    pub(super) received: u64,
    /// Block bytes sent per second.
    pub(super) sent: u64,
}

/// The counters from the latest report, and the rates computed from them.
#[derive(Debug, Default)]
pub(super) struct Rates {
    nodes: BTreeMap<NodeId, Seen>,
    calls: Option<(Duration, u64)>,
    calls_per_sec: Option<u64>,
    /// The Raft term of the leading namenode that reported the counters.
    term: u64,
}

/// Counters of a datanode as of its latest heartbeat.
#[derive(Debug, Clone, Copy)]
struct Seen {
    at: Duration,
    received: u64,
    sent: u64,
    rate: Option<NodeRate>,
}

impl Rates {
    /// Records a cluster report that was received at `now`. `term` is the Raft term of the leader that sent it.
    pub(super) fn note(&mut self, now: Duration, report: &ClusterReport, term: u64) {
        // Each namenode counts its own calls, so the counters of two leaders cannot be compared.
        if term != self.term {
            *self = Self { term, ..Self::default() };
        }
        self.calls_per_sec = self.calls.and_then(|(at, calls)| {
            per_second(report.calls.checked_sub(calls)?, now.saturating_sub(at))
        });
        self.calls = Some((now, report.calls));
        let nodes = report.datanodes.iter().filter(|node| node.node.state == NodeState::Live);
        self.nodes = nodes.map(|node| (node.node.id, self.seen(now, node))).collect();
    }

    fn seen(&self, now: Duration, node: &DatanodeReport) -> Seen {
        // The counters date from the datanode's last heartbeat, not from this report.
        let at = now.saturating_sub(Duration::from_millis(node.silent_ms));
        let (received, sent) = (node.received_bytes, node.sent_bytes);
        let Some(last) = self.nodes.get(&node.node.id) else {
            return Seen { at, received, sent, rate: None };
        };
        let took = at.saturating_sub(last.at);
        if took < HEARTBEAT_MIN && received >= last.received && sent >= last.sent {
            return *last; // No new heartbeat has arrived.
        }
        // A new leader reports zeros for a datanode until its first heartbeat.
        let was_unknown =
            self.term > 0 && last.rate.is_none() && (last.received, last.sent) == (0, 0);
        if was_unknown && (received, sent) != (0, 0) {
            return Seen { at, received, sent, rate: None };
        }
        // If a counter has decreased, the datanode has restarted, and there is no rate.
        let rate = || {
            let received = per_second(received.checked_sub(last.received)?, took)?;
            Some(NodeRate { received, sent: per_second(sent.checked_sub(last.sent)?, took)? })
        };
        Seen { at, received, sent, rate: rate() }
    }

    /// Returns a datanode's throughput, if it is live and two of its heartbeats have been seen.
    pub(super) fn of_node(&self, id: NodeId) -> Option<NodeRate> {
        self.nodes.get(&id)?.rate
    }

    /// Returns the rate of client calls to the namenode.
    pub(super) fn calls_per_sec(&self) -> Option<u64> {
        self.calls_per_sec
    }
}

/// Two heartbeat times that differ by less than this are treated as the same heartbeat. The times are inexact, because
/// they are computed from a rounded age in a report that took time to arrive.
const HEARTBEAT_MIN: Duration = Duration::from_millis(100);

fn per_second(count: u64, took: Duration) -> Option<u64> {
    let millis = took.as_millis();
    let rate = (u128::from(count) * 1000).checked_div(millis)?;
    Some(u64::try_from(rate).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::top::view::tests::{node, report};

    fn note(rates: &mut Rates, now_ms: u64, silent_ms: u64, bytes: u64) -> Option<NodeRate> {
        let datanode = DatanodeReport {
            silent_ms,
            received_bytes: bytes,
            sent_bytes: 2 * bytes,
            ..node(1, NodeState::Live)
        };
        rates.note(Duration::from_millis(now_ms), &report(vec![datanode]), 0);
        rates.of_node(NodeId(1))
    }

    #[test]
    fn counters_that_jump_at_a_failover_give_no_rate() {
        let mut rates = Rates::default();
        let mut note = |second, term, calls| {
            let datanode = DatanodeReport { sent_bytes: calls, ..node(1, NodeState::Live) };
            let report = ClusterReport { calls, ..report(vec![datanode]) };
            rates.note(Duration::from_secs(second), &report, term);
            (rates.calls_per_sec(), rates.of_node(NodeId(1)).map(|rate| rate.sent))
        };
        assert_eq!(note(1, 4, 100), (None, None));
        assert_eq!(note(2, 4, 110), (Some(10), Some(10)));
        assert_eq!(note(3, 5, 9_000_000), (None, None));
        assert_eq!(note(4, 5, 9_000_020), (Some(20), Some(20)));
        assert_eq!(note(5, 6, 0), (None, None));
        assert_eq!(note(6, 6, 9_000_040).1, None, "the datanode's first heartbeat");
        assert_eq!(note(7, 6, 9_000_070).1, Some(30));
    }

    #[test]
    fn rates_are_computed_between_heartbeats_regardless_of_the_polling_interval() {
        let mut rates = Rates::default();
        assert_eq!(note(&mut rates, 10_000, 500, 0), None);
        assert_eq!(note(&mut rates, 10_300, 800, 0), None, "the same heartbeat");
        let rate = Some(NodeRate { received: 1_000, sent: 2_000 });
        assert_eq!(note(&mut rates, 11_900, 400, 2_000), rate);
        assert_eq!(note(&mut rates, 12_000, 501, 2_000), rate, "the same heartbeat");
        assert_eq!(note(&mut rates, 13_000, 0, 7), None, "the datanode was started again");
    }
}
