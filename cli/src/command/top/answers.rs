//! Measures each datanode's response time from this machine. A slow network path hurts clients as much as a slow disk.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use doldam_client::{Client, ClusterReport, NodeId, NodeState, Probe};
use doldam_runtime::Seams;
use doldam_runtime::clock::Uptime;
use doldam_runtime::recent::RecentTime;
use futures::stream::{self, StreamExt};

/// The interval between two rounds of probes.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// The number of datanodes that are probed concurrently.
const PARALLEL: usize = 64;

/// The results of probing the live datanodes.
#[derive(Debug, Default)]
pub(super) struct ResponseTimes {
    /// The moving average of each datanode's response time, or `None` if it did not respond to the last probe.
    nodes: BTreeMap<NodeId, Option<RecentTime>>,
    asked_at: Option<Uptime>,
}

impl ResponseTimes {
    /// Probes every live datanode as `doctor` does, unless the last round was less than `ASK_EVERY` ago. `within` is
    /// the timeout for each step of a probe.
    pub(super) async fn ask(
        &mut self,
        report: &ClusterReport,
        client: &Client,
        within: Duration,
        seams: &Seams,
    ) {
        let now = seams.clock.now();
        if self.asked_at.is_some_and(|at| now.saturating_sub(at) < ASK_EVERY) {
            return;
        }
        self.asked_at = Some(now);
        let live = report.datanodes.iter().filter(|node| node.node.state == NodeState::Live);
        let probes = live.clone().map(|node| client.probe_datanode(&node.node, within));
        let probes: Vec<Probe> = stream::iter(probes).buffered(PARALLEL).collect().await;
        self.note(live.zip(&probes).map(|(node, probe)| (node.node.id, probe.answer_us)));
    }

    /// Records each datanode's response time in microseconds, or `None` if it did not respond.
    pub(super) fn note(&mut self, found: impl Iterator<Item = (NodeId, Option<u64>)>) {
        let mut before = take(&mut self.nodes);
        let noted = found.map(|(node, answer_us)| {
            let answered = answer_us.map(|micros| {
                let recent = before.remove(&node).flatten().unwrap_or_default();
                recent.note(Duration::from_micros(micros));
                recent
            });
            (node, answered)
        });
        self.nodes = noted.collect();
    }

    /// Returns the datanode's average recent response time in microseconds, if it responds.
    pub(super) fn micros(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node)?.as_ref().map(RecentTime::micros)
    }

    /// Whether the datanode failed to respond to the last probe.
    pub(super) fn is_cut_off(&self, node: NodeId) -> bool {
        matches!(self.nodes.get(&node), Some(None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_times_are_smoothed_and_a_missing_response_is_reported_immediately() {
        let (mut answers, node) = (ResponseTimes::default(), NodeId(1));
        assert_eq!((answers.micros(node), answers.is_cut_off(node)), (None, false));
        for micros in [800, 800, 80_000] {
            answers.note([(node, Some(micros))].into_iter());
        }
        assert_eq!(answers.micros(node), Some(10_700));
        answers.note([(node, None)].into_iter());
        assert_eq!((answers.micros(node), answers.is_cut_off(node)), (None, true));
        answers.note([(node, Some(900))].into_iter());
        assert_eq!((answers.micros(node), answers.is_cut_off(node)), (Some(900), false));
        answers.note([].into_iter());
        assert_eq!((answers.micros(node), answers.is_cut_off(node)), (None, false));
    }
}
