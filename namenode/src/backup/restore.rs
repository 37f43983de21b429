//! Verifies a backup file, and creates a namenode directory from one.
//!
//! A restore writes the store, then an empty journal that continues after it, and `VERSION` last. A namenode refuses a
//! directory that has files but no `VERSION`, so an interrupted restore never starts as a partial namespace.

use std::io;
use std::path::Path;

use doldam_proto::wire::{KeyringRecord, SecurityRecord};
use doldam_runtime::Seams;
use doldam_runtime::disk::{Disk, create_dir_durably, make_private};
use doldam_runtime::encryption::RecoveryKeys;
use doldam_runtime::security::secret_file;
use tracing::warn;

use super::format::BackupRecord;
use super::{BackupError, BackupInfo, BackupReader};
use crate::directory::{
    CLUSTER_KEY_FILE, JOURNAL_DIR, LOCK_FILE, RECOVERED_FILE, STORE_DIR, StartError, history_file,
    identity, mark_recovered,
};
use crate::engine::records::{format, meta, security};
use crate::engine::tables::Table;
use crate::journal::{self, JournalOptions};
use crate::store::{Store, StoreBuilder};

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

/// Like [`verify_file`], and also checks that the saved `cluster_key` opens the backup.
///
/// # Errors
/// If either file cannot be read, the backup is damaged, or the key does not fit it.
pub fn verify_with_key(
    disk: &dyn Disk,
    path: &Path,
    cluster_key: &Path,
) -> Result<BackupInfo, BackupError> {
    let saved: KeyringRecord = secret_file::read_existing(disk, cluster_key)?;
    let (info, record) = security_record(disk, path)?;
    if !has_key(&saved, record.secrets.map(|secrets| secrets.cluster_key)) {
        return Err(BackupError::WrongKey { path: cluster_key.to_owned() });
    }
    Ok(info)
}

/// Returns the keys that unlock data directories from the file at `path`, which is a saved cluster key or a backup.
///
/// # Errors
/// If the file is neither, or is damaged.
pub fn recovery_keys(disk: &dyn Disk, path: &Path) -> Result<RecoveryKeys, BackupError> {
    match security_record(disk, path) {
        Err(BackupError::NotABackup { .. }) => {
            let saved: KeyringRecord = secret_file::read_existing(disk, path)?;
            Ok(RecoveryKeys::of_cluster_keys(&saved.keys))
        }
        read => Ok(RecoveryKeys(read?.1.disks.unwrap_or_default().recovery_keys)),
    }
}

/// Verifies a backup. The record is empty for an open cluster.
fn security_record(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(BackupInfo, SecurityRecord), BackupError> {
    let mut reader = BackupReader::open(disk, path)?;
    let mut found = None;
    read_all(&mut reader, &|_bytes| (), |records| {
        for (table, key, value) in records {
            found =
                security::recognize(table, &key, value).map_err(StartError::from)?.or(found.take());
        }
        Ok(())
    })?;
    Ok((reader.info(), found.unwrap_or_default()))
}

fn has_key(record: &KeyringRecord, needed: Option<u64>) -> bool {
    record.keys.iter().any(|key| Some(key.id) == needed)
}

/// The name under which a backup may be downloaded into the directory that it is restored to.
pub const DOWNLOAD_NAME: &str = "download.backup";

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The backup that was restored.
    pub info: BackupInfo,
    /// Whether the directory has the cluster key.
    pub key: KeyState,
}

/// Whether a restored directory has the cluster key that its metadata needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyState {
    /// The cluster is open.
    NotNeeded,
    /// The directory has the key.
    Present,
    /// The namenode starts only with the key, or by revoking all credentials.
    Missing,
}

/// Creates the namenode directory `dir` from the backup at `path`, in bounded memory. `dir` must be empty or missing.
/// `cluster_key` is a saved key file to install.
///
/// # Errors
/// If the backup is damaged, the key does not fit it, `dir` is not empty or in use, or the disk fails. `dir` is then
/// left without metadata.
pub fn restore(
    seams: &Seams,
    path: &Path,
    dir: &Path,
    cluster_key: Option<&Path>,
    progress: &dyn Fn(u64),
) -> Result<Restored, BackupError> {
    let disk = &seams.disk;
    let mut reader = BackupReader::open(disk.as_ref(), path)?;
    let keys = cluster_key
        .map(|path| {
            secret_file::read_existing(disk.as_ref(), path).map(|record| SavedKeys { path, record })
        })
        .transpose()?;
    prepare_target(disk.as_ref(), dir)?;
    let _lock = disk.lock_dir(dir).map_err(|cause| match cause.kind() {
        io::ErrorKind::WouldBlock => StartError::InUse { dir: dir.to_owned() }.into(),
        _ => BackupError::io("lock", dir)(cause),
    })?;
    // Check again, because another process may have used the directory before it was locked.
    require_empty(disk.as_ref(), dir)?;
    let key =
        fill(seams, &mut reader, dir, keys, progress).inspect_err(|_| undo(disk.as_ref(), dir))?;
    Ok(Restored { info: reader.info(), key })
}

