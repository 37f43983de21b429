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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_status_has_the_fields_of_the_webhdfs_schema() {
        let mut status = wire::FileStatus {
            kind: Kind::File.into(),
            name: "a.patch".into(),
            length: 24_930,
            permission: wire::Permission { bits: 0o644 },
            owner: "ann".to_owned(),
            group: "staff".to_owned(),
            modified_ms: 2000,
            accessed_ms: 1000,
            replication: Some(3),
            block_size: Some(33_554_432),
            file_id: Some(16_388),
            children: Some(0),
            ..wire::FileStatus::default()
        };
        let mut expected = json!({
            "accessTime": 1000, "blockSize": 33_554_432, "childrenNum": 0, "fileId": 16_388,
            "group": "staff", "length": 24_930, "modificationTime": 2000, "owner": "ann",
            "pathSuffix": "a.patch", "permission": "644", "replication": 3, "storagePolicy": 0,
            "type": "FILE",
        });
        assert_eq!(file_status(&status), expected);

        // The ACL is a field of its own, and must not appear in the permission.
        status.kind = Kind::Directory.into();
        status.permission.bits = 0o1777 | ACL_BIT;
        status.flags = Some(ACL_FLAG);
        expected["type"] = json!("DIRECTORY");
        expected["permission"] = json!("1777");
        expected["aclBit"] = json!(true);
        assert_eq!(file_status(&status), expected);
    }

    #[test]
    fn block_locations_name_datanodes_as_hdfs_does() {
        let id = wire::DatanodeId {
            ip: "10.0.0.1".to_owned(),
            host: "dn1".to_owned(),
            transfer_port: 9866,
            ..wire::DatanodeId::default()
        };
        let node = wire::Datanode {
            id,
            rack: Some("/r1".to_owned()),
            admin_state: Some(AdminState::Decommissioning.into()),
            ..wire::Datanode::default()
        };
        let block = wire::LocatedBlock {
            block: wire::Block { length: Some(100), ..wire::Block::default() },
            offset: 4096,
            locations: vec![node],
            storage_types: vec![wire::StorageType::Disk.into()],
            storage_ids: vec!["s1".to_owned()],
            ..wire::LocatedBlock::default()
        };
        let expected = json!({
            "cachedHosts": [], "corrupt": false, "hosts": ["dn1"], "length": 100,
            "names": ["10.0.0.1:9866"], "offset": 4096, "storageIds": ["s1"],
            "storageTypes": ["DISK"], "topologyPaths": ["/r1/10.0.0.1:9866"],
        });
        assert_eq!(block_location(&block), expected);
        assert_eq!(located_block(&block)["locations"][0]["adminState"], "DECOMMISSION_INPROGRESS");
    }
}
