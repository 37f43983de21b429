//! Changes the content of files.
//!
//! The data of a draft is either in an open writer or in a stage. Every commit closes a writer that expected the inode
//! and the digest on which the draft is based. If any step fails, the whole draft is discarded.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use doldam_client::{Client, FsPath};
use rustix::io::Errno;
use tracing::warn;

use super::files::File;
use super::{FileSystem, Step, failed};
use crate::budget::BudgetedWriter;
use crate::engine::draft::{Draft, Route};
use crate::engine::errno::Outcome;
use crate::engine::inode::{Presence, Version};
use crate::stage::{self, Stage};

/// The number of bytes that are copied at a time.
const PIECE: u64 = 1 << 20;
/// A larger hole is compared with the free space first, because its zeros will be stored.
const UNCHECKED_HOLE_MAX: u64 = 1 << 30;
const FALLOC_FL_KEEP_SIZE: u32 = 1;

/// Where the data of a draft is. It never has both a writer and a stage.
#[derive(Default)]
pub(super) struct Content {
    pub(super) writer: Option<BudgetedWriter>,
    /// The client that opened the writer.
    pub(super) lease: Option<Client>,
    /// It outlives a commit, so that the next random write needs no download.
    pub(super) stage: Option<Stage>,
}

impl Content {
    async fn abandon(&mut self) {
        self.lease = None;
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
        let written = self.try_write(handle, offset, data, append).await;
        if let Err(errno) = written {
            let before = self.table.lock().handle(handle)?;
            self.table.lock().fail(handle, errno);
            // No program may be left to receive the error of a mapped page.
            if before.health.is_ok() {
                let path = self.describe(before.ino);
                warn!(%path, error = %errno, "a write was refused");
            }
        }
        written
    }

    /// Fails `handle` if a mapped page may contain a change to an outdated version. The kernel writes the pages of all
    /// mappings through any one handle.
    pub fn check_mapped_write(&self, handle: u64) -> Outcome {
        let before = self.table.lock().handle(handle)?;
        if before.health.is_err() || !self.table.lock().has_outdated_writer(before.ino) {
            return before.health;
        }
        self.table.lock().fail(handle, Errno::STALE);
        let path = self.describe(before.ino);
        warn!(%path, "refused a write through mmap: close the descriptors that predate another client's change");
        Err(Errno::STALE)
    }

