//! Appending to a file, truncating it, and rewriting it from an offset.

mod tail;

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::id::InodeId;
use doldam_proto::limits::FRAME_PAYLOAD_BYTES;
use doldam_proto::path::FsPath;
use futures::future::BoxFuture;
use tokio::io::AsyncWriteExt;

use crate::client::{Client, Inner, parse};
use crate::error::ClientError;
use crate::metadata::Appended;
use crate::read::open_file::OpenFile;
use crate::read::reader::FileReader;
use crate::write::driver::OpenWrite;
use crate::write::writer::{FileWriter, FlushGuard, WriteReport};
pub(crate) use tail::Tail;
use tail::read_tail;

/// A builder for appending to a file. See [`Client::append`].
#[derive(Debug, Clone)]
#[must_use = "nothing is opened before `open`"]
pub struct AppendOptions {
    client: Client,
    path: String,
    settings: Settings,
}

#[derive(Debug, Clone, Copy, Default)]
struct Settings {
    truncate_to: Option<u64>,
    inode: Option<InodeId>,
    digest: Option<FileDigest>,
    durable: bool,
    low_memory: bool,
}

impl Settings {
    fn expects(&self, status: &FileStatus) -> bool {
        self.inode.is_none_or(|inode| inode == status.inode)
            && self.digest.is_none_or(|digest| Some(digest) == status.digest)
    }
}

impl AppendOptions {
    pub(crate) fn new(client: Client, path: String) -> Self {
        Self { client, path, settings: Settings::default() }
    }

    /// Keeps only the first `length` bytes, and replaces all others with what is written. The file keeps its inode and
    /// its attributes. `length` must not exceed the file's length.
    ///
    /// The change is atomic: the file is unchanged until the first [`FileWriter::flush`] or [`FileWriter::close`]. That
    /// call syncs the new bytes, because it releases the old ones. A flush may be refused until something is written.
    ///
    /// If a snapshot of the file is created meanwhile, that call may fail with [`FsError::BlockMismatch`]. The file is
    /// then unchanged, and the write can be repeated.
    pub fn truncate_to(mut self, length: u64) -> Self {
        self.settings.truncate_to = Some(length);
        self
    }

    /// Makes [`open`](Self::open) fail with [`FsError::FileChanged`] if another file is at the path.
    pub fn expected_inode(mut self, inode: InodeId) -> Self {
        self.settings.inode = Some(inode);
        self
    }

    /// Makes [`open`](Self::open) fail with [`FsError::FileChanged`] if the file has other contents. If another client
    /// changes them later, the write fails.
    pub fn expected_digest(mut self, digest: FileDigest) -> Self {
        self.settings.digest = Some(digest);
        self
    }

    /// Sets whether to write with [`Durability::All`] even if the file has a lower durability, which also permits
    /// [`FileWriter::sync`]. Earlier blocks and the file's recorded durability are unaffected. Default false.
    pub fn durable(mut self, durable: bool) -> Self {
        self.settings.durable = durable;
        self
    }

    /// Sets whether [`open`](Self::open) calls [`FileWriter::release_memory`] after each MiB that it copies. Default
    /// false.
    pub fn low_memory(mut self, low_memory: bool) -> Self {
        self.settings.low_memory = low_memory;
        self
    }

    /// Opens the file for appending. Readers see the old content until [`FileWriter::flush`] or [`FileWriter::close`].
    /// If the writer is dropped before either, the file is unchanged.
    ///
    /// This reads at most 64 KiB of the file, unless a stripe or a snapshot needs the block in which the write starts.
    /// The start of that block is then copied. If the future is dropped, the file may stay reserved, as with
    /// [`CreateOptions::open`](crate::CreateOptions::open).
    ///
    /// # Errors
    /// Fails if the path does not exist or is a directory, or if no replica of its last block can be read. If another
    /// client is writing the file, it fails with [`FsError::LeaseHeld`](crate::FsError::LeaseHeld), which states the
    /// maximum time until that lease expires.
    pub async fn open(self) -> Result<FileWriter, ClientError> {
        open(self.client.inner(), parse(&self.path)?, self.settings).await
    }
}

