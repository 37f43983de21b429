//! Operations that change the namespace.

use axum::response::Response;
use doldam_client::{HadoopCallKind, Permissions};
use doldam_hadoop::exception::class;
use doldam_hadoop::wire;

use crate::Call;
use crate::error::Error;
use crate::json::{boolean, empty};
use crate::namenode::invoke;
use crate::parameters::{missing, rights};

/// The quota value that means "leave unchanged".
const SAME_QUOTA: i64 = i64::MAX;
/// The time value that means "leave unchanged".
const SAME_TIME: i64 = -1;

/// Calls the namenode's Hadoop RPC `method`, which takes only the request's path, and returns an empty response.
pub(crate) async fn on_path(call: &Call<'_>, method: &'static str) -> Result<Response, Error> {
    call.change(method, call.path_request()).await.map(empty)
}

pub(crate) fn no_acls() -> Error {
    Error::new(class::ACL, "Doldam does not support ACLs; use SETPERMISSION and SETOWNER")
}

/// Handles `SETACL`. The namenode accepts only the three base entries, which correspond to the permission bits.
pub(crate) async fn set_acl(call: &Call<'_>) -> Result<Response, Error> {
    let entries = call.parameters.required("aclspec")?.split(',').map(base_entry);
    let entries = entries.collect::<Option<_>>().ok_or_else(no_acls)?;
    call.change("setAcl", wire::SetAclRequest { path: call.path.clone(), entries }).await.map(empty)
}

/// Parses an ACL entry that names no user or group, such as `group::r-x`.
fn base_entry(text: &str) -> Option<wire::set_acl_request::Entry> {
    let (kind, action) = text.split_once("::")?;
    let kind = ["user", "group", "mask", "other"].iter().position(|known| *known == kind)? as u32;
    Some(wire::set_acl_request::Entry { kind, scope: 0, rights: rights(action)?, name: None })
}

pub(crate) async fn mkdirs(call: &Call<'_>) -> Result<Response, Error> {
    let request = wire::MkdirsRequest {
        path: call.path.clone(),
        permission: permission(call)?,
        parents: true,
    };
    call.change("mkdirs", request).await.map(boolean)
}

pub(crate) async fn rename(call: &Call<'_>) -> Result<Response, Error> {
    let to = call.parameters.required("destination")?.to_owned();
    if !to.starts_with('/') {
        let why = format!("{to:?} is not an absolute path");
        return Err(Error::invalid_parameter("destination", why));
    }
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
    Ok(wire::Permission { bits: call.parameters.permission(Permissions::DIRECTORY)?.bits() })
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
