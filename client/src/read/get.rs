//! `get_file`: fetches a file of the cluster into a local one.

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
use doldam_runtime::tasks::spawn_detached;
use doldam_runtime::telemetry::request_span;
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

/// How a file is fetched.
#[derive(Clone)]
pub struct GetOptions {
    /// Blocks fetched at the same time, 1 to 64. Each is verified by its own task. Default: one per processor, at least
    /// 2 and at most 4.
    pub parallel: usize,
    /// Replace the local file if it exists. Default no.
    pub overwrite: bool,
    /// Put the local file on stable storage before it is given its name. Default no, as with `cp`.
    pub sync: bool,
    /// Give the local file the permissions and the time of the last change that it has in the cluster. Default no.
    pub preserve: bool,
    /// Whether it may leave a part beside the target and go on with one. Default no.
    pub resume: Resume,
    /// Told of every byte that was verified and written.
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

/// What was fetched.
#[derive(Debug, Clone)]
pub struct ReadReport {
    /// The file as it was when it was opened.
    pub status: FileStatus,
    /// What was verified, and what went wrong on the way.
    pub verification: Verification,
    /// Bytes that were there already, and were compared with the namenode's values instead of fetched.
    pub kept_bytes: u64,
}

/// Fetches a file; the bytes go to one beside the target, which gets the target's name at the end.
///
/// If the future is dropped half-way, that file is removed, or kept to be gone on with, and the target is as it was.
pub(crate) async fn get_file(
    inner: &Arc<Inner>,
    source: FsPath,
    target: &Path,
    options: GetOptions,
) -> Result<ReadReport, ClientError> {
    check_parallel(options.parallel)?;
    let compares = options.resume == Resume::Now;
    let target = resolve_target(target, options.overwrite || compares)?;
    let file = OpenFile::open(inner, source).await?;
    if compares && target.is_file() {
        let local = Arc::new(LocalFile::open(target.clone())?);
        if has_same_content(&file, &local).await? {
            if options.preserve {
                preserve(&target, &file.status)?;
            }
            return Ok(report(&file, &options, file.status.length));
        }
        if !options.overwrite {
            return Err(ClientError::LocalExists { path: target });
        }
    }
    let resume = if file.block_count() > 1 { options.resume } else { Resume::Never };
    let replaced = target.metadata().ok().filter(|_| !options.preserve);
    let mode = if options.preserve || replaced.is_some() { 0o600 } else { 0o666 };
    let part = Arc::new(PartFile::open(inner, &target, file.status.length, resume, mode)?);
    if options.preserve {
        part.protect(&file.status)?;
    }
    // Its owner keeps read and write access for now, so that a later transfer can resume it.
    part.inherit(replaced.as_ref(), 0o600)?;
    let kept =
        if resume == Resume::Now { kept_blocks(&file, &part).await? } else { BTreeMap::new() };
    let kept_bytes = kept.keys().map(|index| file.block_length(*index)).sum();
    let fetched = report(&file, &options, kept_bytes);
    let values = fetch_blocks(&file, &part, kept, &options).await?;
    check_digest(&file, &values)?;
    if options.preserve {
        preserve(&part.path, &file.status)?;
    }
    part.inherit(replaced.as_ref(), 0)?;
    part.publish(&target, &options).await?;
    Ok(ReadReport { verification: file.verification(), ..fetched })
}

/// What there is to report if `kept_bytes` are there already, which counts as progress.
fn report(file: &OpenFile, options: &GetOptions, kept_bytes: u64) -> ReadReport {
    if let Some(progress) = options.progress.as_ref().filter(|_| kept_bytes > 0) {
        progress(kept_bytes);
    }
    ReadReport { status: file.status.clone(), verification: file.verification(), kept_bytes }
}

/// The blocks that an earlier transfer left, as far as they are those of the file.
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

/// Fetches all blocks but those that are `kept`; returns the digests of all.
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
                // When this returns nobody writes any more.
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

/// Where the file really goes: links are followed, and only a regular file is ever replaced.
fn resolve_target(target: &Path, overwrite: bool) -> Result<PathBuf, ClientError> {
    let failed =
        |source| ClientError::Local { action: "write to", path: target.to_owned(), source };
    match target.metadata() {
        Ok(_) if !overwrite => Err(ClientError::LocalExists { path: target.to_owned() }),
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

/// Checks that the blocks, each of which was verified, are all of this file: their values lead to its digest.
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

/// What the workers of one transfer share.
struct Fetch {
    file: Arc<OpenFile>,
    part: Arc<PartFile>,
    /// Blocks that are there.
    kept: BTreeSet<u32>,
    next: AtomicU32,
    progress: Option<Progress>,
}

impl Fetch {
    /// Takes one block after the other until none is left.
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
        let mut reader = BlockReader::open(&self.file, index, 0..length).await?;
        writer.expect(offset, length);
        while let Some(bytes) = reader.next(buffer).await? {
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
            // The tree of a file of one block is the tree of its groups.
            root_value = file_digest(Some(&BlockDigest { chaining_value, root_value }), rest);
        }
        Ok(BlockDigest { chaining_value: reader.chaining_value(), root_value })
    }
}
