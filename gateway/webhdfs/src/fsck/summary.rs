//! The totals at the end of the report of `hdfs fsck`, with the labels that scripts search for.

use std::collections::BTreeSet;

use doldam_client::{BlockHealth, FileErasure, FsckFile, NodeState, StripeMember, StripeState};
use doldam_hadoop::wire::Datanode;

#[derive(Debug, Default)]
pub(super) struct Summary {
    bytes: u64,
    files: u64,
    corrupt_files: u64,
    blocks: u64,
    /// The remaining counts cover the blocks that the namenode lists, which are at most 10,000 per file.
    listed: u64,
    replicas: u64,
    missing_replicas: u64,
    over_replicated: u64,
    under_replicated: u64,
    misreplicated: u64,
    missing: u64,
    corrupt: u64,
    groups: Groups,
}

/// The totals of the stripes, which HDFS calls block groups. The blocks in them are not counted as replicated.
#[derive(Debug, Default)]
struct Groups {
    bytes: u64,
    files: u64,
    count: u64,
    degraded: u64,
    misplaced: u64,
    /// The remaining counts cover the stripes that the namenode lists, which are at most 2,000 per file.
    listed: u64,
    unrecoverable: u64,
    members: u64,
    lost_members: u64,
}

impl Groups {
    fn add(&mut self, erasure: &FileErasure) {
        self.bytes += erasure.coded_bytes;
        self.files += u64::from(erasure.stripe_count > 0);
        self.count += u64::from(erasure.stripe_count);
        self.degraded += u64::from(erasure.degraded_stripes);
        self.misplaced += u64::from(erasure.misplaced_stripes);
        for stripe in erasure.stripes.iter().filter(|it| it.state >= StripeState::Sealed) {
            let is_lost =
                |it: &&StripeMember| it.replicas.iter().all(|node| node.state != NodeState::Live);
            self.listed += 1;
            self.unrecoverable += u64::from(stripe.margin.is_none());
            self.members += stripe.members.len() as u64;
            self.lost_members += stripe.members.iter().filter(is_lost).count() as u64;
        }
    }

    fn lines(&self) -> [String; 10] {
        let average = self.bytes / self.count.max(1);
        let of_all = |count| share(count, self.count);
        [
            "\nErasure Coded Block Groups:".to_owned(),
            format!(" Total size:\t{} B", self.bytes),
            format!(" Total files:\t{}", self.files),
            format!(
                " Total block groups (validated):\t{} (avg. block group size {average} B)",
                self.count
            ),
            format!(
                " Minimally erasure-coded block groups:\t{}",
                of_all(self.count - self.unrecoverable)
            ),
            format!(
                " Under-erasure-coded block groups:\t{}",
                of_all(self.degraded.saturating_sub(self.unrecoverable))
            ),
            format!(" Unsatisfactory placement block groups:\t{}", of_all(self.misplaced)),
            format!(
                " Average block group size:\t{:?}",
                ratio(self.members - self.lost_members, self.listed)
            ),
            format!(" Missing block groups:\t\t{}", self.unrecoverable),
            format!(" Missing internal blocks:\t{}", share(self.lost_members, self.members)),
        ]
    }
}

fn ratio(count: u64, of: u64) -> f32 {
    count as f32 / of.max(1) as f32
}

fn share(count: u64, of: u64) -> String {
    format!("{count} ({:?} %)", ratio(count * 100, of))
}

impl Summary {
    pub(super) fn add(&mut self, file: &FsckFile) {
        let FsckFile { misreplicated, erasure, .. } = file;
        let coded = super::coded_blocks(file);
        let replicated = u64::from(file.block_count).saturating_sub(coded.len() as u64);
        self.bytes += file.length.saturating_sub(erasure.as_ref().map_or(0, |it| it.coded_bytes));
        self.files += u64::from(replicated > 0 || coded.is_empty());
        self.corrupt_files += u64::from(file.health == BlockHealth::Missing);
        self.blocks += replicated;
        self.misreplicated += match erasure {
            Some(erasure) if erasure.misplaced_stripes > 0 => {
                file.misreplicated_blocks.len() as u64
            }
            Some(_) | None => u64::from(*misreplicated),
        };
        if let Some(erasure) = erasure {
            self.groups.add(erasure);
        }
        for block in file.blocks.iter().filter(|block| !coded.contains(&block.id)) {
            self.listed += 1;
            self.replicas += u64::from(block.live);
            // HDFS calls a block corrupt only if it has no good replica.
            match (block.health, block.live) {
                (BlockHealth::Missing, _) if block.bad_replicas.is_empty() => self.missing += 1,
                (BlockHealth::Missing, _) => self.corrupt += 1,
                (_, live) if super::lacks_replicas(block, file.replication) => {
                    self.under_replicated += 1;
                    self.missing_replicas += u64::from(file.replication - live);
                }
                (_, live) => self.over_replicated += u64::from(live > file.replication),
            }
        }
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.corrupt_files == 0
    }

    pub(super) fn text(
        &self,
        path: &str,
        directories: Option<u64>,
        datanodes: Option<&[Datanode]>,
        replication: u32,
    ) -> String {
        let status = if self.is_healthy() { "HEALTHY" } else { "CORRUPT" };
        let mut lines = vec![format!("\nStatus: {status}")];
        if let Some(datanodes) = datanodes {
            let racks: BTreeSet<&str> = datanodes.iter().map(Datanode::rack).collect();
            lines.push(format!(" Number of data-nodes:\t{}", datanodes.len()));
            lines.push(format!(" Number of racks:\t\t{}", racks.len()));
        }
        lines.extend(directories.map(|count| format!(" Total dirs:\t\t\t{count}")));
        lines.extend([
            " Total symlinks:\t\t0\n\nReplicated Blocks:".to_owned(),
            format!(" Total size:\t{} B", self.bytes),
            format!(" Total files:\t{}", self.files),
            format!(
                " Total blocks (validated):\t{} (avg. block size {} B)",
                self.blocks,
                self.bytes / self.blocks.max(1)
            ),
        ]);
        lines.extend(
            (!self.is_healthy()).then(|| format!("  CORRUPT FILES:\t{}", self.corrupt_files)),
        );
        lines.extend([
            format!(
                " Minimally replicated blocks:\t{}",
                share(self.blocks - self.missing - self.corrupt, self.blocks)
            ),
            format!(" Over-replicated blocks:\t{}", share(self.over_replicated, self.blocks)),
            format!(" Under-replicated blocks:\t{}", share(self.under_replicated, self.blocks)),
            format!(" Mis-replicated blocks:\t\t{}", share(self.misreplicated, self.blocks)),
            format!(" Default replication factor:\t{replication}"),
            format!(" Average block replication:\t{:?}", ratio(self.replicas, self.listed)),
            format!(" Missing blocks:\t\t{}", self.missing),
            format!(" Corrupt blocks:\t\t{}", self.corrupt),
            format!(
                " Missing replicas:\t\t{}",
                share(self.missing_replicas, self.replicas + self.missing_replicas)
            ),
        ]);
        if self.groups.count > 0 {
            lines.extend(self.groups.lines());
        }
        lines.push(format!("\n\nThe filesystem under path '{path}' is {status}\n"));
        lines.join("\n")
    }
}