    async fn try_write(&self, handle: u64, offset: u64, data: &[u8], append: bool) -> Outcome {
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
        self.admit(extent, start).await?;
        let is_staged = self.is_staged(&file, &content);
        let limit = self.settings.staging_limit;
        let Some(route) = extent.route(start, end, is_staged, limit) else {
            let path = self.describe(file.ino);
            warn!(%path, limit, "refused a random write to a file larger than --staging-limit");
            return Err(Errno::OPNOTSUPP);
        };
        if is_staged != (route == Route::Stage) {
            self.commit(&file, &mut content, Save::Data).await?;
            content.stage = None;
        }
        let draft = self.begin_edit(handle, &file, &mut content)?;
        let written = match route {
            Route::Stream => self.stream(file.ino, &mut content, start, data).await,
            Route::Stage => match self.stage(&file, &mut content).await {
                Ok(stage) => stage.write(start, Bytes::copy_from_slice(data)).await,
                Err(errno) => Err(errno),
            },
        };
        self.discard_on_failure(file.ino, &mut content, written).await?;
        self.table.lock().edit(file.ino, draft.written(start, end), self.now())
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
            self.admit(extent, size).await?;
            if size < extent.end && content.writer.is_some() {
                self.commit(&file, &mut content, Save::Data).await?;
            }
            let draft = self.begin_edit(handle, &file, &mut content)?;
            if size < draft.end {
                let truncated = if let Some(stage) = &content.stage {
                    stage.truncate(size).await
                } else {
                    self.stream(file.ino, &mut content, size, &[]).await
                };
                self.discard_on_failure(file.ino, &mut content, truncated).await?;
            }
            self.table.lock().edit(file.ino, draft.resized(size), self.now())?;
            if (1..draft.end).contains(&size) && content.writer.is_some() {
                // A new snapshot fails a truncation inside a block, and streamed bytes could not be sent again.
                self.commit(&file, &mut content, Save::Data).await?;
            }
            Ok(())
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
    async fn admit(&self, extent: Draft, offset: u64) -> Outcome {
        let hole = offset.saturating_sub(extent.end);
        if offset > extent.size
            && hole > UNCHECKED_HOLE_MAX
            && hole > Box::pin(self.statfs()).await?.free_bytes
        {
            return Err(Errno::FBIG);
        }
        self.check_running()
    }

    fn begin_edit(&self, handle: u64, file: &File, content: &mut Content) -> Outcome<Draft> {
        let draft = self.table.lock().begin_edit(handle)?;
        if !self.is_staged(file, content) {
            content.stage = None;
        }
        Ok(draft)
    }

    /// Returns whether there is a stage that no other client's change has outdated.
    pub(super) fn is_staged(&self, file: &File, content: &Content) -> bool {
        content.stage.as_ref().is_some_and(|stage| {
            self.table.lock().get(file.ino).is_ok_and(|inode| inode.stored.version == stage.version)
        })
    }

    /// Returns the stage, and downloads the committed file if there is none.
    pub(super) fn stage<'a>(
        &'a self,
        file: &'a File,
        content: &'a mut Content,
    ) -> Step<'a, &'a Stage> {
        Box::pin(async move {
            if !self.is_staged(file, content) {
                self.commit(file, content, Save::Data).await?;
                let reader = self.reader(file).await?;
                let version = Version::of(reader.status());
                let stage =
                    Stage::new(&self.settings.staging_dir, version).await.map_err(stage::failed)?;
                for offset in (0..version.size).step_by(PIECE as usize) {
                    let bytes = reader.read(offset, PIECE as usize).await.map_err(failed)?;
                    stage.write(offset, bytes).await?;
                }
                content.stage = Some(stage);
            }
            content.stage.as_ref().ok_or(Errno::IO)
        })
    }

    /// Sends `data` for `offset`, after zeros for any gap. A new writer replaces everything from that offset on.
    async fn stream(&self, ino: u64, content: &mut Content, offset: u64, data: &[u8]) -> Outcome {
        let writer = match content.writer.take() {
            Some(writer) => writer,
            None => self.open_writer(ino, content, offset).await?,
        };
        let writer = content.writer.insert(writer);
        assert!(writer.length() <= offset, "a writer only moves forward");
        while writer.length() < offset {
            let zeros = vec![0; (offset - writer.length()).min(PIECE) as usize];
            writer.write(&zeros).await.map_err(failed)?;
        }
        if data.is_empty() { Ok(()) } else { writer.write(data).await.map_err(failed) }
    }

