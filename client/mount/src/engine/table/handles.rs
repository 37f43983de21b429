//! File handles, and the life of a draft from its first write to its commit or loss.

use std::collections::BTreeSet;

use rustix::io::Errno;

use super::Table;
use crate::engine::draft::Draft;
use crate::engine::errno::Outcome;
use crate::engine::inode::{Moment, Presence, Stored, Version};

/// The flags of `open`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::struct_excessive_bools, reason = "a set")]
pub struct OpenMode {
    /// `O_RDONLY` or `O_RDWR`.
    pub read: bool,
    /// `O_WRONLY` or `O_RDWR`.
    pub write: bool,
    /// `O_TRUNC`.
    pub truncate: bool,
    /// `O_EXCL`.
    pub exclusive: bool,
}

/// The result of `open`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Opened {
    /// Names the open file until it is released.
    pub handle: u64,
    /// Whether the kernel's pages of the file are still valid.
    pub keep_cache: bool,
}

/// Whether the file still has the bytes that a handle has read, apart from this mount's own writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum View {
    /// It has.
    Current,
    /// Another client has changed the file, perhaps only by appending.
    Changed,
    /// More reads would mix two versions.
    Rewritten,
}

/// An open file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handle {
    pub(crate) ino: u64,
    pub(crate) is_writable: bool,
    /// Whether another client has changed the file since it was opened.
    pub(super) is_outdated: bool,
    /// The first failure, which every later operation repeats.
    pub(crate) health: Outcome,
    pub(crate) view: View,
    /// The thread that opened it, or 0 if that is unknown.
    opener: u32,
}

impl Handle {
    pub(super) fn outdate(&mut self) {
        self.is_outdated = true;
        if self.view == View::Current {
            self.view = View::Changed;
        }
    }

    pub(crate) fn may_read(self) -> Outcome {
        self.health?;
        if self.view == View::Rewritten { Err(Errno::STALE) } else { Ok(()) }
    }
}

impl Table {
    pub(crate) fn handle_count(&self) -> u64 {
        self.handles.len() as u64
    }

    pub(crate) fn handle(&self, handle: u64) -> Outcome<Handle> {
        self.handles.get(&handle).copied().ok_or(Errno::BADF)
    }

    /// Adds and opens a file whose path this mount has just reserved. Counts a lookup.
    pub(crate) fn create(
        &mut self,
        parent: u64,
        name: &str,
        stored: Stored,
        at: Moment,
    ) -> Outcome<Opened> {
        if let Some(outdated) = self.child(parent, name) {
            self.set_place(outdated, None);
        }
        let ino = self.found(parent, name, stored, at)?;
        self.touch(parent, at);
        self.get_mut(ino)?.presence = Presence::New;
        self.edit(ino, Draft::new(0), at)?;
        self.open(ino, true)
    }

    pub(crate) fn open(&mut self, ino: u64, is_writable: bool) -> Outcome<Opened> {
        let handle = self.next_number();
        let inode = self.get_mut(ino)?;
        inode.handles.push(handle);
        let keep_cache = inode.outdated_pages().is_none();
        self.handles.insert(
            handle,
            Handle {
                ino,
                is_writable,
                is_outdated: false,
                health: Ok(()),
                view: View::Current,
                opener: 0,
            },
        );
        Ok(Opened { handle, keep_cache })
    }

    /// Returns whether `ino` has exactly one handle.
    pub(crate) fn has_one_handle(&self, ino: u64) -> bool {
        self.get(ino).is_ok_and(|inode| inode.handles.len() == 1)
    }

    pub(crate) fn release(&mut self, handle: u64) {
        if let Some(Handle { ino, .. }) = self.handles.remove(&handle)
            && let Some(inode) = self.inodes.get_mut(&ino)
        {
            inode.handles.retain(|it| *it != handle);
            if !inode.is_open() {
                // Only a deleted file can still have one.
                inode.draft = None;
            }
            self.forget(ino, 0);
        }
    }

    /// Makes a handle fail from now on.
    pub(crate) fn fail(&mut self, handle: u64, errno: Errno) {
        if let Some(handle) = self.handles.get_mut(&handle) {
            handle.health = handle.health.and(Err(errno));
        }
    }

    pub(crate) fn has_view(&self, ino: u64, view: View) -> bool {
        let has_it = |handle: &u64| self.handles.get(handle).is_some_and(|it| it.view == view);
        self.get(ino).is_ok_and(|inode| inode.handles.iter().any(has_it))
    }

    /// Returns whether a writable handle of `ino` predates another client's change.
    pub(crate) fn has_outdated_writer(&self, ino: u64) -> bool {
        let is_one = |handle: &u64| {
            self.handles.get(handle).is_some_and(|it| it.is_writable && it.is_outdated)
        };
        self.get(ino).is_ok_and(|inode| inode.handles.iter().any(is_one))
    }

