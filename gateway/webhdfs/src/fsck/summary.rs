//! The totals at the end of the report of `hdfs fsck`, with the labels that scripts search for.

use std::collections::BTreeSet;

use doldam_client::{BlockHealth, CheckedFile};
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
}

impl Summary {
    pub(super) fn add(&mut self, CheckedFile { file, misreplicated, .. }: &CheckedFile) {
        self.bytes += file.length;
        self.files += 1;
        self.corrupt_files += u64::from(file.health == BlockHealth::Missing);
        self.blocks += u64::from(file.block_count);
        self.misreplicated += u64::from(*misreplicated);
        for block in &file.blocks {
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
        let ratio = |count: u64, of: u64| count as f32 / of.max(1) as f32;
        let share = |count: u64, of: u64| format!("{count} ({:?} %)", ratio(count * 100, of));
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
            format!("\n\nThe filesystem under path '{path}' is {status}\n"),
        ]);
        lines.join("\n")
    }
}
