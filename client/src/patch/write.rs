//! Commits a patch: plans its blocks, has the datanodes build them, and lets the namenode swap them in.

use std::ops::Range;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::block::AllocatedBlock;
use doldam_proto::convert::patch::PatchRanges;
use doldam_proto::digest::FileDigest;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES, PATCH_RANGES_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::wire::{CopySource, PatchedFile};
use doldam_runtime::telemetry::request_span;
use futures::stream::{self, StreamExt};
use tracing::Instrument;

use super::{Patch, SharedStage};
use crate::client::{Client, parse};
use crate::compose::copy::{CopyOptions, copy_blocks, source_of};
use crate::compose::{Plan, make_planned};
use crate::error::ClientError;
use crate::metadata::FirstBlock;
use crate::read::open_file::OpenFile;
use crate::read::reader::FileReader;
use crate::write::create::{NewFile, WriteOptions};
use crate::write::driver::OpenWrite;
use crate::write::writer::{FileWriter, FlushGuard, WriteReport};

/// The number of blocks that are built at a time.
const PARALLEL: usize = 4;

/// A commit of a [`Patch`] that the namenode has admitted. Dropping it aborts the commit.
#[derive(Debug)]
#[must_use = "nothing changes before `commit`"]
pub struct PatchWrite {
    write: OpenWrite,
    base: Arc<OpenFile>,
    first: Option<AllocatedBlock>,
    /// Whether this writes a new file in place of `base`.
    is_version: bool,
}

/// The written bytes of one block.
pub(crate) struct BlockChanges {
    /// The block's offset in its file.
    offset: u64,
    pub(crate) length: u64,
    /// Offsets in the block.
    ranges: Vec<Range<u64>>,
    stage: SharedStage,
}

impl Client {
    /// Begins to commit `patch` to the file at `path`, which must still be as `base` has opened it. In a bucket with
    /// versioning, the commit replaces the file with a new version, which has another inode. Cancel-safe.
    ///
    /// # Errors
    /// Fails with [`FsError::FileChanged`] if the file has other contents, with [`FsError::LeaseHeld`] if it is being
    /// written, and unless the user may read and write it.
    pub async fn begin_patch(
        &self,
        path: impl AsRef<str>,
        base: &FileReader,
        patch: &Patch,
    ) -> Result<PatchWrite, ClientError> {
        let (path, base) = (parse(path.as_ref())?, base.file());
        let status = &base.status;
        let Some(digest) = status.digest.filter(|_| status.length == patch.base_length) else {
            return Err(FsError::FileChanged { path: path.to_string() }.into());
        };
        let file = PatchedFile {
            inode_id: status.inode.0,
            digest: digest.to_bytes(),
            length: patch.length,
            replaced_bytes: group_bytes(patch.written_in(0..patch.kept))
                + (patch.base_length - patch.kept),
        };
        let first = patch.changed_blocks(status.block_bytes).next();
        let near = match first.filter(|index| patch.kept_of(*index, status.block_bytes) > 0) {
            Some(index) => Some((index, base.block(index).await?.id)),
            None => None,
        };
        match OpenWrite::patch(self.inner(), path.clone(), status, file, near).await {
            Ok((write, first)) => Ok(PatchWrite { write, base, first, is_version: false }),
            Err(error) if error.is_version() => {
                let source = source_of(&base);
                let begun = self.begin_version(path, status, Some(&source), FirstBlock::Later);
                let (write, first) = Box::pin(begun).await?;
                Ok(PatchWrite { write, base, first, is_version: true })
            }
            Err(error) => Err(error),
        }
    }

    /// For the mount: opens an empty next version of the file `inode` in a bucket with versioning. `digest` is the one
    /// that the mount knows.
    #[doc(hidden)]
    pub async fn restart_version(
        &self,
        path: FsPath,
        inode: InodeId,
        digest: Option<FileDigest>,
    ) -> Result<FileWriter, ClientError> {
        let status = FileStatus { inode, digest, ..self.stat(&path).await? };
        let (write, first) = self.begin_version(path, &status, None, FirstBlock::Now).await?;
        let mut writer = FileWriter::create(write, first, self.inner().config.retained_bytes_max);
        writer.guard(FlushGuard::Closed);
        Ok(writer)
    }

    /// Begins the version that replaces `base` in a bucket with versioning, instead of a change in place.
    async fn begin_version(
        &self,
        path: FsPath,
        base: &FileStatus,
        source: Option<&CopySource>,
        first: FirstBlock,
    ) -> Result<(OpenWrite, Option<AllocatedBlock>), ClientError> {
        let options = WriteOptions {
            replication: Some(base.replication),
            block_bytes: Some(base.block_bytes),
            overwrite: true,
            replaces: base.digest,
            ..WriteOptions::default()
        };
        let new = NewFile::new(&options, options.replaced_name(&path));
        let new = NewFile { source, edited: Some(base.inode), ..new };
        Box::pin(OpenWrite::create_with(self.inner(), path.clone(), new, first)).await
    }
}

