//! The versioning of a bucket, and what it forbids for directories.
//!
//! Such buckets do not nest, and neither they nor their ancestors move. So none can reach a trash, whose expiry would
//! delete its versions.

use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::trash::{HOMES_NAME, hadoop_trash_user, is_in_trash};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::versioning_command::Change;
use doldam_proto::wire::{DirectoryTotals, Done, InodeRecord, VersioningCommand};

use super::settle::is_moved;
use super::{Spot, locks, next_id, refusal};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object::Target;
use crate::engine::namespace::resolve::{ascend, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{format, inodes, totals};
use crate::engine::tables::{StoreError, Tables};

pub(super) fn conflict(path: &FsPath, why: &str) -> NamespaceError {
    let (path, why) = (path.to_string(), why.to_owned());
    FsError::NotAllowed { path, why, cause: Some(Cause::BucketState) }.into()
}

fn below(tables: &dyn Tables, id: InodeId) -> Result<DirectoryTotals, StoreError> {
    Ok(totals::get(tables, id)?.and_then(|totals| totals.below).unwrap_or_default())
}

/// Fails while some versions of `bucket` are in a deleted directory, and cannot be found.
pub(in crate::engine::namespace) fn check_settled(bucket: &InodeRecord) -> Result<(), FsError> {
    if bucket.versioning.as_ref().is_none_or(|versioning| versioning.walks == 0) {
        return Ok(());
    }
    let why = "the files of a deleted directory are still becoming versions".to_owned();
    Err(FsError::Unavailable { why })
}

/// Whether the directory `record` is a bucket with versioning that has versions or delete markers.
pub(in crate::engine::namespace) fn has_versions(
    tables: &dyn Tables,
    id: InodeId,
    record: &InodeRecord,
) -> Result<bool, NamespaceError> {
    check_settled(record)?;
    Ok(record.versioning.is_some() && below(tables, id)?.files != 0)
}

pub(in crate::engine::namespace) fn configure(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    command: &VersioningCommand,
) -> Result<Kind, NamespaceError> {
    let (id, path) = (target.bucket, &target.paths.bucket);
    let mut record = inodes::require(&txn.set, id)?;
    check_settled(&record)?;
    let is_enabled = record.versioning.as_ref().is_some_and(|it| !it.is_suspended);
    if record.versioning.is_none() {
        check_place(&txn.set, id, &record)?;
    }
    let settings = record.versioning.get_or_insert_default();
    match command.change {
        Some(Change::IsEnabled(false)) if settings.has_locks => {
            return Err(conflict(path, "has object locks, so its versioning cannot be suspended"));
        }
        Some(Change::IsEnabled(is_enabled)) => settings.is_suspended = !is_enabled,
        Some(Change::Locks(new)) if is_enabled => {
            new.retention.map(|retention| locks::check_default(txn, retention)).transpose()?;
            (settings.has_locks, settings.retention) = (true, new.retention);
        }
        Some(Change::Locks(_)) | None => {
            return Err(conflict(path, "needs versioning to be enabled before it can have locks"));
        }
    }
    inodes::put(&mut txn.set, id, &record);
    next_id(txn);
    format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    Ok(Kind::Done(Done {}))
}

/// Checks that the directory `record` may have versioning where it is.
fn check_place(
    tables: &dyn Tables,
    id: InodeId,
    record: &InodeRecord,
) -> Result<(), NamespaceError> {
    let path = parse(&ascend(tables, id, record)?.display_path())?;
    let may_have_trash =
        path.components().next() == Some(HOMES_NAME) && path.components().count() <= 2;
    if may_have_trash || is_in_trash(&path) || hadoop_trash_user(&path).is_some() {
        return Err(conflict(
            &path,
            "cannot have versioning, because it is in a trash, or may contain one",
        ));
    }
    if below(tables, id)?.versioned != 0 || Spot::of(tables, record)?.is_some() {
        return Err(conflict(
            &path,
            "cannot have versioning, because a directory above or below it has",
        ));
    }
    Ok(())
}

/// Checks the move, the deletion or the return of a directory.
pub(super) fn check_move(
    txn: &Transaction<'_>,
    id: InodeId,
    before: &InodeRecord,
    after: &InodeRecord,
) -> Result<(), NamespaceError> {
    if !is_moved(before, after) {
        return Ok(());
    }
    let (base, is_bucket) = (txn.set.base(), after.versioning.is_some());
    let has_locks = |spot: Option<Spot>| spot.is_some_and(|spot| spot.settings.has_locks);
    let why = if before.parent_id == 0 {
        return if is_bucket { check_place(&txn.set, id, after) } else { Ok(()) };
    } else if below(base, id)?.versioned != 0 {
        "contains a bucket with versioning, so it cannot be moved or deleted"
    } else if after.parent_id == 0 {
        if !has_versions(base, id, before)? {
            return Ok(());
        }
        "is a bucket with versioning; delete all its versions through S3 first"
    } else if is_bucket {
        "is a bucket with versioning, so it cannot be moved, not even to the trash"
    } else if has_locks(Spot::of(base, before)?) || has_locks(Spot::of(&txn.set, after)?) {
        "cannot be moved, because a bucket with object locks keeps the keys of its files"
    } else {
        return Ok(());
    };
    Err(refusal(base, id, why.to_owned()))
}
