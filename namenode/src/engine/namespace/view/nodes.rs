//! Queries of datanodes and of the replicas that the metadata lists for each.

use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, NodeId, NodeUuid};
use doldam_proto::wire::{NodeMode, NodeRecord};

use crate::engine::records::fingerprints::{self, ReplicaSum, WHOLE_NODE};
use crate::engine::records::{BREAK, CONTINUE, damaged, node_uuids, nodes as records, replicas};
use crate::engine::tables::{StoreError, Table, Tables};

/// A datanode that has registered at least once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The short id that the namenode assigned.
    pub id: NodeId,
    /// The id that the datanode generated for itself.
    pub uuid: NodeUuid,
    /// The `HOST:PORT` of the datanode's block stream server.
    pub address: String,
    /// The datanode's rack, such as `/r1`.
    pub rack: String,
    /// The datanode's name; empty if it has none.
    pub name: String,
    /// The datanode's configured host; empty if it has none.
    pub host: String,
    /// Whether the datanode is draining because its set was scaled down.
    pub scaled_down: bool,
    /// The datanode's admin state.
    pub decision: Decision,
    /// Whether an administrator removed the datanode from the cluster, and it has not registered since.
    pub forgotten: bool,
}

/// A datanode's stored admin state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// The datanode is in normal service.
    InService,
    /// The datanode is being decommissioned.
    Drain {
        /// Whether decommissioning may leave blocks under-replicated if too few other datanodes exist.
        accept_fewer: bool,
    },
    /// The datanode is in maintenance, and may be offline without causing re-replication.
    Maintain {
        /// The end of the maintenance, in wall clock milliseconds since the Unix epoch.
        until_ms: u64,
        /// The maximum duration, measured from the start of the maintenance or from a namenode restart.
        duration_ms: u64,
    },
}

/// Returns all datanodes, in id order.
///
/// # Errors
/// If the store fails.
pub fn nodes(tables: &dyn Tables) -> Result<Vec<Node>, StoreError> {
    let mut found = Vec::new();
    records::scan_all(tables, &mut |id, record| {
        found.push(from_record(id, record)?);
        CONTINUE
    })?;
    Ok(found)
}

/// Returns the datanode `id`, or `None` if it is unknown.
///
/// # Errors
/// If the store fails.
pub fn node(tables: &dyn Tables, id: NodeId) -> Result<Option<Node>, StoreError> {
    records::get(tables, id)?.map(|record| from_record(id, record)).transpose()
}

/// Returns the short id of the datanode `uuid`, or `None` if it is unknown.
///
/// # Errors
/// If the store fails.
pub fn node_by_uuid(tables: &dyn Tables, uuid: NodeUuid) -> Result<Option<NodeId>, StoreError> {
    node_uuids::get(tables, uuid)
}

/// Returns the set hash and count of all good replicas listed for `node`, which its block report should match.
///
/// # Errors
/// If the store fails.
pub fn replica_sum(tables: &dyn Tables, node: NodeId) -> Result<ReplicaSum, StoreError> {
    fingerprints::get(tables, node, WHOLE_NODE)
}

/// Returns the set hash and replica count of each non-empty block report bucket of `node`, in bucket order.
///
/// # Errors
/// If the store fails.
pub fn bucket_sums(
    tables: &dyn Tables,
    node: NodeId,
) -> Result<Vec<(u32, ReplicaSum)>, StoreError> {
    let mut found = Vec::new();
    fingerprints::scan(tables, node, &mut |bucket, sum| {
        if bucket != WHOLE_NODE {
            found.push((bucket, sum));
        }
        CONTINUE
    })?;
    Ok(found)
}

/// Returns the good replicas in one block report bucket of `node`, in block id order.
///
/// # Errors
/// If the store fails.
pub fn bucket(
    tables: &dyn Tables,
    node: NodeId,
    bucket: u32,
) -> Result<Vec<ReplicaId>, StoreError> {
    let mut found = Vec::new();
    replicas::scan_bucket(tables, node, bucket, &mut |replica| {
        found.push(replica);
        CONTINUE
    })?;
    Ok(found)
}

/// Returns up to `max` blocks that have a good replica on `node`, ordered by bucket and block id. To get the next page,
/// pass the last block as `after`.
///
/// # Errors
/// If the store fails.
pub fn blocks_of_node(
    tables: &dyn Tables,
    node: NodeId,
    after: Option<BlockId>,
    max: usize,
) -> Result<Vec<BlockId>, StoreError> {
    let mut found = Vec::new();
    if max == 0 {
        return Ok(found);
    }
    replicas::scan_node(tables, node, after, &mut |replica| {
        found.push(replica.block);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

fn from_record(id: NodeId, record: NodeRecord) -> Result<Node, StoreError> {
    let wrong = || damaged(Table::Nodes, format!("the uuid of node {id} is not 16 bytes long"));
    let uuid = NodeUuid::from_slice(&record.node_uuid).ok_or_else(wrong)?;
    let decision = match record.mode() {
        NodeMode::Unspecified => Decision::InService,
        NodeMode::Draining => Decision::Drain { accept_fewer: record.accept_fewer },
        NodeMode::Maintenance => {
            let (until_ms, duration_ms) = (record.until_ms, record.duration_ms);
            Decision::Maintain { until_ms, duration_ms }
        }
    };
    let NodeRecord { address, rack, name, host, scaled_down, forgotten, .. } = record;
    Ok(Node { id, uuid, address, rack, name, host, scaled_down, decision, forgotten })
}