impl PatchWrite {
    /// Makes all changes of `patch` durable and visible in one step. It must be the one that this began with, and is
    /// empty afterwards. If the future is dropped, the changes may still take effect.
    ///
    /// # Errors
    /// Fails if the file was changed meanwhile, a quota is exceeded, or a block cannot be built. The file is then
    /// unchanged, unless the namenode did not respond.
    pub async fn commit(mut self, patch: &mut Patch) -> Result<WriteReport, ClientError> {
        let span = request_span(&self.write.trace, "patch a file");
        let committed = Box::pin(self.build_and_complete(patch)).instrument(span).await;
        if committed.is_ok() {
            patch.rebase().await;
        } else {
            self.write.give_up().await;
        }
        committed
    }

    /// For the mount: fills an empty file with a copy of `source`. The patch must only have given it that length.
    #[doc(hidden)]
    pub async fn commit_copy(mut self, source: &FileReader) -> Result<WriteReport, ClientError> {
        let options = CopyOptions::default();
        let copied = Box::pin(copy_blocks(&mut self.write, None, source.file(), &options)).await;
        if copied.is_err() {
            self.write.give_up().await;
        }
        copied
    }

    async fn build_and_complete(&mut self, patch: &Patch) -> Result<WriteReport, ClientError> {
        let (base, mut first) = (&self.base, self.first.take());
        let block_bytes = base.status.block_bytes;
        let indexes: Box<dyn Iterator<Item = u32> + Send> = if self.is_version {
            Box::new(0..patch.length.div_ceil(block_bytes) as u32)
        } else {
            Box::new(patch.changed_blocks(block_bytes))
        };
        let plan = |index| {
            let kept = patch.kept_of(index, block_bytes);
            Ok(Plan::patched(base, index, kept, patch.changes_of(index, block_bytes), first.take()))
        };
        let plans = stream::iter(indexes).map(plan).boxed();
        let made = make_planned(&self.write, plans, PARALLEL, None).await?;
        let (status, under_replicated_blocks) =
            self.write.complete(patch.length, made.commits).await?;
        Ok(WriteReport {
            status,
            bytes: patch.ranges.iter().map(|(start, end)| end - start).sum(),
            under_replicated_blocks,
            rewritten_blocks: made.rewritten,
            recovered_blocks: 0,
        })
    }
}

impl Patch {
    /// Returns the indexes of the blocks that differ from the committed ones, in order.
    fn changed_blocks(&self, block_bytes: u64) -> impl Iterator<Item = u32> {
        let count = self.length.div_ceil(block_bytes);
        let has_same_end = (self.kept, self.length) == (self.base_length, self.base_length);
        let resized_from = if has_same_end { count } else { self.kept / block_bytes };
        let mut next = 0;
        std::iter::from_fn(move || {
            let written = self.written_in(next * block_bytes..u64::MAX).next();
            let index = written.map_or(count, |range| range.start / block_bytes);
            let index = index.min(resized_from.max(next));
            next = index + 1;
            // The namenode refuses a file with more blocks.
            u32::try_from(index).ok().filter(|_| index < count)
        })
    }

    /// Returns how many leading bytes the block at `index` needs of the committed one.
    fn kept_of(&self, index: u32, block_bytes: u64) -> u64 {
        let offset = u64::from(index) * block_bytes;
        self.needs(offset..offset + block_bytes).end - offset
    }

    fn changes_of(&self, index: u32, block_bytes: u64) -> BlockChanges {
        let offset = u64::from(index) * block_bytes;
        let written = self.written_in(offset..offset + block_bytes);
        BlockChanges {
            offset,
            length: block_bytes.min(self.length - offset),
            ranges: written.map(|range| range.start - offset..range.end - offset).collect(),
            stage: self.stage.clone(),
        }
    }
}

/// Returns the size of the groups that `ranges` touch. They must be in order.
fn group_bytes(ranges: impl Iterator<Item = Range<u64>>) -> u64 {
    let (groups, _) = ranges.fold((0, 0), |(groups, counted_to), range| {
        let end = range.end.div_ceil(GROUP_BYTES);
        (groups + end - (range.start / GROUP_BYTES).max(counted_to), end)
    });
    groups * GROUP_BYTES
}

impl BlockChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the size of the groups that were written to.
    pub(crate) fn changed_bytes(&self) -> u64 {
        group_bytes(self.ranges.iter().cloned())
    }

    /// Reads the next batch of written bytes from the offset `from` in the block on.
    pub(crate) async fn batch(&self, from: u64) -> Result<(PatchRanges, Vec<u8>), ClientError> {
        let rest = &self.ranges[self.ranges.partition_point(|range| range.end <= from)..];
        let (mut ranges, mut room) = (Vec::new(), FRAME_PAYLOAD_BYTES as u64);
        for range in rest.iter().take(PATCH_RANGES_MAX) {
            let start = range.start.max(from);
            let end = range.end.min(start + room);
            ranges.push(start..end);
            room -= end - start;
            if room == 0 {
                break;
            }
        }
        let more = ranges.last().map(|range| range.end) != rest.last().map(|range| range.end);
        let offset = self.offset;
        let read = self.stage.run(move |stage| {
            let mut bytes = vec![0; FRAME_PAYLOAD_BYTES - room as usize];
            let mut done = 0;
            for range in &ranges {
                let part = &mut bytes[done..][..(range.end - range.start) as usize];
                stage.read(offset + range.start, part)?;
                done += part.len();
            }
            Ok((PatchRanges::new(ranges, &bytes, more), bytes))
        });
        read.await
    }
}
