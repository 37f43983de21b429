//! Describes why a file's lease recovery cannot finish, and what an administrator can do about it.

use std::collections::BTreeMap;

use doldam_proto::fault::{Code, Fault};
use doldam_proto::id::{BlockId, InodeId, NodeId};

use crate::engine::cluster::Cluster;
use crate::engine::namespace::view::Recovering;

/// A file whose last lease recovery attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckFile {
    /// The file's inode id.
    pub inode: InodeId,
    /// The file's last block.
    pub block: BlockId,
    /// The datanodes that may have the flushed bytes, and did not respond or failed. If empty, all responded and even
    /// the synced bytes are lost.
    pub missing: Vec<NodeId>,
    /// All datanodes that may have part of the block. The return of any of them triggers a retry.
    pub(super) nodes: Vec<NodeId>,
    /// The datanodes that may have the visible bytes.
    pub(super) holders: Vec<NodeId>,
    /// The file's replication factor.
    pub(super) wanted: usize,
    /// The errors of the datanodes whose command failed.
    pub(super) errors: BTreeMap<NodeId, Fault>,
    /// Whether recovery continues without the missing datanodes after a while.
    pub(super) gives_up: bool,
}

impl StuckFile {
    pub(super) fn new(what: &Recovering, missing: Vec<NodeId>) -> Self {
        Self {
            inode: what.inode,
            block: what.block,
            missing,
            nodes: what.nodes.clone(),
            holders: what.must_answer.clone(),
            wanted: what.wanted as usize,
            errors: BTreeMap::new(),
            gives_up: false,
        }
    }

    /// Like `new`, if all other datanodes have shown that they lack the visible bytes.
    pub(super) fn held_by(what: &Recovering, missing: Vec<NodeId>) -> Self {
        Self { holders: missing.clone(), ..Self::new(what, missing) }
    }

    /// Whether the two differ at most in the wording of errors, which name the generation stamp of each attempt.
    pub(super) fn has_same_cause(&self, other: &Self) -> bool {
        let kinds = |file: &Self| -> Vec<_> {
            let errors = file.errors.iter();
            errors.map(|(node, it)| (*node, is_full_disk(it), is_failed_disk(it))).collect()
        };
        (&self.missing, &self.holders, self.wanted, self.gives_up)
            == (&other.missing, &other.holders, other.wanted, other.gives_up)
            && kinds(self) == kinds(other)
    }

    /// Whether the command has failed on a datanode that may have the flushed bytes on a working disk.
    pub(super) fn may_succeed_soon(&self) -> bool {
        self.missing.iter().any(|node| self.errors.get(node).is_some_and(|it| !is_failed_disk(it)))
    }

    /// Whether no live datanode has the flushed bytes of the block.
    pub fn is_missing(&self) -> bool {
        !self.gives_up && !self.may_succeed_soon()
    }

    /// Returns the number of live datanodes that may have the visible bytes, if it is below the replication factor.
    pub fn too_few_replicas(&self, cluster: &Cluster) -> Option<usize> {
        let works = |node: &NodeId| !self.errors.get(node).is_some_and(is_failed_disk);
        let live = self.holders.iter().filter(|it| cluster.standing(**it).is_live() && works(it));
        let live = live.count();
        (live < self.wanted).then_some(live)
    }

    /// Whether the block has too few replicas, or a datanode that may have part of it is offline.
    pub fn lacks_a_datanode(&self, cluster: &Cluster) -> bool {
        self.too_few_replicas(cluster).is_some()
            || self.nodes.iter().any(|node| !cluster.standing(*node).is_live())
    }

    /// Returns the cause and the next step.
    pub fn why(&self, cluster: &Cluster) -> String {
        if self.missing.is_empty() {
            return "even its synced data is missing; restore a disk that has it; otherwise only deleting the file, \
                    and every snapshot that contains it, ends the recovery; copy what you need from those first"
                .to_owned();
        }
        let mut full = Vec::new();
        let mut offline = Vec::new();
        let mut causes = Vec::new();
        for node in &self.missing {
            let name = cluster.address(*node);
            let name = name.map_or_else(|| format!("datanode {node}"), |it| it.to_string());
            match self.errors.get(node) {
                Some(error) if is_full_disk(error) => full.push(name),
                Some(error) if is_failed_disk(error) => causes.push(format!(
                    "a data directory of {name} has failed, and may have the flushed data; restore that directory"
                )),
                Some(error) => causes.push(format!("{name} failed: {error}")),
                None => offline.push(name),
            }
        }
        if !full.is_empty() {
            causes.push(format!(
                "the disks of {} are full, so the last block cannot be finalized; free space on one of them",
                full.join(", ")
            ));
        }
        if !offline.is_empty() {
            let offline = offline.join(", ");
            causes.push(if self.gives_up {
                format!("waiting up to a minute for {offline}, which may have more flushed data")
            } else {
                format!(
                    "waiting for {offline}, which may have the flushed data; start it with its disks, even if it was \
                     decommissioned or forgotten"
                )
            });
        }
        causes.join("; ")
    }
}

fn is_full_disk(error: &Fault) -> bool {
    error.code == Code::NoSpace
}

fn is_failed_disk(error: &Fault) -> bool {
    error.code == Code::DirectoryFailed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_missing_unless_a_working_disk_may_have_its_flushed_bytes() {
        let failing = |node, code| StuckFile {
            inode: InodeId(2),
            block: BlockId(1),
            missing: vec![NodeId(1)],
            nodes: vec![NodeId(1), NodeId(2)],
            holders: vec![NodeId(1)],
            wanted: 2,
            errors: BTreeMap::from([(NodeId(node), Fault { code, text: String::new() })]),
            gives_up: false,
        };
        assert!(failing(2, Code::Disk).is_missing() && !failing(1, Code::Disk).is_missing());
        assert!(failing(1, Code::DirectoryFailed).is_missing());
    }
}
