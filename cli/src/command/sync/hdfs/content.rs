//! Streams the content of an HDFS file into the target.
//!
//! The copy gets its final name only after the source is confirmed to be unchanged. A large file is written to a
//! partial file first, which is flushed periodically and carries the source's version in an extended attribute. A later
//! run appends to the partial file if that version is still current, and otherwise replaces it.

use std::time::Duration;

use bytes::Bytes;
use doldam_client::{
    Client, ClientError, FileDigest, FileWriter, FsError, FsPath, WriteOptions, WriteReport,
    XattrMode,
};
use futures::stream::{BoxStream, StreamExt};
use hdfs_native::HdfsError;
use tokio::time::timeout;

use super::inode::Inode;
use super::source::{Source, failure};
use crate::error::CommandError;
use crate::hadoop::rpc::RpcError;
use crate::output::progress::Advance;
use crate::transfer::resume::LeaseWait;

/// The extended attribute of a partial file that holds [`Inode::version`].
const VERSION_XATTR: &str = "user.doldam.source-version";
/// The limits of the interval, in bytes, at which a partial file is flushed. Within them, the interval is the block
/// size. A file that is no longer than the interval is written directly, without a partial file.
const CHECKPOINT_BYTES_MIN: u64 = 1 << 20;
const CHECKPOINT_BYTES_MAX: u64 = 128 << 20;
/// The maximum length of one range read. `hdfs-native` allocates a queue of 100 packets for every block in a range.
const RANGE_BYTES_MAX: u64 = 1 << 30;
/// The overall timeout of one read, as a multiple of the timeout for one datanode. It is needed because `hdfs-native`
/// has no timeout for connecting.
const TIMEOUTS_PER_READ: u32 = 4;

/// Reads a source file sequentially. `hdfs-native` verifies the CRCs and fails over between replicas.
pub(super) struct Reader<'a> {
    source: &'a Source,
    relative: &'a str,
    inode: &'a Inode,
    offset: u64,
    /// The stream of the range that is being read, and its start offset.
    range: Option<(BoxStream<'static, hdfs_native::Result<Bytes>>, u64)>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(source: &'a Source, relative: &'a str, inode: &'a Inode) -> Self {
        Self { source, relative, inode, offset: 0, range: None }
    }

    /// Reads the whole file and returns its digest.
    pub(super) async fn digest(mut self) -> Result<FileDigest, CommandError> {
        let mut hasher = blake3::Hasher::new();
        while let Some(bytes) = self.next().await? {
            hasher.update(&bytes);
        }
        Ok(FileDigest(*hasher.finalize().as_bytes()))
    }

    /// Reads the next bytes, or returns `None` at the end of the file. Fails at the end if the file has changed since
    /// it was listed.
    async fn next(&mut self) -> Result<Option<Bytes>, CommandError> {
        while self.offset < self.inode.length {
            let (mut range, start) = match self.range.take() {
                Some(range) => range,
                None => (self.open().await?, self.offset),
            };
            let error = match timeout(self.limit(), range.next()).await {
                Ok(Some(Ok(bytes))) => {
                    self.offset += bytes.len() as u64;
                    self.range = Some((range, start));
                    if let Some(limit) = &self.source.bandwidth {
                        limit.wait(bytes.len() as u64).await;
                    }
                    return Ok(Some(bytes));
                }
                Ok(Some(Err(error))) => error,
                Ok(None) => HdfsError::BlocksNotFound(format!("offset {}", self.offset)),
                Err(elapsed) => HdfsError::IOError(elapsed.into()),
            };
            // The range has failed or ended. If it delivered no bytes, give up. Otherwise the loop reopens the file at
            // the current offset, with fresh block locations and tokens.
            if self.offset == start {
                return Err(self.explain(error).await);
            }
        }
        self.source.check_unchanged(self.relative, self.inode).await.map(|()| None)
    }

    async fn open(&self) -> Result<BoxStream<'static, hdfs_native::Result<Bytes>>, CommandError> {
        let path = self.source.path(self.relative);
        let opened = timeout(self.limit(), self.source.client.read(&path)).await;
        let file = match opened.unwrap_or_else(|elapsed| Err(HdfsError::IOError(elapsed.into()))) {
            Ok(file) => file,
            Err(error) => return Err(self.explain(error).await),
        };
        if self.inode.length > CHECKPOINT_BYTES_MIN {
            // Check that the reopened file is unchanged. Its data may be written to a partial file, which must not mix
            // two versions of the source.
            self.source.check_unchanged(self.relative, self.inode).await?;
        }
        if file.file_length() as u64 != self.inode.length {
            return Err(self.source.changed(self.relative));
        }
        let length = (self.inode.length - self.offset).min(RANGE_BYTES_MAX);
        Ok(file.read_range_stream(self.offset as usize, length as usize).boxed())
    }

    fn limit(&self) -> Duration {
        self.source.read_timeout.saturating_mul(TIMEOUTS_PER_READ)
    }

    /// Converts a read error. If the file has changed or the source cluster is unreachable, reports that instead,
    /// because it is more useful.
    async fn explain(&self, error: HdfsError) -> CommandError {
        if let Err(cause) = self.source.check_unchanged(self.relative, self.inode).await {
            return cause;
        }
        let (class, message) = match error {
            HdfsError::RPCError(class, message) => {
                (class, message.lines().next().unwrap_or_default().to_owned())
            }
            // Replace this message, because the rest of it is a dump of the block locations.
            HdfsError::DataTransferError(why) if why.starts_with("All DataNodes failed") => {
                let why = "no datanode is reachable and has an intact replica";
                (String::new(), format!("{why} at offset {}", self.offset))
            }
            other => (String::new(), other.to_string()),
        };
        failure("read", &self.source.uri(self.relative), RpcError::Exception { class, message })
    }
}

