//! Verifies a backup file, and creates a namenode directory from one.
//!
//! A restore writes the store, then an empty journal that continues after it, and `VERSION` last. A namenode refuses a
//! directory that has files but no `VERSION`, so an interrupted restore never starts as a partial namespace.

use std::io;
use std::path::Path;
use std::sync::Arc;

use doldam_runtime::disk::{Disk, create_dir_durably};
use doldam_runtime::security::secret_file;
use tracing::warn;

use super::format::BackupRecord;
use super::{BackupError, BackupInfo, BackupReader};
use crate::directory::{
    JOURNAL_DIR, LOCK_FILE, RECOVERED_FILE, STORE_DIR, StartError, history_file, identity,
    mark_recovered,
};
use crate::engine::records::meta;
use crate::journal::{self, JournalOptions};
use crate::store::StoreBuilder;

/// Verifies every checksum of the backup at `path`, in bounded memory. `progress` receives the size of each part read.
///
/// # Errors
/// If the file cannot be read, or is not a complete and undamaged backup.
pub fn verify_file(
    disk: &dyn Disk,
    path: &Path,
    progress: &dyn Fn(u64),
) -> Result<BackupInfo, BackupError> {
    let mut reader = BackupReader::open(disk, path)?;
    read_all(&mut reader, progress, |_records| Ok(()))?;
    Ok(reader.info())
}

/// Creates the namenode directory `dir` from the backup at `path`, in bounded memory. `dir` must be empty or missing.
///
/// # Errors
/// If the backup is damaged, `dir` is not empty or in use, or the disk fails. `dir` is then left without metadata.
pub fn restore(
    disk: &Arc<dyn Disk>,
    path: &Path,
    dir: &Path,
    progress: &dyn Fn(u64),
) -> Result<BackupInfo, BackupError> {
    let mut reader = BackupReader::open(disk.as_ref(), path)?;
    create_dir_durably(disk.as_ref(), dir).map_err(BackupError::io("create", dir))?;
    require_empty(disk.as_ref(), dir)?;
    let _lock = disk.lock_dir(dir).map_err(|cause| match cause.kind() {
        io::ErrorKind::WouldBlock => StartError::InUse { dir: dir.to_owned() }.into(),
        _ => BackupError::io("lock", dir)(cause),
    })?;
    // Check again, because another process may have used the directory before it was locked.
    require_empty(disk.as_ref(), dir)?;
    let restored = fill(disk, &mut reader, dir, progress);
    if restored.is_err() {
        undo(disk.as_ref(), dir);
    }
    restored.map(|()| reader.info())
}

fn require_empty(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    let entries = disk.list(dir).map_err(BackupError::io("list", dir))?;
    match entries.into_iter().find(|entry| {
        ![LOCK_FILE, "lost+found", secret_file::DIRECTORY].contains(&entry.name.as_str())
    }) {
        Some(entry) => Err(BackupError::NotEmpty { dir: dir.to_owned(), found: entry.name }),
        None => Ok(()),
    }
}

fn fill(
    disk: &Arc<dyn Disk>,
    reader: &mut BackupReader,
    dir: &Path,
    progress: &dyn Fn(u64),
) -> Result<(), BackupError> {
    let [store_dir, journal_dir] = [STORE_DIR, JOURNAL_DIR].map(|name| dir.join(name));
    for path in [&store_dir, &journal_dir] {
        create_dir_durably(disk.as_ref(), path).map_err(BackupError::io("create", path))?;
    }
    let from_group = build_store(disk, reader, &store_dir, progress)?;
    if from_group {
        mark_recovered(disk.as_ref(), dir)?;
    }
    history_file::mark_restored(disk.as_ref(), dir)?;
    let last = reader.info().index;
    journal::create_after(disk.as_ref(), &journal_dir, last, JournalOptions::default())
        .map_err(StartError::from)?;
    let written = identity::write(disk.as_ref(), dir, reader.info().cluster);
    Ok(written.map_err(|source| StartError::Identity { dir: dir.to_owned(), source })?)
}

/// Builds a store from the remaining chunks in the empty directory `dir`. Returns whether the backup came from a group
/// of namenodes.
fn build_store(
    disk: &Arc<dyn Disk>,
    reader: &mut BackupReader,
    dir: &Path,
    progress: &dyn Fn(u64),
) -> Result<bool, BackupError> {
    let builder = StoreBuilder::create(disk, dir, reader.info().index);
    let mut builder = builder.map_err(StartError::from)?;
    read_all(reader, progress, |records| Ok(builder.add(records).map_err(StartError::from)?))?;
    let membership = builder.finish().and_then(|store| meta::membership(&store));
    Ok(membership.map_err(StartError::from)?.is_some())
}

/// Removes the files of a failed restore. `VERSION` goes first, so that the rest is never mistaken for a namenode
/// directory.
fn undo(disk: &dyn Disk, dir: &Path) {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    let removed = ignore_missing(disk.remove_file(&dir.join(identity::FILE_NAME)))
        .and_then(|()| disk.sync_dir(dir))
        .and_then(|()| ignore_missing(disk.remove_file(&dir.join(RECOVERED_FILE))))
        .and_then(|()| ignore_missing(disk.remove_file(&dir.join(history_file::NAME))))
        .and_then(|()| ignore_missing(disk.remove_file(&dir.join(history_file::UNFINISHED_NAME))))
        .and_then(|()| ignore_missing(disk.remove_dir_all(&dir.join(STORE_DIR))))
        .and_then(|()| ignore_missing(disk.remove_dir_all(&dir.join(JOURNAL_DIR))));
    if let Err(cause) = removed {
        warn!(dir = %dir.display(), %cause, "cannot remove the files of the failed restore");
    }
}

fn read_all(
    reader: &mut BackupReader,
    progress: &dyn Fn(u64),
    mut each: impl FnMut(Vec<BackupRecord>) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let mut reported = 0;
    loop {
        let chunk = reader.next_chunk()?;
        progress(reader.offset() - std::mem::replace(&mut reported, reader.offset()));
        let Some(records) = chunk else { return Ok(()) };
        each(records)?;
    }
}
