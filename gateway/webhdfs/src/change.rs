//! Operations that change the namespace.

use axum::response::Response;
use doldam_client::{AclEntry, HadoopCallKind, Permissions};
use doldam_hadoop::convert::acl_entry;
use doldam_hadoop::wire;

use crate::Call;
use crate::error::Error;
use crate::json::{boolean, empty};
use crate::namenode::invoke;
use crate::parameters::missing;

/// The quota value that means "leave unchanged".
const SAME_QUOTA: i64 = i64::MAX;
/// The time value that means "leave unchanged".
const SAME_TIME: i64 = -1;

/// Calls the namenode's Hadoop RPC `method`, which takes only the request's path, and returns an empty response.
pub(crate) async fn on_path(call: &Call<'_>, method: &'static str) -> Result<Response, Error> {
    call.change(method, call.path_request()).await.map(empty)
}

/// Calls `method` with the entries of the `aclspec` parameter.
pub(crate) async fn acl(call: &Call<'_>, method: &'static str) -> Result<Response, Error> {
    let entries =
        AclEntry::parse_list(call.parameters.required("aclspec")?, method != "removeAclEntries");
    let entries = entries.map_err(|bad| Error::invalid_parameter("aclspec", bad))?;
    let request = wire::AclRequest {
        path: call.path.clone(),
        entries: entries.iter().map(acl_entry).collect(),
    };
    call.change(method, request).await.map(empty)
}

pub(crate) async fn mkdirs(call: &Call<'_>) -> Result<Response, Error> {
    let permissions = call.parameters.new_permissions(Permissions::OLD_DIRECTORY)?;
    let request = wire::MkdirsRequest {
        path: call.path.clone(),
        permission: wire::Permission { bits: permissions.bits() },
        parents: true,
        unmasked: Some(wire::Permission { bits: permissions.bits() | permissions.masked_bits() }),
    };
    call.change("mkdirs", request).await.map(boolean)
}

pub(crate) async fn rename(call: &Call<'_>) -> Result<Response, Error> {
    let to = call.parameters.required("destination")?.to_owned();
    if !to.starts_with('/') {
        let why = format!("{to:?} is not an absolute path");
        return Err(Error::invalid_parameter("destination", why));
    }
    let to = call.real_path(to).await?;
    let options = call.parameters.words("renameoptions", &["NONE", "OVERWRITE", "TO_TRASH"])?;
    let request = wire::RenameRequest { from: call.path.clone(), to, overwrite: None };
    if options.is_empty() {
        return call.change("rename", request).await.map(boolean);
    }
    let overwrite = Some(options.contains(&"OVERWRITE"));
    call.change("rename2", wire::RenameRequest { overwrite, ..request }).await.map(empty)
}

pub(crate) async fn delete(call: &Call<'_>) -> Result<Response, Error> {
    let recursive = call.parameters.flag("recursive", false)?;
    let request = wire::DeleteRequest { path: call.path.clone(), recursive };
    call.change("delete", request).await.map(boolean)
}

pub(crate) async fn set_replication(call: &Call<'_>) -> Result<Response, Error> {
    let replication = call.parameters.number("replication")?;
    let replication = replication.unwrap_or_else(|| call.client.default_replication());
    let request = wire::SetReplicationRequest { path: call.path.clone(), replication };
    call.change("setReplication", request).await.map(boolean)
}

pub(crate) async fn set_owner(call: &Call<'_>) -> Result<Response, Error> {
    let [owner, group] =
        ["owner", "group"].map(|name| call.parameters.text(name).map(str::to_owned));
    if owner.is_none() && group.is_none() {
        return Err(Error::invalid_parameter("owner", "specify an owner, a group or both"));
    }
    let request = wire::SetOwnerRequest { path: call.path.clone(), owner, group };
    call.change("setOwner", request).await.map(empty)
}

pub(crate) async fn set_permission(call: &Call<'_>) -> Result<Response, Error> {
    let request =
        wire::SetPermissionRequest { path: call.path.clone(), permission: permission(call)? };
    call.change("setPermission", request).await.map(empty)
}

fn permission(call: &Call<'_>) -> Result<wire::Permission, Error> {
    Ok(wire::Permission {
        bits: call.parameters.permission("permission")?.unwrap_or(Permissions::DIRECTORY).bits(),
    })
}

pub(crate) async fn set_times(call: &Call<'_>) -> Result<Response, Error> {
    let request = wire::SetTimesRequest {
        path: call.path.clone(),
        modified_ms: call.parameters.signed("modificationtime", SAME_TIME)?,
        accessed_ms: call.parameters.signed("accesstime", SAME_TIME)?,
    };
    call.change("setTimes", request).await.map(empty)
}

pub(crate) async fn set_quota(call: &Call<'_>) -> Result<Response, Error> {
    let request = wire::SetQuotaRequest {
        path: call.path.clone(),
        name_quota: call.parameters.signed("namespacequota", SAME_QUOTA)?,
        space_quota: call.parameters.signed("storagespacequota", SAME_QUOTA)?,
        storage_type: None,
    };
    call.change("setQuota", request).await.map(empty)
}

pub(crate) async fn set_storage_policy(call: &Call<'_>) -> Result<Response, Error> {
    let policy = call.parameters.required("storagepolicy")?.to_owned();
    let request = wire::SetStoragePolicyRequest { path: call.path.clone(), policy };
    call.change("setStoragePolicy", request).await.map(empty)
}

pub(crate) async fn concat(call: &Call<'_>) -> Result<Response, Error> {
    let sources = call.parameters.required("sources")?.split(',').map(str::to_owned).collect();
    let request = wire::ConcatRequest { target: call.path.clone(), sources };
    invoke(&call.client, HadoopCallKind::MoveData, "concat", request).await.map(empty)
}

pub(crate) async fn truncate(call: &Call<'_>) -> Result<Response, Error> {
    let length = call.parameters.size("newlength")?.ok_or_else(|| missing("newlength"))?;
    let client = "WebHDFS".to_owned();
    let request = wire::TruncateRequest { path: call.path.clone(), length, client };
    invoke(&call.client, HadoopCallKind::MoveData, "truncate", request).await.map(boolean)
}
