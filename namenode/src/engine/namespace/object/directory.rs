//! The directories of a bucket, and the deletion of keys.
//!
//! A directory is the key `d/` if it is a *marker*, or while it is empty. The command that deletes its last key also
//! removes it, unless it has a deliberate setting. A gateway could not do that without racing with writers.
//!
//! A directory that exists only for the sake of keys is *implicit*. It also ends with the last aborted write in it.

use doldam_proto::FsError;
use doldam_proto::acl::Acl;
use doldam_proto::id::InodeId;
use doldam_proto::object::EMPTY_ETAG;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{CannedAcl, Conditions, DirectoryPolicy, Done, InodeRecord, PutMarker};

use super::{Target, check, check_file, invalid, lifecycle, put_attributes};
use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{may_browse, may_unlink, permissions_of};
use crate::engine::namespace::attributes::acl::acl_of;
use crate::engine::namespace::attributes::new_permissions;
use crate::engine::namespace::resolve::{Place, lookup_if_exists, not_found};
use crate::engine::namespace::snapshot::{refuse_reserved, refuse_with_snapshots};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::delete::{is_empty, unlink};
use crate::engine::namespace::tree::mkdir::make_missing;
use crate::engine::namespace::tree::trash::entries_after;
use crate::engine::namespace::versions::bucket::has_versions;
use crate::engine::namespace::write::permissions::with_canned;
use crate::engine::records::{inodes, stripes, totals};
use crate::engine::tables::{StoreError, Tables};

/// The most directories with unfinished writes that the deletion of a bucket examines.
const EXAMINED_MAX: usize = 10_000;

/// Whether the directory `id` is an object.
pub(crate) fn is_key(
    tables: &dyn Tables,
    id: InodeId,
    record: &InodeRecord,
) -> Result<bool, StoreError> {
    Ok(record.is_marker || is_empty(tables, id)?)
}

/// Marks the directories that this command has created so far as implicit.
pub(crate) fn mark_new(txn: &mut Transaction<'_>) -> Result<(), StoreError> {
    for id in txn.new_inodes() {
        let record = InodeRecord { is_implicit: true, ..inodes::require(&txn.set, id)? };
        assert!(record.file.is_none(), "inode {id} is a file, so it cannot be implicit");
        inodes::put(&mut txn.set, id, &record);
    }
    Ok(())
}

/// Records that no user has chosen the mode of the directories that this command has created so far.
pub(crate) fn mark_default_mode(txn: &mut Transaction<'_>) -> Result<(), StoreError> {
    if txn.follows(Rules::Applications) {
        for id in txn.new_inodes() {
            let record = InodeRecord { has_default_mode: true, ..inodes::require(&txn.set, id)? };
            inodes::put(&mut txn.set, id, &record);
        }
    }
    Ok(())
}

/// Keeps an existing directory from ending with an aborted write, because its owner has asked for it with `mkdir`.
pub(crate) fn keep(txn: &mut Transaction<'_>, id: InodeId, record: InodeRecord) {
    if record.is_implicit && txn.caller().is_none_or(|it| it.superuser || it.user == record.owner) {
        inodes::put(&mut txn.set, id, &InodeRecord { is_implicit: false, ..record });
    }
}

pub(super) fn put_marker(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    put: &PutMarker,
) -> Result<Kind, NamespaceError> {
    let path = &target.paths.path;
    refuse_reserved(path)?;
    if !target.key.ends_with('/') {
        return Err(invalid("key", "must end with a slash").into());
    }
    let permissions =
        new_permissions(Some(put.permissions), put.masked_bits, Permissions::DIRECTORY)?;
    let (id, is_new) = make_missing(txn, path, path.components(), permissions)?;
    mark_new(txn)?;
    if inodes::require(&txn.set, id)?.file.is_some() {
        return Err(FsError::NotADirectory { path: path.to_string() }.into());
    }
    if is_new && put.canned() != CannedAcl::Unspecified && txn.follows(Rules::Applications) {
        for id in txn.new_inodes() {
            let record = with_canned(
                &txn.set,
                inodes::require(&txn.set, id)?,
                put.canned(),
                Some(target.bucket),
            )?;
            inodes::put(&mut txn.set, id, &record);
        }
    }
    let record = inodes::require(&txn.set, id)?;
    let exists = !is_new && is_key(&txn.set, id, &record)?;
    check(
        &put.conditions.clone().unwrap_or_default(),
        path.as_str(),
        exists.then_some(EMPTY_ETAG),
    )?;
    let xattr_count = put_attributes(txn, id, record.xattr_count, put.attributes.as_ref())?;
    let record = InodeRecord { is_marker: true, xattr_count, modified_ms: txn.time_ms, ..record };
    inodes::put(&mut txn.set, id, &record);
    Ok(Kind::Done(Done {}))
}

