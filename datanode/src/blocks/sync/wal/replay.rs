//! Replays the write-ahead log, as the first step of start-up.
//!
//! Every block in the log was acknowledged as durable, but a crash may have lost its files or any of their bytes. Files
//! whose name says that they were synced are kept. All others are recreated from the log, even if they look correct:
//! after a failed sync a file reads correctly without being on disk. New files are used, because the old ones may have
//! a hard link through which an append continues. The recreated replicas are marked as unsynced, and the log keeps
//! their records until the deferred sync has run.
//!
//! Replicas in `trash/` stay deleted, and those in `quarantine/` stay corrupt. A replica whose deletion had finished
//! reappears, and the namenode deletes it again, as after any power failure.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use doldam_runtime::disk::OpenMode;
use tracing::{info, warn};

use super::format::{Record, read_segment};
use super::{FoundSegment, open_segment};
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::is_full;
use crate::blocks::volume::Volume;
use crate::blocks::write::partial::create_replacing;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;
use crate::engine::wal_segments::SEGMENTS;

/// The action that replay takes for a block in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplayAction {
    /// Do nothing, because the replica was deleted or quarantined.
    Settled,
    /// Sync only the directory. The files were synced, but their directory entries may not have been.
    Synced,
    /// Recreate the replica's files from the log record.
    Recreate,
}

/// Restores the replicas recorded in a data directory's write-ahead log. Performs blocking I/O.
///
/// # Errors
///
/// Fails if the log cannot be read, or a replica cannot be written for a reason other than a full disk.
pub(crate) fn replay(volume: &Volume) -> io::Result<()> {
    let mut segments = Vec::new();
    for index in 0..SEGMENTS {
        let Some((file, bytes)) = open_segment(volume, index)? else { continue };
        let mut content = vec![0; bytes as usize];
        file.read_exact_at(&mut content, 0)?;
        let read = read_segment(&content);
        if read.broken > 0 || read.is_header_bad {
            let path = volume.layout().log_file(index);
            warn!(path = %path.display(), records = read.records.len(), broken = read.broken,
                header = read.is_header_bad, "a part of the small-block log is torn or damaged");
        }
        segments.push((index, file, bytes, read));
    }
    let records = || segments.iter().flat_map(|(.., read)| &read.records);
    let mut newest: BTreeMap<ReplicaKey, u64> = BTreeMap::new();
    for record in records() {
        let sequence = newest.entry(record.header.key).or_default();
        *sequence = record.sequence.max(*sequence);
    }
    let counts = |record: &&Record| newest.get(&record.header.key) == Some(&record.sequence);
    let settled = if newest.is_empty() { BTreeSet::new() } else { settled(volume)? };
    let mut folders = BTreeSet::new();
    let mut count = 0_u64;
    for (index, file, bytes, read) in segments {
        let (mut keys, mut is_stuck) = (Vec::new(), false);
        for record in read.records.iter().filter(counts) {
            let key = record.header.key;
            match standing(volume, record, &settled)? {
                ReplayAction::Settled => {}
                ReplayAction::Synced => {
                    folders.insert(volume.layout().folder(Place::Blocks, key.block));
                }
                ReplayAction::Recreate => {
                    let is_made = make(volume, record)?;
                    is_stuck |= !is_made;
                    keys.push(key);
                    count += 1;
                }
            }
        }
        let sequence = read.records.iter().map(|record| record.sequence).max().unwrap_or(0);
        let newest = (read.epoch, sequence);
        volume.small_log().found(FoundSegment { index, file, bytes, newest, keys, is_stuck });
    }
    for folder in folders {
        volume.disk().sync_dir(&folder)?;
    }
    if count > 0 {
        let folder = volume.layout().root().display();
        info!(directory = %folder, blocks = count, "restored replicas from the small-block log");
    }
    Ok(())
}

