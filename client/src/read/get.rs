//! `get_file`: downloads a file from the cluster to a local file.

mod part_file;
mod write_behind;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::BytesMut;
use doldam_proto::FsError;
use doldam_proto::digest::file::file_digest;
use doldam_proto::digest::group::group_value;
use doldam_proto::digest::{BlockDigest, ChainingValue};
use doldam_proto::file::FileStatus;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::path::FsPath;
use doldam_runtime::downloaded_link;
use doldam_runtime::replacement::ReplacedFile;
use doldam_runtime::tasks::spawn_detached;
use doldam_runtime::telemetry::request_span;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::Instrument;

use crate::Progress;
use crate::client::Inner;
use crate::error::ClientError;
use crate::metadata::bad_answer;
use crate::read::block_reader::BlockReader;
use crate::read::open_file::OpenFile;
use crate::read::reader::Verification;
use crate::resume::{Resume, common_blocks, has_same_content};
use crate::write::put::check_parallel;
use crate::write::source::LocalFile;
use part_file::{PartFile, preserve};
use write_behind::WriteBehind;

/// Options for downloading a file.
#[derive(Clone)]
pub struct GetOptions {
    /// Blocks fetched at the same time, 1 to 64. Each is verified by its own task. Default: one per processor, at least
    /// 2 and at most 4.
    pub parallel: usize,
    /// Whether to replace an existing local file. Default false.
    pub overwrite: bool,
    /// Whether to sync the local file to stable storage before it is renamed to the target. Default false, as with
    /// `cp`.
    pub sync: bool,
    /// Whether to copy the permissions and modification time to the local file. An ACL is not copied, and the
    /// permissions grant no more than it does. Default false: a new file gets the source's permissions minus the umask.
    pub preserve: bool,
    /// Whether the download may leave a partial file next to the target, and resume from one. Default `Never`.
    pub resume: Resume,
    /// Called with the number of bytes that were newly verified and written.
    pub progress: Option<Progress>,
}

impl Default for GetOptions {
    fn default() -> Self {
        Self {
            parallel: std::thread::available_parallelism().map_or(2, usize::from).clamp(2, 4),
            overwrite: false,
            sync: false,
            preserve: false,
            resume: Resume::default(),
            progress: None,
        }
    }
}

impl fmt::Debug for GetOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("GetOptions")
            .field("parallel", &self.parallel)
            .field("overwrite", &self.overwrite)
            .field("sync", &self.sync)
            .field("preserve", &self.preserve)
            .field("resume", &self.resume)
            .finish_non_exhaustive()
    }
}

/// The result of a download.
#[derive(Debug, Clone)]
pub struct ReadReport {
    /// The status of the source file when it was opened.
    pub status: FileStatus,
    /// Statistics on verified bytes, failovers and corrupt replicas.
    pub verification: Verification,
    /// The number of bytes that were not downloaded, because the local data already matched the namenode's hashes.
    pub kept_bytes: u64,
}

/// Downloads a file to a temporary file next to the target, and renames it to the target at the end.
///
/// If the future is dropped, the target is unchanged, and the temporary file is either removed or kept for resuming.
pub(crate) fn get_file<'a>(
    inner: &'a Arc<Inner>,
    source: FsPath,
    target: &'a Path,
    options: GetOptions,
) -> BoxFuture<'a, Result<ReadReport, ClientError>> {
    Box::pin(async move {
        check_parallel(options.parallel)?;
        let is_link = downloaded_link::is_at(target);
        let compares = options.resume == Resume::Now && !is_link;
        let target = resolve_target(target, options.overwrite || compares, is_link)?;
        let file = OpenFile::open(inner, source.clone()).await?;
        let source_mode = source_mode(&file, options.preserve).await?;
        if compares && target.is_file() {
            let local = Arc::new(LocalFile::open(target.clone())?);
            if has_same_content(&file, &local).await? {
                if options.preserve {
                    preserve(&target, &file.status, source_mode)?;
                }
                return Ok(report(&file, &options, file.status.length));
            }
            if !options.overwrite {
                return Err(ClientError::LocalExists { path: target });
            }
        }
        let resume = if file.block_count() > 1 { options.resume } else { Resume::Never };
        let replaced =
            if options.preserve || is_link { Ok(None) } else { ReplacedFile::read(&target) };
        let replaced = replaced.map_err(|source| ClientError::Local {
            action: "read the ACL of",
            path: target.clone(),
            source,
        })?;
        let replaced = replaced.map(|replaced| replaced.for_content_of(source_mode));
        let mode = if options.preserve || replaced.is_some() { 0o600 } else { source_mode | 0o600 };
        let part = Arc::new(PartFile::open(inner, &target, file.status.length, resume, mode)?);
        if options.preserve {
            part.protect(source_mode)?;
        }
        // The owner keeps read and write access during the download, so that a later transfer can resume the partial
        // file.
        part.inherit(replaced.as_ref(), 0o600)?;
        let kept =
            if resume == Resume::Now { kept_blocks(&file, &part).await? } else { BTreeMap::new() };
        let kept_bytes = kept.keys().map(|index| file.block_length(*index)).sum();
        let fetched = report(&file, &options, kept_bytes);
        let values = fetch_blocks(&file, &part, kept, &options).await?;
        check_digest(&file, &values)?;
        if options.preserve {
            preserve(&part.path, &file.status, source_mode)?;
        }
        part.inherit(replaced.as_ref(), 0)?;
        part.publish(&target, &options).await?;
        Ok(ReadReport { verification: file.verification(), ..fetched })
    })
}

