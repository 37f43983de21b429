//! Finds the common prefix of the replicas that have all flushed bytes of an abandoned block.

use std::collections::BTreeMap;

use doldam_proto::digest::block::{BlockTree, subtree_value};
use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::id::NodeId;
use doldam_proto::limits::GROUP_BYTES;

use super::RecoveredReplica;
use crate::engine::namespace::view::Recovering;

/// The final length and hash of a recovered block, and the datanodes that are to finalize it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecoveredPrefix {
    pub(super) length: u64,
    pub(super) chaining_value: ChainingValue,
    /// The digest that the file has if this is its only block. Set only for a file's first block.
    pub(super) root_value: Option<FileDigest>,
    pub(super) nodes: Vec<NodeId>,
}

/// Returns the longest common prefix of the replicas that have all flushed bytes, or `None` if no replica has them.
///
/// The prefix extends beyond the flushed bytes only as far as one of the replicas proves that the writer sent it. A
/// replica that is alone is not extended. If the flushed bytes end inside a 64 KiB checksum chunk, the chunk hashes of
/// a longer replica cannot prove that it starts with those bytes. Its datanode checks that when it finalizes the
/// replica.
pub(super) fn agree(
    what: &Recovering,
    found: &BTreeMap<NodeId, RecoveredReplica>,
) -> Option<RecoveredPrefix> {
    let good: Vec<(&NodeId, &RecoveredReplica)> =
        found.iter().filter(|(_, replica)| may_have_flushed_bytes(replica, what)).collect();
    let (_, first) = good.first()?;
    let nodes: Vec<NodeId> = good.iter().map(|(node, _)| **node).collect();
    let common = good.iter().map(|(_, other)| common_bytes(first, other)).min()?;
    let proven = good.iter().map(|(_, replica)| replica.proven_length(what)).max()?;
    let common = if common <= proven { common } else { proven / GROUP_BYTES * GROUP_BYTES };
    if good.len() > 1
        && common > what.length
        && let Some((chaining_value, root_value)) = prefix_hashes(what, &good, common)
    {
        return Some(RecoveredPrefix { length: common, chaining_value, root_value, nodes });
    }
    Some(RecoveredPrefix {
        length: what.length,
        chaining_value: what.chaining_value,
        root_value: what.root_value,
        nodes,
    })
}

/// Returns whether a replica may have all flushed bytes. Uses its datanode's own check if there is one, and otherwise
/// the hashes of its checksum chunks.
fn may_have_flushed_bytes(replica: &RecoveredReplica, what: &Recovering) -> bool {
    if replica.length < what.length || replica.length > what.block_bytes {
        return false;
    }
    if let Some(starts) = replica.starts {
        return starts.shown;
    }
    let is_told = what.length.is_multiple_of(GROUP_BYTES) || replica.length == what.length;
    let groups = groups_of(what.length).min(replica.groups.len());
    !is_told || subtree_value(&replica.groups[..groups]) == Some(what.chaining_value)
}

/// Returns the length of the common prefix of two replicas, as far as the hashes of their checksum chunks prove it.
fn common_bytes(one: &RecoveredReplica, other: &RecoveredReplica) -> u64 {
    let pairs = one.groups.iter().zip(&other.groups);
    let equal = pairs.take_while(|(one, other)| one == other).count() as u64;
    // Unless the replicas are identical, count only checksum chunks that are full in both, even if a partial chunk's
    // hash matches.
    let full = one.length.min(other.length) / GROUP_BYTES;
    if one.length == other.length && equal == one.groups.len() as u64 {
        one.length
    } else {
        equal.min(full) * GROUP_BYTES
    }
}

/// Returns the hashes of the first `length` bytes, which all replicas in `good` share. Returns `None` if `good` is
/// empty or the hashes cannot be derived.
pub(super) fn prefix_hashes(
    what: &Recovering,
    good: &[(&NodeId, &RecoveredReplica)],
    length: u64,
) -> Option<(ChainingValue, Option<FileDigest>)> {
    let (_, first) = good.first()?;
    let groups = first.groups.get(..groups_of(length))?.to_vec();
    let first_root = good.iter().find_map(|(_, replica)| replica.first_root);
    let digest = BlockTree::from_full_groups(what.file_offset, groups, first_root).digest()?;
    // A file's first block needs a BLAKE3 root hash. If the block is a single checksum chunk, the root hash cannot be
    // derived from that chunk's hash.
    let has_root = digest.root_value.is_some() || what.file_offset != 0;
    has_root.then_some((digest.chaining_value, digest.root_value))
}

fn groups_of(length: u64) -> usize {
    length.div_ceil(GROUP_BYTES) as usize
}
