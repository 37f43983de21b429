//! How long the datanodes take to answer this machine: a slow way to one is as bad as a slow disk.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use doldam_client::{Client, ClusterReport, NodeId, NodeState, Probe};
use doldam_runtime::Seams;
use doldam_runtime::clock::Uptime;
use doldam_runtime::recent::RecentTime;
use futures::stream::{self, StreamExt};

/// Time between two rounds.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// Datanodes that are asked at once.
const PARALLEL: usize = 64;

/// What came of asking the live datanodes.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// How long each takes of late; `None` if it did not answer when it was asked last.
    nodes: BTreeMap<NodeId, Option<RecentTime>>,
    asked_at: Option<Uptime>,
}

impl Answers {
    /// Asks every live datanode, as `doctor` does, unless that was done a moment ago. No step of it takes
    /// longer than `within`.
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

    /// Takes note of how long each datanode took, in microseconds, if it answered.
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

    /// How long it takes of late, in microseconds, if it answers.
    pub(super) fn micros(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node)?.as_ref().map(RecentTime::micros)
    }

    /// Whether it was asked and did not answer.
    pub(super) fn is_cut_off(&self, node: NodeId) -> bool {
        matches!(self.nodes.get(&node), Some(None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_late_answer_makes_no_slow_way_and_none_at_all_is_told_at_once() {
        let (mut answers, node) = (Answers::default(), NodeId(1));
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
