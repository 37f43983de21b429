//! S3 versioning and object locks.
//!
//! The current version of a key is its ordinary file. A noncurrent version or a delete marker is a file in the bucket's
//! own directory, under a *hidden* name that no path can contain and no scan meets. So it counts towards quotas and is
//! repaired like any file, and only the commands of this module can change it. The `Versions` table orders them.
//!
//! No handler needs to know of versions: [`retire`] intercepts every deletion and replacement, and [`settle`] examines
//! every changed inode. A key whose file was renamed away has a *derived* delete marker, which is not stored.
//! See `docs/development/decisions/0085-versions-are-hidden-files.md`.

pub(super) mod bucket;
pub(super) mod commands;
pub(crate) mod expiry;
pub(super) mod identity;
pub(super) mod locks;
pub(super) mod retire;
pub(super) mod settle;

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::limits::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use doldam_proto::object::{VersionPath, version_text};
use doldam_proto::path::{FsPath, is_partial};
use doldam_proto::wire::{InodeRecord, Noncurrent, PastAccess, Versioning};

use super::NamespaceError;
use super::past::record::access_of;
use super::resolve::{ascend, lookup_if_exists};
use super::transaction::Transaction;
use crate::engine::records::{children, inodes, versions};
use crate::engine::tables::{StoreError, Tables};

/// What one command does to versions, beyond what its changed inodes show.
#[derive(Default)]
pub(super) struct Effects {
    /// The keys whose files it has deleted or replaced.
    vacated: Vec<retire::Vacated>,
    /// The file that it deletes without leaving a version.
    removed: Option<InodeId>,
    /// The noncurrent version that it makes current.
    promoted: Option<InodeId>,
    /// Whether its caller may override retention in governance mode, and has asked to.
    bypasses_governance: bool,
    /// Whether a file has become noncurrent, and so still uses its quota.
    pub(super) has_kept: bool,
    /// Whether it deletes a key that has no file, which frees nothing.
    pub(super) only_adds_marker: bool,
}

/// Whether `name` is that of a noncurrent version or a delete marker.
pub(crate) fn is_hidden(name: &str) -> bool {
    name.starts_with(children::HIDDEN)
}

fn hidden_name(key: &str, id: u64) -> String {
    let unique = if id == 0 { blake3::hash(key.as_bytes()).to_string() } else { version_text(id) };
    format!("{}{unique}", children::HIDDEN)
}

/// Returns the version id of a file.
pub(crate) fn id_of(record: &InodeRecord) -> u64 {
    record.version.as_ref().map_or(0, |version| version.id)
}

/// Returns the place of a noncurrent version, or that which the entries of a deleted directory inherit.
pub(crate) fn place_of(record: &InodeRecord) -> Option<&Noncurrent> {
    record.version.as_ref()?.noncurrent.as_ref()
}

pub(super) fn is_marker(record: &InodeRecord) -> bool {
    place_of(record).is_some_and(|at| at.is_marker)
}

/// Returns the id of the delete marker that a key without a file shows above its `newest` version.
pub(super) fn derived_marker(newest: &InodeRecord) -> Option<u64> {
    place_of(newest).filter(|at| !at.is_marker).map(|at| at.order + 1)
}

/// Returns the path of an inode relative to its directory.
pub(super) fn shown_name(record: &InodeRecord) -> String {
    match place_of(record).filter(|_| is_hidden(&record.name)) {
        Some(at) => {
            VersionPath { bucket: "", id: id_of(record), moment: "", key: &at.key }.relative()
        }
        None => record.name.clone(),
    }
}

/// Whether a file belongs to a transfer, which appends to it and then renames it.
fn is_exempt(record: &InodeRecord) -> bool {
    let is_upload = record.file.as_ref().is_some_and(|file| file.tag.is_some());
    is_partial(&record.name) && !is_upload && record.version.is_none()
}

/// Returns a new id or order. It is even, and follows the clock, so that a restored namenode does not repeat one.
fn next_id(txn: &mut Transaction<'_>) -> u64 {
    let by_clock = txn.time_ms.min(u64::MAX >> 12) << 11;
    txn.counters.last_version = by_clock.max(txn.counters.last_version + 2);
    txn.counters.last_version
}

/// Refuses a change of the inode `id`.
fn refusal(tables: &dyn Tables, id: InodeId, why: String) -> NamespaceError {
    match inodes::require(tables, id).and_then(|record| ascend(tables, id, &record)) {
        Ok(path) => FsError::NotAllowed { path: path.display_path(), why, cause: None }.into(),
        Err(error) => error.into(),
    }
}

/// Where an entry is in a bucket with versioning.
#[derive(Clone)]
pub(super) struct Spot {
    pub(super) settings: Versioning,
    /// Its `order` is 0, unless a directory above the entry is deleted.
    at: Noncurrent,
}

