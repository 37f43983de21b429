//! Moves the blocks in the small-block log of layout version 1 into a pack, and deletes the log.
//!
//! Every block in the log was acknowledged as durable, but a power failure may have lost its files or any of their
//! bytes. A block whose files are named as synced is left as it is. A replica whose deletion had finished reappears,
//! and the namenode deletes it again.

pub(crate) mod format;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use doldam_runtime::disk::read_file_bounded;
use doldam_runtime::limit::Limit;
use tracing::{info, warn};

use self::format::read_segment;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::pack::append::Record;
use crate::blocks::pack::format::Header;
use crate::blocks::pack::load::Loader;
use crate::blocks::volume::Volume;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;

const SEGMENTS: usize = 2;
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The number of blocks that are packed with one sync.
const BATCH: Limit = Limit::new("datanode.old_log_batch", 128);

/// Packs the blocks of the log, if there is one. On a full disk, the log is kept for the next start. Performs blocking
/// I/O.
///
/// # Errors
///
/// Fails if the log cannot be read or deleted.
pub(crate) fn replay(volume: &Volume, loader: &mut Loader<'_>) -> io::Result<()> {
    let Some(mut newest) = read_log(volume)? else { return Ok(()) };
    for entry in volume.disk().list(&volume.layout().place(Place::Trash))? {
        // The names of deleted open blocks have no length.
        if let Some((ReplicaName { key, length: Some(_), .. }, _)) = ReplicaName::parse(&entry.name)
        {
            newest.remove(&key);
        }
    }
    let mut directories = BTreeSet::new();
    let mut records = Vec::new();
    for (key, format::Record { header, sidecar, data, .. }) in newest {
        let name = ReplicaName::whole(key, header.length);
        let bytes =
            |kind| volume.disk().file_bytes(&volume.layout().file(Place::Blocks, &name, kind));
        if bytes(FileKind::Side)? == Some(sidecar.len() as u64)
            && bytes(FileKind::Data)? >= Some(header.length)
        {
            // The files were synced, but their names may not be.
            directories.insert(volume.layout().directory(Place::Blocks, key.block));
            continue;
        }
        let length = header.length as u32;
        let file_offset = header.file_offset;
        records
            .push(Record { header: Header { key, length, file_offset, hash: header.value }, data });
    }
    directories.iter().try_for_each(|directory| volume.disk().sync_dir(directory))?;
    let blocks = records.len();
    while !records.is_empty() {
        if !loader.pack(records.drain(..BATCH.get().min(records.len())).collect()) {
            return Ok(());
        }
    }
    info!(directory = %volume.layout().root().display(), blocks, "packed the small-block log");
    discard(volume)
}

/// Returns the newest record of each replica, or `None` if there is no log.
fn read_log(volume: &Volume) -> io::Result<Option<BTreeMap<ReplicaKey, format::Record>>> {
    let mut records: Option<Vec<format::Record>> = None;
    for path in (0..SEGMENTS).map(|index| volume.layout().log_file(index)) {
        let segment = match read_file_bounded(volume.disk(), &path, SEGMENT_BYTES_MAX) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => continue,
            read => read_segment(&read?),
        };
        if segment.broken > 0 || segment.is_header_bad {
            warn!(path = %path.display(), records = segment.records.len(), broken = segment.broken,
                header = segment.is_header_bad, "a part of the small-block log is torn or damaged");
        }
        records.get_or_insert_default().extend(segment.records);
    }
    Ok(records.map(|mut records| {
        records.sort_by_key(|record| record.sequence);
        records.into_iter().map(|record| (record.header.key, record)).collect()
    }))
}

/// Deletes the log.
///
/// # Errors
///
/// Fails if a segment cannot be deleted.
pub(crate) fn discard(volume: &Volume) -> io::Result<()> {
    for index in 0..SEGMENTS {
        match volume.disk().remove_file(&volume.layout().log_file(index)) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => return Err(cause),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
