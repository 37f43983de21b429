//! The hashes file of an open block, which proves after a restart which bytes the writer sent.
//!
//! A power failure can leave an open block with its length but without some of its data, and all replicas can lose the
//! same bytes. So bytes that start-up finds count as received only if they match a hash that was recorded on arrival.
//!
//! The file has one record for each 64 KiB group: the offset in the block at which the group's received bytes end, and
//! their hash. It is never synced. A record that is lost, torn or ahead of its data fails to match, which only shortens
//! the proven prefix. The file's name has the generation stamp of the writer, and does not change when the block is
//! renamed, so that the bytes of an earlier writer cannot pass for those of a later one.
//!
//! In an encrypted directory, the hashes are [masked](HashesFile::mask). They are only compared.

use std::io;
use std::path::Path;
use std::sync::Arc;

use doldam_proto::digest::{ChainingValue, VALUE_BYTES};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::descriptors::Budget;
use doldam_runtime::disk::{DiskFile, OpenMode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::partial::{create_replacing, remove_unfinished};
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::volume::Volume;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;

const RECORD_BYTES: usize = size_of::<u64>() + VALUE_BYTES;

/// The received part of one 64 KiB group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    /// The offset in the block at which the received bytes end.
    pub(super) end: u64,
    pub(super) hash: ChainingValue,
}

/// The name of one hashes file.
#[derive(Debug, Clone)]
pub(crate) struct HashesFile {
    /// The block and the generation stamp of its writer.
    pub(super) key: ReplicaKey,
    path: Arc<Path>,
}

/// Limits the hashes files that stay open between writes to an eighth of the descriptors that are reserved for files.
pub(crate) struct HandleBudget(Arc<Semaphore>);

impl Default for HandleBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(Budget::of_server().total() / 64)))
    }
}

/// A writer's open hashes file.
#[derive(Default)]
pub(crate) struct Handle {
    file: Option<Box<dyn DiskFile>>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Handle {
    /// Closes the file unless it fits into `budget`.
    pub(super) fn keep_within(&mut self, budget: &HandleBudget) {
        if self.file.is_some() && self.permit.is_none() {
            self.permit = Arc::clone(&budget.0).try_acquire_owned().ok();
            self.file.take_if(|_| self.permit.is_none());
        }
    }
}

impl HashesFile {
    pub(crate) fn new(volume: &Volume, key: ReplicaKey) -> Self {
        let path = volume.layout().file(Place::Writing, &ReplicaName::copy(key), FileKind::Hashes);
        Self { key, path: path.into() }
    }

    /// Returns what the file stores for the `hash` of a group.
    pub(super) fn mask(&self, volume: &Volume, hash: ChainingValue) -> ChainingValue {
        let Some(key) = volume.encryption.key() else { return hash };
        ChainingValue(key.mask(&[&self.key.block.0.to_le_bytes()[..], &hash.0].concat()))
    }

    /// Encodes the records from index `first` on, for a block of `length` bytes whose groups have the hashes `groups`.
    pub(super) fn encode(
        &self,
        volume: &Volume,
        groups: &[ChainingValue],
        first: usize,
        length: u64,
    ) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(groups.len().saturating_sub(first) * RECORD_BYTES);
        for (index, hash) in groups.iter().enumerate().skip(first) {
            let end = length.min((index as u64 + 1) * GROUP_BYTES);
            bytes.extend_from_slice(&end.to_le_bytes());
            bytes.extend_from_slice(&self.mask(volume, *hash).0);
        }
        bytes
    }

    /// Writes encoded `records` from index `first` on. With `is_new`, it replaces any earlier file.
    pub(super) fn write(
        &self,
        volume: &Volume,
        first: usize,
        records: &[u8],
        is_new: bool,
        handle: &mut Handle,
    ) -> io::Result<()> {
        let file = match handle.file.take() {
            _ if is_new => create_replacing(volume.disk(), &self.path)?,
            Some(file) => file,
            None => volume.disk().open(&self.path, OpenMode::Write)?,
        };
        file.write_all_at(records, (first * RECORD_BYTES) as u64)?;
        handle.file = Some(file);
        Ok(())
    }

    /// Reads up to `count` records. A missing file has none.
    pub(super) fn read(&self, volume: &Volume, count: usize) -> io::Result<Vec<Record>> {
        let file = match volume.disk().open(&self.path, OpenMode::Read) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            opened => opened?,
        };
        let mut bytes = vec![0; file.len()?.min((count * RECORD_BYTES) as u64) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let decode = |record: &[u8; RECORD_BYTES]| {
            let (end, hash) = record.split_first_chunk()?;
            Some(Record { end: u64::from_le_bytes(*end), hash: ChainingValue::from_slice(hash)? })
        };
        Ok(bytes.as_chunks::<RECORD_BYTES>().0.iter().map_while(decode).collect())
    }

    /// Deletes the file. A failure is only logged, and the next start-up tries again.
    pub(crate) fn remove(&self, volume: &Volume) {
        remove_unfinished(volume, &self.path);
    }
}

#[cfg(test)]
mod tests;