/// Deletes one key. Deleting `a` never removes a directory, and deleting `a/` never removes another key.
pub(in crate::engine::namespace) fn delete(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    conditions: &Conditions,
) -> Result<Kind, NamespaceError> {
    let path = &target.paths.path;
    let id = lookup_if_exists(&txn.set, path)?.filter(|id| *id != target.bucket);
    let id = id.ok_or_else(|| not_found(path))?;
    let record = inodes::require(&txn.set, id)?;
    match (&record.file, target.paths.is_directory) {
        (Some(file), false) => check_file(Some(conditions), path.as_str(), Some(file))?,
        (None, true) if is_key(&txn.set, id, &record)? => {
            check(conditions, path.as_str(), Some(EMPTY_ETAG))?;
            if !is_empty(&txn.set, id)? {
                let xattr_count = put_attributes(txn, id, record.xattr_count, None)?;
                inodes::put(
                    &mut txn.set,
                    id,
                    &InodeRecord { is_marker: false, xattr_count, ..record },
                );
                return Ok(Kind::Done(Done {}));
            }
            refuse_with_snapshots(txn, id, path)?;
            if txn.follows(Rules::Applications) && is_deliberate(txn, id, &record)? {
                let why = "it has a quota, a policy or its own permissions; delete it with `doldam rmdir`";
                return Err(FsError::NotAllowed {
                    path: path.to_string(),
                    why: why.to_owned(),
                    cause: None,
                }
                .into());
            }
        }
        (Some(_), true) | (None, _) => return Err(not_found(path).into()),
    }
    let parent = remove(txn, id, record)?;
    prune_after_key(txn, parent, target.bucket)?;
    Ok(Kind::Done(Done {}))
}

/// Deletes a bucket that has no keys. Its multipart uploads and unfinished writes are garbage collected with it.
pub(super) fn delete_bucket(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
) -> Result<Kind, NamespaceError> {
    let record = inodes::require(&txn.set, target.bucket)?;
    if has_versions(&txn.set, target.bucket, &record)? || may_have_keys(txn, target.bucket)? {
        return Err(FsError::DirectoryNotEmpty { path: target.paths.bucket.to_string() }.into());
    }
    refuse_with_snapshots(txn, target.bucket, &target.paths.bucket)?;
    remove(txn, target.bucket, record)?;
    Ok(Kind::Done(Done {}))
}

/// Whether `bucket` has other entries than directories that lead only to unfinished writes.
fn may_have_keys(txn: &Transaction<'_>, bucket: InodeId) -> Result<bool, StoreError> {
    let mut left = if txn.follows(Rules::Applications) { EXAMINED_MAX } else { 0 };
    let mut waiting = vec![(bucket, String::new())];
    while let Some((directory, after)) = waiting.pop() {
        let Some((name, id)) = entries_after(&txn.set, directory, &after, 1)?.pop() else {
            continue;
        };
        let record = inodes::require(&txn.set, id)?;
        let is_hidden = txn.caller().is_some_and(|caller| !may_browse(&record, caller));
        if left == 0
            || record.file.is_some()
            || is_hidden
            || has_setting(&txn.set, id, &record)?
            || is_empty(&txn.set, id)?
        {
            return Ok(true);
        }
        left -= 1;
        waiting.extend([(directory, name), (id, String::new())]);
    }
    Ok(false)
}