/// Writes files in the target.
pub(super) struct Uploader {
    pub(super) client: Client,
    pub(super) options: WriteOptions,
    pub(super) lease_wait: LeaseWait,
}

impl Uploader {
    /// Copies the content from `reader` and replaces `target` atomically. Also returns the number of bytes that an
    /// earlier run had copied.
    pub(super) async fn upload(
        &self,
        mut reader: Reader<'_>,
        target: &FsPath,
        advance: Advance,
    ) -> Result<(WriteReport, u64), CommandError> {
        let failed = || CommandError::cluster("store", target);
        // Creating the file also takes the lease on the target, which keeps other syncs out while the partial file is
        // written.
        let mut writer = self.create(target).await.map_err(failed())?;
        let block_bytes = self.options.block_bytes.unwrap_or(self.client.default_block_bytes());
        let checkpoint = block_bytes.clamp(CHECKPOINT_BYTES_MIN, CHECKPOINT_BYTES_MAX);
        let partial = match partial_path(target).filter(|_| reader.inode.length > checkpoint) {
            None => None,
            Some(path) => match self.open_partial(&path, reader.inode).await {
                Err(ClientError::Refused(FsError::NamesQuotaExceeded { .. })) => None,
                opened => Some(opened.map_err(failed())?),
            },
        };
        let Some(partial) = partial else {
            while let Some(bytes) = reader.next().await? {
                writer.write_chunk(&bytes).await.map_err(failed())?;
                advance(bytes.len() as u64);
            }
            return Ok((writer.close().await.map_err(failed())?, 0));
        };
        let reservation = std::mem::replace(&mut writer, partial);
        let saved = writer.length();
        reader.offset = saved;
        advance(saved);
        while let Some(bytes) = reader.next().await? {
            let until_checkpoint = (checkpoint - writer.length() % checkpoint) as usize;
            let (before, after) = bytes.split_at(until_checkpoint.min(bytes.len()));
            writer.write_chunk(before).await.map_err(failed())?;
            if before.len() == until_checkpoint {
                writer.flush().await.map_err(failed())?;
            }
            writer.write_chunk(after).await.map_err(failed())?;
            advance(bytes.len() as u64);
        }
        let published = self.publish(writer, target, reader.inode).await.map_err(failed())?;
        // If this fails, the target is released when the lease expires.
        drop(reservation.abandon().await);
        Ok((published, saved))
    }

    async fn create(&self, path: &FsPath) -> Result<FileWriter, ClientError> {
        let create = || self.client.create(path).options(self.options.clone()).open();
        self.lease_wait.retry_until_lease_expires(create).await
    }

    /// Opens `partial` for writing, positioned after the bytes of `source` that it already contains.
    async fn open_partial(
        &self,
        partial: &FsPath,
        source: &Inode,
    ) -> Result<FileWriter, ClientError> {
        if !self.is_resumable(partial, source).await? {
            self.create(partial).await?.close().await?;
            let version = source.version.clone();
            self.client.set_xattr(partial, VERSION_XATTR, version, XattrMode::Any).await?;
        }
        self.lease_wait.retry_until_lease_expires(|| self.client.append(partial).open()).await
    }

    async fn is_resumable(&self, partial: &FsPath, source: &Inode) -> Result<bool, ClientError> {
        let Some(status) = self.client.try_stat(partial).await? else { return Ok(false) };
        let WriteOptions { block_bytes, replication, durability, .. } = self.options;
        let fits = status.length <= source.length
            && block_bytes.is_none_or(|bytes| bytes == status.block_bytes)
            && replication.is_none_or(|replicas| replicas == status.replication)
            && status.durability == Some(durability);
        let version = self.client.xattr(partial, VERSION_XATTR).await?;
        Ok(fits && version.as_deref() == Some(source.version.as_bytes()))
    }

    /// Closes a complete partial file and renames it to `target`.
    async fn publish(
        &self,
        writer: FileWriter,
        target: &FsPath,
        source: &Inode,
    ) -> Result<WriteReport, ClientError> {
        let partial = writer.path().clone();
        let mut report = writer.close().await?;
        // Set the time before the rename, so that the next run need not compare the content if this one is interrupted.
        self.client.set_modified(&partial, source.modified_ms).await?;
        report.status.modified_ms = source.modified_ms;
        self.client.remove_xattr(&partial, VERSION_XATTR).await?;
        self.client.rename(&partial, target, true).await?;
        Ok(report)
    }
}

/// Returns the path of the partial file for `target`, or `None` if it would be too long. The name differs from the one
/// that `put --resume` uses, because that command would change the content without updating the version attribute.
fn partial_path(target: &FsPath) -> Option<FsPath> {
    let hash = blake3::hash(target.name()?.as_bytes()).to_hex();
    target.parent()?.join(&format!(".{}.hdfs.doldam-part", &hash[..32])).ok()
}
