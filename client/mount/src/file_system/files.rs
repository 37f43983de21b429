//! Opens, reads and releases files.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use doldam_client::{FileReader, WriteOptions};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::RwLock;

use super::attributes::{READ, WRITE};
use super::locking::Locks;
use super::staging::read_staged;
use super::writing::{Content, Save};
use super::{FileSystem, Step, failed, permissions, refused};
use crate::budget::BudgetedWriter;
use crate::engine::draft::Draft;
use crate::engine::errno::{Outcome, for_inode};
use crate::engine::inode::{Attr, Kind, Moment, Presence, Stored, Version};
use crate::engine::table::handles::{OpenMode, Opened, View};
use crate::read::Reader;

/// What all handles of a file share.
#[derive(Default)]
pub(super) struct File {
    pub(super) ino: u64,
    /// It is granted in order, so a lock is free for a call that follows its holder's `close`.
    pub(super) locks: tokio::sync::Mutex<Locks>,
    /// Reads and opens hold this shared. Changes and deletions hold it exclusively.
    pub(super) content: RwLock<Content>,
    /// The latest reader, and how often the file had been truncated when it was opened.
    pub(super) reader: Mutex<Option<(Arc<Reader>, u32)>>,
}

/// An operation's reference to a [`File`], which is freed when it has neither references nor handles.
pub(super) struct FileRef<'a> {
    file: Arc<File>,
    /// Declared last, so that it is dropped after `file`.
    _cleanup: Cleanup<'a>,
}

struct Cleanup<'a>(&'a FileSystem, u64);

impl Deref for FileRef<'_> {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        let Self(system, ino) = *self;
        let mut files = system.files.lock();
        if files.get(&ino).is_some_and(|file| Arc::strong_count(file) == 1) && !system.is_open(ino)
        {
            let _freed_after_unlocking = files.remove(&ino);
            drop(files);
        }
    }
}