    /// Tells other clients' appends from their rewrites, by the truncation count that the file has at `version`.
    pub(crate) fn compare(&mut self, ino: u64, version: Version, truncations: u32) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        let is_latest = inode.stored.version == version;
        for handle in &inode.handles {
            if let Some(handle) = self.handles.get_mut(handle)
                && handle.view == View::Changed
            {
                if truncations != inode.truncations {
                    handle.view = View::Rewritten;
                } else if is_latest {
                    handle.view = View::Current;
                }
            }
        }
        if is_latest {
            inode.truncations = truncations;
        }
    }

    /// Returns the file's extent, if `handle` may change it.
    pub(crate) fn may_edit(&self, handle: u64) -> Outcome<Draft> {
        let handle = self.handle(handle)?;
        handle.health?;
        if !handle.is_writable {
            return Err(Errno::BADF);
        }
        if handle.is_outdated {
            return Err(Errno::STALE);
        }
        Ok(self.get(handle.ino)?.extent())
    }

    /// Starts a change, which fixes the version that its commit expects.
    pub(crate) fn begin_edit(&mut self, handle: u64) -> Outcome<Draft> {
        let draft = self.may_edit(handle)?;
        let ino = self.handle(handle)?.ino;
        self.get_mut(ino)?.draft = Some(draft);
        Ok(draft)
    }

    pub(crate) fn edit(&mut self, ino: u64, draft: Draft, at: Moment) -> Outcome {
        let inode = self.get_mut(ino)?;
        inode.draft = Some(draft);
        inode.stored.modified_ms = at.wall_ms;
        inode.touch(at);
        Ok(())
    }

    /// Makes the next `open` drop the kernel's pages.
    pub(crate) fn outdate_cache(&mut self, ino: u64) {
        self.inodes.entry(ino).and_modify(|inode| inode.outdations += 1);
    }

    /// Records that the kernel has dropped the pages that were outdated at `mark`.
    pub(crate) fn note_dropped_pages(&mut self, ino: u64, mark: u64) {
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.dropped_outdations = inode.dropped_outdations.max(mark);
        }
    }

    pub(crate) fn note_opener(&mut self, handle: u64, thread: u32) {
        self.handles.entry(handle).and_modify(|handle| handle.opener = thread);
    }

    /// Returns the handles of `ino` that predate another client's change, and the threads that opened them.
    pub(crate) fn outdated_handles(&self, ino: u64) -> Vec<(u64, u32)> {
        let all = self.inodes.get(&ino).into_iter().flat_map(|inode| &inode.handles);
        let outdated = |handle: &u64| {
            let it = self.handles.get(handle)?;
            (it.is_outdated || it.view != View::Current).then_some((*handle, it.opener))
        };
        all.filter_map(outdated).collect()
    }

    /// Lets `handle` go on with `version`, if that is still the latest one.
    pub(crate) fn make_current(&mut self, handle: u64, version: Version) {
        if let Some(handle) = self.handles.get_mut(&handle)
            && self.inodes.get(&handle.ino).is_some_and(|inode| inode.stored.version == version)
        {
            (handle.is_outdated, handle.view) = (false, View::Current);
        }
    }

    /// Makes all handles of `ino` fail to read and write, because nobody knows its latest version.
    pub(crate) fn note_lost_track(&mut self, ino: u64) {
        self.outdate_cache(ino);
        for handle in self.handles.values_mut().filter(|it| it.ino == ino) {
            (handle.is_outdated, handle.view) = (true, View::Rewritten);
        }
    }

    /// Forgets a draft that holds nothing that a program has written.
    pub(crate) fn drop_draft(&mut self, ino: u64) {
        self.inodes.entry(ino).and_modify(|inode| inode.draft = None);
    }

    pub(crate) fn is_written(&self, ino: u64) -> bool {
        let is_writable = |handle| self.handles.get(handle).is_some_and(|it| it.is_writable);
        self.get(ino).is_ok_and(|inode| inode.handles.iter().any(is_writable))
    }

    /// Returns the inodes that are open for writing.
    pub(crate) fn written_inodes(&self) -> BTreeSet<u64> {
        self.handles.values().filter(|it| it.is_writable).map(|it| it.ino).collect()
    }

    /// Records the result of a commit.
    pub(crate) fn committed(&mut self, ino: u64, stored: Stored, at: Moment) -> Outcome {
        let inode = self.get_mut(ino)?;
        inode.truncations = inode.truncations.saturating_add(u32::from(inode.is_being_rewritten()));
        inode.draft = inode.extent().committed(stored.version.size);
        inode.stored.clone_from(&stored);
        inode.touch(at);
        self.note_visible(ino, at);
        self.refresh(ino, stored, at)
    }

    /// Records that other clients can see `ino`.
    pub(crate) fn note_visible(&mut self, ino: u64, at: Moment) {
        if let Some(inode) = self.inodes.get_mut(&ino).filter(|it| it.presence == Presence::New) {
            inode.presence = Presence::Listed;
            inode.touch(at);
            if let Some(parent) = self.parent(ino) {
                self.touch(parent, at);
            }
        }
    }

    /// Drops the draft. All writable handles fail, because the kernel writes mapped pages through any of them.
    pub(crate) fn discard(&mut self, ino: u64, errno: Errno, at: Moment) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        let is_reverted = inode.is_being_rewritten();
        inode.draft = None;
        inode.touch(at);
        if inode.presence == Presence::New {
            self.moved(ino, None, Presence::Listed, at);
        }
        for handle in self.handles.values_mut().filter(|it| it.ino == ino) {
            if handle.is_writable {
                handle.health = handle.health.and(Err(errno));
            }
            if is_reverted {
                handle.view = View::Rewritten;
            }
        }
    }
}
