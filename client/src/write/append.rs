//! Writing on behind the end of a file, and cutting one.

mod tail;

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::limits::FRAME_PAYLOAD_BYTES;
use doldam_proto::path::FsPath;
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

/// A file about to be written on: see [`Client::append`].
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

    /// Opens the file to be written on. Readers see it as it was until [`FileWriter::flush`] or
    /// [`FileWriter::close`]; if the writer is dropped before either, it stays as it was.
    ///
    /// Costs one read of at most 64 KiB. Nothing that is there is copied. If the future is dropped half-way, the
    /// file may stay reserved, as with [`CreateOptions::open`](crate::CreateOptions::open).
    ///
    /// # Errors
    /// If nothing or a directory is there, another client writes the file
    /// ([`FsError::LeaseHeld`](crate::FsError::LeaseHeld) says for how long at most), or no replica of its last block
    /// can be read.
    pub async fn open(self) -> Result<FileWriter, ClientError> {
        open(self.client.inner(), parse(&self.path)?, None).await.map(|(writer, _)| writer)
    }
}

async fn open(
    inner: &Arc<Inner>,
    path: FsPath,
    truncate_to: Option<u64>,
) -> Result<(FileWriter, Appended), ClientError> {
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
        write_again(inner, source, &mut writer, &appended).await?;
    }
    Ok((writer, appended))
}

/// Writes what is left of a block that was cut, and that a snapshot keeps as it is, into another.
async fn write_again(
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
            break; // The cause shows when the file is closed.
        }
    }
    Ok(())
}

/// Cuts a file.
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
