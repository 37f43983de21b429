//! Compares the reports of the datanodes to which a writer sends a block in parallel, as HBase's log writer does.
//!
//! A datanode acknowledges a packet only after its report has taken effect, and a report takes effect only when every
//! datanode has reported at least as many bytes. So every acknowledged byte is on all datanodes and within the flushed
//! length, and lease recovery needs only one of them. Waiting reports need not be durable: the datanodes repeat them.
//!
//! Each datanode has one report in progress. The shortest of them takes effect first, so none waits forever.

use std::collections::BTreeMap;

use doldam_proto::wire::BlockCommit;
use doldam_runtime::planted::{Safeguard, is_off};

/// What a datanode has done with the bytes that it reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Received,
    Synced,
    Finalized,
}

/// A prefix of a block with its hashes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Report {
    pub(crate) block: BlockCommit,
    pub(crate) stage: Stage,
}

impl Report {
    fn position(&self) -> (u64, Stage) {
        (self.block.length, self.stage)
    }

    /// Whether the two reports cannot describe the same stream of bytes.
    fn contradicts(&self, other: &Self) -> bool {
        let (own, others) = (&self.block, &other.block);
        let differs =
            (&own.chaining_value, &own.root_value) != (&others.chaining_value, &others.root_value);
        (own.length == others.length && differs)
            || (self.stage == Stage::Finalized && own.length < others.length)
    }
}

/// The result of comparing a block's waiting reports.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Verdict {
    /// A datanode has not reported yet.
    Incomplete,
    /// This report holds for all datanodes. It covers the reports of the listed ones.
    Agreed(Report, Vec<u32>),
    /// These two datanodes have different bytes.
    Conflict(u32, u32),
}

/// Compares the waiting `reports` of a block that is being written to `targets`.
pub(crate) fn compare(targets: &[u32], reports: &BTreeMap<u32, Report>) -> Verdict {
    let known: Vec<(u32, &Report)> =
        targets.iter().filter_map(|node| Some((*node, reports.get(node)?))).collect();
    for (node, report) in &known {
        if let Some((other, _)) = known.iter().find(|(_, other)| report.contradicts(other)) {
            return Verdict::Conflict(*node, *other);
        }
    }
    let shortest = known.iter().map(|(_, report)| *report).min_by_key(|report| report.position());
    let is_complete = known.len() == targets.len() || is_off(Safeguard::FanOutWaitsForAll);
    let Some(shortest) = shortest.filter(|_| is_complete) else { return Verdict::Incomplete };
    let stage = known.iter().fold(shortest.stage, |stage, (_, report)| stage.min(report.stage));
    let agreed = Report {
        block: BlockCommit { node_ids: targets.to_vec(), ..shortest.block.clone() },
        stage,
    };
    let covered = known.iter().filter(|(_, report)| report.position() <= agreed.position());
    let covered = covered.map(|(node, _)| *node).collect();
    Verdict::Agreed(agreed, covered)
}

#[cfg(test)]
mod tests {
    use super::Stage::{Finalized, Received, Synced};
    use super::*;

    fn verdict(reports: &[(u64, u8, Stage)]) -> Verdict {
        let report = |&(length, hash, stage): &(u64, u8, Stage)| Report {
            block: BlockCommit {
                length,
                chaining_value: vec![hash].into(),
                ..BlockCommit::default()
            },
            stage,
        };
        compare(&[1, 2, 3], &(1..).zip(reports.iter().map(report)).collect())
    }

    fn agreed(reports: &[(u64, u8, Stage)]) -> (u64, Stage, Vec<u32>) {
        let Verdict::Agreed(report, covered) = verdict(reports) else {
            panic!("{:?}", verdict(reports))
        };
        assert_eq!(report.block.node_ids, [1, 2, 3]);
        (report.block.length, report.stage, covered)
    }

    #[test]
    fn the_shortest_report_takes_effect_when_all_datanodes_have_reported() {
        assert_eq!(verdict(&[(9, 9, Received), (9, 9, Received)]), Verdict::Incomplete);
        assert_eq!(
            agreed(&[(9, 9, Received), (5, 5, Received), (5, 5, Synced)]),
            (5, Received, vec![2])
        );
        assert_eq!(
            agreed(&[(9, 9, Finalized), (5, 5, Synced), (5, 5, Synced)]),
            (5, Synced, vec![2, 3])
        );
        assert_eq!(agreed(&[(9, 9, Finalized); 3]), (9, Finalized, vec![1, 2, 3]));
    }

    #[test]
    fn a_sync_counts_only_if_all_datanodes_have_synced() {
        assert_eq!(
            agreed(&[(5, 5, Synced), (9, 9, Received), (9, 9, Synced)]),
            (5, Received, vec![])
        );
    }

    #[test]
    fn different_bytes_and_different_ends_are_conflicts() {
        assert_eq!(verdict(&[(9, 9, Received), (9, 8, Synced)]), Verdict::Conflict(1, 2));
        assert_eq!(
            verdict(&[(9, 9, Received), (9, 9, Received), (5, 5, Finalized)]),
            Verdict::Conflict(3, 1)
        );
    }
}
