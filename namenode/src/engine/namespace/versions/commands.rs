//! The S3 calls that delete a key in a bucket with versioning, or that name one version.

use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::id::InodeId;
use doldam_proto::object::{TAGS_XATTR, VersionPath};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::version_command::Change;
use doldam_proto::wire::{
    Conditions, Done, InodeRecord, Noncurrent, PastAccess, VersionCommand, VersionOutcome,
};

use super::retire::{self, Vacated};
use super::{Spot, Stack, bucket, expiry, id_of, is_marker, locks, next_id, place_of, read};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::version::may_change;
use crate::engine::namespace::attributes::xattr;
use crate::engine::namespace::object::{self, Target, directory, settings};
use crate::engine::namespace::past::record::access_of;
use crate::engine::namespace::resolve::Place;
use crate::engine::namespace::resolve::not_found;
use crate::engine::namespace::snapshot::refuse_reserved;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::{mkdir, rename};
use crate::engine::records::{children, format, inodes, versions};
use crate::engine::tables::{StoreError, Tables};

fn stack<'a>(tables: &'a dyn Tables, target: &'a Target<'_>) -> Stack<'a> {
    Stack { tables, bucket: target.bucket, key: target.key, path: &target.paths.path }
}

/// Returns the error for a call that needs an object, but names the delete marker `path`.
pub(in crate::engine::namespace) fn marker_error(path: String) -> FsError {
    let why = "is a delete marker".to_owned();
    FsError::NotAllowed { path, why, cause: Some(Cause::DeleteMarker) }
}

/// Deletes a key. In a bucket with versioning, that adds a delete marker, even if the key has no file.
pub(in crate::engine::namespace) fn delete_key(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    conditions: &Conditions,
) -> Result<Kind, NamespaceError> {
    if txn.counters.last_version == 0 || target.paths.is_directory {
        return directory::delete(txn, target, conditions);
    }
    match inodes::require(&txn.set, target.bucket)?.versioning {
        Some(settings) if stack(&txn.set, target).current()?.is_none() => {
            refuse_reserved(&target.paths.path)?;
            object::check_file(Some(conditions), target.paths.path.as_str(), None)?;
            let at = Noncurrent {
                bucket_id: target.bucket.0,
                key: target.key.to_owned(),
                order: next_id(txn),
                since_ms: txn.time_ms,
                gate: gate_of_missing(&txn.set, target)?,
                is_marker: true,
            };
            let entry = txn.new_record(target.bucket, "", Permissions::FILE, None)?;
            txn.versions.vacated.push(Vacated { spot: Spot { settings: *settings, at }, entry });
            txn.versions.only_adds_marker = true;
        }
        Some(_) | None => _ = directory::delete(txn, target, conditions)?,
    }
    Ok(retire::add_markers(txn)?.map_or(Kind::Done(Done {}), Kind::Version))
}

/// Returns the names of the directories between the bucket and the file `key`.
fn directories(key: &str) -> impl Iterator<Item = &str> {
    key.rsplit_once('/').into_iter().flat_map(|(above, _)| above.split('/'))
}

/// Returns the permissions of those directories of a key that exist.
fn gate_of_missing(
    tables: &dyn Tables,
    target: &Target<'_>,
) -> Result<Vec<PastAccess>, StoreError> {
    let (mut at, mut gate) = (target.bucket, Vec::new());
    for name in directories(target.key) {
        let found = read(tables, children::get(tables, at, name)?)?;
        let Some((id, record)) = found.filter(|(_, it)| it.file.is_none()) else { break };
        gate.push(access_of(&record));
        at = id;
    }
    Ok(gate)
}