fn open(
    inner: &Arc<Inner>,
    path: FsPath,
    settings: Settings,
) -> BoxFuture<'_, Result<FileWriter, ClientError>> {
    Box::pin(async move {
        let (mut write, appended) = take_lease(inner, path.clone(), settings).await?;
        // A truncation or a copy of the last block releases bytes. They may be on stable storage, whatever the file's
        // durability.
        let releases_bytes = appended.length < appended.status.length;
        if releases_bytes || settings.durable {
            write.durability = Durability::All;
        }
        let tail = match &appended.tail {
            Some((open, before)) => {
                let read = read_tail(&write, &appended.status, open.clone(), before.clone()).await;
                match read {
                    Ok(tail) => Some(tail),
                    Err(error) => {
                        write.give_up().await;
                        return Err(error);
                    }
                }
            }
            None => None,
        };
        let bound = inner.config.retained_bytes_max;
        let mut writer = FileWriter::append(write, appended.length, tail, bound);
        if releases_bytes {
            writer.truncate_here();
        }
        if settings.truncate_to.is_some_and(|length| length < appended.status.length) {
            writer.guard(FlushGuard::Closed);
        }
        if appended.again > 0 {
            let copied = rewrite_tail(inner, path, &mut writer, &appended, settings).await;
            if let Err(error) = copied {
                // An abort in the background would make the caller's next attempt find the lease.
                writer.abandon().await.ok();
                return Err(error);
            }
            if settings.truncate_to.is_none() {
                // This reports a failed copy. A flush would too, but an abort would then no longer restore the file.
                writer.release_memory().await?;
            }
        }
        if !settings.durable {
            writer.limit_durability(appended.durability);
        }
        Ok(writer)
    })
}

/// Opens the file on the namenode, if it is the expected one.
///
/// The command that grants the lease also returns the status, and only the lease holder can change the contents. So the
/// comparison is atomic with the write, although the namenode knows nothing of the expected digest.
async fn take_lease(
    inner: &Arc<Inner>,
    path: FsPath,
    settings: Settings,
) -> Result<(OpenWrite, Appended), ClientError> {
    let changed = FsError::FileChanged { path: path.to_string() };
    match OpenWrite::append(inner, path.clone(), settings.truncate_to, settings.inode).await {
        Ok((write, appended)) if settings.expects(&appended.status) => Ok((write, appended)),
        Ok((write, _)) => {
            write.give_up().await;
            Err(changed.into())
        }
        // Another client may have shortened the file below `truncate_to`.
        Err(error @ ClientError::Refused(FsError::InvalidArgument { .. }))
            if settings.digest.is_some() || settings.inode.is_some() =>
        {
            let status = inner.metadata.stat(&path, None).await?;
            Err(if settings.expects(&status) { error } else { changed.into() })
        }
        Err(error) => Err(error),
    }
}

/// Copies the bytes that remain in the last block into a new block, because a snapshot or a stripe still needs the
/// original one.
async fn rewrite_tail(
    inner: &Arc<Inner>,
    path: FsPath,
    writer: &mut FileWriter,
    appended: &Appended,
    settings: Settings,
) -> Result<(), ClientError> {
    let file = FileReader::new(OpenFile::open(inner, path).await?);
    if file.status().inode != appended.inode {
        return Err(FsError::FileChanged { path: file.status().path.clone() }.into());
    }
    let (mut at, end) = (appended.length, appended.length + appended.again);
    while at < end {
        let length = (end - at).min(FRAME_PAYLOAD_BYTES as u64) as usize;
        let bytes = file.read_at(at, length).await?;
        at += bytes.len() as u64;
        if writer.write_all(&bytes).await.is_err()
            || (settings.low_memory && writer.release_memory().await.is_err())
        {
            break; // The writer's next call returns the error.
        }
    }
    Ok(())
}

/// Truncates the file at `path` to `length` bytes.
pub(crate) async fn truncate(
    inner: &Arc<Inner>,
    path: FsPath,
    length: u64,
) -> Result<WriteReport, ClientError> {
    let settings = Settings { truncate_to: Some(length), ..Settings::default() };
    open(inner, path, settings).await?.close().await
}
