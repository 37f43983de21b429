//! Converts Hadoop RPC messages to the JSON schemas of WebHDFS.

use axum::Json;
use axum::response::{IntoResponse, Response};
use doldam_hadoop::convert::{ACL_BIT, ACL_FLAG, SNAPSHOTTABLE_FLAG};
use doldam_hadoop::wire::{self, datanode::AdminState, file_status::Kind};
use serde_json::{Value, json};

/// An empty token in Hadoop's URL encoding. WebHDFS clients do not contact datanodes themselves.
const EMPTY_TOKEN: &str = "AAAAAA";

pub(crate) fn respond(body: Value) -> Response {
    Json(body).into_response()
}

pub(crate) fn boolean(response: wire::BoolResponse) -> Response {
    respond(json!({"boolean": response.result}))
}

pub(crate) fn empty(_: wire::Empty) -> Response {
    Response::default()
}

pub(crate) fn octal(permission: wire::Permission) -> String {
    format!("{:o}", permission.bits & !ACL_BIT)
}

pub(crate) fn file_status(status: &wire::FileStatus) -> Value {
    let mut object = json!({
        "accessTime": status.accessed_ms,
        "blockSize": status.block_size(),
        "childrenNum": status.children(),
        "fileId": status.file_id(),
        "group": status.group,
        "length": status.length,
        "modificationTime": status.modified_ms,
        "owner": status.owner,
        "pathSuffix": String::from_utf8_lossy(&status.name),
        "permission": octal(status.permission),
        "replication": status.replication(),
        "storagePolicy": status.storage_policy(),
        "type": if status.kind() == Kind::File { "FILE" } else { "DIRECTORY" },
    });
    for (name, flag) in [("aclBit", ACL_FLAG), ("snapshotEnabled", SNAPSHOTTABLE_FLAG)] {
        if status.flags() & flag != 0 {
            object[name] = true.into();
        }
    }
    object
}

pub(crate) fn storage_policy(policy: &wire::StoragePolicy) -> Value {
    let types: Vec<_> = policy.for_creation.types().map(|kind| kind.as_str_name()).collect();
    json!({
        "copyOnCreateFile": false,
        "creationFallbacks": [],
        "id": policy.id,
        "name": policy.name,
        "replicationFallbacks": [],
        "storageTypes": types,
    })
}

/// Converts a block to the JSON of `GETFILEBLOCKLOCATIONS`.
pub(crate) fn block_location(block: &wire::LocatedBlock) -> Value {
    let each = |text: fn(&wire::Datanode) -> String| -> Vec<String> {
        block.locations.iter().map(text).collect()
    };
    json!({
        "cachedHosts": [],
        "corrupt": block.corrupt,
        "hosts": each(|node| node.id.host.clone()),
        "length": block.block.length(),
        "names": each(address),
        "offset": block.offset,
        "storageIds": block.storage_ids,
        "storageTypes": storage_types(block),
        "topologyPaths": each(|node| format!("{}/{}", node.rack(), address(node))),
    })
}

/// Converts a block to the JSON of `GET_BLOCK_LOCATIONS`.
pub(crate) fn located_block(block: &wire::LocatedBlock) -> Value {
    json!({
        "block": {
            "blockId": block.block.id,
            "blockPoolId": block.block.pool_id,
            "generationStamp": block.block.generation,
            "numBytes": block.block.length(),
        },
        "blockToken": {"urlString": EMPTY_TOKEN},
        "cachedLocations": [],
        "isCorrupt": block.corrupt,
        "locations": block.locations.iter().map(datanode).collect::<Value>(),
        "startOffset": block.offset,
        "storageTypes": storage_types(block),
    })
}

fn storage_types(block: &wire::LocatedBlock) -> Vec<&'static str> {
    block.storage_types().map(|kind| kind.as_str_name()).collect()
}

fn address(node: &wire::Datanode) -> String {
    format!("{}:{}", node.id.ip, node.id.transfer_port)
}

fn datanode(node: &wire::Datanode) -> Value {
    json!({
        "adminState": match node.admin_state() {
            AdminState::Decommissioning => "DECOMMISSION_INPROGRESS",
            state => state.as_str_name(),
        },
        "blockPoolUsed": node.pool_used(),
        "cacheCapacity": node.cache_capacity(),
        "cacheUsed": node.cache_used(),
        "capacity": node.capacity(),
        "dfsUsed": node.used(),
        "hostName": node.id.host,
        "lastBlockReportMonotonic": node.last_block_report_uptime_ms(),
        "lastBlockReportTime": node.last_block_report_ms(),
        "lastUpdate": node.last_heartbeat_ms(),
        "lastUpdateMonotonic": node.last_heartbeat_uptime_ms(),
        "remaining": node.remaining(),
        "xceiverCount": node.active_streams(),
        "infoPort": node.id.http_port,
        "infoSecurePort": 0,
        "ipAddr": node.id.ip,
        "ipcPort": node.id.ipc_port,
        "name": address(node),
        "networkLocation": node.rack(),
        "storageID": node.id.uuid,
        "xferPort": node.id.transfer_port,
    })
}
