//! The parts of the metadata backups on datanodes that the namenode, the datanodes and a restore share.
//!
//! A datanode keeps them in the [`Shelf`] of a data directory. It has a small *record* of each recent backup, and the
//! backup file itself if it is one of that backup's *holders*.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::group::{decode_file, encode_file};
use doldam_proto::wire::backup_service_client::BackupServiceClient;
use doldam_proto::wire::{BackUpBeforeStopRequest, BackupDescriptor, ShelvedBackup};
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::disk::{Disk, DiskFile, OpenMode, read_file_bounded, write_private_file};
use crate::grpc::Channel;
use crate::tasks::run_blocking;

/// The most bytes of a backup file in one message of a block stream.
pub const PIECE_BYTES: usize = 60 << 10;
/// The most backups that a datanode keeps, apart from the protected ones.
pub const KEEP_MAX: u32 = 16;
/// The longest time that a stopping server waits for the last backup.
pub const STOP_LIMIT: Duration = Duration::from_secs(45);
/// How long the leader may hold a call of `BackUpBeforeStop`.
pub const STOP_POLL: Duration = Duration::from_millis(500);
/// After this time without a response, a stopping server stops without the last backup.
const STOP_CALL_TIMEOUT: Duration = Duration::from_secs(2);

const DIRECTORY: &str = "backups";
/// The magic `DLDI`, and version 1.
const RECORD_HEADER: &[u8] = b"DLDI\x01\x00";
const RECORD_SUFFIX: &str = ".info";
const RECORD_BYTES_MAX: u64 = 128 << 10;
/// The bytes of one disk operation, and those between two syncs, which keep the last sync short.
const BATCH_BYTES: usize = 1 << 20;
const SYNC_BYTES: u64 = 32 << 20;

/// Orders backups from the oldest to the newest, without a clock.
pub fn rank(backup: &BackupDescriptor) -> (u64, u64) {
    (backup.number, backup.index)
}

/// The directory `backups` of one data directory. Its methods block on the disk.
#[derive(Clone)]
pub struct Shelf {
    disk: Arc<dyn Disk>,
    files: Arc<dyn Disk>,
    dir: PathBuf,
}

impl Shelf {
    /// Returns the shelf of `data_directory`, which need not exist.
    pub fn new(disk: Arc<dyn Disk>, data_directory: &Path) -> Self {
        Self { files: Arc::clone(&disk), disk, dir: data_directory.join(DIRECTORY) }
    }

    /// Reads and writes the backup files through `files`, which may encrypt them. The records stay plain, so that a
    /// machine that has lost its key still knows of its backups.
    #[must_use]
    pub fn with_files(self, files: Arc<dyn Disk>) -> Self {
        Self { files, ..self }
    }

    /// Returns the view of the disk for the backup files.
    pub fn files(&self) -> &Arc<dyn Disk> {
        &self.files
    }

    /// Returns the shelf's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of a backup's file.
    pub fn file(&self, backup: &BackupDescriptor) -> PathBuf {
        self.dir.join(stem(backup) + ".backup")
    }

    /// Returns the recorded backups. Damaged records are skipped.
    ///
    /// # Errors
    /// Fails if the directory or a record cannot be read.
    pub fn list(&self) -> io::Result<Vec<ShelvedBackup>> {
        let mut listed = Vec::new();
        for name in self.names()?.iter().filter(|name| name.ends_with(RECORD_SUFFIX)) {
            let path = self.dir.join(name);
            let bytes = read_file_bounded(&*self.disk, &path, RECORD_BYTES_MAX)?;
            let Some(ShelvedBackup { backup: Some(backup), datanode, .. }) =
                decode_file(RECORD_HEADER, &bytes)
            else {
                warn!(file = %path.display(), "ignoring a corrupt file");
                continue;
            };
            let is_held = self.files.file_bytes(&self.file(&backup))? == Some(backup.bytes);
            listed.push(ShelvedBackup { backup: Some(backup), datanode, is_held });
        }
        Ok(listed)
    }

    /// Durably records that the datanode at the address `datanode` knows of `backup`.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub fn record(&self, backup: &BackupDescriptor, datanode: &str) -> io::Result<()> {
        let path = self.dir.join(stem(backup) + RECORD_SUFFIX);
        let record = ShelvedBackup {
            backup: Some(backup.clone()),
            datanode: datanode.to_owned(),
            is_held: false,
        };
        write_private_file(&*self.disk, &path, &encode_file(RECORD_HEADER, &record))
    }

    /// Deletes the files whose names `is_unwanted` selects.
    ///
    /// # Errors
    /// Fails if a file cannot be deleted.
    pub fn remove(&self, is_unwanted: impl Fn(&str) -> bool) -> io::Result<()> {
        let mut unwanted = self.names()?.into_iter().filter(|name| is_unwanted(name));
        unwanted.try_for_each(|name| self.disk.remove_large_file(&self.dir.join(name)))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        match self.disk.list(&self.dir) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => Ok(listed?.into_iter().map(|entry| entry.name).collect()),
        }
    }
}

