//! `copy`: copies a file within the cluster.

use std::fmt;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::block::AllocatedBlock;
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::CopySource;
use doldam_runtime::telemetry::request_span;
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tracing::Instrument;

use crate::Progress;
use crate::client::{Client, Inner};
use crate::compose::{ComposedBlocks, Planner, make_blocks};
use crate::error::ClientError;
use crate::read::open_file::OpenFile;
use crate::read::reader::FileReader;
use crate::write::create::{NewFile, WriteOptions, check_options};
use crate::write::driver::OpenWrite;
use crate::write::put::check_parallel;
use crate::write::small::{Begun, Content, write_or_open};
use crate::write::writer::WriteReport;

/// Options for copying a file within the cluster. Settings that are `None` are taken from the source file.
#[derive(Clone)]
pub struct CopyOptions {
    /// The replication factor, 1 to 16.
    pub replication: Option<u32>,
    /// The block size: a power of two from 64 KiB to 1 GiB. With the source's block size, the copy shares most of its
    /// data with the source. With any other, all data is copied between datanodes.
    pub block_bytes: Option<u64>,
    /// How many replicas must be on stable storage before a block is acknowledged.
    pub durability: Option<Durability>,
    /// Whether to replace an existing file at the target, atomically when the copy is complete. Default false.
    pub overwrite: bool,
    /// Whether to create missing parent directories of the target. Default false.
    pub parents: bool,
    /// Whether other clients may write the target concurrently. The last one to finish wins. Default false.
    pub shared: bool,
    /// The number of blocks built concurrently, 1 to 64. Default 4.
    pub parallel: usize,
    /// Called with the length of each finished block.
    pub progress: Option<Progress>,
}

impl Default for CopyOptions {
    fn default() -> Self {
        Self {
            replication: None,
            block_bytes: None,
            durability: None,
            overwrite: false,
            parents: false,
            shared: false,
            parallel: 4,
            progress: None,
        }
    }
}

impl fmt::Debug for CopyOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("CopyOptions")
            .field("replication", &self.replication)
            .field("block_bytes", &self.block_bytes)
            .field("durability", &self.durability)
            .field("overwrite", &self.overwrite)
            .field("parents", &self.parents)
            .field("shared", &self.shared)
            .field("parallel", &self.parallel)
            .finish_non_exhaustive()
    }
}

pub(crate) fn copy(
    inner: &Arc<Inner>,
    source: FsPath,
    target: FsPath,
    options: CopyOptions,
    keeps_replaced: bool,
) -> BoxFuture<'_, Result<WriteReport, ClientError>> {
    Box::pin(async move {
        check_parallel(options.parallel)?;
        let file = OpenFile::open(inner, source).await?;
        copy_opened(inner, file, target, options, keeps_replaced).await
    })
}

impl Client {
    /// For the mount: like [`copy`](Self::copy), but of the file as `source` has opened it.
    #[doc(hidden)]
    pub async fn copy_opened(
        &self,
        source: &FileReader,
        target: &FsPath,
        options: CopyOptions,
    ) -> Result<WriteReport, ClientError> {
        copy_opened(self.inner(), source.file(), target.clone(), options, true).await
    }
}

fn copy_opened(
    inner: &Arc<Inner>,
    file: Arc<OpenFile>,
    target: FsPath,
    options: CopyOptions,
    keeps_replaced: bool,
) -> BoxFuture<'_, Result<WriteReport, ClientError>> {
    Box::pin(async move {
        let status = &file.status;
        let create = WriteOptions {
            replication: options.replication.or(Some(status.replication)),
            block_bytes: options.block_bytes.or(Some(status.block_bytes)),
            durability: options.durability.or(status.durability).unwrap_or_default(),
            overwrite: options.overwrite,
            parents: options.parents,
            permissions: permissions_of_copy(status, inner.config.umask),
            shared: options.shared,
            ..WriteOptions::default()
        };
        check_options(&create)?;
        let replaced = target
            .name()
            .filter(|_| options.overwrite && keeps_replaced)
            .unwrap_or_default()
            .to_owned();
        let source = source_of(&file);
        let new = NewFile { source: Some(&source), ..NewFile::new(&create, &replaced) };
        let (mut write, first) =
            match write_or_open(inner, target, new, Content::Copied(&file)).await? {
                Begun::Open(write, first) => (write, first),
                Begun::Written(report, _) => {
                    options.progress.inspect(|progress| progress(report.bytes));
                    return Ok(*report);
                }
            };
        let span = request_span(&write.trace, "copy file");
        let copied = copy_blocks(&mut write, first, file, &options).instrument(span).await;
        if copied.is_err() {
            write.give_up().await;
        }
        copied
    })
}

pub(crate) fn source_of(file: &OpenFile) -> CopySource {
    CopySource { path: file.path().to_string(), inode_id: file.status.inode.0 }
}

/// Returns the permissions of `source` under `umask`. A copy has them until it is visible.
pub(crate) fn permissions_of_copy(source: &FileStatus, umask: u32) -> Option<Permissions> {
    let mode = Permissions::new(source.permissions.bits() & 0o777)?;
    Some(mode.with_acl(source.permissions.has_acl()).for_copy().with_umask(umask))
}

pub(crate) async fn copy_blocks(
    write: &mut OpenWrite,
    allocated: Option<AllocatedBlock>,
    file: Arc<OpenFile>,
    options: &CopyOptions,
) -> Result<WriteReport, ClientError> {
    let block_bytes = write.block_bytes.get();
    let planner = Planner::new(&write.inner, Arc::clone(&file), 0, Vec::new(), block_bytes);
    let planner = Arc::new(Mutex::new(Planner { allocated, ..planner }));
    let (parallel, progress) = (options.parallel, options.progress.as_ref());
    let made = make_blocks(write, &planner, parallel, progress).await?;
    let ComposedBlocks { commits, digest, rewritten } = made;
    if digest != file.status.digest {
        // Corrupt data is never copied, so a different digest means that the source file changed.
        return Err(FsError::FileChanged { path: file.path().to_string() }.into());
    }
    let bytes = planner.lock().await.length();
    let (status, under_replicated_blocks) = write.complete(bytes, commits).await?;
    Ok(WriteReport {
        status,
        bytes,
        under_replicated_blocks,
        rewritten_blocks: rewritten,
        recovered_blocks: 0,
    })
}
