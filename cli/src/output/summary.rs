//! The summary line of a transfer, and the verification statistics of a read.

use std::fmt;

use doldam_client::Verification;
use serde::Serialize;

use crate::output::size::{counted, grouped, human_bytes, human_rate, human_seconds};

/// If the average file is smaller than this, the rate is shown in files per second, because the number of files
/// dominates the time.
const SMALL_FILE_BYTES_MAX: u64 = 256 << 10;

/// The summary line that `put`, `get` and `cp` print at the end.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// The verb that starts the line: `stored`, `fetched` or `copied`.
    pub(crate) verb: &'static str,
    /// The number of files that were transferred.
    pub(crate) files: u64,
    /// The total size of the transferred files.
    pub(crate) bytes: u64,
    /// The elapsed time.
    pub(crate) seconds: f64,
    /// The number of files that failed.
    pub(crate) failed: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} {}, {} in {} ({})",
            self.verb,
            counted(self.files, "file", "files"),
            human_bytes(self.bytes),
            human_seconds(self.seconds),
            self.rate()
        )?;
        if self.failed > 0 {
            write!(formatter, ", {} failed", counted(self.failed, "file", "files"))?;
        }
        Ok(())
    }
}

impl Summary {
    /// Formats the rate: files per second for small files, and otherwise MB/s.
    fn rate(&self) -> String {
        if self.files > 1 && self.bytes / self.files < SMALL_FILE_BYTES_MAX && self.seconds > 0.0 {
            #[expect(clippy::cast_sign_loss, reason = "a rate is positive")]
            let per_second = (self.files as f64 / self.seconds).round() as u64;
            format!("{} files/s", grouped(per_second))
        } else {
            human_rate(self.bytes, self.seconds)
        }
    }
}

/// Verification and failover statistics of a read.
#[derive(Debug, Default, Clone, Serialize)]
pub(crate) struct VerificationRecord {
    /// Bytes verified against the namenode's hashes, which is every byte read.
    pub(crate) bytes_verified: u64,
    /// Number of times the read failed over to another replica.
    pub(crate) failovers: u64,
    /// Number of hedged reads: requests sent to a second replica because the first was slow.
    pub(crate) hedges: u64,
    /// Number of hedged reads that finished first.
    pub(crate) hedges_won: u64,
    /// Bad replicas that were detected and reported.
    pub(crate) bad_replicas: Vec<BadReplicaRecord>,
}

/// A bad replica.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct BadReplicaRecord {
    /// Block ID.
    pub(crate) block: u64,
    /// `HOST:PORT` of the datanode that stores the replica.
    pub(crate) node: String,
    /// Description of the fault.
    pub(crate) what: String,
}

impl From<&Verification> for VerificationRecord {
    fn from(verification: &Verification) -> Self {
        let bad = verification.bad_replicas.iter().map(|bad| BadReplicaRecord {
            block: bad.block.0,
            node: bad.node.address.clone(),
            what: bad.what.clone(),
        });
        Self {
            bytes_verified: verification.bytes_verified,
            failovers: verification.failovers,
            hedges: verification.hedges,
            hedges_won: verification.hedges_won,
            bad_replicas: bad.collect(),
        }
    }
}

impl VerificationRecord {
    /// Describes the failovers and hedged reads as a suffix for the result line. It is empty if there were none.
    pub(crate) fn failover_summary(&self) -> String {
        let mut text = String::new();
        if self.failovers > 0 {
            let times = counted(self.failovers, "time", "times");
            text = format!(", switched to another replica {times}");
        }
        if self.hedges > 0 {
            let hedges = counted(self.hedges, "hedged read", "hedged reads");
            text += &format!(", {hedges} ({} won)", grouped(self.hedges_won));
        }
        text
    }

    /// Returns one warning for each bad replica of the file at `path`.
    pub(crate) fn warnings(&self, path: &str, is_complete: bool) -> Vec<String> {
        let outcome = if is_complete { ", and the data was read from another replica" } else { "" };
        let warn = |bad: &BadReplicaRecord| {
            format!(
                "{path}: datanode {} has a bad replica of block {} ({}); it was reported{outcome}",
                bad.node, bad.block, bad.what
            )
        };
        self.bad_replicas.iter().map(warn).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failovers_and_hedged_reads_are_reported_only_if_any_occurred() {
        let mut record = VerificationRecord::default();
        assert_eq!(record.failover_summary(), "");
        (record.failovers, record.hedges, record.hedges_won) = (1, 2, 1);
        let told = ", switched to another replica 1 time, 2 hedged reads (1 won)";
        assert_eq!(record.failover_summary(), told);
    }

    #[test]
    fn failures_are_part_of_the_summary() {
        let mut summary =
            Summary { verb: "stored", files: 2, bytes: 2_000_000, seconds: 0.5, failed: 0 };
        assert_eq!(summary.to_string(), "stored 2 files, 1.9 MiB in 0.5 s (4.0 MB/s)");
        summary.files = 1000;
        assert_eq!(summary.to_string(), "stored 1,000 files, 1.9 MiB in 0.5 s (2,000 files/s)");
        (summary.files, summary.failed) = (2, 1);
        assert!(summary.to_string().ends_with("(4.0 MB/s), 1 file failed"));
    }
}