impl std::fmt::Debug for Shelf {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.dir.fmt(formatter)
    }
}

/// Returns the name that a backup's file and its record share.
pub fn stem(backup: &BackupDescriptor) -> String {
    format!("{:08}-{}", backup.number, backup.index)
}

/// Runs blocking disk I/O on another thread.
///
/// # Errors
/// Fails if `work` fails or panics.
pub async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    run_blocking(work).await.map_err(io::Error::other)?
}

/// Writes a backup file that arrives in pieces, and verifies it.
pub struct BackupSink {
    file: Arc<dyn DiskFile>,
    hasher: blake3::Hasher,
    batch: Vec<u8>,
    written: u64,
}

impl BackupSink {
    /// Creates the private file `path`.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be created.
    pub async fn create(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Self> {
        let disk = Arc::clone(disk);
        let path = path.to_owned();
        let file = on_disk(move || disk.create_private(&path)).await?.into();
        Ok(Self { file, hasher: blake3::Hasher::new(), batch: Vec::new(), written: 0 })
    }

    /// Returns the number of bytes received.
    pub fn bytes(&self) -> u64 {
        self.hasher.count()
    }

    /// Appends `piece`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.hasher.update(piece);
        self.batch.extend_from_slice(piece);
        if self.batch.len() < BATCH_BYTES {
            return Ok(());
        }
        self.flush(self.bytes() / SYNC_BYTES > self.written / SYNC_BYTES).await
    }

    /// Checks that the file is `backup`, and syncs it.
    ///
    /// # Errors
    /// Fails with `InvalidData` if it has other bytes, or if it cannot be written.
    pub async fn finish(mut self, backup: &BackupDescriptor) -> io::Result<()> {
        if self.bytes() != backup.bytes || self.hasher.finalize() != backup.hash[..] {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"));
        }
        self.flush(true).await
    }

    async fn flush(&mut self, syncs: bool) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        let batch = std::mem::take(&mut self.batch);
        let offset = std::mem::replace(&mut self.written, self.hasher.count());
        on_disk(move || {
            file.write_all_at(&batch, offset)?;
            if syncs { file.sync_data() } else { Ok(()) }
        })
        .await
    }
}

/// Reads a backup file in pieces.
pub struct BackupSource {
    file: Arc<dyn DiskFile>,
    batch: Bytes,
    offset: u64,
}

impl BackupSource {
    /// Opens the file `path`.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub async fn open(disk: &Arc<dyn Disk>, path: PathBuf) -> io::Result<Self> {
        let disk = Arc::clone(disk);
        let file = on_disk(move || disk.open(&path, OpenMode::Read)).await?.into();
        Ok(Self { file, batch: Bytes::new(), offset: 0 })
    }

    /// Returns the next piece, which is empty at the end of the file.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub async fn next_piece(&mut self) -> io::Result<Bytes> {
        if self.batch.is_empty() {
            let file = Arc::clone(&self.file);
            let offset = self.offset;
            self.batch = on_disk(move || {
                let mut batch = vec![0; BATCH_BYTES];
                let count = file.read_at(&mut batch, offset)?;
                batch.truncate(count);
                Ok(batch.into())
            })
            .await?;
            self.offset += self.batch.len() as u64;
        }
        Ok(self.batch.split_to(self.batch.len().min(PIECE_BYTES)))
    }
}

/// Asks the leader to back up the latest changes, and waits for that. The leader reports a failed backup itself.
pub async fn request_before_stop(leader: Channel, mut request: BackUpBeforeStopRequest) {
    let mut client = BackupServiceClient::new(leader);
    loop {
        match timeout(STOP_CALL_TIMEOUT, client.back_up_before_stop(request)).await {
            Ok(Ok(response)) if response.get_ref().round == 0 => return,
            Ok(Ok(response)) => request.round = response.get_ref().round,
            Ok(Err(status)) => {
                return debug!(%status, "the leader takes no backup before this stop");
            }
            Err(_elapsed) => return debug!("the leader is unresponsive, and takes no backup"),
        }
    }
}
