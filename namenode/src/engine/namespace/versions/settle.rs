//! Examines the inodes that a command has changed. It gives each file that arrives in a bucket with versioning its id
//! and its lock, and refuses what would change a version.

use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use doldam_proto::object::VersionPath;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{FileRecord, InodeRecord, ObjectVersion};

use super::{Spot, bucket, id_of, identity, is_exempt, is_hidden, locks, next_id, refusal, retire};
use crate::engine::namespace::attributes::usage::{listed_in, shown_in};
use crate::engine::namespace::changed_inodes::{ChangedInode, ChangedInodes};
use crate::engine::namespace::resolve::parse;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::records::inodes;

pub(in crate::engine::namespace) fn settle(
    txn: &mut Transaction<'_>,
    changed: &mut ChangedInodes,
    outcome: &mut Kind,
) -> Result<(), NamespaceError> {
    if txn.counters.last_version == 0 {
        return Ok(());
    }
    retire::add_markers(txn)?;
    locks::check_headers(txn)?;
    for &ChangedInode { id, ref before, ref after, .. } in &*changed.of(txn)? {
        let Some(after) = after else {
            before.as_ref().map(|before| identity::release(txn, id, before)).transpose()?;
            continue;
        };
        if after.file.is_none() {
            before.as_ref().map(|before| bucket::check_move(txn, id, before, after)).transpose()?;
            continue;
        }
        if let Some(before) = before.as_ref().filter(|before| listed_in(before).is_some()) {
            check_change(txn, id, before, after)?;
        }
        if listed_in(after).is_some() {
            label(txn, id, before.as_deref(), InodeRecord::clone(after))?;
        }
        if shown_in(after).is_some() && before.as_deref().and_then(shown_in).is_none() {
            identity::claim(txn, id)?;
        }
    }
    let completed = if let Kind::Create(created) = outcome {
        created.completed.as_deref_mut()
    } else if let Kind::Complete(completed) = outcome {
        Some(completed)
    } else {
        None
    };
    if let Some(completed) = completed
        && let Some(status) = &completed.status
    {
        completed.version_id = id_of(&inodes::require(&txn.set, InodeId(status.inode_id))?);
    }
    Ok(())
}

/// Refuses a patch of the closed file `record` if it would be refused at its end.
pub(in crate::engine::namespace) fn check_patch(
    txn: &Transaction<'_>,
    id: InodeId,
    record: &InodeRecord,
) -> Result<(), NamespaceError> {
    if txn.counters.last_version == 0 {
        return Ok(());
    }
    let patched = InodeRecord { file: Some(FileRecord::default()), ..record.clone() };
    check_change(txn, id, record, &patched)
}

fn check_change(
    txn: &Transaction<'_>,
    id: InodeId,
    before: &InodeRecord,
    after: &InodeRecord,
) -> Result<(), NamespaceError> {
    let mut checked =
        locks::check(txn, id, before, after).and_then(|()| check_rewrite(txn, id, before, after));
    if let Err(NamespaceError::Refused(FsError::NotAllowed { cause, .. })) = &mut checked
        && is_rewritten(before, after)
    {
        *cause = Some(Cause::Version);
    }
    checked
}

pub(super) fn is_closed(record: &InodeRecord) -> bool {
    record.file.as_ref().is_some_and(|file| file.pending.is_none())
}

pub(super) fn is_moved(before: &InodeRecord, after: &InodeRecord) -> bool {
    (before.parent_id, &before.name) != (after.parent_id, &after.name)
}

/// Whether a closed file was reopened, or got other content.
pub(super) fn is_rewritten(before: &InodeRecord, after: &InodeRecord) -> bool {
    let digest = |record: &InodeRecord| record.file.as_ref().map(|file| file.digest.clone());
    is_closed(before) && (!is_closed(after) || digest(before) != digest(after))
}

/// A version keeps its bytes. An empty file may still be filled, because programs create a file before they write it.
fn check_rewrite(
    txn: &Transaction<'_>,
    id: InodeId,
    before: &InodeRecord,
    after: &InodeRecord,
) -> Result<(), NamespaceError> {
    let is_empty = before.file.as_ref().is_none_or(|file| file.length == 0);
    if is_empty || is_exempt(before) || !is_rewritten(before, after) {
        return Ok(());
    }
    match Spot::of(&txn.set, before)? {
        Some(spot) if !spot.settings.is_suspended || id_of(before) != 0 => {
            let why = "is a version in a bucket with versioning, so it cannot be appended to or truncated; replace \
                       it instead";
            Err(refusal(&txn.set, id, why.to_owned()))
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses a key whose versions would have no valid path. Only a very long one needs the bucket's path for that.
fn check_depth(txn: &Transaction<'_>, spot: &Spot) -> Result<(), NamespaceError> {
    if spot.at.key.len() > PATH_BYTES_MAX / 2 || spot.at.gate.len() > PATH_DEPTH_MAX / 2 {
        let bucket = view::path_of(&txn.set, spot.bucket())?.unwrap_or_default();
        let path = VersionPath { bucket: &bucket, id: u64::MAX, moment: "", key: &spot.at.key };
        parse(&path.to_string())?;
    }
    Ok(())
}

/// Updates the version of a linked file that has got its name or its content.
fn label(
    txn: &mut Transaction<'_>,
    id: InodeId,
    before: Option<&InodeRecord>,
    mut record: InodeRecord,
) -> Result<(), NamespaceError> {
    let has_arrived = !is_hidden(&record.name)
        && txn.versions.promoted != Some(id)
        && before.is_none_or(|before| shown_in(before).is_none() || is_moved(before, &record));
    let was_closed = is_closed(&record)
        && before.is_some_and(|before| !is_closed(before) || is_rewritten(before, &record));
    if !has_arrived && !was_closed {
        return Ok(());
    }
    let (unlabelled, spot) = (record.version.clone(), Spot::of(&txn.set, &record)?);
    if has_arrived {
        // Only the write of a new file can have asked for a lock.
        let is_new = before.is_none_or(|it| it.parent_id != 0 && listed_in(it).is_none());
        let lock = record.version.take().filter(|_| is_new).and_then(|version| version.lock);
        if let Some(spot) = spot.as_ref().filter(|_| lock.is_some() || !is_exempt(&record)) {
            let id = if spot.settings.is_suspended { 0 } else { next_id(txn) };
            check_depth(txn, spot)?;
            if id == 0 {
                retire::remove_null(txn, spot, u64::MAX)?;
            }
            record.version = Some(Box::new(ObjectVersion { id, lock, ..ObjectVersion::default() }));
        }
    }
    if let Some(spot) = spot.filter(|_| is_closed(&record) && !is_exempt(&record)) {
        locks::apply_default(txn, &spot.settings, &mut record);
    }
    if let Some(version) = record.version.as_mut().filter(|it| it.noncurrent.is_none()) {
        version.created_ms = txn.time_ms;
    }
    if record.version != unlabelled {
        inodes::put(&mut txn.set, id, &record);
    }
    Ok(())
}