/// Returns the most that a local copy of `file` may grant. The copy does not get its ACL.
async fn source_mode(file: &OpenFile, preserve: bool) -> Result<u32, ClientError> {
    if file.inner.config.ignore_source_permissions && !preserve {
        return Ok(0o666);
    }
    let acl = file.inner.metadata.acl_of(file.path(), &file.status).await?;
    Ok(acl.limit_mode(file.status.permissions.bits() & 0o777))
}

/// Builds the report for a download that reuses `kept_bytes` of local data, and reports those bytes as progress.
fn report(file: &OpenFile, options: &GetOptions, kept_bytes: u64) -> ReadReport {
    if let Some(progress) = options.progress.as_ref().filter(|_| kept_bytes > 0) {
        progress(kept_bytes);
    }
    ReadReport { status: file.status.clone(), verification: file.verification(), kept_bytes }
}

/// Returns the digests of the blocks in the partial file that match the source and can be reused.
async fn kept_blocks(
    file: &Arc<OpenFile>,
    part: &PartFile,
) -> Result<BTreeMap<u32, BlockDigest>, ClientError> {
    let local = Arc::new(LocalFile::open(part.path.clone())?);
    let mut blocks = std::pin::pin!(common_blocks(file, &local).enumerate());
    let mut kept = BTreeMap::new();
    while let Some((index, block)) = blocks.next().await {
        if let Some(digest) = block? {
            kept.insert(index as u32, digest);
        }
    }
    Ok(kept)
}

/// Downloads all blocks except those in `kept`, and returns the digests of all blocks.
async fn fetch_blocks(
    file: &Arc<OpenFile>,
    part: &Arc<PartFile>,
    kept: BTreeMap<u32, BlockDigest>,
    options: &GetOptions,
) -> Result<BTreeMap<u32, BlockDigest>, ClientError> {
    let (count, writes) = (options.parallel.min(file.block_count() as usize), TaskTracker::new());
    let is_large = file.inner.config.direct_io_from.is_some_and(|from| file.status.length >= from);
    let writer = || {
        let clock = Arc::clone(&file.inner.metadata.seams.clock);
        WriteBehind::new(Arc::clone(part), clock, writes.clone(), is_large.then_some(count))
    };
    let fetch = Arc::new(Fetch {
        file: Arc::clone(file),
        part: Arc::clone(part),
        kept: kept.keys().copied().collect(),
        next: AtomicU32::new(0),
        progress: options.progress.clone(),
    });
    let mut workers: FuturesUnordered<_> = (0..count)
        .map(|_| {
            Arc::clone(&fetch).run(writer()).instrument(request_span(&file.trace, "read blocks"))
        })
        .map(|worker| AbortOnDropHandle::new(spawn_detached("get", worker)))
        .collect();
    drop(fetch);
    let mut values = kept;
    while let Some(worker) = workers.next().await {
        match worker.unwrap_or(Err(ClientError::Stopped { operation: "get" })) {
            Ok(blocks) => values.extend(blocks),
            Err(error) => {
                // Stop all workers and pending writes, so that the file is not written after this function returns.
                workers.iter().for_each(AbortOnDropHandle::abort);
                while workers.next().await.is_some() {}
                writes.close();
                writes.wait().await;
                return Err(error);
            }
        }
    }
    Ok(values)
}

