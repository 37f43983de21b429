//! `concat`: appends files to a target file and deletes them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use doldam_proto::file::FileStatus;
use doldam_proto::limits::CONCAT_SOURCES_MAX;
use doldam_proto::path::FsPath;
use doldam_runtime::telemetry::request_span;
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tracing::Instrument;

use crate::Progress;
use crate::client::{Inner, parse};
use crate::compose::{ComposedBlocks, Planner, make_blocks};
use crate::error::ClientError;
use crate::metadata::{Attributes, FirstBlock};
use crate::read::open_file::OpenFile;
use crate::write::create::WriteOptions;
use crate::write::driver::OpenWrite;
use crate::write::put::check_parallel;
use crate::write::writer::WriteReport;

/// Options for concatenating files.
#[derive(Clone)]
pub struct ConcatOptions {
    /// The number of blocks built concurrently, 1 to 64. Default 4.
    pub parallel: usize,
    /// Called with the length of each finished block.
    pub progress: Option<Progress>,
}

impl Default for ConcatOptions {
    fn default() -> Self {
        Self { parallel: 4, progress: None }
    }
}

impl fmt::Debug for ConcatOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("ConcatOptions");
        debug.field("parallel", &self.parallel).finish_non_exhaustive()
    }
}

pub(crate) fn concat(
    inner: &Arc<Inner>,
    target: FsPath,
    sources: Vec<FsPath>,
    options: ConcatOptions,
) -> BoxFuture<'_, Result<WriteReport, ClientError>> {
    Box::pin(async move {
        check_parallel(options.parallel)?;
        check_sources(&target, &sources)?;
        let file = OpenFile::open(inner, target.clone()).await?;
        let status = &file.status;
        let create = WriteOptions {
            replication: Some(status.replication),
            block_bytes: Some(status.block_bytes),
            durability: status.durability.unwrap_or_default(),
            // Overwriting reserves the target's path, so that no other client can write it during the concat.
            overwrite: true,
            permissions: Some(status.permissions),
            ..WriteOptions::default()
        };
        let (mut write, _) = OpenWrite::create(inner, target, &create, FirstBlock::Later).await?;
        let span = request_span(&write.trace, "join files");
        let joined = join(&mut write, &file, sources, &options).instrument(span).await;
        if joined.is_err() {
            write.give_up().await;
        }
        joined
    })
}

/// Rejects invalid sources before any block is built. The namenode would reject them only at the final step.
fn check_sources(target: &FsPath, sources: &[FsPath]) -> Result<(), ClientError> {
    let refuse = |why| Err(ClientError::InvalidOption { option: "sources", why });
    if sources.len() > CONCAT_SOURCES_MAX {
        return refuse(format!("{} exceed the limit of {CONCAT_SOURCES_MAX}", sources.len()));
    }
    let mut seen = BTreeSet::from([target]);
    match sources.iter().find(|source| !seen.insert(source)) {
        Some(twice) => refuse(format!("{twice} is specified twice")),
        None => Ok(()),
    }
}

async fn join(
    write: &mut OpenWrite,
    file: &Arc<OpenFile>,
    sources: Vec<FsPath>,
    options: &ConcatOptions,
) -> Result<WriteReport, ClientError> {
    let (before, block_bytes) = (file.status.length, write.block_bytes.get());
    let first = (before / block_bytes) as u32;
    let planner = Planner::new(&write.inner, Arc::clone(file), first, sources, block_bytes);
    let planner = Arc::new(Mutex::new(planner));
    let (parallel, progress) = (options.parallel, options.progress.as_ref());
    let made = make_blocks(write, &planner, parallel, progress).await?;
    let ComposedBlocks { commits, rewritten, .. } = made;
    let planner = planner.lock().await;
    let length = planner.length();
    if !write.inner.config.ignore_source_permissions {
        restrict(&write.inner, file, planner.opened()).await?;
    }
    let (status, under_replicated_blocks) =
        write.concat(&file.status, planner.opened(), length, commits).await?;
    Ok(WriteReport {
        status,
        bytes: length - before,
        under_replicated_blocks,
        rewritten_blocks: rewritten,
        recovered_blocks: 0,
    })
}

/// Removes the rights of the group or others from `target` if they cannot read all `sources`.
async fn restrict(
    inner: &Inner,
    target: &OpenFile,
    sources: &[FileStatus],
) -> Result<(), ClientError> {
    let before = target.status.permissions.mode();
    let target_acl = inner.metadata.acl_of(target.path(), &target.status).await?;
    let mut after = before;
    for source in sources {
        let acl = inner.metadata.acl_of(&parse(&source.path)?, source).await?;
        let mut mode = source.permissions.bits();
        if source.group != target.status.group || !acl.extension().eq(target_acl.extension()) {
            // The same bits mean other users there, so only a source that all users can read is safe.
            mode = if acl.limit_mode(mode) & 0o044 == 0o044 { mode } else { 0 };
        }
        after = after.for_content_of(mode);
    }
    if after != before {
        // A `chmod` since the start stays in effect.
        let now = inner.metadata.stat(target.path(), None).await?.permissions.mode();
        let attributes = Attributes {
            permissions: Some(now.for_content_of(after.bits())),
            ..Attributes::default()
        };
        inner.metadata.set_attributes(target.path(), attributes).await?;
    }
    Ok(())
}