impl Spot {
    /// Finds the bucket with versioning above `record`, if there is one.
    pub(super) fn of(
        tables: &dyn Tables,
        record: &InodeRecord,
    ) -> Result<Option<Self>, StoreError> {
        let mut key = record.name.clone();
        let mut gate: Vec<PastAccess> = Vec::new();
        let mut id = InodeId(record.parent_id);
        while id.0 != 0
            && id != ROOT_INODE
            && key.len() <= PATH_BYTES_MAX
            && gate.len() <= PATH_DEPTH_MAX
        {
            let directory = inodes::require(tables, id)?;
            let mut at = match place_of(&directory) {
                Some(inherited) => inherited.clone(),
                None if directory.versioning.is_some() && directory.parent_id != 0 => {
                    Noncurrent { bucket_id: id.0, ..Noncurrent::default() }
                }
                None => {
                    key = format!("{}/{key}", directory.name);
                    gate.push(access_of(&directory));
                    id = InodeId(directory.parent_id);
                    continue;
                }
            };
            at.key += &key;
            at.gate.extend(gate.into_iter().rev());
            let settings = inodes::require(tables, InodeId(at.bucket_id))?.versioning;
            return Ok(settings.map(|settings| Self { settings: *settings, at }));
        }
        Ok(None)
    }

    fn bucket(&self) -> InodeId {
        InodeId(self.at.bucket_id)
    }
}

/// Whether deleting `record` leaves versions. It is then not moved to a trash, which would take them along.
pub(super) fn replaces_trash(
    txn: &Transaction<'_>,
    record: &InodeRecord,
) -> Result<bool, StoreError> {
    let is_null_file = record.file.is_some() && id_of(record) == 0;
    Ok(txn.counters.last_version != 0
        && Spot::of(&txn.set, record)?
            .is_some_and(|spot| !(spot.settings.is_suspended && is_null_file)))
}

/// Whether a restore must copy `record`, because it cannot leave its place.
pub(super) fn is_fixed(record: &InodeRecord) -> bool {
    let has_lock = record.version.as_ref().is_some_and(|version| version.lock.is_some());
    record.parent_id != 0 && (is_hidden(&record.name) || has_lock)
}

/// An inode with its record.
pub(super) type Found = (InodeId, InodeRecord);

fn read(tables: &dyn Tables, id: Option<InodeId>) -> Result<Option<Found>, StoreError> {
    id.map(|id| Ok((id, inodes::require(tables, id)?))).transpose()
}

/// The versions of one key.
pub(super) struct Stack<'a> {
    pub(super) tables: &'a dyn Tables,
    pub(super) bucket: InodeId,
    pub(super) key: &'a str,
    /// The path of the current version.
    pub(super) path: &'a FsPath,
}

impl Stack<'_> {
    pub(super) fn current(&self) -> Result<Option<Found>, StoreError> {
        let found = read(self.tables, lookup_if_exists(self.tables, self.path)?)?;
        Ok(found.filter(|(_, record)| record.file.is_some()))
    }

    /// Returns the newest noncurrent version or stored delete marker.
    pub(super) fn newest(&self) -> Result<Option<Found>, StoreError> {
        let mut newest = versions::of_key(self.tables, self.bucket, self.key, u64::MAX, 1)?;
        read(self.tables, newest.pop())
    }

    /// Returns the version or stored delete marker `id`.
    pub(super) fn find(&self, id: u64) -> Result<Option<Found>, StoreError> {
        match self.current()?.filter(|(_, record)| id_of(record) == id) {
            None => noncurrent(self.tables, self.bucket, self.key, id),
            current => Ok(current),
        }
    }

    /// Returns the id of the delete marker that is the key's latest version, with the newest stored version.
    pub(super) fn top_marker(&self) -> Result<Option<(u64, Found)>, StoreError> {
        let Some(newest) = self.newest()? else { return Ok(None) };
        let id = derived_marker(&newest.1).unwrap_or(id_of(&newest.1));
        Ok(self.current()?.is_none().then_some((id, newest)))
    }
}

/// Returns the noncurrent version or stored delete marker of `key` with this id or [`unique_id`].
pub(super) fn noncurrent(
    tables: &dyn Tables,
    bucket: InodeId,
    key: &str,
    id: u64,
) -> Result<Option<Found>, StoreError> {
    for stored in [id, 0] {
        let found = read(tables, children::get(tables, bucket, &hidden_name(key, stored))?)?;
        let is_it = |at: &Noncurrent| at.key == key && (stored == id || at.order == id);
        if found.as_ref().and_then(|(_, record)| place_of(record)).is_some_and(is_it) {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Whether the current version of the key of `at` is `null`.
pub(super) fn has_null_file(tables: &dyn Tables, at: &Noncurrent) -> Result<bool, StoreError> {
    let mut found = Some(InodeId(at.bucket_id));
    for name in at.key.split('/') {
        found = found.map(|above| children::get(tables, above, name)).transpose()?.flatten();
    }
    Ok(read(tables, found)?.is_some_and(|(_, it)| it.file.is_some() && id_of(&it) == 0))
}

/// Returns the id that names a noncurrent version. If a renamed directory has brought another `null` version to its
/// key, that is its order.
pub(super) fn unique_id(tables: &dyn Tables, record: &InodeRecord) -> Result<u64, StoreError> {
    Ok(match place_of(record) {
        Some(at) if id_of(record) == 0 && has_null_file(tables, at)? => at.order,
        Some(_) | None => id_of(record),
    })
}

#[cfg(test)]
pub(crate) mod tests;