/// Creates the private directory `dir` for a restore.
///
/// # Errors
/// If it exists and is not empty, or the disk fails.
pub fn prepare_target(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    create_dir_durably(disk, dir).map_err(BackupError::io("create", dir))?;
    require_empty(disk, dir)?;
    make_private(disk, dir);
    Ok(())
}

/// A copy of a namenode's file of cluster keys.
struct SavedKeys<'a> {
    path: &'a Path,
    record: KeyringRecord,
}

/// Installs `saved` in `dir` if it has the key `needed`. Without `saved`, checks a file that is already there.
fn install_key(
    disk: &dyn Disk,
    dir: &Path,
    saved: Option<SavedKeys<'_>>,
    needed: Option<u64>,
) -> Result<KeyState, BackupError> {
    let target = dir.join(secret_file::DIRECTORY).join(CLUSTER_KEY_FILE);
    let fits = |record: &KeyringRecord| has_key(record, needed);
    match saved {
        Some(SavedKeys { record, .. }) if fits(&record) => {
            secret_file::write(disk, &target, &record)?;
        }
        Some(SavedKeys { path, .. }) => {
            return Err(BackupError::WrongKey { path: path.to_owned() });
        }
        None if needed.is_none() => return Ok(KeyState::NotNeeded),
        None if secret_file::read(disk, &target)?.as_ref().is_some_and(fits) => {}
        None => return Ok(KeyState::Missing),
    }
    Ok(KeyState::Present)
}

fn require_empty(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    let entries = disk.list(dir).map_err(BackupError::io("list", dir))?;
    match entries.into_iter().find(|entry| {
        ![LOCK_FILE, DOWNLOAD_NAME, "lost+found", secret_file::DIRECTORY]
            .contains(&entry.name.as_str())
    }) {
        Some(entry) => Err(BackupError::NotEmpty { dir: dir.to_owned(), found: entry.name }),
        None => Ok(()),
    }
}

fn fill(
    seams: &Seams,
    reader: &mut BackupReader,
    dir: &Path,
    keys: Option<SavedKeys<'_>>,
    progress: &dyn Fn(u64),
) -> Result<KeyState, BackupError> {
    let disk = &seams.disk;
    let [store_dir, journal_dir] = [STORE_DIR, JOURNAL_DIR].map(|name| dir.join(name));
    for path in [&store_dir, &journal_dir] {
        create_dir_durably(disk.as_ref(), path).map_err(BackupError::io("create", path))?;
    }
    let store = build_store(seams, reader, &store_dir, progress)?;
    let membership = meta::membership(&store).map_err(StartError::from)?;
    let secrets =
        security::get(&store).map_err(StartError::from)?.and_then(|record| record.secrets);
    drop(store);
    let key = install_key(disk.as_ref(), dir, keys, secrets.map(|secrets| secrets.cluster_key))?;
    if membership.is_some() {
        mark_recovered(disk.as_ref(), dir)?;
    }
    history_file::mark_restored(disk.as_ref(), dir)?;
    let last = reader.info().index;
    journal::create_after(disk.as_ref(), &journal_dir, last, JournalOptions::default())
        .map_err(StartError::from)?;
    let written = identity::write(disk.as_ref(), dir, reader.info().cluster);
    written.map_err(|source| StartError::Identity { dir: dir.to_owned(), source })?;
    Ok(key)
}

/// Builds a store from the remaining chunks in the empty directory `dir`. It begins a new history, because later
/// backups of the old one may exist.
fn build_store(
    seams: &Seams,
    reader: &mut BackupReader,
    dir: &Path,
    progress: &dyn Fn(u64),
) -> Result<Store, BackupError> {
    let builder = StoreBuilder::create(&seams.disk, dir, reader.info().index);
    let mut builder = builder.map_err(StartError::from)?;
    read_all(reader, progress, |records| Ok(builder.add(records).map_err(StartError::from)?))?;
    let record =
        |key: &'static [u8], value: &[u8]| (Table::Meta, key.into(), value.to_vec().into());
    let history = record(meta::HISTORY, &seams.random.next_u64().to_be_bytes());
    let version = record(format::KEY, &format::NEWEST.to_be_bytes());
    builder.add(vec![version, history]).map_err(StartError::from)?;
    Ok(builder.finish().map_err(StartError::from)?)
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
