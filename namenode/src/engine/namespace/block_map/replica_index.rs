//! Maintains the indexes derived from block records: `Replicas`, `Fingerprints`, `Misreplicated` and the block
//! counters.
//!
//! Only this module changes them, based on the difference between a block's old and new record.

use doldam_proto::fingerprint::{Fingerprint, ReplicaId, bucket_of};
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::wire::BlockRecord;

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::fingerprints::{self, WHOLE_NODE};
use crate::engine::records::{damaged, misreplicated, replicas};
use crate::engine::tables::Table;

/// Whether a committed block is mis-replicated: it has too few good replicas, too many, or a bad one.
pub(crate) fn is_misreplicated(block: &BlockRecord) -> bool {
    block.replicas.len() != block.wanted as usize || !block.bad_replicas.is_empty()
}

/// Whether a committed block has fewer good replicas than wanted.
pub(crate) fn is_under_replicated(block: &BlockRecord) -> bool {
    block.replicas.len() < block.wanted as usize
}

/// Updates the indexes for a block whose record changed from `before` to `after`.
///
/// An uncommitted block counts as absent. Replicas with different generation stamps count as different replicas.
pub(crate) fn update(
    txn: &mut Transaction<'_>,
    before: Option<&BlockRecord>,
    after: Option<&BlockRecord>,
) -> Result<(), NamespaceError> {
    let before = before.filter(|block| block.committed);
    let after = after.filter(|block| block.committed);
    let Some(block) = after.or(before) else { return Ok(()) };
    let id = BlockId(block.block_id);
    update_sets(txn, before, after)?;
    let was_in_debt = before.is_some_and(is_misreplicated);
    let in_debt = after.is_some_and(is_misreplicated);
    if in_debt && !was_in_debt {
        misreplicated::put(&mut txn.set, id);
    } else if was_in_debt && !in_debt {
        misreplicated::delete(&mut txn.set, id);
    }
    let (is, was) = (after.is_some(), before.is_some());
    count(&mut txn.counters.blocks, was, is)?;
    let few = |block: Option<&BlockRecord>| block.is_some_and(is_under_replicated);
    count(&mut txn.counters.under_replicated, few(before), few(after))?;
    let bad =
        |block: Option<&BlockRecord>| block.is_some_and(|block| !block.bad_replicas.is_empty());
    count(&mut txn.counters.corrupt, bad(before), bad(after))?;
    txn.touch_block(id);
    Ok(())
}

/// Removes the block from the index of each datanode that lost a replica, and adds it for each that gained one.
fn update_sets(
    txn: &mut Transaction<'_>,
    before: Option<&BlockRecord>,
    after: Option<&BlockRecord>,
) -> Result<(), NamespaceError> {
    let replica_of = |block: &BlockRecord| ReplicaId {
        block: BlockId(block.block_id),
        generation: Generation(block.generation),
        length: block.length,
    };
    let stays = |node: &u32, other: Option<&BlockRecord>, replica: &ReplicaId| {
        other.is_some_and(|other| replica_of(other) == *replica && other.replicas.contains(node))
    };
    if let Some(block) = before {
        let replica = replica_of(block);
        for node in block.replicas.iter().filter(|node| !stays(node, after, &replica)) {
            leave(txn, NodeId(*node), &replica)?;
        }
    }
    if let Some(block) = after {
        let replica = replica_of(block);
        let mut one = None;
        for node in block.replicas.iter().filter(|node| !stays(node, before, &replica)) {
            let one = one.get_or_insert_with(|| {
                let mut one = Fingerprint::default();
                one.add(&replica);
                one
            });
            enter(txn, NodeId(*node), &replica, one)?;
        }
    }
    Ok(())
}

fn enter(
    txn: &mut Transaction<'_>,
    node: NodeId,
    replica: &ReplicaId,
    one: &Fingerprint,
) -> Result<(), NamespaceError> {
    replicas::put(&mut txn.set, node, replica);
    for bucket in [bucket_of(replica.block), WHOLE_NODE] {
        let mut sum = fingerprints::get(&txn.set, node, bucket)?;
        sum.fingerprint.merge(one);
        sum.count += 1;
        fingerprints::put(&mut txn.set, node, bucket, &sum);
    }
    Ok(())
}

fn leave(
    txn: &mut Transaction<'_>,
    node: NodeId,
    replica: &ReplicaId,
) -> Result<(), NamespaceError> {
    replicas::delete(&mut txn.set, node, replica.block);
    for bucket in [bucket_of(replica.block), WHOLE_NODE] {
        let mut sum = fingerprints::get(&txn.set, node, bucket)?;
        sum.count = sum.count.checked_sub(1).ok_or_else(|| {
            damaged(Table::Fingerprints, format!("node {node} has a negative replica count"))
        })?;
        sum.fingerprint.remove(replica);
        fingerprints::put(&mut txn.set, node, bucket, &sum);
    }
    Ok(())
}

/// Updates the counter `total` for one item. `was` is whether the item counted before, and `is` whether it counts now.
fn count(total: &mut u64, was: bool, is: bool) -> Result<(), NamespaceError> {
    *total = (*total + u64::from(is))
        .checked_sub(u64::from(was))
        .ok_or_else(|| damaged(Table::Meta, "a total is negative"))?;
    Ok(())
}
