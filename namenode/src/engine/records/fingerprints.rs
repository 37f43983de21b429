//! The `Fingerprints` table: the expected hashes of each datanode's block report.
//!
//! Key: node id (4 bytes), bucket (4 bytes). The special bucket [`WHOLE_NODE`] covers all of a node's replicas, so that
//! a heartbeat is checked with one read. Value: set hash (32 bytes, as in a block report), number of replicas (8
//! bytes). An empty set has no entry.

use std::ops::Bound;

use doldam_proto::fingerprint::Fingerprint;
use doldam_proto::id::NodeId;

use super::{Flow, damaged, exactly, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// The special bucket number that covers all replicas of a datanode.
pub(crate) const WHOLE_NODE: u32 = u32::MAX;

/// The summary of a set of replicas, as it appears in a block report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaSum {
    /// The order-independent hash of the set.
    pub fingerprint: Fingerprint,
    /// The number of replicas in the set.
    pub count: u64,
}

const NODE_BYTES: usize = size_of::<u32>();
const KEY_BYTES: usize = NODE_BYTES + size_of::<u32>();
const HASH_BYTES: usize = 32;

fn key(node: NodeId, bucket: u32) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..NODE_BYTES].copy_from_slice(&node.0.to_be_bytes());
    key[NODE_BYTES..].copy_from_slice(&bucket.to_be_bytes());
    key
}

/// Returns the replica summary of one bucket of `node`, or of [`WHOLE_NODE`].
pub(crate) fn get(
    tables: &dyn Tables,
    node: NodeId,
    bucket: u32,
) -> Result<ReplicaSum, StoreError> {
    let value = tables.get(Table::Fingerprints, &key(node, bucket))?;
    value.map_or(Ok(ReplicaSum::default()), |value| decode_sum(&value))
}

/// Sets the replica summary of one bucket of `node`, or of [`WHOLE_NODE`]. Removes the entry if the set is empty.
pub(crate) fn put(set: &mut WriteSet<'_>, node: NodeId, bucket: u32, sum: &ReplicaSum) {
    let key = key(node, bucket);
    if sum.count == 0 {
        set.delete(Table::Fingerprints, &key);
    } else {
        let value = [&sum.fingerprint.to_bytes()[..], &sum.count.to_be_bytes()[..]].concat();
        set.put(Table::Fingerprints, &key, value);
    }
}

/// Visits the non-empty buckets of `node` in order, ending with [`WHOLE_NODE`].
pub(crate) fn scan(
    tables: &dyn Tables,
    node: NodeId,
    visit: &mut dyn FnMut(u32, ReplicaSum) -> Flow,
) -> Result<(), StoreError> {
    let prefix = node.0.to_be_bytes();
    let from = Bound::Included(&prefix[..]);
    super::scan(tables, Table::Fingerprints, &prefix, from, &mut |bucket, value| {
        visit(u32::from_be_bytes(exactly(Table::Fingerprints, bucket)?), decode_sum(value)?)
    })
}

/// Visits the replica summary of every bucket of every datanode.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(NodeId, u32, ReplicaSum) -> Flow,
) -> Result<(), StoreError> {
    super::scan(tables, Table::Fingerprints, &[], Bound::Unbounded, &mut |key, value| {
        let (node, bucket) = split(Table::Fingerprints, key)?;
        let bucket = u32::from_be_bytes(exactly(Table::Fingerprints, bucket)?);
        visit(NodeId(u32::from_be_bytes(node)), bucket, decode_sum(value)?)
    })
}

fn decode_sum(value: &[u8]) -> Result<ReplicaSum, StoreError> {
    let (hash, count) = split::<HASH_BYTES>(Table::Fingerprints, value)?;
    let fingerprint = Fingerprint::from_slice(&hash)
        .ok_or_else(|| damaged(Table::Fingerprints, "a set hash cannot be decoded"))?;
    let count = u64::from_be_bytes(exactly(Table::Fingerprints, count)?);
    Ok(ReplicaSum { fingerprint, count })
}
