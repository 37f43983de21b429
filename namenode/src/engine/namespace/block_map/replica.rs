//! Changes to the replica set of a committed block, caused by repair, scrubbing and block reports.
//!
//! A replica is good, known to be bad, or not in the set. A replica that leaves the set is listed in the outcome's
//! `dropped`. Only then, and only once the command is durable, may its datanode be told to delete it.
//!
//! The last good replica is never removed. While a block has no good replica, no bad one is removed either, because any
//! of them may hold the remaining data. If a datanode loses the last replica, that replica is marked bad instead.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, Generation, InodeId};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AddReplicaCommand, BlockRecord, MarkBadReplicaCommand, RemoveReplicaCommand, ReplicaOutcome,
};

use super::replica_index;
use super::restore_guard::may_be_newer;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::block::mismatch;
use crate::engine::namespace::write::open_block::{is_in_use, newest};
use crate::engine::records::{block_owners, blocks, damaged};
use crate::engine::tables::{StoreError, Table, Tables};

const UNCHANGED: Kind = Kind::Replica(ReplicaOutcome { changed: false });
const CHANGED: Kind = Kind::Replica(ReplicaOutcome { changed: true });

/// A block's record, with its file and its index in that file.
struct Found {
    inode: InodeId,
    index: u32,
    record: BlockRecord,
}

/// Adds a verified replica to a block's locations. If `replaces_node_id` is not 0, removes the replica on that node.
///
/// A replica of a deleted block or of an older generation stamp is not an error: it is listed in `dropped`, for
/// deletion. A replica of a block that was never allocated is rejected, because it shows that the metadata is older
/// than the datanode's data.
pub(crate) fn add(
    txn: &mut Transaction<'_>,
    command: &AddReplicaCommand,
) -> Result<Kind, NamespaceError> {
    let (block, generation) = (BlockId(command.block_id), Generation(command.generation));
    let node = command.node_id;
    if !txn.knows_node(node) {
        return Err(FsError::NotRegistered { node }.into());
    }
    let Some(Found { inode, index, record: before }) = find(&txn.set, block)? else {
        if may_be_newer(&txn.set, block)? {
            let why = "is unknown".to_owned();
            let (block, generation) = (block.0, generation.0);
            return Err(FsError::BlockMismatch { block, generation, why }.into());
        }
        txn.drop_replica(node, block, generation);
        return Ok(UNCHANGED);
    };
    let is_newest = generation.0 > newest(&before);
    if !is_newest && (generation.0 != before.generation || !before.committed) {
        // The replica belongs to a write in progress, or else it is stale.
        if !is_in_use(&before, node, generation.0) {
            txn.drop_replica(node, block, generation);
        }
        return Ok(UNCHANGED);
    }
    if !before.committed {
        return Ok(UNCHANGED);
    }
    if before.generation != generation.0
        || before.length != command.length
        || before.chaining_value != command.chaining_value
    {
        return Err(mismatch(
            &before,
            "the replica has different content or a different generation",
        )
        .into());
    }
    if before.wanted == 0 {
        txn.drop_replica(node, block, generation); // The pieces of a split stripe have replaced it.
        return Ok(UNCHANGED);
    }
    let mut after = before.clone();
    after.bad_replicas.retain(|bad| *bad != node);
    if !after.replicas.contains(&node) {
        after.replicas.push(node);
    }
    let replaced = command.replaces_node_id;
    if replaced != 0 && replaced != node && holds(&after, replaced) {
        after.replicas.retain(|holder| *holder != replaced);
        after.bad_replicas.retain(|holder| *holder != replaced);
        txn.drop_replica(replaced, block, generation);
    }
    put_if_changed(txn, inode, index, &before, &after)
}

/// Removes a replica from a block's locations: an excess one, a bad one that was replaced, or one that its datanode no
/// longer has.
pub(crate) fn remove(
    txn: &mut Transaction<'_>,
    command: RemoveReplicaCommand,
) -> Result<Kind, NamespaceError> {
    let (block, generation) = (BlockId(command.block_id), Generation(command.generation));
    let node = command.node_id;
    let Some(Found { inode, index, record: before }) = find_committed(txn, block, generation)?
    else {
        return Ok(UNCHANGED);
    };
    if !holds(&before, node) {
        return Ok(UNCHANGED);
    }
    if before.replicas.iter().all(|good| *good == node) {
        let why = format!("the replica on datanode {node} is kept because it is the only good one");
        return Err(mismatch(&before, why).into());
    }
    let mut after = before.clone();
    after.replicas.retain(|holder| *holder != node);
    after.bad_replicas.retain(|holder| *holder != node);
    txn.drop_replica(node, block, generation);
    put_if_changed(txn, inode, index, &before, &after)
}

/// Marks a replica as corrupt or lost. It is then not read, and does not count towards the replication factor.
pub(crate) fn mark_bad(
    txn: &mut Transaction<'_>,
    command: MarkBadReplicaCommand,
) -> Result<Kind, NamespaceError> {
    let (block, generation) = (BlockId(command.block_id), Generation(command.generation));
    let Some(Found { inode, index, record: before }) = find_committed(txn, block, generation)?
    else {
        return Ok(UNCHANGED);
    };
    let mut after = before.clone();
    after.replicas.retain(|holder| *holder != command.node_id);
    if after.replicas.len() < before.replicas.len() {
        after.bad_replicas.push(command.node_id);
    }
    put_if_changed(txn, inode, index, &before, &after)
}

fn holds(block: &BlockRecord, node: u32) -> bool {
    block.replicas.contains(&node) || block.bad_replicas.contains(&node)
}

fn put_if_changed(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    index: u32,
    before: &BlockRecord,
    after: &BlockRecord,
) -> Result<Kind, NamespaceError> {
    if before == after {
        return Ok(UNCHANGED);
    }
    blocks::put(&mut txn.set, inode, index, after);
    replica_index::update(txn, Some(before), Some(after))?;
    Ok(CHANGED)
}

fn find(tables: &dyn Tables, block: BlockId) -> Result<Option<Found>, StoreError> {
    let Some((inode, index)) = block_owners::get(tables, block)? else { return Ok(None) };
    let missing = || damaged(Table::Blocks, format!("block {block} is missing from its file"));
    let record = blocks::get(tables, inode, index)?.ok_or_else(missing)?;
    Ok(Some(Found { inode, index, record }))
}

fn find_committed(
    txn: &Transaction<'_>,
    block: BlockId,
    generation: Generation,
) -> Result<Option<Found>, StoreError> {
    let found = find(&txn.set, block)?;
    Ok(found.filter(|found| found.record.committed && found.record.generation == generation.0))
}

#[cfg(test)]
mod tests;
