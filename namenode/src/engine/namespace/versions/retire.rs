//! Turns a deleted or replaced file into a noncurrent version, and adds its delete marker.
//!
//! Deleting a directory takes one step, as elsewhere. Garbage collection then deletes its entries, which inherit its
//! key, its order and its gate.

use doldam_proto::digest::FileDigest;
use doldam_proto::id::InodeId;
use doldam_proto::limits::BLOCK_BYTES_DEFAULT;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::{
    Durability, FileRecord, InodeRecord, Noncurrent, ObjectVersion, VersionOutcome,
};

use super::{
    Spot, has_null_file, hidden_name, id_of, is_exempt, is_hidden, next_id, noncurrent, place_of,
    read,
};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::attributes::usage::listed_in;
use crate::engine::namespace::past::record::access_of;
use crate::engine::namespace::resolve::Place;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::delete::{is_empty, unlink};
use crate::engine::namespace::write::lease::find_write;
use crate::engine::namespace::write::lease_recovery::{NAMENODE, take};
use crate::engine::records::{children, inodes, versions};
use crate::engine::tables::StoreError;

/// A key that needs a delete marker, unless another file takes it.
pub(super) struct Vacated {
    pub(super) spot: Spot,
    /// The former entry, and its owner and group.
    pub(super) entry: InodeRecord,
}

/// Keeps the file `id`, which has just lost its entry, as a version. Returns false if it is to be deleted instead.
pub(in crate::engine::namespace) fn keep(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: &mut InodeRecord,
) -> Result<bool, NamespaceError> {
    if txn.counters.last_version == 0
        || txn.versions.removed == Some(id)
        || listed_in(record).is_none()
        || is_hidden(&record.name)
        || (record.file.is_some() && is_exempt(record))
    {
        return Ok(false);
    }
    let Some(mut spot) = Spot::of(&txn.set, record)? else { return Ok(false) };
    if spot.at.order == 0 {
        (spot.at.order, spot.at.since_ms) = (next_id(txn), txn.time_ms);
    }
    if record.file.is_none() {
        return Ok(begin_walk(txn, id, record, spot.at).map(|()| false)?);
    }
    txn.versions.vacated.push(Vacated { spot: spot.clone(), entry: record.clone() });
    if spot.settings.is_suspended && id_of(record) == 0 {
        return Ok(false);
    }
    if let Some(write) = find_write(&txn.set, id)?
        && write.pending.client_id != NAMENODE.0.as_slice()
    {
        take(txn, write)?;
    }
    let mut record = inodes::require(&txn.set, id)?;
    let created_ms = record.modified_ms;
    let version = record
        .version
        .get_or_insert_with(|| Box::new(ObjectVersion { created_ms, ..ObjectVersion::default() }));
    // A renamed directory can bring a second `null` version to a key.
    if version.id == 0 && noncurrent(&txn.set, spot.bucket(), &spot.at.key, 0)?.is_some() {
        version.id = next_id(txn);
    }
    hide(txn, id, record, spot.at);
    txn.versions.has_kept = true;
    Ok(true)
}

/// Links a file that has no entry as a noncurrent version.
fn hide(txn: &mut Transaction<'_>, id: InodeId, mut record: InodeRecord, at: Noncurrent) {
    record.parent_id = at.bucket_id;
    record.name = hidden_name(&at.key, id_of(&record));
    children::put(&mut txn.set, InodeId(at.bucket_id), &record.name, id);
    versions::put(&mut txn.set, &at, id);
    record.version.get_or_insert_default().noncurrent = Some(at);
    inodes::put(&mut txn.set, id, &record);
    txn.counters.files += 1;
}

/// Deletes a noncurrent version or a delete marker.
pub(super) fn remove(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: InodeRecord,
) -> Result<(), NamespaceError> {
    if let Some(at) = place_of(&record) {
        versions::delete(&mut txn.set, at);
    }
    let (parent, name) = (InodeId(record.parent_id), record.name.clone());
    unlink(txn, &Place { parent, name: &name }, id, record)
}

/// Makes way for a new `null` version of this `order`. Returns false if the present one is newer, and stays.
pub(super) fn remove_null(
    txn: &mut Transaction<'_>,
    spot: &Spot,
    order: u64,
) -> Result<bool, NamespaceError> {
    match noncurrent(&txn.set, spot.bucket(), &spot.at.key, 0)? {
        Some((_, record)) if place_of(&record).is_some_and(|at| at.order > order) => Ok(false),
        Some((id, older)) => remove(txn, id, older).map(|()| true),
        None => Ok(true),
    }
}

/// Adds the delete markers of the keys that the command has left without a file. Returns the last.
pub(super) fn add_markers(
    txn: &mut Transaction<'_>,
) -> Result<Option<VersionOutcome>, NamespaceError> {
    let mut last = None;
    for Vacated { spot, entry } in std::mem::take(&mut txn.versions.vacated) {
        let successor = children::get(&txn.set, InodeId(entry.parent_id), &entry.name)?;
        if read(&txn.set, successor)?.is_some_and(|(_, record)| record.file.is_some()) {
            continue;
        }
        let order = spot.at.order + 1;
        let id = if spot.settings.is_suspended { 0 } else { next_id(txn) };
        if id == 0 && (has_null_file(&txn.set, &spot.at)? || !remove_null(txn, &spot, order)?) {
            continue;
        }
        let created_ms = spot.at.since_ms;
        let record = InodeRecord {
            modified_ms: created_ms,
            created_ms,
            owner: entry.owner,
            group: entry.group,
            permissions: Some(Permissions::FILE.bits()),
            file: Some(FileRecord {
                digest: FileDigest::empty().to_bytes(),
                replication: 1,
                block_bytes: BLOCK_BYTES_DEFAULT,
                durability: Durability::All.into(),
                ..FileRecord::default()
            }),
            version: Some(Box::new(ObjectVersion { id, created_ms, ..ObjectVersion::default() })),
            ..InodeRecord::default()
        };
        let inode = txn.next_inode();
        hide(txn, inode, record, Noncurrent { order, is_marker: true, ..spot.at });
        last = Some(VersionOutcome { id, is_marker: true });
    }
    Ok(last)
}

/// Lets the entries of the deleted directory `record` inherit its place.
fn begin_walk(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: &mut InodeRecord,
    mut at: Noncurrent,
) -> Result<(), StoreError> {
    if is_empty(&txn.set, id)? {
        return Ok(());
    }
    at.key.push('/');
    at.gate.push(access_of(record));
    count_walks(txn, &at, 1)?;
    record.version.get_or_insert_default().noncurrent = Some(at);
    Ok(())
}

/// Records that garbage collection has unlinked all entries of a deleted directory.
pub(in crate::engine::namespace) fn end_walk(
    txn: &mut Transaction<'_>,
    id: InodeId,
) -> Result<(), StoreError> {
    if txn.counters.last_version == 0 {
        return Ok(());
    }
    let mut record = inodes::require(&txn.set, id)?;
    let Some(at) = record.version.take().and_then(|it| it.noncurrent) else { return Ok(()) };
    inodes::put(&mut txn.set, id, &record);
    count_walks(txn, &at, -1)
}

fn count_walks(txn: &mut Transaction<'_>, at: &Noncurrent, more: i64) -> Result<(), StoreError> {
    let id = InodeId(at.bucket_id);
    let mut bucket = inodes::require(&txn.set, id)?;
    let walks = &mut bucket.versioning.get_or_insert_default().walks;
    *walks = walks.checked_add_signed(more).expect("each walk ends once");
    inodes::put(&mut txn.set, id, &bucket);
    Ok(())
}