/// Unlinks an inode, and returns its former parent.
pub(in crate::engine::namespace) fn remove(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: InodeRecord,
) -> Result<InodeId, NamespaceError> {
    let (parent, name) = (InodeId(record.parent_id), record.name.clone());
    txn.touch_directory(parent)?;
    unlink(txn, &Place { parent, name: &name }, id, record)?;
    Ok(parent)
}

/// Removes the directory `id` and its ancestors below `bucket`, as long as they are implicit and empty.
pub(crate) fn prune_after_write(
    txn: &mut Transaction<'_>,
    mut id: InodeId,
    bucket: InodeId,
) -> Result<(), NamespaceError> {
    while id != bucket && !txn.counters.safe_mode {
        let record = inodes::require(&txn.set, id)?;
        if !record.is_implicit || !is_empty(&txn.set, id)? || must_stay(txn, id, &record)? {
            break;
        }
        id = remove(txn, id, record)?;
    }
    Ok(())
}

/// Removes the directories that existed only for a deleted key in `parent`. Those that still lead to an unfinished
/// write become implicit.
pub(in crate::engine::namespace) fn prune_after_key(
    txn: &mut Transaction<'_>,
    parent: InodeId,
    bucket: InodeId,
) -> Result<(), NamespaceError> {
    let mut id = parent;
    while id != bucket && txn.follows(Rules::Applications) {
        let record = inodes::require(&txn.set, id)?;
        let above = InodeId(record.parent_id);
        if entries_after(&txn.set, id, "", 2)?.len() > usize::from(id != parent)
            || must_stay(txn, id, &record)?
        {
            break;
        }
        if !record.is_implicit {
            if is_deliberate(txn, id, &record)? {
                break;
            }
            inodes::put(&mut txn.set, id, &InodeRecord { is_implicit: true, ..record });
        }
        id = above;
    }
    prune_after_write(txn, parent, bucket)
}

/// Whether a directory has a setting that S3 cannot have given it.
fn is_deliberate(
    txn: &Transaction<'_>,
    id: InodeId,
    record: &InodeRecord,
) -> Result<bool, StoreError> {
    Ok(is_managed(&txn.set, id)?
        || (txn.counters.erasure_coding && stripes::policy(&txn.set, id)?.is_some())
        || !lifecycle::get(&txn.set, id)?.rules.is_empty()
        || (!record.is_implicit && has_chosen_access(&txn.set, record)?))
}

/// Whether a user gave a directory an owner or permissions that a new one in its place would not have.
fn has_chosen_access(tables: &dyn Tables, record: &InodeRecord) -> Result<bool, StoreError> {
    let parent = inodes::require(tables, InodeId(record.parent_id))?;
    // Even a umask counts if it protects the directory, because the next upload would create it without that.
    let is_more_private =
        permissions_of(&parent).bits() & !permissions_of(record).bits() & 0o055 != 0;
    if record.has_default_mode && !is_more_private {
        return Ok(false);
    }
    let usual = acl_of(&parent)?
        .inherited(0o777, true)
        .unwrap_or_else(|| Acl::from_parts(Permissions::DIRECTORY, []));
    let is_usual = record.permissions.is_none()
        || (acl_of(record)? == usual && !permissions_of(record).is_sticky());
    Ok(!is_usual || record.owner != parent.owner || record.group != parent.group)
}

fn must_stay(txn: &Transaction<'_>, id: InodeId, record: &InodeRecord) -> Result<bool, StoreError> {
    Ok(record.parent_id == 0
        || has_setting(&txn.set, id, record)?
        || !may_unlink(&txn.set, txn.caller(), record)?)
}

/// Whether a directory is a marker, or has attributes, versioning, quotas, storage defaults or snapshots.
fn has_setting(tables: &dyn Tables, id: InodeId, record: &InodeRecord) -> Result<bool, StoreError> {
    Ok(record.is_marker
        || record.xattr_count > 0
        || record.versioning.is_some()
        || is_managed(tables, id)?)
}

fn is_managed(tables: &dyn Tables, id: InodeId) -> Result<bool, StoreError> {
    Ok(totals::get(tables, id)?.is_some_and(|totals| {
        totals.policy.is_some_and(|policy| policy != DirectoryPolicy::default())
            || totals.snapshots != 0
            || totals.snapshottable
    }))
}
