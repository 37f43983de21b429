//! Operations that describe a path or the cluster.

use axum::response::Response;
use doldam_hadoop::convert::acl_entries;
use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use serde_json::{Value, json};

use crate::error::Error;
use crate::parameters::rights;
use crate::{Call, json};

pub(crate) async fn status(call: &Call<'_>) -> Result<Value, Error> {
    Ok(json!({"FileStatus": json::file_status(&call.status().await?)}))
}

pub(crate) async fn link_target(call: &Call<'_>) -> Result<Value, Error> {
    call.status().await?;
    match call.client.stat(&call.path).await?.link_target {
        Some(target) => Ok(json!({"Path": target})),
        None => Err(Error::new(class::IO, format!("Path {} is not a symbolic link", call.path))),
    }
}

pub(crate) async fn check_access(call: &Call<'_>) -> Result<Response, Error> {
    let action = call.parameters.required("fsaction")?;
    let rights = rights(action).ok_or_else(|| {
        Error::invalid_parameter(
            "fsaction",
            format!("{action:?} does not have the form rwx or r--"),
        )
    })?;
    let request = wire::CheckAccessRequest { path: call.path.clone(), rights };
    call.read("checkAccess", request).await.map(json::empty)
}

pub(crate) async fn content_summary(call: &Call<'_>) -> Result<Value, Error> {
    let wire::ContentSummaryResponse { summary } =
        call.read("getContentSummary", call.path_request()).await?;
    Ok(json!({"ContentSummary": {
        "directoryCount": summary.directories,
        "ecPolicy": summary.erasure_coding(),
        "fileCount": summary.files,
        "length": summary.length,
        "quota": summary.name_quota.cast_signed(),
        "snapshotDirectoryCount": summary.snapshot_directories(),
        "snapshotFileCount": summary.snapshot_files(),
        "snapshotLength": summary.snapshot_length(),
        "snapshotSpaceConsumed": summary.snapshot_space(),
        "spaceConsumed": summary.space,
        "spaceQuota": summary.space_quota.cast_signed(),
        "typeQuota": {},
    }}))
}

pub(crate) async fn quota_usage(call: &Call<'_>) -> Result<Value, Error> {
    let wire::QuotaUsageResponse { usage } =
        call.read("getQuotaUsage", call.path_request()).await?;
    Ok(json!({"QuotaUsage": {
        "fileAndDirectoryCount": usage.names,
        "quota": usage.name_quota.cast_signed(),
        "spaceConsumed": usage.space,
        "spaceQuota": usage.space_quota.cast_signed(),
        "typeQuota": {},
    }}))
}

async fn locations(call: &Call<'_>) -> Result<wire::LocatedBlocks, Error> {
    let offset = call.parameters.size("offset")?.unwrap_or(0);
    let length = call.parameters.size("length")?.unwrap_or(i64::MAX.cast_unsigned());
    let request = wire::LocationsRequest { path: call.path.clone(), offset, length };
    let response: wire::LocationsResponse = call.read("getBlockLocations", request).await?;
    response.locations.ok_or_else(|| Error::not_found(&call.path))
}

pub(crate) async fn block_locations(call: &Call<'_>) -> Result<Value, Error> {
    let blocks: Value = locations(call).await?.blocks.iter().map(json::block_location).collect();
    Ok(json!({"BlockLocations": {"BlockLocation": blocks}}))
}

pub(crate) async fn located_blocks(call: &Call<'_>) -> Result<Value, Error> {
    let file = locations(call).await?;
    Ok(json!({"LocatedBlocks": {
        "fileLength": file.file_length,
        "isLastBlockComplete": file.last_block_complete,
        "isUnderConstruction": file.under_construction,
        "lastLocatedBlock": file.last_block.as_ref().map(json::located_block),
        "locatedBlocks": file.blocks.iter().map(json::located_block).collect::<Value>(),
    }}))
}

pub(crate) async fn acl(call: &Call<'_>) -> Result<Value, Error> {
    let wire::AclStatusResponse { acl } = call.read("getAclStatus", call.path_request()).await?;
    let entries =
        acl_entries(&acl.entries).map_err(|bad| Error::new(class::IO, bad.to_string()))?;
    Ok(json!({"AclStatus": {
        "entries": entries.iter().map(ToString::to_string).collect::<Value>(),
        "group": acl.group,
        "owner": acl.owner,
        "permission": acl.permission.map(json::octal),
        "stickyBit": acl.sticky,
    }}))
}

pub(crate) async fn storage_policy(call: &Call<'_>) -> Result<Value, Error> {
    let wire::StoragePoliciesResponse { policies } =
        call.read("getStoragePolicy", call.path_request()).await?;
    Ok(json!({"BlockStoragePolicy": policies.first().map(json::storage_policy)}))
}

pub(crate) async fn storage_policies(call: &Call<'_>) -> Result<Value, Error> {
    let wire::StoragePoliciesResponse { policies } =
        call.read("getStoragePolicies", wire::Empty {}).await?;
    let policies: Value = policies.iter().map(json::storage_policy).collect();
    Ok(json!({"BlockStoragePolicies": {"BlockStoragePolicy": policies}}))
}

pub(crate) async fn server_defaults(call: &Call<'_>) -> Result<Value, Error> {
    let wire::ServerDefaultsResponse { defaults } =
        call.read("getServerDefaults", wire::Empty {}).await?;
    Ok(json!({"FsServerDefaults": {
        "blockSize": defaults.block_size,
        "bytesPerChecksum": defaults.chunk_bytes,
        "checksumType": i32::from(defaults.checksum_type()),
        "defaultStoragePolicyId": defaults.storage_policy(),
        "encryptDataTransfer": defaults.encrypt_transfer(),
        "fileBufferSize": defaults.buffer_bytes,
        "keyProviderUri": defaults.key_provider(),
        "replication": defaults.replication,
        "trashInterval": defaults.trash_interval(),
        "writePacketSize": defaults.packet_bytes,
    }}))
}

pub(crate) async fn capacity(call: &Call<'_>) -> Result<Value, Error> {
    let wire::FsStatsResponse { capacity, used, remaining, .. } =
        call.read("getFsStats", wire::Empty {}).await?;
    Ok(json!({"FsStatus": {"capacity": capacity, "remaining": remaining, "used": used}}))
}
