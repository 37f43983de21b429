//! `put_file`: uploads a local file.

mod prefix;
mod resumed;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use doldam_proto::path::FsPath;
use doldam_runtime::net::BoxFuture;

use crate::Progress;
use crate::client::Inner;
use crate::engine::write_pipeline::{WriteEvent, WriteStart};
use crate::error::ClientError;
use crate::resume::Resume;
use crate::write::create::{NewFile, WriteOptions, check_options};
use crate::write::driver::{BlockProvider, OpenWrite, WriteDriver};
use crate::write::small::{Begun, Content, write_or_open};
use crate::write::source::{BlockSource, LocalFile};
use crate::write::writer::WriteReport;
pub use prefix::SourcePrefix;

/// Options for uploading a local file.
#[derive(Clone)]
pub struct PutOptions {
    /// The settings of the new file in the cluster.
    pub create: WriteOptions,
    /// The number of blocks sent concurrently, 1 to 64. The next block always starts while the previous one is being
    /// synced. Default 2, which is a little faster than 1. Higher values only add contention.
    pub parallel: usize,
    /// Whether the upload may leave a partial file, and resume from one. Default `Never`. If it may, a file of more
    /// than one block is written next to the target and renamed at the end. Ignored with
    /// [`shared`](WriteOptions::shared) or [`replaces`](WriteOptions::replaces), which require writing the target
    /// directly.
    pub resume: Resume,
    /// Called with the number of newly acknowledged bytes.
    pub progress: Option<Progress>,
}

impl Default for PutOptions {
    fn default() -> Self {
        Self {
            create: WriteOptions::default(),
            parallel: 2,
            resume: Resume::default(),
            progress: None,
        }
    }
}

impl PutOptions {
    fn check(&self) -> Result<(), ClientError> {
        check_parallel(self.parallel)?;
        check_options(&self.create)
    }

    /// Limits the permissions of the upload to those of its source `file`, unless the caller has decided them.
    fn for_source(mut self, inner: &Inner, file: &LocalFile) -> Result<Self, ClientError> {
        let is_decided = self.create.permissions.or(self.create.source_permissions).is_some();
        if !is_decided && !inner.config.ignore_source_permissions {
            self.create.source_permissions = Some(file.permissions_of_copy()?);
        }
        Ok(self)
    }
}

impl fmt::Debug for PutOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("PutOptions")
            .field("create", &self.create)
            .field("parallel", &self.parallel)
            .field("resume", &self.resume)
            .finish_non_exhaustive()
    }
}

/// Validates the number of concurrent blocks.
pub(crate) fn check_parallel(parallel: usize) -> Result<(), ClientError> {
    if (1..=64).contains(&parallel) {
        return Ok(());
    }
    let why = format!("{parallel} is not between 1 and 64");
    Err(ClientError::InvalidOption { option: "parallel", why })
}

pub(crate) async fn put_file(
    inner: &Arc<Inner>,
    source: &Path,
    target: FsPath,
    options: PutOptions,
) -> Result<WriteReport, ClientError> {
    options.check()?;
    let file = Arc::new(LocalFile::open(source.to_owned())?);
    let options = options.for_source(inner, &file)?;
    put_opened(inner, file, target, options).await
}

fn put_opened(
    inner: &Arc<Inner>,
    file: Arc<LocalFile>,
    target: FsPath,
    options: PutOptions,
) -> BoxFuture<'_, Result<WriteReport, ClientError>> {
    Box::pin(async move {
        let is_plain = !options.create.shared && options.create.replaces.is_none();
        if options.resume != Resume::Never && is_plain {
            return resumed::put(inner, file, target, options).await;
        }
        put_directly(inner, file, target, options).await
    })
}

/// Writes the target directly, without a partial file.
async fn put_directly(
    inner: &Arc<Inner>,
    file: Arc<LocalFile>,
    target: FsPath,
    options: PutOptions,
) -> Result<WriteReport, ClientError> {
    let bytes = file.bytes();
    let source = || BlockSource::File { file: Arc::clone(&file), start: 0, bytes };
    let new = NewFile::new(&options.create, options.create.replaced_name(&target));
    let begun = write_or_open(inner, target.clone(), new, Content::Sent(bytes, &source)).await?;
    let (write, first) = match begun {
        Begun::Open(write, first) => (*write, first),
        Begun::Written(report, _) => {
            if let Some(progress) = &options.progress {
                progress(bytes);
            }
            return Ok(*report);
        }
    };
    let supply = FileBlockProvider {
        file,
        block_bytes: write.block_bytes.get(),
        kept: None,
        is_partial: false,
    };
    send(write, WriteStart::New { first }, supply, options).await
}

async fn send(
    write: OpenWrite,
    start: WriteStart,
    supply: FileBlockProvider,
    options: PutOptions,
) -> Result<WriteReport, ClientError> {
    let PutOptions { parallel, progress, .. } = options;
    let session = WriteDriver::new(write, start, None, Arc::new(supply), parallel, progress);
    session.run().await
}

/// Provides the blocks of a local file: all of them, or those that a resumed upload still lacks.
struct FileBlockProvider {
    file: Arc<LocalFile>,
    block_bytes: u64,
    /// For a resumable upload, tracks which finished blocks the namenode has recorded.
    kept: Option<ResumeProgress>,
    /// Whether the blocks go to a temporary partial file. In that case the local file is checked for changes later,
    /// just before the partial file is renamed to the target.
    is_partial: bool,
}

