//! Packs: large files that each hold many small replicas, as records that never change.
//!
//! A packed replica needs no inode, and shares its write and its sync with the others of its batch ([`append`]). It is
//! deleted or quarantined by an entry in its pack's marks file. A pack is deleted once it has no records left, which
//! [`compact`] brings about by moving them. Start-up reads the packs' indexes ([`load`]).

pub(crate) mod append;
pub(crate) mod compact;
pub(crate) mod format;
pub(crate) mod load;
pub(crate) mod read;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use doldam_runtime::disk::{DiskFile, OpenMode};
use parking_lot::Mutex;
use tracing::warn;

use self::append::Appender;
use self::format::{MARK_BYTES, Mark, PackFile, PackName, record_bytes};
use super::StoreError;
use super::volume::Volume;
use super::write::publish_queue::PublishQueue;
use crate::engine::pack_plan::PackUsage;
use crate::engine::replica::PackSlot;

/// The packs of one data directory.
#[derive(Default)]
pub(crate) struct Packs {
    table: Mutex<Table>,
    appender: Appender,
    pub(super) publish_queue: PublishQueue,
    /// Held while a marks file is written.
    marking: Mutex<()>,
}

/// The packs that exist. Its lock is never held during I/O.
#[derive(Default)]
struct Table {
    packs: BTreeMap<NonZeroU32, Pack>,
    /// The highest number that a pack has had.
    last_number: u32,
    /// The salt of the packs that this process creates.
    salt: u64,
    /// The size at which a pack is sealed, if new replicas are packed.
    size: Option<NonZeroU32>,
    /// The files of the packs that were opened last.
    handles: VecDeque<(NonZeroU32, Arc<dyn DiskFile>)>,
}

struct Pack {
    name: PackName,
    usage: PackUsage,
}

impl Packs {
    /// Sets the size of new packs, where 0 stores new replicas as files, and the random part of their names.
    pub(crate) fn configure(&self, bytes: u64, salt: u64) {
        let mut table = self.table.lock();
        table.size = NonZeroU32::new(bytes.min(append::PACK_BYTES_MAX.into()) as u32);
        table.salt = salt;
    }

    /// Returns whether new small replicas are packed.
    pub(crate) fn is_enabled(&self) -> bool {
        self.table.lock().size.is_some()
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

    fn update(&self, number: NonZeroU32, change: impl FnOnce(&mut PackUsage)) {
        if let Some(pack) = self.table.lock().packs.get_mut(&number) {
            change(&mut pack.usage);
        }
    }
}

impl Volume {
    fn pack_path(&self, name: &PackName, kind: PackFile) -> PathBuf {
        self.layout().packs().join(name.file(kind))
    }

    /// Durably records that a packed replica is quarantined, or back in service. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or returns an error.
    pub(crate) fn mark_packed(&self, slot: PackSlot, mark: Mark) -> Result<(), StoreError> {
        self.write_marks(slot.pack, &[slot.offset], mark)
    }

    /// Deletes a packed replica of `length` bytes, which must not be in the inventory. Call it only once per record.
    pub(crate) fn delete_packed(&self, slot: PackSlot, length: u64) {
        self.delete_records(slot.pack, &[(slot.offset, length as u32)]);
    }

    /// Deletes records, given by their offsets and the lengths of their blocks. This needs no free space and no sync: a
    /// record whose mark is lost reappears at the next start, and the namenode deletes it again.
    fn delete_records(&self, pack: NonZeroU32, records: &[(u32, u32)]) {
        let offsets: Vec<u32> = records.iter().map(|(offset, _)| *offset).collect();
        let marked = self.write_marks(pack, &offsets, Mark::Deleted);
        if let Some(failure) = marked.as_ref().err().filter(|failure| !failure.is_full()) {
            warn!(%failure, "cannot mark a deleted replica");
        }
        let bytes = records.iter().map(|(_, length)| record_bytes(*length)).sum();
        self.packs().update(pack, |usage| {
            usage.remove(bytes);
            usage.has_unmarked |= marked.is_err();
        });
    }

    fn write_marks(&self, pack: NonZeroU32, offsets: &[u32], mark: Mark) -> Result<(), StoreError> {
        let _alone = self.packs().marking.lock();
        let name = self.packs().name(pack).filter(|_| !offsets.is_empty());
        let Some(name) = name else { return Ok(()) };
        let path = self.pack_path(&name, PackFile::Marks);
        let write = || {
            let file = match self.disk().open(&path, OpenMode::Write) {
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => {
                    self.disk().open(&path, OpenMode::CreateNew)?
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
            self.disk().sync_dir(&self.layout().packs())
        };
        let written = write().map_err(StoreError::disk(&path, "marking a packed replica"));
        written.inspect_err(|failure| self.note_error(failure))
    }
}

#[cfg(test)]
mod tests;