/// Returns the real path of the target, following the user's own symbolic links. Only a regular file may be replaced,
/// or a downloaded link if the target `is_link`.
fn resolve_target(target: &Path, overwrite: bool, is_link: bool) -> Result<PathBuf, ClientError> {
    let failed =
        |source| ClientError::Local { action: "write to", path: target.to_owned(), source };
    let followed = target.parent().filter(|_| is_link).unwrap_or(target);
    downloaded_link::refuse(followed).map_err(failed)?;
    match downloaded_link::metadata(target) {
        Ok(_) if !overwrite => Err(ClientError::LocalExists { path: target.to_owned() }),
        Ok(_) if is_link => Ok(target.to_owned()),
        Ok(found) if found.is_file() => target.canonicalize().map_err(failed),
        Ok(found) if found.is_dir() => Err(failed(io::ErrorKind::IsADirectory.into())),
        Ok(_) => Err(failed(io::Error::new(
            io::ErrorKind::InvalidInput,
            "not a regular file, so it can only be written as a stream",
        ))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(target.to_owned()),
        Err(error) => Err(failed(error)),
    }
}

/// Checks that the individually verified blocks belong to the same version of the file: their hashes must combine to
/// its digest.
fn check_digest(file: &OpenFile, values: &BTreeMap<u32, BlockDigest>) -> Result<(), ClientError> {
    let mut blocks = values.values();
    let first = blocks.next();
    let rest: Vec<ChainingValue> = blocks.map(|block| block.chaining_value).collect();
    let (cluster, path) = (file.status.digest, file.path().to_string());
    match (cluster, file_digest(first, &rest)) {
        (Some(cluster), Some(local)) if cluster == local => Ok(()),
        (Some(_), Some(_)) if file.has_grown() => Err(FsError::FileChanged { path }.into()),
        (Some(cluster), Some(local)) => Err(ClientError::DigestMismatch { path, cluster, local }),
        _ => Err(bad_answer(format!("{path} has no digest"))),
    }
}

/// The state shared by the workers of one download.
struct Fetch {
    file: Arc<OpenFile>,
    part: Arc<PartFile>,
    /// The indexes of the blocks that the partial file already has.
    kept: BTreeSet<u32>,
    next: AtomicU32,
    progress: Option<Progress>,
}

impl Fetch {
    /// Runs one worker, which downloads the next unclaimed block until none is left.
    async fn run(
        self: Arc<Self>,
        mut writer: WriteBehind,
    ) -> Result<BTreeMap<u32, BlockDigest>, ClientError> {
        let (mut buffer, mut values) = (BytesMut::new(), BTreeMap::new());
        loop {
            let index = self.next.fetch_add(1, Ordering::Relaxed);
            if index >= self.file.block_count() {
                return Ok(values);
            }
            if !self.kept.contains(&index) {
                values.insert(index, self.block(index, &mut buffer, &mut writer).await?);
                self.part.has_block();
            }
        }
    }

    /// Starts to read `range` of a block. Under a bandwidth limit, it waits for its turn and reads only the start.
    async fn open(
        &self,
        index: u32,
        mut range: std::ops::Range<u64>,
    ) -> Result<BlockReader, ClientError> {
        if let Some(limit) = &self.file.inner.streams.bandwidth {
            range.end = range.end.min(range.start + limit.step_bytes());
            limit.wait(range.end - range.start).await;
        }
        BlockReader::open(&self.file, index, range).await
    }

    /// Fetches and writes one block.
    async fn block(
        &self,
        index: u32,
        buffer: &mut BytesMut,
        writer: &mut WriteBehind,
    ) -> Result<BlockDigest, ClientError> {
        let length = self.file.block_length(index);
        let offset = u64::from(index) * self.file.status.block_bytes;
        let alone = self.file.block_count() == 1;
        let (mut groups, mut root_value) = (Vec::new(), None);
        let mut reader = self.open(index, 0..length).await?;
        writer.expect(offset, length);
        loop {
            let Some(bytes) = reader.next(buffer).await? else {
                if reader.position() == length {
                    break;
                }
                reader = self.open(index, reader.position()..length).await?;
                continue;
            };
            let count = bytes.len() as u64;
            let start = reader.position() - count;
            if alone {
                groups.extend_from_slice(reader.group_values(start));
            }
            if alone && length <= GROUP_BYTES {
                root_value = group_value(0, &bytes).root_value;
            }
            writer.write(offset + start, &bytes).await?;
            if let Some(progress) = &self.progress {
                progress(count);
            }
        }
        writer.drain().await?;
        if let Some((&chaining_value, rest)) = groups.split_first() {
            // The digest of a single-block file is computed directly from the hashes of its 64 KiB groups.
            root_value = file_digest(Some(&BlockDigest { chaining_value, root_value }), rest);
        }
        Ok(BlockDigest { chaining_value: reader.chaining_value(), root_value })
    }
}
