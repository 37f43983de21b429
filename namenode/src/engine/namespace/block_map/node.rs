//! Datanode registration. A datanode gets a permanent short id when it first registers. Its admin state (mode) persists
//! even if it registers with another address or rack. The record of a datanode that an administrator removed (forgot)
//! is kept, because blocks may still list it.

use doldam_proto::FsError;
use doldam_proto::id::{NodeId, NodeUuid};
use doldam_proto::limits::TEXT_BYTES_MAX;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    Done, NodeMode, NodeRecord, RegisterNodeCommand, RegisterNodeOutcome, SetNodeModeCommand,
};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{damaged, format, node_uuids, nodes, security};
use crate::engine::tables::Table;

/// Registers a new datanode, or updates the address, rack, name and host of a known one.
pub(crate) fn register(
    txn: &mut Transaction<'_>,
    command: &RegisterNodeCommand,
) -> Result<Kind, NamespaceError> {
    let uuid = NodeUuid::from_slice(&command.node_uuid).ok_or_else(|| {
        refuse("node_uuid", format!("{} bytes, expected 16", command.node_uuid.len()))
    })?;
    if command.address.is_empty() {
        return Err(refuse("address", "is empty".to_owned()).into());
    }
    let RegisterNodeCommand { address, rack, name, host, .. } = command.clone();
    for (field, text) in [("address", &address), ("rack", &rack), ("name", &name), ("host", &host)]
    {
        if text.len() > TEXT_BYTES_MAX {
            let why = format!("{} bytes exceed the limit of {TEXT_BYTES_MAX}", text.len());
            return Err(refuse(field, why).into());
        }
    }
    if let Some(node) = node_uuids::get(&txn.set, uuid)? {
        let missing = || damaged(Table::Nodes, format!("node {node} is missing"));
        let before = nodes::get(&txn.set, node)?.ok_or_else(missing)?;
        let record = NodeRecord { address, rack, name, host, forgotten: false, ..before.clone() };
        if before != record {
            nodes::put(&mut txn.set, node, &record);
        }
        return Ok(registered(node));
    }
    let record = NodeRecord {
        node_uuid: uuid.to_bytes(),
        address,
        rack,
        name,
        host,
        ..NodeRecord::default()
    };
    let node = txn.next_node();
    node_uuids::put(&mut txn.set, uuid, node);
    nodes::put(&mut txn.set, node, &record);
    Ok(registered(node))
}

/// Returns the id of the datanode `uuid`, and allocates one if needed. A new datanode is not part of the cluster until
/// it registers.
pub(crate) fn reserve_id(
    txn: &mut Transaction<'_>,
    uuid: NodeUuid,
    address: &str,
) -> Result<NodeId, NamespaceError> {
    if let Some(node) = node_uuids::get(&txn.set, uuid)? {
        return Ok(node);
    }
    let node = txn.next_node();
    let node_uuid = uuid.to_bytes();
    let address = address.to_owned();
    node_uuids::put(&mut txn.set, uuid, node);
    nodes::put(
        &mut txn.set,
        node,
        &NodeRecord { node_uuid, address, forgotten: true, ..NodeRecord::default() },
    );
    Ok(node)
}

/// Sets a datanode's admin state (mode), on an administrator's request or when its maintenance ends.
pub(crate) fn set_mode(
    txn: &mut Transaction<'_>,
    command: SetNodeModeCommand,
) -> Result<Kind, NamespaceError> {
    let node = NodeId(command.node_id);
    let unknown = || FsError::NotRegistered { node: node.0 };
    let before = nodes::get(&txn.set, node)?.ok_or_else(unknown)?;
    let is_maintenance = command.mode() == NodeMode::Maintenance;
    if is_maintenance && command.duration_ms == 0 {
        return Err(refuse(
            "duration_ms",
            "a maintenance period must be longer than 0 ms".to_owned(),
        )
        .into());
    }
    let is_another =
        before.mode() != NodeMode::Maintenance || before.until_ms != command.only_if_until_ms;
    if command.only_if_until_ms != 0 && is_another {
        return Ok(Kind::Done(Done {}));
    }
    let of_maintenance = |value: u64| if is_maintenance { value } else { 0 };
    let after = NodeRecord {
        mode: command.mode,
        accept_fewer: command.accept_fewer && command.mode() == NodeMode::Draining,
        until_ms: of_maintenance(command.until_ms),
        duration_ms: of_maintenance(command.duration_ms),
        forgotten: command.forget,
        scaled_down: command.scaled_down,
        ..before.clone()
    };
    if before != after {
        nodes::put(&mut txn.set, node, &after);
    }
    if command.deletes_key {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
        for server in security::keys_of_datanode(&txn.set, node)? {
            security::delete_server(&mut txn.set, &server);
        }
    }
    Ok(Kind::Done(Done {}))
}

fn registered(node: NodeId) -> Kind {
    Kind::RegisterNode(RegisterNodeOutcome { node_id: node.0 })
}

fn refuse(field: &str, why: String) -> FsError {
    FsError::InvalidArgument { field: field.to_owned(), why }
}

#[cfg(test)]
mod tests;