pub(in crate::engine::namespace) fn apply(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    command: &VersionCommand,
) -> Result<Kind, NamespaceError> {
    refuse_reserved(&target.paths.path)?;
    bucket::check_settled(&inodes::require(&txn.set, target.bucket)?)?;
    format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    let versions = stack(&txn.set, target);
    let found = command.id.map_or_else(|| versions.current(), |id| versions.find(id))?;
    let is_derived =
        found.is_none() && versions.top_marker()?.is_some_and(|(id, _)| command.id == Some(id));
    let shown = command.id.map_or_else(
        || target.paths.path.to_string(),
        |id| {
            let bucket = target.paths.bucket.as_str();
            VersionPath { bucket, id, moment: "", key: target.key }.to_string()
        },
    );
    let change = command.change.as_ref().filter(|_| !target.paths.is_directory);
    let change = change.ok_or_else(|| not_found(&target.paths.path))?;
    let Some((id, mut record)) = found else {
        return match command.id.filter(|_| is_derived) {
            Some(id) if matches!(change, Change::Delete(_)) => delete_derived(txn, target, id),
            Some(_) => Err(marker_error(shown).into()),
            None => Err(FsError::NotFound { path: shown }.into()),
        };
    };
    // The caller chooses the bucket, and could otherwise name a directory of their own in or above the real one.
    if Spot::of(&txn.set, &record)?.is_some_and(|spot| spot.bucket() != target.bucket) {
        let why = "is a version of another bucket, above or below this one";
        return Err(bucket::conflict(&target.paths.path, why));
    }
    if command.bypasses_governance {
        locks::bypass(txn, target.bucket, &record)?;
    }
    match change {
        Change::Delete(conditions) => {
            let file = record.file.as_ref().filter(|_| !is_marker(&record));
            object::check_file(Some(conditions), &shown, file)?;
            let version = command.id.unwrap_or(id_of(&record));
            return delete(txn, target, version, id, record);
        }
        Change::Expire(_) if expiry::has_expired(txn, target.bucket, &record)? => {
            return retire::remove(txn, id, record).map(|()| Kind::Done(Done {}));
        }
        Change::Expire(_) => return Err(FsError::FileChanged { path: shown }.into()),
        _ if is_marker(&record) => return Err(marker_error(shown).into()),
        Change::SetAcl(canned) => return settings::set_acl_of(txn, target, id, *canned),
        Change::SetTags(tags) => {
            let tags = object::attribute(TAGS_XATTR, tags.clone())?;
            record.xattr_count = xattr::replace(txn, id, record.xattr_count, TAGS_XATTR, tags)?;
        }
        Change::SetHold(is_held) => locks::set_hold(txn, target.bucket, id, &mut record, *is_held)?,
        Change::SetRetention(new) => {
            locks::set_retention(txn, target.bucket, id, &mut record, new.retention)?;
        }
    }
    inodes::put(&mut txn.set, id, &record);
    Ok(Kind::Done(Done {}))
}

/// Deletes a version. If it was the latest, the next becomes that.
fn delete(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    version: u64,
    id: InodeId,
    record: InodeRecord,
) -> Result<Kind, NamespaceError> {
    let outcome = VersionOutcome { id: version, is_marker: is_marker(&record) };
    let parent = InodeId(record.parent_id);
    if place_of(&record).is_some() {
        let top = stack(&txn.set, target).top_marker()?;
        retire::remove(txn, id, record)?;
        if outcome.is_marker && top.is_some_and(|(_, (newest, _))| newest == id) {
            promote(txn, target)?;
        }
    } else {
        txn.versions.removed = Some(id);
        directory::remove(txn, id, record)?;
        if !promote(txn, target)? {
            directory::prune_after_key(txn, parent, target.bucket)?;
        }
    }
    Ok(Kind::Version(outcome))
}

fn delete_derived(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    id: u64,
) -> Result<Kind, NamespaceError> {
    if promote(txn, target)? {
        return Ok(Kind::Version(VersionOutcome { id, is_marker: true }));
    }
    let why = "cannot get its newest version back: another entry is in the way, or you may not change that version";
    Err(bucket::conflict(&target.paths.path, why))
}

/// Makes the newest version of a key without a file current. Returns false if that is a delete marker, if the caller
/// could expose it, or if the tree has no room for its key.
fn promote(txn: &mut Transaction<'_>, target: &Target<'_>) -> Result<bool, NamespaceError> {
    let Some((id, mut record)) = stack(&txn.set, target).newest()? else { return Ok(false) };
    let at = record.version.as_mut().and_then(|version| version.noncurrent.take());
    let at = at.filter(|at| !at.is_marker && may_change(txn.caller(), &at.gate));
    let Some(at) = at else { return Ok(false) };
    let path = &target.paths.path;
    let Some(parent) = make_directories(txn, target, path, &at.gate)? else { return Ok(false) };
    let name = path.name().unwrap_or_default();
    if children::get(&txn.set, parent, name)?.is_some() {
        return Ok(false);
    }
    versions::delete(&mut txn.set, &at);
    txn.versions.promoted = Some(id);
    let hidden = record.name.clone();
    let from = Place { parent: target.bucket, name: &hidden };
    rename::relink(txn, &from, &Place { parent, name }, id, record).map(|()| true)
}

/// Creates the missing directories of a key as they were. Returns the last, unless a file is in the way.
fn make_directories(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    path: &FsPath,
    gate: &[PastAccess],
) -> Result<Option<InodeId>, NamespaceError> {
    let mut at = target.bucket;
    for (name, access) in directories(target.key).zip(gate) {
        at = match read(&txn.set, children::get(&txn.set, at, name)?)? {
            Some((_, record)) if record.file.is_some() => return Ok(None),
            Some((id, _)) => id,
            None => {
                txn.touch_directory(at)?;
                let id = mkdir::make(txn, at, name, Permissions::DIRECTORY)?;
                let PastAccess { owner, group, permissions, acl } = access.clone();
                let made = inodes::require(&txn.set, id)?;
                let record =
                    InodeRecord { owner, group, permissions, acl, is_implicit: true, ..made };
                inodes::put(&mut txn.set, id, &record);
                id
            }
        };
    }
    assert_eq!(directories(target.key).count(), gate.len(), "{path} has a gate for each directory");
    Ok(Some(at))
}