/// Returns the replicas in `trash/` and `quarantine/`, which replay must not restore.
fn settled(volume: &Volume) -> io::Result<BTreeSet<ReplicaKey>> {
    let mut found = BTreeSet::new();
    for place in [Place::Quarantine, Place::Trash] {
        let names = volume.disk().list(&volume.layout().place(place))?;
        let names = names.iter().filter_map(|entry| ReplicaName::parse(&entry.name));
        // Ignore deleted open blocks, whose names have no length.
        found.extend(names.filter(|(name, _)| name.length.is_some()).map(|(name, _)| name.key));
    }
    Ok(found)
}

fn standing(
    volume: &Volume,
    record: &Record,
    settled: &BTreeSet<ReplicaKey>,
) -> io::Result<ReplayAction> {
    if settled.contains(&record.header.key) {
        return Ok(ReplayAction::Settled);
    }
    let name = name_of(record);
    let bytes = |kind| {
        let found = volume.disk().file_bytes(&volume.layout().file(Place::Blocks, &name, kind))?;
        Ok::<_, io::Error>(found.unwrap_or_default())
    };
    let is_synced = bytes(FileKind::Side)? == record.sidecar.len() as u64
        && bytes(FileKind::Data)? >= record.header.length;
    Ok(if is_synced { ReplayAction::Synced } else { ReplayAction::Recreate })
}

fn name_of(record: &Record) -> ReplicaName {
    ReplicaName::whole(record.header.key, record.header.length)
}

/// Recreates a replica from its log record, marked as unsynced. Returns whether new files were written. If the disk is
/// full, it returns false, and the record must be kept for the next start-up.
fn make(volume: &Volume, record: &Record) -> io::Result<bool> {
    match rewrite_after_failed_sync(volume, record) {
        Err(cause) if is_full(&cause) => {}
        made => return made.map(|()| true),
    }
    if is_same(volume, record) {
        return Ok(false);
    }
    // Delete the existing files to free space. They are corrupt, and the log still has the data.
    remove(volume, record)?;
    match rewrite_after_failed_sync(volume, record) {
        Err(cause) if is_full(&cause) => {
            let key = record.header.key;
            warn!(%key, "not enough free space to restore replicas from the small-block log; the next start will \
                retry");
            remove(volume, record)?;
            Ok(false)
        }
        made => made.map(|()| true),
    }
}

fn rewrite_after_failed_sync(volume: &Volume, record: &Record) -> io::Result<()> {
    let (name, copy) = (name_of(record), ReplicaName::copy(record.header.key));
    let file = |place, name: &ReplicaName, kind| volume.layout().file(place, name, kind);
    let data = file(Place::Writing, &copy, FileKind::Copy);
    let side = file(Place::Writing, &name, FileKind::Side);
    create_replacing(volume, &data)?.write_all_at(&record.data, 0)?;
    create_replacing(volume, &side)?.write_all_at(&record.sidecar, 0)?;
    // Remove any sidecar with the final name, which would claim that the new files are synced.
    remove_if_there(volume, &name, FileKind::Side)?;
    volume.disk().rename(&data, &file(Place::Blocks, &name, FileKind::Data))?;
    volume.disk().rename(&side, &file(Place::Blocks, &name, FileKind::UnsyncedSide))
}

/// Returns whether the replica's existing files match the log record.
fn is_same(volume: &Volume, record: &Record) -> bool {
    let name = name_of(record);
    let holds = |kind, expected: &[u8]| {
        let path = volume.layout().file(Place::Blocks, &name, kind);
        let mut found = vec![0; expected.len()];
        let read = volume.disk().open(&path, OpenMode::Read);
        read.and_then(|file| file.read_exact_at(&mut found, 0)).is_ok() && found == expected
    };
    holds(FileKind::Data, &record.data) && holds(FileKind::UnsyncedSide, &record.sidecar)
}

fn remove(volume: &Volume, record: &Record) -> io::Result<()> {
    let kinds = [FileKind::UnsyncedSide, FileKind::Side, FileKind::Data];
    kinds.into_iter().try_for_each(|kind| remove_if_there(volume, &name_of(record), kind))
}

fn remove_if_there(volume: &Volume, name: &ReplicaName, kind: FileKind) -> io::Result<()> {
    let path = volume.layout().file(Place::Blocks, name, kind);
    match volume.disk().remove_file(&path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(cause),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests;
