//! Changes the content of files.
//!
//! The data of a draft is either in an open writer or in a stage. Every commit expects the inode and the digest on
//! which the draft is based. If any step fails, the whole draft is discarded.

use std::sync::atomic::Ordering;

use doldam_client::locks::Fence;
use doldam_client::{Client, ClientError, EntryChange, FileWriter, FsPath, WriteReport};
use futures::future::BoxFuture;
use rustix::io::Errno;
use tracing::warn;

use super::files::File;
use super::stopping::Phase;
use super::{FileSystem, Step, failed};
use crate::budget::BudgetedWriter;
use crate::engine::draft::{Draft, Route, STREAMED_HOLE_MAX};
use crate::engine::errno::Outcome;
use crate::engine::inode::{Presence, Stored};
use crate::engine::pace::Pace;
use crate::stage::Stage;

/// The number of bytes that are copied at a time.
pub(super) const PIECE: u64 = 1 << 20;
/// A larger hole is compared with the free space first, because its zeros count as stored.
const UNCHECKED_HOLE_MAX: u64 = 1 << 30;
const FALLOC_FL_KEEP_SIZE: u32 = 1;

/// Where the data of a draft is. It never has both a writer and a stage.
#[derive(Default)]
pub(super) struct Content {
    pub(super) writer: Option<BudgetedWriter>,
    /// The client that opened the writer.
    pub(super) lease: Option<Client>,
    /// It outlives a commit, so that a file that is written randomly stays staged.
    pub(super) stage: Option<Stage>,
    pub(super) pace: Pace,
    /// Present while programs hold locks on the file.
    pub(super) fence: Option<Fence>,
    /// Whether the file is an S3 version. It cannot be appended to, so each commit replaces it.
    pub(super) is_version: bool,
    /// The mode and times that the first commit of a new file also sets.
    pub(super) deferred: Option<EntryChange>,
}

impl Content {
    /// Returns whether a new writer could not start at `offset`.
    fn must_stage(&self, offset: u64) -> bool {
        self.is_version && self.writer.is_none() && offset > 0
    }

    async fn abandon(&mut self) {
        (self.lease, self.deferred) = (None, None);
        if let Some(writer) = self.writer.take() {
            // If the abort fails too, the lease expires.
            Box::pin(writer.abandon()).await.ok();
        }
    }
}

/// How much of a draft to commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Save {
    /// Only the data. The zeros that follow it can still be overwritten sequentially.
    Data,
    All,
}

impl FileSystem {
    /// Writes all of `data`, with `append` at the end of the file. After a failure, the handle keeps failing.
    pub async fn write(&self, handle: u64, offset: u64, data: &[u8], append: bool) -> Outcome {
        let written = self.try_write(handle, offset, data, append, Phase::Running).await;
        written.inspect_err(|errno| self.refuse_write(handle, *errno))
    }

    /// Writes mapped pages. It fails if they may contain a change to an outdated version, because the kernel writes the
    /// pages of all mappings through any one handle.
    pub async fn write_mapped(&self, handle: u64, offset: u64, data: &[u8]) -> Outcome {
        let before = self.table.lock().handle(handle)?;
        let written = if before.health.is_ok() && self.table.lock().has_outdated_writer(before.ino)
        {
            let path = self.describe(before.ino);
            warn!(%path, "refused a write through mmap: close the descriptors that predate another client's change");
            Err(Errno::STALE)
        } else {
            self.try_write(handle, offset, data, false, Phase::Draining).await
        };
        // No program need be left to receive this error.
        self.has_lost_data.fetch_or(written.is_err(), Ordering::SeqCst);
        written.inspect_err(|errno| self.refuse_write(handle, *errno))
    }

    fn refuse_write(&self, handle: u64, errno: Errno) {
        let Ok(before) = self.table.lock().handle(handle) else { return };
        self.table.lock().fail(handle, errno);
        self.refuse_pages(before.ino);
        if before.health.is_ok() {
            let path = self.describe(before.ino);
            warn!(%path, error = %errno, "a write was refused");
        }
    }

