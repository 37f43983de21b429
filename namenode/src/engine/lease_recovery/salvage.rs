//! Chooses a recovered block's length when no replica still has all flushed bytes.
//!
//! This happens when the nodes lost power before the bytes reached their disks. The block then keeps the bytes known to
//! be synced, followed by the whole 64 KiB checksum chunks that a datanode can prove the writer sent.

use std::collections::BTreeMap;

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
    let proven = complete_replica(what, &candidates)
        .into_iter()
        .chain(proven_whole_groups(what, &candidates));
    let proven = proven.max_by_key(|prefix| prefix.length);
    if let Some(proven) = proven.filter(|proven| proven.length > what.floor.length()) {
        return Some(SalvagedLength::Block(proven));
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
        // The hash at the truncation point is unknown, and no replica proves the bytes before it.
        Floor::Cut { .. } => None,
    }
}

/// Returns whether this is a finalized replica with the generation stamp `generation`, as opposed to an unfinished
/// replica that merely has the same bytes.
fn is_replica_of(replica: &RecoveredReplica, generation: Generation) -> bool {
    replica.generation == generation && replica.starts.is_some_and(|starts| starts.is_replica)
}

/// Returns the longest replica that has lost nothing, with all datanodes that have the same bytes. It is shorter than
/// the visible length if it was still receiving those bytes when another datanode measured them.
fn complete_replica(
    what: &Recovering,
    candidates: &[(NodeId, &RecoveredReplica)],
) -> Option<RecoveredPrefix> {
    let complete =
        candidates.iter().filter(|(_, replica)| replica.generation == what.flushed_under);
    let complete = complete.filter_map(|(node, replica)| {
        Some((*node, replica.measurement.filter(|it| it.is_complete && it.length < what.length)?))
    });
    let (_, longest) = complete.clone().max_by_key(|(_, it)| it.length)?;
    Some(RecoveredPrefix {
        length: longest.length,
        chaining_value: longest.digest.chaining_value,
        root_value: longest.digest.root_value,
        nodes: complete.filter(|(_, it)| *it == longest).map(|(node, _)| node).collect(),
    })
}

/// Returns the longest prefix of whole checksum chunks that the writer is known to have sent, with all datanodes that
/// have it.
fn proven_whole_groups(
    what: &Recovering,
    candidates: &[(NodeId, &RecoveredReplica)],
) -> Option<RecoveredPrefix> {
    let proven = candidates.iter().map(|(_, replica)| (replica.proven_length(what), *replica));
    // No replica matches the flushed bytes, so one that claims to prove as many is wrong.
    let (proven, source) =
        proven.filter(|(length, _)| *length < what.length).max_by_key(|(length, _)| *length)?;
    let groups = source.groups.get(..(proven / GROUP_BYTES) as usize)?;
    let length = groups.len() as u64 * GROUP_BYTES;
    let good: Vec<(&NodeId, &RecoveredReplica)> = candidates
        .iter()
        .filter(|(_, replica)| replica.length >= length && replica.groups.starts_with(groups))
        .map(|(node, replica)| (node, *replica))
        .collect();
    let (chaining_value, root_value) = prefix_hashes(what, &good, length)?;
    let nodes = good.iter().map(|(node, _)| **node).collect();
    Some(RecoveredPrefix { length, chaining_value, root_value, nodes })
}
