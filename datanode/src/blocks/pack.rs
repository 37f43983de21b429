//! Packs: large files that each hold many small replicas, as records that never change.
//!
//! A packed replica needs no inode, and shares its write and its sync with the others of its batch ([`append`]). It is
//! deleted or quarantined by an entry in its pack's marks file. A pack is deleted once it has no records left, which
//! [`compact`] brings about by moving them. A disk that lacks the space for that gets it from [`space`]. Start-up reads
//! the packs' indexes ([`load`]).

pub(crate) mod append;
pub(crate) mod compact;
pub(crate) mod format;
pub(crate) mod load;
pub(crate) mod read;
pub(crate) mod space;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use doldam_runtime::disk::{DiskFile, OpenMode};
use doldam_runtime::encryption::Cipher;
use doldam_runtime::tasks::with_causes;
use parking_lot::{Mutex, MutexGuard};
use tracing::warn;

use self::append::Appender;
use self::format::{MARK_BYTES, Mark, PackFile, PackName, record_bytes};
use super::StoreError;
use super::volume::Volume;
use crate::config::PACK_BYTES_MAX;
use crate::engine::pack_plan::{PackUsage, Pressure};
use crate::engine::replica::PackSlot;

/// The packs of one data directory.
pub(crate) struct Packs {
    volume: Arc<Volume>,
    table: Mutex<Table>,
    appender: Appender,
    /// Held while a marks file is written, and while records are deleted.
    marking: Mutex<()>,
}

/// Proof that [`Packs::marking`] is locked.
type Marking<'a> = MutexGuard<'a, ()>;

/// The packs that exist. Its lock is never held during I/O.
#[derive(Default)]
struct Table {
    packs: BTreeMap<NonZeroU32, Pack>,
    /// The highest number that a pack has had.
    last_number: u32,
    /// The salt of the plain packs that this process creates.
    salt: u64,
    /// The size at which a pack is sealed, if new replicas are packed.
    size: Option<NonZeroU32>,
    pressure: Pressure,
    /// The files of the packs that were opened last.
    handles: VecDeque<(NonZeroU32, Arc<dyn DiskFile>)>,
}

struct Pack {
    name: PackName,
    usage: PackUsage,
    /// The offsets of the deleted records whose marks are not written.
    unmarked: Vec<u32>,
}

impl Pack {
    fn new(name: PackName, usage: PackUsage) -> Self {
        Self { name, usage, unmarked: Vec::new() }
    }
}

impl Packs {
    pub(super) fn new(volume: Arc<Volume>) -> Self {
        Self {
            volume,
            table: Mutex::default(),
            appender: Appender::default(),
            marking: Mutex::default(),
        }
    }

    /// Sets the size of new packs, where 0 stores new replicas as files, and the random part of their names.
    pub(crate) fn configure(&self, bytes: u64, salt: u64) {
        let mut table = self.table.lock();
        table.size = NonZeroU32::new(bytes.min(PACK_BYTES_MAX.into()) as u32);
        table.salt = salt;
    }

    /// Returns whether new small replicas are packed.
    pub(crate) fn is_enabled(&self) -> bool {
        self.table.lock().size.is_some()
    }

    /// Returns whether there is any pack.
    pub(super) fn exist(&self) -> bool {
        !self.table.lock().packs.is_empty()
    }

    /// Has all records of a pack verified soon, because what has happened to one probably concerns the others too.
    pub(super) fn suspect(&self, number: NonZeroU32) {
        self.update(number, |usage| usage.is_suspect = true);
    }

    /// Closes all files, so that the disk can be unmounted.
    pub(super) fn close(&self) {
        drop(self.appender.open.lock().take());
        let handles = std::mem::take(&mut self.table.lock().handles);
        drop(handles);
    }

    fn name(&self, number: NonZeroU32) -> Option<PackName> {
        self.table.lock().packs.get(&number).map(|pack| pack.name)
    }

    fn pressure(&self) -> Pressure {
        self.table.lock().pressure
    }

