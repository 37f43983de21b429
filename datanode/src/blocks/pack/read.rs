//! Reads the records and the small files of packs.

use std::io;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use doldam_runtime::disk::direct::{ALIGNMENT, padding};
use doldam_runtime::disk::{DiskFile, OpenMode, read_file_bounded};
use doldam_runtime::limit::Limit;

use super::Packs;
use super::append::Record;
use super::format::{Entry, HEADER_BYTES, PackFile, PackName, decrypt_record};
use crate::blocks::data::ReplicaData;
use crate::blocks::format::sidecar::Sidecar;
use crate::blocks::read::open_replica::OpenReplica;
use crate::blocks::{StoreError, is_damage};
use crate::config::PACK_BYTES_MAX;
use crate::engine::replica::{PackSlot, ReplicaKey};

/// The number of packs that a data directory keeps open for reading.
pub(crate) const HANDLES_MAX: usize = 4;
const HANDLES: Limit = Limit::new("datanode.pack_handles", HANDLES_MAX);
/// The most bytes that are read from one of a pack's files. The last batch may end after the size of a pack.
const FILE_BYTES_MAX: u64 = 4 * PACK_BYTES_MAX as u64;

/// How a record is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Through a file that may already be open. That file stays readable after the pack is removed or replaced.
    Cached,
    /// Through the file that has the pack's name now.
    Fresh,
    /// Like `Fresh`, and bypassing the page cache.
    Direct,
}

impl Packs {
    /// Reads a packed replica into memory.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be read, or its header is corrupt. Readers verify the data.
    pub(crate) fn open(
        &self,
        key: ReplicaKey,
        slot: PackSlot,
        length: u64,
        access: Access,
    ) -> Result<OpenReplica, StoreError> {
        let entry = Entry { key, offset: slot.offset, length: length as u32 };
        let (Record { header, data }, data_path) = self.read_record(slot.pack, entry, access)?;
        let sidecar = Sidecar::of_one_group(key, length, header.file_offset, header.hash);
        let data = ReplicaData::in_memory(data);
        Ok(OpenReplica { key, length, data, data_path, volume: self.volume.index(), sidecar })
    }

    /// Reads a record and verifies its data. Returns `None` if it is corrupt.
    ///
    /// # Errors
    ///
    /// Fails for a cause that says nothing about the data, such as a lack of permissions or file descriptors.
    pub(in crate::blocks) fn intact_record(
        &self,
        pack: NonZeroU32,
        entry: Entry,
    ) -> Result<Option<Record>, StoreError> {
        match self.read_record(pack, entry, Access::Fresh) {
            Ok((record, _)) => {
                Ok(Some(record).filter(|record| record.header.matches(&record.data)))
            }
            Err(StoreError::Damaged { .. }) => Ok(None),
            Err(StoreError::Disk { source, .. }) if is_damage(&source) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    fn read_record(
        &self,
        pack: NonZeroU32,
        Entry { key, offset, length }: Entry,
        access: Access,
    ) -> Result<(Record, PathBuf), StoreError> {
        let name = self.name(pack).ok_or(StoreError::NotFound { key })?;
        let path = self.path(&name, PackFile::Records);
        let count = HEADER_BYTES + length as usize;
        let file = self.handle(&name, access);
        let read =
            file.and_then(|file| read_range(&*file, offset, count, access == Access::Direct));
        let mut data = read.map_err(|cause| StoreError::disk(&path, "reading a pack")(cause))?;
        let header = name.header(offset, &data).map(|(header, _)| header);
        let Some(mut header) = header.filter(|header| (header.key, header.length) == (key, length))
        else {
            let what = format!("its header in pack {name} at offset {offset} is damaged");
            return Err(StoreError::Damaged { key, what });
        };
        data.drain(..HEADER_BYTES);
        if let Some(cipher) = self.cipher(&name) {
            decrypt_record(&cipher, offset, &mut header, &mut data);
        }
        Ok((Record { header, data }, path))
    }

    fn handle(&self, name: &PackName, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let table = &self.table;
        let stale = {
            let handles = &mut table.lock().handles;
            match handles.iter().position(|(number, _)| *number == name.number) {
                Some(place) if access == Access::Cached => {
                    return Ok(Arc::clone(&handles[place].1));
                }
                Some(place) => handles.remove(place),
                None => None,
            }
        };
        drop(stale);
        let opened =
            self.volume.disk().open(&self.path(name, PackFile::Records), OpenMode::Read)?;
        let file = Arc::from(opened);
        let mut table = table.lock();
        if table.packs.contains_key(&name.number) {
            table.handles.push_front((name.number, Arc::clone(&file)));
        }
        let oldest = (table.handles.len() > HANDLES.get()).then(|| table.handles.pop_back());
        drop(table);
        drop(oldest);
        Ok(file)
    }

    /// Reads a pack's index or marks. A file that is missing or damaged is returned as empty.
    pub(super) fn read_beside(&self, name: &PackName, kind: PackFile) -> io::Result<Vec<u8>> {
        match read_file_bounded(self.volume.disk(), &self.path(name, kind), FILE_BYTES_MAX) {
            Err(cause) if is_damage(&cause) => Ok(Vec::new()),
            read => read,
        }
    }

    /// Reads a whole pack, with zeros in place of unreadable pages. Also returns whether all of it was read.
    pub(super) fn read_pack(&self, name: &PackName) -> io::Result<(Vec<u8>, bool)> {
        let file = self.handle(name, Access::Fresh)?;
        let length = file.len()?;
        let mut bytes = vec![0; length.min(FILE_BYTES_MAX) as usize];
        let mut is_whole = length <= FILE_BYTES_MAX;
        if file.read_exact_at(&mut bytes, 0).is_ok() {
            return Ok((bytes, is_whole));
        }
        for (page, offset) in bytes.chunks_mut(ALIGNMENT).zip((0..).step_by(ALIGNMENT)) {
            match file.read_exact_at(page, offset) {
                Err(cause) if is_damage(&cause) => {
                    page.fill(0);
                    is_whole = false;
                }
                read => read?,
            }
        }
        Ok((bytes, is_whole))
    }
}

fn read_range(
    file: &dyn DiskFile,
    offset: u32,
    count: usize,
    is_direct: bool,
) -> io::Result<Vec<u8>> {
    if !is_direct {
        let mut bytes = vec![0; count];
        return file.read_exact_at(&mut bytes, offset.into()).map(|()| bytes);
    }
    let lead = offset as usize % ALIGNMENT;
    let mut buffer = vec![0; lead + count + 2 * ALIGNMENT];
    let start = padding(&buffer, 0);
    file.read_direct_at(&mut buffer[start..], lead + count, u64::from(offset) - lead as u64)?;
    Ok(buffer[start + lead..][..count].to_vec())
}
