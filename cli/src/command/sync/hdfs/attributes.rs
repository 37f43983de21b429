//! Gives a copy the owner, group, permissions, ACL and times of its source.

use doldam_client::{Acl, AclChange, AclEntry, Client, ClientError, ErrorKind, FileStatus, FsPath};

use super::walk::for_another_group;
use crate::command::sync::change::Entry;
use crate::error::CommandError;
use crate::transfer::preserve::{PreservedAttributes, portable};

/// Gives `path` the owner and group of `source`, as far as the user is permitted to. `now` is the current status of
/// `path`, and is updated to match. Returns the permission error, if any.
pub(super) async fn set_ownership(
    client: &Client,
    path: &FsPath,
    source: &Entry,
    now: &mut FileStatus,
) -> Result<Option<ClientError>, CommandError> {
    let owner = source.ownership.owner.as_ref().filter(|owner| **owner != now.owner);
    let group = source.ownership.group.as_ref().filter(|group| **group != now.group);
    // A user who may not change the owner may still change the group, if they are a member of it.
    let group_only = owner.and(group).map(|group| (None, Some(group)));
    let mut refusal = None;
    for (owner, group) in owner.or(group).map(|_| (owner, group)).into_iter().chain(group_only) {
        match client.set_owner(path, owner.map(String::as_str), group.map(String::as_str)).await {
            Ok(()) => {
                if let Some(owner) = owner {
                    now.owner.clone_from(owner);
                }
                if let Some(group) = group {
                    now.group.clone_from(group);
                }
                break;
            }
            Err(error) if error.kind() == ErrorKind::Denied => refusal = refusal.or(Some(error)),
            Err(error) => return Err(CommandError::cluster("set the owner of", path)(error)),
        }
    }
    Ok(refusal)
}

/// Returns the mode and the ACL entries for a copy of `source`. `now` is the copy's current status.
fn access(source: &Entry, now: &FileStatus) -> (u32, Option<Vec<AclEntry>>) {
    let mode = source.permissions.bits();
    let acl = source.origin.as_ref().and_then(|origin| origin.acl.clone());
    let has_group = source.ownership.group.as_ref().is_none_or(|group| *group == now.group);
    if has_group { (mode, acl) } else { for_another_group(mode, acl) }
}

/// Returns the permissions and modification time to set on a copy of `source`. `now` is the copy's current status.
pub(super) fn preserved(source: &Entry, now: &FileStatus) -> PreservedAttributes {
    PreservedAttributes {
        permissions: portable(access(source, now).0, source.is_dir()),
        modified_ms: source.modified_ms,
    }
}

/// Returns the change that gives `path` the ACL of `source`, or `None` if it has that ACL. `now` is its current status.
pub(super) async fn acl_change(
    client: &Client,
    path: &FsPath,
    source: &Entry,
    now: &FileStatus,
) -> Result<Option<AclChange>, CommandError> {
    let (mode, Some(entries)) = access(source, now) else { return Ok(None) };
    let wanted = Acl::from_parts(portable(mode, true), entries);
    let current =
        client.acl_of(path, now).await.map_err(CommandError::cluster("read the ACL of", path))?;
    Ok((!wanted.extension().eq(current.extension()))
        .then(|| AclChange::Replace(wanted.entries().to_vec())))
}
