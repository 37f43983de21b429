//! Appending to a file, and truncating a file.

mod tail;

use std::sync::Arc;

use doldam_proto::FsError;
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
use crate::write::writer::{FileWriter, WriteReport};
pub(crate) use tail::Tail;
use tail::read_tail;

/// A builder for appending to a file. See [`Client::append`].
#[derive(Debug, Clone)]
#[must_use = "nothing is opened before `open`"]
pub struct AppendOptions {
    client: Client,
    path: String,
}

impl AppendOptions {
    pub(crate) fn new(client: Client, path: String) -> Self {
        Self { client, path }
    }

    /// Opens the file for appending. Readers see the old content until [`FileWriter::flush`] or [`FileWriter::close`].
    /// If the writer is dropped before either, the file is unchanged.
    ///
    /// This reads at most 64 KiB of the file and copies no existing data. If the future is dropped, the file may stay
    /// reserved, as with [`CreateOptions::open`](crate::CreateOptions::open).
    ///
    /// # Errors
    /// Fails if the path does not exist or is a directory, or if no replica of its last block can be read. If another
    /// client is writing the file, it fails with [`FsError::LeaseHeld`](crate::FsError::LeaseHeld), which states the
    /// maximum time until that lease expires.
    pub async fn open(self) -> Result<FileWriter, ClientError> {
        open(self.client.inner(), parse(&self.path)?, None).await.map(|(writer, _)| writer)
    }
}

fn open(
    inner: &Arc<Inner>,
    path: FsPath,
    truncate_to: Option<u64>,
) -> BoxFuture<'_, Result<(FileWriter, Appended), ClientError>> {
    Box::pin(async move {
        let (write, appended) = OpenWrite::append(inner, path, truncate_to).await?;
        let tail = match &appended.tail {
            Some((open, before)) => {
                Some(read_tail(&write, &appended.status, open.clone(), before.clone()).await?)
            }
            None => None,
        };
        let bound = inner.config.retained_bytes_max;
        let (source, first) = (write.path.clone(), appended.length);
        let mut writer = FileWriter::append(write, first, tail, bound);
        if appended.again > 0 {
            rewrite_tail(inner, source, &mut writer, &appended).await?;
            if truncate_to.is_none() {
                // The first flush releases the old block, whose bytes must still survive a power failure.
                writer.sync().await?;
            }
            writer.limit_durability(appended.durability);
        }
        Ok((writer, appended))
    })
}

/// Copies the bytes that remain in the last block into a new block, because a snapshot or a stripe still needs the
/// original one.
async fn rewrite_tail(
    inner: &Arc<Inner>,
    path: FsPath,
    writer: &mut FileWriter,
    appended: &Appended,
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
        if writer.write_all(&bytes).await.is_err() {
            break; // The error is returned later, when the file is closed.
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
    let (mut writer, appended) = open(inner, path, Some(length)).await?;
    if length < appended.status.length {
        writer.cut();
    }
    writer.close().await
}