    /// Writes unless the mount is past the phase `last`.
    async fn try_write(
        &self,
        handle: u64,
        offset: u64,
        data: &[u8],
        append: bool,
        last: Phase,
    ) -> Outcome {
        let file = self.file_of(handle)?;
        let mut content = file.content.write().await;
        let extent = self.table.lock().may_edit(handle)?;
        if data.is_empty() {
            return Ok(());
        }
        let start = if append { extent.size } else { offset };
        if start != offset {
            self.table.lock().outdate_cache(file.ino);
        }
        let end = start.checked_add(data.len() as u64).ok_or(Errno::FBIG)?;
        self.admit(extent, start, last).await?;
        let staged = self.staged(&file, &content).map(|stage| stage.version.size);
        let is_deleted = self.is(file.ino, Presence::Deleted);
        let must_stage = (is_deleted && staged.is_some()) || content.must_stage(start);
        let route = if must_stage { Route::Stage } else { extent.route(start, staged) };
        if staged.is_some() != (route == Route::Stage) {
            self.commit(&file, &mut content, Save::Data).await?;
            content.stage = None;
        }
        let draft = self.begin_edit(handle, &file, &mut content)?;
        let streamed = match route {
            Route::Stream => self.stream(file.ino, &mut content, start, data).await,
            Route::Stage => Ok(false),
        };
        let written = match streamed {
            Ok(false) => Box::pin(self.stage_write(&file, &mut content, start, data)).await,
            streamed => streamed.map(|_| false),
        };
        let is_full = self.discard_on_failure(file.ino, &mut content, written).await?;
        let now = self.now();
        content.pace.written(now.uptime, end - start);
        self.table.lock().edit(file.ino, draft.written(start, end), now)?;
        if is_full { self.commit(&file, &mut content, Save::Data).await } else { Ok(()) }
    }

    /// Extends the file to the end of the range. No space is reserved, and holes cannot be punched.
    pub async fn fallocate(&self, handle: u64, offset: u64, length: u64, mode: u32) -> Outcome {
        match mode {
            0 => self.resize(handle, offset.checked_add(length).ok_or(Errno::FBIG)?, false).await,
            FALLOC_FL_KEEP_SIZE => Ok(()),
            _ => Err(Errno::OPNOTSUPP),
        }
    }