/// Tracks the flushes that make an upload resumable.
///
/// Once part of a file is visible, the namenode keeps all finished blocks that it knows of, even if the upload is
/// interrupted. It learns of finished blocks with each block allocation. After the last allocation, it learns of them
/// through flushes that do not extend the visible length.
struct ResumeProgress {
    /// The length to make visible: the end of the first new block.
    visible_length: u64,
    is_visible: AtomicBool,
    /// `blocks` is the number of blocks to send. `finished` counts the acknowledged ones, and `told` those that a flush
    /// has reported to the namenode.
    blocks: u32,
    finished: AtomicU32,
    told: AtomicU32,
    /// The value of `finished` when the current flush was first requested. More blocks may finish while that flush is
    /// in flight.
    telling: AtomicU32,
    /// Whether the last block has started. No further block allocation will then report finished blocks to the
    /// namenode, so flushes must.
    is_last_begun: AtomicBool,
}

impl ResumeProgress {
    /// Creates the state for uploading a file of `bytes` bytes from offset `length`. Returns `None` if only one block
    /// remains.
    fn behind(length: u64, bytes: u64, block_bytes: u64) -> Option<Self> {
        let visible_length = length + block_bytes;
        (visible_length < bytes).then(|| Self {
            visible_length,
            is_visible: AtomicBool::new(false),
            blocks: (bytes - length).div_ceil(block_bytes) as u32,
            finished: AtomicU32::new(0),
            told: AtomicU32::new(0),
            telling: AtomicU32::new(0),
            is_last_begun: AtomicBool::new(false),
        })
    }

    /// Returns a flush request if one is needed to record the upload's progress on the namenode. Any blocks that no
    /// flush reports are recorded when the file is completed.
    fn next(&self) -> Option<WriteEvent> {
        let finished = self.finished.load(Ordering::Acquire);
        let told = self.told.load(Ordering::Acquire);
        let is_due = !self.is_visible.load(Ordering::Acquire)
            || (finished > told && self.is_last_begun.load(Ordering::Acquire));
        if is_due && self.telling.load(Ordering::Acquire) == told {
            self.telling.store(finished, Ordering::Release);
        }
        is_due.then_some(WriteEvent::FlushWanted { length: self.visible_length, sync: false })
    }

    fn flushed(&self) {
        self.is_visible.store(true, Ordering::Release);
        self.told.store(self.telling.load(Ordering::Acquire), Ordering::Release);
    }

    /// Returns whether the file may be completed: all blocks are finished, and the first flush is done. Without that
    /// flush, a failed completion would leave nothing to resume.
    fn is_finished(&self) -> bool {
        self.finished.load(Ordering::Acquire) == self.blocks
            && self.is_visible.load(Ordering::Acquire)
    }
}

impl BlockProvider for FileBlockProvider {
    fn poll_events(&self) -> Result<Vec<WriteEvent>, ClientError> {
        self.check()?;
        let length = self.file.bytes();
        let blocks = length.div_ceil(self.block_bytes) as u32;
        let mut events = vec![WriteEvent::Available { started: blocks, whole: blocks, filled: 0 }];
        match &self.kept {
            Some(kept) if !kept.is_finished() => events.extend(kept.next()),
            Some(_) | None => events.push(WriteEvent::Ended { length }),
        }
        Ok(events)
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn block(&self, index: u32) -> Option<BlockSource> {
        let start = u64::from(index) * self.block_bytes;
        let bytes = self.file.bytes().checked_sub(start)?.min(self.block_bytes);
        if let Some(kept) = &self.kept
            && start + bytes == self.file.bytes()
        {
            kept.is_last_begun.store(true, Ordering::Release);
        }
        (bytes > 0).then(|| BlockSource::File { file: Arc::clone(&self.file), start, bytes })
    }

    fn release(&self, _index: u32) {
        if let Some(kept) = &self.kept {
            kept.finished.fetch_add(1, Ordering::AcqRel);
        }
    }

    fn flushed(&self, _length: u64, _sync: bool) {
        if let Some(kept) = &self.kept {
            kept.flushed();
        }
    }

    fn check(&self) -> Result<(), ClientError> {
        if self.is_partial { Ok(()) } else { self.file.check_unchanged() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_three_blocks(finished: u32) -> ResumeProgress {
        let kept = ResumeProgress::behind(0, 30, 10).unwrap();
        kept.is_last_begun.store(true, Ordering::Release);
        kept.finished.store(finished, Ordering::Release);
        kept
    }

    #[test]
    fn a_block_finished_during_a_flush_is_reported_by_the_next_flush() {
        let kept = of_three_blocks(1);
        assert!(kept.next().is_some());
        kept.finished.store(2, Ordering::Release);
        assert!(kept.next().is_some(), "the same, which is under way");
        kept.flushed();
        assert!(kept.next().is_some());
        kept.flushed();
        assert!(kept.next().is_none());
    }

    #[test]
    fn blocks_that_finish_together_are_flushed_before_the_file_is_completed() {
        let kept = of_three_blocks(3);
        assert!(!kept.is_finished() && kept.next().is_some());
        kept.flushed();
        assert!(kept.is_finished());
    }
}