    /// Opens a writer that keeps at most `kept` bytes of the version that the draft is based on.
    fn open_writer<'a>(
        &'a self,
        ino: u64,
        content: &'a mut Content,
        kept: u64,
    ) -> Step<'a, BudgetedWriter> {
        Box::pin(async move {
            // Opening reads from datanodes. A rename that waited for that would stall every other call by path.
            let path = self.locate(ino, None).await?.path;
            let mut opened = self.open_writer_at(ino, &path, content, kept).await;
            let Err(errno) = opened else { return opened };
            let located = self.locate(ino, None).await?;
            // Two renames may have restored the path.
            if located.path != path || errno == Errno::STALE {
                opened = self.open_writer_at(ino, &located.path, content, kept).await;
            }
            if matches!(opened, Err(Errno::ACCESS)) {
                let added = self.unlock_mode(ino, &located.path).await?;
                opened = self.open_writer_at(ino, &located.path, content, kept).await;
                self.restore_mode(ino, &located.path, added).await?;
            }
            opened
        })
    }

    /// Fails unless `ino` is at `path`.
    fn open_writer_at<'a>(
        &'a self,
        ino: u64,
        path: &'a FsPath,
        content: &'a mut Content,
        kept: u64,
    ) -> Step<'a, BudgetedWriter> {
        Box::pin(async move {
            let base = self.table.lock().get(ino)?.stored.clone();
            // Only a file that another client is writing can lack a digest.
            let digest = base.version.digest.ok_or(Errno::BUSY)?;
            let lease = self.take_lease();
            let mut append = lease
                .append(path)
                .expected_inode(base.id)
                .expected_digest(digest)
                .low_memory(true)
                .durable(true);
            if kept < base.version.size {
                append = append.truncate_to(kept);
            }
            let opened = append.open().await.map_err(failed);
            let writer = opened.inspect_err(|errno| self.return_unused_lease(&lease, *errno))?;
            content.lease = Some(lease);
            Ok(BudgetedWriter::new(writer, &self.budget))
        })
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
            let has_data = content.writer.is_some() || content.stage.is_some();
            if self.is(file.ino, Presence::Deleted) || (save == Save::Data && !has_data) {
                return Ok(());
            }
            let draft = if save == Save::All { draft } else { draft.resized(draft.end) };
            let mut stage = content.stage.take();
            let mut uploaded = self.upload(file, content, stage.as_mut(), draft).await;
            if uploaded == Err(Errno::STALE) && (stage.is_some() || draft.unchanged == draft.end) {
                content.abandon().await;
                // A new snapshot also fails a rewrite. A real conflict fails again, before any data is sent.
                uploaded = self.upload(file, content, stage.as_mut(), draft).await.or(uploaded);
            }
            content.stage = stage;
            self.discard_on_failure(file.ino, content, uploaded).await
        })
    }

    async fn upload(
        &self,
        file: &File,
        content: &mut Content,
        stage: Option<&mut Stage>,
        draft: Draft,
    ) -> Outcome {
        if content.writer.is_none() {
            assert!(
                stage.is_some() || draft.unchanged == draft.end,
                "the data of {draft:?} exists"
            );
            self.stream(file.ino, content, draft.unchanged, &[]).await?;
        }
        if let Some(stage) = &stage {
            for offset in (draft.unchanged..draft.end).step_by(PIECE as usize) {
                let bytes = stage.read(offset, (draft.end - offset).min(PIECE) as usize).await?;
                self.stream(file.ino, content, offset, &bytes).await?;
            }
        }
        self.stream(file.ino, content, draft.size, &[]).await?;
        *file.reader.lock() = None;
        let writer = content.writer.take().ok_or(Errno::IO)?;
        let report = writer.close().await.map_err(failed)?;
        if report.under_replicated_blocks > 0 {
            self.warn_of_shortfall(file.ino);
        }
        let status = report.status;
        self.idle_leases.lock().extend(content.lease.take());
        if status.length != draft.size {
            return Err(Errno::IO);
        }
        if let Some(stage) = stage {
            stage.version = Version::of(&status);
        }
        self.table.lock().committed(file.ino, self.stored(&status), self.now())
    }

    /// Logs at most one line per minute, because an outage affects every commit.
    fn warn_of_shortfall(&self, ino: u64) {
        let minute = self.now().wall_ms / 60_000;
        if self.shortfall_minute.swap(minute, Ordering::Relaxed) != minute {
            let path = self.describe(ino);
            warn!(%path, "files are stored with fewer replicas than requested; --min-replication makes that fail");
        }
    }

    async fn discard_on_failure(
        &self,
        ino: u64,
        content: &mut Content,
        outcome: Outcome,
    ) -> Outcome {
        if let Err(errno) = outcome {
            let path = self.describe(ino);
            warn!(%path, error = %errno, "a write failed, so the file's uncommitted changes were discarded");
            self.discard(ino, content, errno).await;
        }
        outcome
    }

    pub(super) async fn discard(&self, ino: u64, content: &mut Content, errno: Errno) {
        content.stage = None;
        content.abandon().await;
        self.table.lock().discard(ino, errno, self.now());
    }
}
