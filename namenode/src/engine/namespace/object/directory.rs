//! The directories of a bucket, and the deletion of keys.
//!
//! A directory is the key `d/` if it is a *marker*, or while it is empty. One that S3 created is *implicit* until its
//! owner configures it. The command that empties an implicit directory through S3 also removes it. A gateway could not
//! do that without racing with writers.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::object::EMPTY_ETAG;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{Conditions, Done, InodeRecord, PutMarker};

use super::{Target, check, check_file, invalid, put_attributes};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::may_unlink;
use crate::engine::namespace::attributes::new_permissions;
use crate::engine::namespace::resolve::{Place, lookup_if_exists, not_found};
use crate::engine::namespace::snapshot::{refuse_reserved, refuse_with_snapshots};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::delete::{is_empty, unlink};
use crate::engine::namespace::tree::mkdir::make_missing;
use crate::engine::namespace::tree::trash::entries_after;
use crate::engine::records::{inodes, totals};
use crate::engine::tables::{StoreError, Tables};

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

/// Keeps an existing directory from being removed with its last key, because its owner has asked for it with `mkdir`.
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
    let record = inodes::require(&txn.set, id)?;
    if record.file.is_some() {
        return Err(FsError::NotADirectory { path: path.to_string() }.into());
    }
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
pub(super) fn delete(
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
        }
        (Some(_), true) | (None, _) => return Err(not_found(path).into()),
    }
    let parent = remove(txn, id, record)?;
    prune(txn, parent, target.bucket)?;
    Ok(Kind::Done(Done {}))
}

/// Deletes a bucket that has no entries. Its multipart uploads and unfinished writes are garbage collected with it.
pub(super) fn delete_bucket(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
) -> Result<Kind, NamespaceError> {
    if !entries_after(&txn.set, target.bucket, "", 1)?.is_empty() {
        return Err(FsError::DirectoryNotEmpty { path: target.paths.bucket.to_string() }.into());
    }
    refuse_with_snapshots(txn, target.bucket, &target.paths.bucket)?;
    remove(txn, target.bucket, inodes::require(&txn.set, target.bucket)?)?;
    Ok(Kind::Done(Done {}))
}

/// Unlinks an inode, and returns its former parent.
fn remove(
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
pub(crate) fn prune(
    txn: &mut Transaction<'_>,
    mut id: InodeId,
    bucket: InodeId,
) -> Result<(), NamespaceError> {
    while id != bucket && !txn.counters.safe_mode {
        let record = inodes::require(&txn.set, id)?;
        let is_unwanted = record.is_implicit && !record.is_marker && record.xattr_count == 0;
        if !is_unwanted || record.parent_id == 0 || !is_empty(&txn.set, id)? {
            break;
        }
        let is_managed = totals::get(&txn.set, id)?.is_some_and(|totals| {
            totals
                .policy
                .is_some_and(|policy| policy != doldam_proto::wire::DirectoryPolicy::default())
                || totals.snapshots != 0
                || totals.snapshottable
        });
        if is_managed || !may_unlink(&txn.set, txn.caller(), &record)? {
            break;
        }
        id = remove(txn, id, record)?;
    }
    Ok(())
}