    pub(super) fn resize(&self, handle: u64, size: u64, may_shrink: bool) -> Step<'_> {
        Box::pin(async move {
            let file = self.file_of(handle)?;
            let mut content = file.content.write().await;
            let extent = self.table.lock().may_edit(handle)?;
            if !may_shrink && size <= extent.size {
                return Ok(());
            }
            self.admit(extent, size, Phase::Running).await?;
            if size < extent.end && content.writer.is_some() {
                self.commit(&file, &mut content, Save::Data).await?;
            }
            let draft = self.begin_edit(handle, &file, &mut content)?;
            if size < draft.end {
                let is_deleted = self.is(file.ino, Presence::Deleted);
                let truncated = if size == 0 && !(is_deleted && content.stage.is_some()) {
                    content.stage = None;
                    self.stream(file.ino, &mut content, 0, &[]).await.map(drop)
                } else {
                    self.stage_length(&file, &mut content, size).await
                };
                self.discard_on_failure(file.ino, &mut content, truncated).await?;
            }
            self.table.lock().edit(file.ino, draft.resized(size), self.now())
        })
    }

    /// Like [`fsync`](Self::fsync), but does nothing for a read-only handle.
    pub async fn flush(&self, handle: u64) -> Outcome {
        let is_writable = self.table.lock().handle(handle)?.is_writable;
        if is_writable { self.fsync(handle).await } else { Ok(()) }
    }

    /// Makes all writes to the file durable and visible. Fails if any write through `handle` has ever failed.
    pub async fn fsync(&self, handle: u64) -> Outcome {
        // A killed program must not wait for its interrupted write.
        self.table.lock().handle(handle)?.health?;
        let file = self.file_of(handle)?;
        let mut content = file.content.write().await;
        if !self.is(file.ino, Presence::Hidden) {
            self.commit(&file, &mut content, Save::All).await?;
        }
        self.table.lock().handle(handle)?.health
    }

    /// Fails a handle whose program does not know whether its last change took effect.
    pub fn interrupted(&self, handle: u64) {
        self.table.lock().fail(handle, Errno::IO);
    }

    /// Checks that a change at `offset` may start.
    async fn admit(&self, extent: Draft, offset: u64, last: Phase) -> Outcome {
        let hole = offset.saturating_sub(extent.end);
        if offset > extent.size
            && hole > UNCHECKED_HOLE_MAX
            && hole > Box::pin(self.statfs()).await?.free_bytes
        {
            return Err(Errno::FBIG);
        }
        self.check_phase(last)
    }

    fn begin_edit(&self, handle: u64, file: &File, content: &mut Content) -> Outcome<Draft> {
        let draft = self.table.lock().begin_edit(handle)?;
        if let Some(deferred) = &mut content.deferred {
            deferred.modified_ms = None;
        }
        if self.staged(file, content).is_none() {
            content.stage = None;
        }
        Ok(draft)
    }

    /// Sends `data` for `offset`, after zeros for any gap. A new writer replaces everything from that offset on.
    /// Returns false instead if it [must be staged](Content::must_stage).
    async fn stream(
        &self,
        ino: u64,
        content: &mut Content,
        offset: u64,
        data: &[u8],
    ) -> Outcome<bool> {
        if content.writer.is_none() {
            self.open_writer(ino, content, offset).await?;
        }
        let Some(writer) = &mut content.writer else { return Ok(false) };
        assert!(writer.length() <= offset, "a writer only moves forward");
        while writer.length() < offset {
            let zeros = vec![0; (offset - writer.length()).min(PIECE) as usize];
            writer.write(&zeros).await.map_err(failed)?;
        }
        if !data.is_empty() {
            writer.write(data).await.map_err(failed)?;
        }
        Ok(true)
    }

    /// Opens a writer that keeps at most `kept` bytes of the version that the draft is based on, unless that change
    /// must be staged.
    fn open_writer<'a>(&'a self, ino: u64, content: &'a mut Content, kept: u64) -> Step<'a> {
        Box::pin(async move {
            let base = self.table.lock().get(ino)?.stored.clone();
            let lease = self.take_lease(content.fence.clone());
            let open = |path| -> BoxFuture<'_, _> { Box::pin(reopen(&lease, path, &base, kept)) };
            let opened = self.opening(ino, open).await;
            let opened = opened.inspect_err(|errno| self.return_unused_lease(&lease, *errno))?;
            content.is_version = opened.as_ref().is_none_or(|writer| writer.inode() != base.id);
            let Some(writer) = opened else {
                self.idle_leases.lock().push(lease);
                return Ok(());
            };
            if writer.length() != kept.min(base.version.size) {
                writer.abandon().await.ok();
                return Err(Errno::STALE);
            }
            content.lease = Some(lease);
            content.writer = Some(BudgetedWriter::new(writer, &self.budget));
            Ok(())
        })
    }

    /// Starts a write with the rights of an open handle. `open` must fail unless `ino` is at the path that it gets.
    pub(super) async fn opening<'o, T>(
        &self,
        ino: u64,
        open: impl Fn(FsPath) -> BoxFuture<'o, Result<T, ClientError>>,
    ) -> Outcome<T> {
        // Opening reads from datanodes. A rename that waited for that would stall every other call by path.
        let path = self.locate(ino, None).await?.path;
        let mut opened = open(path.clone()).await.map_err(failed);
        let Err(errno) = opened else { return opened };
        let located = self.locate(ino, None).await?;
        // Two renames may have restored the path.
        if located.path != path || errno == Errno::STALE {
            opened = open(located.path.clone()).await.map_err(failed);
        }
        if matches!(opened, Err(Errno::ACCESS)) {
            let added = self.unlock_mode(ino, &located.path).await?;
            opened = open(located.path.clone()).await.map_err(failed);
            self.restore_mode(ino, &located.path, added).await?;
        }
        opened
    }

    /// Commits a new file, so that the namenode finds it at its path.
    pub(super) async fn publish(&self, file: &File, content: &mut Content) -> Outcome {
        if self.is(file.ino, Presence::New) {
            self.commit(file, content, Save::Data).await
        } else {
            Ok(())
        }
    }

    /// Commits the draft atomically, if there is one.
    pub(super) fn commit<'a>(
        &'a self,
        file: &'a File,
        content: &'a mut Content,
        save: Save,
    ) -> Step<'a> {
        Box::pin(async move {
            let draft = self.table.lock().get(file.ino).ok().and_then(|inode| inode.draft);
            let Some(draft) = draft else { return Ok(()) };
            let has_data = content.writer.is_some()
                || content.stage.as_ref().is_some_and(|stage| stage.patch.has_changes());
            if self.is(file.ino, Presence::Deleted) || (save == Save::Data && !has_data) {
                return Ok(());
            }
            let draft = if save == Save::All { draft } else { draft.resized(draft.end) };
            content.pace = Pace::default();
            let saved = self.save(file, content, draft).await;
            self.discard_on_failure(file.ino, content, saved).await
        })
    }

    async fn save(&self, file: &File, content: &mut Content, draft: Draft) -> Outcome {
        if content.stage.is_none()
            && draft.size - draft.end <= STREAMED_HOLE_MAX
            && self.stream(file.ino, content, draft.size, &[]).await?
        {
            return self.close_stream(file, content, draft.size).await;
        }
        if content.writer.is_some() {
            self.close_stream(file, content, draft.end).await?;
        }
        self.commit_stage(file, content, draft.size, None).await
    }

    async fn close_stream(&self, file: &File, content: &mut Content, size: u64) -> Outcome {
        *file.reader.lock() = None;
        let writer = content.writer.take().ok_or(Errno::IO)?;
        let deferred = content.deferred.take();
        let report = writer.close(deferred.clone()).await.map_err(failed)?;
        self.committed(file.ino, &report, size, content.lease.take())?;
        match deferred {
            Some(change) => self.finish_deferred(file.ino, change, &report.status).await,
            None => Ok(()),
        }
    }

    /// Records a commit, which must have given the file `size` bytes.
    pub(super) fn committed(
        &self,
        ino: u64,
        report: &WriteReport,
        size: u64,
        lease: Option<Client>,
    ) -> Outcome {
        if report.under_replicated_blocks > 0 {
            self.warn_of_shortfall(ino);
        }
        self.idle_leases.lock().extend(lease);
        if report.status.length != size {
            return Err(Errno::IO);
        }
        self.table.lock().committed(ino, self.stored(&report.status), self.now())
    }

    /// Logs at most one line per minute, because an outage affects every commit.
    fn warn_of_shortfall(&self, ino: u64) {
        let minute = self.now().wall_ms / 60_000;
        if self.shortfall_minute.swap(minute, Ordering::Relaxed) != minute {
            let path = self.describe(ino);
            warn!(%path, "files are stored with fewer replicas than requested; --min-replication makes that fail");
        }
    }

    pub(super) async fn discard_on_failure<T>(
        &self,
        ino: u64,
        content: &mut Content,
        outcome: Outcome<T>,
    ) -> Outcome<T> {
        if let Err(errno) = outcome {
            let path = self.describe(ino);
            warn!(%path, error = %errno, "a write failed, so the file's uncommitted changes were discarded");
            self.discard(ino, content, errno).await;
        }
        outcome
    }

    pub(super) async fn discard(&self, ino: u64, content: &mut Content, errno: Errno) {
        (content.stage, content.pace) = (None, Pace::default());
        content.abandon().await;
        self.table.lock().discard(ino, errno, self.now());
        self.refuse_pages(ino);
    }
}

/// Opens a writer that keeps at most `kept` bytes of `base`. An S3 version is replaced, which can keep none.
async fn reopen(
    lease: &Client,
    path: FsPath,
    base: &Stored,
    kept: u64,
) -> Result<Option<FileWriter>, ClientError> {
    let mut append = lease.append(&path).expected_inode(base.id);
    // The digest of a file that the user may not read is withheld.
    if let Some(digest) = base.version.digest {
        append = append.expected_digest(digest);
    }
    if kept < base.version.size {
        append = append.truncate_to(kept);
    }
    match append.low_memory(true).durable(true).open().await {
        Err(error) if error.is_version() && kept > 0 => Ok(None),
        Err(error) if error.is_version() => {
            Box::pin(lease.restart_version(path, base.id, base.version.digest)).await.map(Some)
        }
        opened => opened.map(Some),
    }
}