impl FileSystem {
    pub(super) fn file(&self, ino: u64) -> FileRef<'_> {
        let new = || Arc::new(File { ino, ..File::default() });
        let file = Arc::clone(self.files.lock().entry(ino).or_insert_with(new));
        FileRef { file, _cleanup: Cleanup(self, ino) }
    }

    pub(super) fn file_of(&self, handle: u64) -> Outcome<FileRef<'_>> {
        let ino = self.table.lock().handle(handle)?.ino;
        Ok(self.file(ino))
    }

    pub(super) fn is_open(&self, ino: u64) -> bool {
        matches!(self.table.lock().get(ino), Ok(inode) if inode.is_open())
    }

    /// Creates and opens a file, and counts a lookup. Other clients see the file from its first commit on.
    pub async fn create(
        &self,
        parent: u64,
        name: &str,
        mode: u32,
        umask: u32,
        how: OpenMode,
    ) -> Outcome<(Attr, Opened)> {
        let opened = match self.create_new(parent, name, mode, umask).await {
            Err(Errno::BUSY | Errno::ISDIR) if how.exclusive => return Err(Errno::EXIST),
            // Another client has created it since the kernel looked.
            Err(Errno::EXIST) if !how.exclusive => {
                let ino = self.lookup(parent, name).await.map_err(for_inode)?.ino;
                self.open(ino, how).await.inspect_err(|_| self.forget(ino, 1))?
            }
            opened => opened?,
        };
        let ino = self.table.lock().handle(opened.handle)?.ino;
        // No write will follow, so the path need not stay reserved, and `close` must not change the times.
        if !how.write
            && let Err(errno) = self.flush(opened.handle).await
        {
            self.close(opened.handle).await.ok();
            self.forget(ino, 1);
            return Err(errno);
        }
        Ok((self.attr(ino)?, opened))
    }

    fn create_new<'a>(
        &'a self,
        parent: u64,
        name: &'a str,
        mode: u32,
        umask: u32,
    ) -> Step<'a, Opened> {
        Box::pin(async move {
            let permissions = permissions(mode).with_umask(umask);
            let options = WriteOptions {
                permissions: Some(permissions),
                replication: self.settings.replication,
                block_bytes: self.settings.block_bytes,
                ..WriteOptions::default()
            };
            let located = self.locate_new(parent, name).await?;
            let lease = self.take_lease(None);
            let opened = lease.create(&located.path).options(options).open().await.map_err(refused);
            let writer = opened.inspect_err(|errno| self.return_unused_lease(&lease, *errno))?;
            let now = self.now();
            let stored = Stored {
                id: writer.inode(),
                mode: permissions.bits(),
                uid: self.settings.uid,
                gid: self.attr(parent)?.gid,
                accessed_ms: now.wall_ms,
                created_ms: now.wall_ms,
                ..Stored::default()
            };
            // The lock order does not matter for a file that no other operation knows yet.
            let file = self.file(stored.id.0);
            let writer = Some(BudgetedWriter::new(writer, &self.budget));
            *file.content.write().await =
                Content { writer, lease: Some(lease), ..Content::default() };
            self.table.lock().create(parent, name, stored, now)
        })
    }

    /// Opens the current version of a file. Fails with `ESTALE` if another client has removed it from its path.
    pub async fn open(&self, ino: u64, how: OpenMode) -> Outcome<Opened> {
        let opened = self.add_handle(ino, how.read, how.write || how.truncate).await;
        if self.has_lost_race(ino, &opened).await {
            self.start_pinning();
        }
        let opened = opened?;
        let ready = match (how.truncate, opened.keep_cache) {
            (true, _) => self.resize(opened.handle, 0, true).await,
            (false, false) => Box::pin(self.drop_outdated_pages(ino)).await,
            (false, true) => Ok(()),
        };
        if let Err(errno) = ready {
            self.close(opened.handle).await.ok();
            return Err(errno);
        }
        Ok(opened)
    }

    pub(super) fn add_handle(&self, ino: u64, read: bool, write: bool) -> Step<'_, Opened> {
        Box::pin(async move {
            match self.attr(ino)?.kind {
                Kind::File => {}
                Kind::Directory => return Err(Errno::ISDIR),
                Kind::Symlink => return Err(Errno::STALE),
            }
            let file = self.file(ino);
            let content = file.content.read().await;
            let is_copy =
                self.is(ino, Presence::Deleted) && self.is_open(ino) && content.stage.is_some();
            if write {
                self.access(ino, WRITE).await?;
            }
            if is_copy || self.is(ino, Presence::New) {
                self.access(ino, if read { READ } else { 0 }).await?;
            } else if read {
                let located = self.locate(ino, None).await?;
                let reader = self.client.open_tracked(&located.path, None).await.map_err(failed)?;
                self.keep_reader(&file, reader, located.at)?;
            } else {
                self.revalidate(ino).await?;
            }
            self.table.lock().open(ino, write)
        })
    }

    fn keep_reader(&self, file: &File, reader: FileReader, at: Moment) -> Outcome<Arc<Reader>> {
        let stored = self.stored(reader.status());
        let version = stored.version;
        self.table.lock().refresh(file.ino, stored, at)?;
        let truncations = reader.truncations();
        let mut kept = file.reader.lock();
        self.table.lock().compare(file.ino, version, truncations);
        if let Some((old, before)) = &*kept
            && (old.status().inode, Version::of(old.status())) == (reader.status().inode, version)
            && truncations == *before
        {
            return Ok(Arc::clone(old));
        }
        let reader = Arc::new(Reader::new(reader, &self.budget));
        *kept = Some((Arc::clone(&reader), truncations));
        Ok(reader)
    }

    fn current_reader(&self, file: &File) -> Option<Arc<Reader>> {
        let Stored { id, version, .. } = self.table.lock().get(file.ino).ok()?.stored;
        let (reader, _) = file.reader.lock().clone()?;
        let is_compared = !self.table.lock().has_view(file.ino, View::Changed);
        let status = reader.status();
        (is_compared && (status.inode, Version::of(status)) == (id, version)).then_some(reader)
    }

    /// Returns a reader of the committed file. The caller holds its content exclusively.
    pub(super) fn reader<'a>(&'a self, file: &'a File) -> Step<'a, Arc<Reader>> {
        Box::pin(async move {
            if let Some(reader) = self.current_reader(file) {
                return Ok(reader);
            }
            let located = self.locate(file.ino, None).await?;
            let id = self.table.lock().get(file.ino)?.stored.id;
            let open = || self.client.open_tracked(&located.path, Some(id));
            let mut opened = open().await.map_err(failed);
            if matches!(opened, Err(Errno::ACCESS)) {
                let added = self.unlock_mode(file.ino, &located.path).await?;
                opened = open().await.map_err(failed);
                self.restore_mode(file.ino, &located.path, added).await?;
            }
            let reader = self.keep_reader(file, opened?, located.at)?;
            let has_draft = self.table.lock().get(file.ino)?.draft.is_some();
            if has_draft { self.current_reader(file).ok_or(Errno::STALE) } else { Ok(reader) }
        })
    }

    /// Like [`getattr`](Self::getattr), but fails if `handle` may not read on. The kernel asks this before it serves a
    /// read from its own pages.
    pub async fn getattr_for(&self, handle: u64) -> Outcome<Attr> {
        let file = self.file_of(handle)?;
        let attr = self.getattr(file.ino).await?;
        self.check_view(&file, handle).await.map(|()| attr)
    }

    async fn check_view(&self, file: &File, handle: u64) -> Outcome {
        let view = self.table.lock().handle(handle)?.view;
        if view == View::Changed {
            let _content = file.content.write().await;
            self.reader(file).await?;
        }
        self.table.lock().handle(handle)?.may_read()
    }

    /// Reads verified bytes, including uncommitted ones. The result is short only at the end of the file.
    pub async fn read(&self, handle: u64, offset: u64, length: u32) -> Outcome<Bytes> {
        let file = self.file_of(handle)?;
        self.check_readable(file.ino)?;
        self.check_view(&file, handle).await?;
        let mut content = file.content.read().await;
        let mut extent = self.table.lock().get(file.ino)?.extent();
        let mut reader = self.current_reader(&file).filter(|_| content.writer.is_none());
        let range = offset..offset.saturating_add(length.into());
        let needs_reader = |content: &Content| match self.staged(&file, content) {
            Some(stage) => !stage.patch.needs(range.clone()).is_empty(),
            None => offset < extent.end || content.writer.is_none(),
        };
        if reader.is_none() && needs_reader(&content) {
            drop(content);
            let mut exclusive = file.content.write().await;
            self.table.lock().handle(handle)?.health?;
            if exclusive.writer.is_some() {
                self.commit(&file, &mut exclusive, Save::Data).await?;
            }
            if self.staged(&file, &exclusive).is_none() || needs_reader(&exclusive) {
                reader = Some(self.reader(&file).await?);
            }
            content = exclusive.downgrade();
        }
        self.table.lock().handle(handle)?.may_read()?;
        // A concurrent lookup may have found another version than the one that is read.
        let read_version = reader.as_ref().map(|it| Version::of(it.status()));
        let stage = content.stage.as_ref();
        let stage = stage.filter(|it| read_version.is_none_or(|version| version == it.version));
        let committed = read_version.or(stage.map(|it| it.version)).map(|it| Draft::new(it.size));
        extent = self.table.lock().get(file.ino)?.draft.or(committed).unwrap_or(extent);
        let wanted = extent.size.saturating_sub(offset).min(u64::from(length)) as usize;
        if let Some(stage) = stage {
            return read_staged(stage, reader.as_deref(), offset, wanted as u64).await;
        }
        let bytes = match reader.filter(|_| offset < extent.end) {
            Some(reader) => reader.read(offset, wanted).await.map_err(failed)?,
            None => Bytes::new(),
        };
        if extent.end == extent.size || bytes.len() == wanted {
            return Ok(bytes);
        }
        let mut padded = bytes.to_vec();
        padded.resize(wanted, 0);
        Ok(padded.into())
    }

    /// Commits what was written after the last flush, such as mapped pages, and frees the handle and its locks even if
    /// that fails.
    pub async fn release(&self, handle: u64) -> Outcome {
        let file = self.file_of(handle)?;
        let unlocked = self.reduce(&file, |locks| locks.released(handle)).await;
        self.release_unlocked(&file, handle).await.and(unlocked)
    }

    async fn release_unlocked(&self, file: &File, handle: u64) -> Outcome {
        let is_writable = self.table.lock().handle(handle)?.is_writable;
        if !is_writable {
            let _content = file.content.read().await;
            if !self.is(file.ino, Presence::Hidden) {
                self.table.lock().release(handle);
                return Ok(());
            }
        }
        let mut content = file.content.write().await;
        let mut outcome = Ok(());
        if !self.is(file.ino, Presence::Hidden) {
            outcome = self.commit(file, &mut content, Save::All).await;
            self.has_lost_data.fetch_or(outcome.is_err(), Ordering::SeqCst);
        } else if self.table.lock().has_one_handle(file.ino) {
            self.remove_hidden(file.ino, &mut content).await;
        }
        self.table.lock().release(handle);
        outcome
    }

    /// Flushes and releases a handle that only one operation has used.
    pub(super) fn close(&self, handle: u64) -> Step<'_> {
        Box::pin(async move { self.flush(handle).await.and(self.release(handle).await) })
    }
}