    /// Counts records, given by their offsets and the lengths of their blocks, as deleted but not marked. Returns
    /// whether they are the only such records of their pack.
    fn forget_records(&self, number: NonZeroU32, records: &[(u32, u32)]) -> bool {
        let mut table = self.table.lock();
        let Some(pack) = table.packs.get_mut(&number) else { return false };
        assert_eq!(
            pack.usage.has_unmarked,
            !pack.unmarked.is_empty(),
            "the usage of pack {number} tracks its unmarked records"
        );
        pack.usage.remove(records.iter().map(|(_, length)| record_bytes(*length)).sum());
        pack.unmarked.extend(records.iter().map(|(offset, _)| *offset));
        pack.usage.has_unmarked = !pack.unmarked.is_empty();
        pack.unmarked.len() == records.len()
    }

    fn update(&self, number: NonZeroU32, change: impl FnOnce(&mut PackUsage)) {
        if let Some(pack) = self.table.lock().packs.get_mut(&number) {
            change(&mut pack.usage);
        }
    }

    fn cipher(&self, name: &PackName) -> Option<Cipher> {
        self.volume.encryption.key().map(|key| name.cipher(key))
    }

    fn path(&self, name: &PackName, kind: PackFile) -> PathBuf {
        self.volume.layout().packs().join(name.file(kind))
    }

    /// Durably records that a packed replica is quarantined, or back in service. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error.
    pub(crate) fn mark(&self, slot: PackSlot, mark: Mark) -> Result<(), StoreError> {
        self.write_marks(&self.marking.lock(), slot.pack, &[slot.offset], mark)
    }

    /// Deletes a packed replica of `length` bytes, which must not be in the inventory. Call it only once per record.
    pub(crate) fn delete(&self, slot: PackSlot, length: u64) {
        self.delete_records(slot.pack, &[(slot.offset, length as u32)]);
    }

    /// Deletes records, given by their offsets and the lengths of their blocks. This needs no free space and no sync: a
    /// mark that does not fit is written later. A record whose mark is lost reappears at the next start, and the
    /// namenode deletes it again.
    fn delete_records(&self, pack: NonZeroU32, records: &[(u32, u32)]) {
        let marking = self.marking.lock();
        if self.forget_records(pack, records)
            && let Err(failure) = self.mark_deleted(&marking, pack)
            && !failure.is_full()
        {
            warn!(failure = with_causes(&failure), "cannot mark a deleted replica");
        }
    }

    /// Writes the marks that a pack's deleted records lack.
    fn mark_deleted(&self, marking: &Marking<'_>, number: NonZeroU32) -> Result<(), StoreError> {
        let table = &self.table;
        let offsets = table.lock().packs.get(&number).map(|pack| pack.unmarked.clone());
        self.write_marks(marking, number, &offsets.unwrap_or_default(), Mark::Deleted)?;
        if let Some(pack) = table.lock().packs.get_mut(&number) {
            pack.unmarked = Vec::new();
            pack.usage.has_unmarked = false;
        }
        Ok(())
    }

    fn write_marks(
        &self,
        _marking: &Marking<'_>,
        pack: NonZeroU32,
        offsets: &[u32],
        mark: Mark,
    ) -> Result<(), StoreError> {
        let name = self.name(pack).filter(|_| !offsets.is_empty());
        let Some(name) = name else { return Ok(()) };
        let path = self.path(&name, PackFile::Marks);
        let write = || {
            let file = match self.volume.disk().open(&path, OpenMode::Write) {
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => {
                    self.volume.disk().open(&path, OpenMode::CreateNew)?
                }
                opened => opened?,
            };
            let marks: Vec<u8> =
                offsets.iter().flat_map(|at| name.encode_mark(*at, mark)).collect();
            file.write_all_at(&marks, file.len()?.next_multiple_of(MARK_BYTES as u64))?;
            if mark == Mark::Deleted {
                return Ok(());
            }
            file.sync_data()?;
            self.volume.disk().sync_dir(&self.volume.layout().packs())
        };
        write().map_err(|cause| {
            // One file with the wrong owner does not make the disk a failed one.
            let is_denied = cause.kind() == io::ErrorKind::PermissionDenied;
            let cause = self.volume.explained(&path, cause);
            let failure = StoreError::disk(&path, "marking a packed replica")(cause);
            if failure.is_full() {
                self.table.lock().pressure.note_full();
            } else if !is_denied {
                self.volume.note_error(&failure);
            }
            failure
        })
    }
}

#[cfg(test)]
mod space_test;
#[cfg(test)]
mod tests;
