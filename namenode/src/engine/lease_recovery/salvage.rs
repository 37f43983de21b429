//! Chooses a recovered block's length when no replica still has all flushed bytes.
//!
//! This happens when the nodes lost power before the bytes reached their disks. Their data may be torn: any part of the
//! last 64 KiB checksum chunk may be present, with zeros in the rest. So the block keeps the bytes known to be synced,
//! followed by the whole chunks on which two nodes agree, up to the first chunk of zeros.

use std::collections::BTreeMap;

use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::id::{Generation, NodeId};
use doldam_proto::limits::GROUP_BYTES;

use super::RecoveredReplica;
use super::common_prefix::{RecoveredPrefix, prefix_hashes};
use crate::engine::namespace::view::{Floor, Recovering};

/// The result of salvaging a block that lost flushed bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SalvagedLength {
    /// The block is finalized with this shorter content.
    Block(RecoveredPrefix),
    /// The block reverts to its committed content from before the append, or is removed if it has none.
    Nothing,
}

/// Returns the longest trustworthy prefix of the block, or `None` if even the synced bytes are lost. Call this only
/// after every datanode that may have more of the block has responded.
pub(super) fn remains(
    what: &Recovering,
    found: &BTreeMap<NodeId, RecoveredReplica>,
) -> Option<SalvagedLength> {
    let is_candidate = |replica: &RecoveredReplica| {
        let has_floor = replica.starts.is_some_and(|starts| starts.floor);
        replica.length > 0
            && replica.length <= what.block_bytes
            && (has_floor || what.floor.chaining_value().is_none())
    };
    let candidates = found.iter().filter(|(_, replica)| is_candidate(replica));
    let candidates: Vec<(NodeId, &RecoveredReplica)> =
        candidates.map(|(node, replica)| (*node, replica)).collect();
    let agreed = agreed_whole_groups(what, &candidates);
    if let Some(agreed) = agreed.filter(|agreed| agreed.length > what.floor.length()) {
        return Some(SalvagedLength::Block(agreed));
    }
    match what.floor {
        Floor::Nothing => Some(SalvagedLength::Nothing),
        Floor::Committed { generation, .. }
            if candidates.iter().any(|(_, replica)| is_replica_of(replica, generation)) =>
        {
            Some(SalvagedLength::Nothing)
        }
        Floor::Committed { length, chaining_value, root_value, .. }
        | Floor::Synced { length, chaining_value, root_value } => {
            let nodes: Vec<NodeId> = candidates.iter().map(|(node, _)| *node).collect();
            let agreed = RecoveredPrefix { length, chaining_value, root_value, nodes };
            (!candidates.is_empty()).then_some(SalvagedLength::Block(agreed))
        }
        // The hash at the truncation point is unknown. Only two agreeing replicas could confirm the bytes, and there
        // are none.
        Floor::Cut { .. } => None,
    }
}

/// Returns whether this is a finalized replica with the generation stamp `generation`, as opposed to an unfinished
/// replica that merely has the same bytes.
fn is_replica_of(replica: &RecoveredReplica, generation: Generation) -> bool {
    replica.generation == generation && replica.starts.is_some_and(|starts| starts.is_replica)
}

/// Returns the longest prefix of whole checksum chunks on which two replicas agree, with all datanodes that have it.
fn agreed_whole_groups(
    what: &Recovering,
    candidates: &[(NodeId, &RecoveredReplica)],
) -> Option<RecoveredPrefix> {
    let full = |replica: &RecoveredReplica| (replica.length / GROUP_BYTES) as usize;
    let common = |one: &RecoveredReplica, other: &RecoveredReplica| {
        let pairs = one.groups.iter().zip(&other.groups).take(full(one).min(full(other)));
        pairs.take_while(|(one, other)| one == other).count()
    };
    let (mut count, mut source) = (0, None);
    for (index, (_, one)) in candidates.iter().enumerate() {
        for (_, other) in &candidates[index + 1..] {
            if common(one, other) > count {
                (count, source) = (common(one, other), Some(*one));
            }
        }
    }
    let source = source?;
    let first = (what.floor.length() / GROUP_BYTES) as usize;
    let blank = |index: &usize| is_zero_group(what.file_offset, *index, &source.groups);
    let count = (first..count).find(blank).unwrap_or(count);
    let has_all = |replica: &RecoveredReplica| common(source, replica) >= count;
    let good: Vec<(&NodeId, &RecoveredReplica)> = candidates
        .iter()
        .filter(|(_, replica)| has_all(replica))
        .map(|(node, replica)| (node, *replica))
        .collect();
    let length = count as u64 * GROUP_BYTES;
    if length >= what.length {
        return None; // No replica matches the flushed bytes, so a prefix this long must be corrupt.
    }
    let (chaining_value, root_value) = prefix_hashes(what, &good, length)?;
    let nodes = good.iter().map(|(node, _)| **node).collect();
    Some(RecoveredPrefix { length, chaining_value, root_value, nodes })
}

/// Returns whether the checksum chunk at `index` contains only zeros.
fn is_zero_group(file_offset: u64, index: usize, groups: &[ChainingValue]) -> bool {
    static ZEROS: [u8; GROUP_BYTES as usize] = [0; GROUP_BYTES as usize];
    let offset = file_offset + index as u64 * GROUP_BYTES;
    groups.get(index) == Some(&group_chaining_value(offset, &ZEROS))
}
