//! Looks up, creates, deletes and renames directory entries.

use doldam_client::{FileStatus, PinnedPath};
use doldam_proto::limits::LINK_TARGET_BYTES_MAX;
use rustix::io::Errno;
use tracing::warn;

use super::files::File;
use super::writing::{Content, Save};
use super::{FileSystem, Located, Step, lost_writes, permissions, refused};
use crate::engine::errno::{self, Outcome};
use crate::engine::inode::{Attr, Kind, Moment, Presence, ROOT};
use crate::engine::table::handles::OpenMode;

/// An open file up to this size is staged before a rename replaces it. Hiding it leaves its path empty for a moment.
const REPLACED_COPY_MAX: u64 = 64 << 20;
const RENAME_NOREPLACE: u32 = 1;

/// A name in a directory.
#[derive(Clone, Copy)]
struct Place<'a> {
    parent: u64,
    name: &'a str,
}

fn hidden_name(ino: u64) -> String {
    format!(".doldam-unlinked-{ino}")
}

impl FileSystem {
    /// Finds an entry, and counts a lookup.
    pub(super) async fn find(&self, parent: u64, name: &str) -> Outcome<Attr> {
        // The kernel never looks up a working directory again, and another directory may have taken its path.
        let in_place_until = self.table.lock().get(parent)?.in_place_until;
        if parent != ROOT && self.now().uptime >= in_place_until {
            self.revalidate(parent).await?;
        }
        let located = self.locate(parent, Some(name)).await?;
        match self.child(parent, name) {
            Some(ino) if self.is(ino, Presence::Hidden) => Err(Errno::NOENT),
            Some(ino) if self.is(ino, Presence::New) => {
                self.table.lock().count_lookup(ino)?;
                self.attr(ino)
            }
            _ => {
                let mut pinned = self.pinned(Place { parent, name })?;
                pinned.inode = None;
                let entry = self.client.stat_pinned(&pinned).await.map_err(refused);
                if matches!(entry, Err(Errno::NOENT)) {
                    self.table.lock().not_found(parent, name, located.at);
                }
                self.found(parent, name, entry?, located.at)
            }
        }
    }

    /// Drops `count` lookups of an inode.
    pub fn forget(&self, ino: u64, count: u64) {
        self.table.lock().forget(ino, count);
    }

    fn child(&self, parent: u64, name: &str) -> Option<u64> {
        self.table.lock().child(parent, name)
    }

    fn pinned(&self, place: Place<'_>) -> Outcome<PinnedPath> {
        self.table.lock().pinned(place.parent, place.name)
    }

    pub(super) fn found(
        &self,
        parent: u64,
        name: &str,
        entry: FileStatus,
        at: Moment,
    ) -> Outcome<Attr> {
        let stored = self.stored(&entry);
        let ino = self.table.lock().found(parent, name, stored, at)?;
        self.attr(ino)
    }

    /// Returns the path for a new entry.
    pub(super) async fn locate_new(&self, parent: u64, name: &str) -> Outcome<Located<'_>> {
        self.check_writable(parent)?;
        // The namenode would report a lease.
        if self.child(parent, name).is_some_and(|ino| self.is(ino, Presence::New)) {
            return Err(Errno::EXIST);
        }
        self.locate(parent, Some(name)).await
    }

    /// Creates a directory, and counts a lookup.
    pub async fn mkdir(&self, parent: u64, name: &str, mode: u32, umask: u32) -> Outcome<Attr> {
        let located = self.locate_new(parent, name).await?;
        let permissions = permissions(mode).with_umask(umask);
        let entry = self.client.create_dir(&located.path, permissions).await.map_err(refused)?;
        self.table.lock().touch(parent, self.now());
        self.found(parent, name, entry, self.now())
    }

    /// Creates a symbolic link, and counts a lookup.
    pub async fn symlink(&self, parent: u64, name: &str, target: &str) -> Outcome<Attr> {
        if target.len() > LINK_TARGET_BYTES_MAX {
            return Err(Errno::NAMETOOLONG);
        }
        let located = self.locate_new(parent, name).await?;
        let entry = self.client.symlink(target, &located.path).await.map_err(refused)?;
        self.table.lock().touch(parent, self.now());
        self.found(parent, name, entry, self.now())
    }

    /// Returns the target of a symbolic link.
    pub fn readlink(&self, ino: u64) -> Outcome<String> {
        self.table.lock().get(ino)?.stored.link_target.clone().ok_or(Errno::INVAL)
    }

    /// Creates an empty regular file, and counts a lookup.
    pub async fn mknod(&self, parent: u64, name: &str, mode: u32, umask: u32) -> Outcome<Attr> {
        let how = OpenMode { exclusive: true, ..OpenMode::default() };
        let (attr, opened) = self.create(parent, name, mode, umask, how).await?;
        self.close(opened.handle).await.inspect_err(|_| self.forget(attr.ino, 1))?;
        self.attr(attr.ino)
    }

    /// Looks up the name of an open file again before it is deleted. If another client has renamed that file, its
    /// stream must continue, because the file cannot be reopened at its old path.
    async fn confirm_open_file(&self, place: Place<'_>) -> Outcome {
        if self.child(place.parent, place.name).is_some_and(|ino| self.is_open(ino)) {
            match Box::pin(self.find(place.parent, place.name)).await {
                Ok(attr) => self.forget(attr.ino, 1),
                Err(Errno::NOENT) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(())
    }

    /// Deletes a file or link permanently. An open file is hidden until its last handle is released.
    pub async fn unlink(&self, parent: u64, name: &str) -> Outcome {
        self.check_writable(parent)?;
        let place = Place { parent, name };
        self.confirm_open_file(place).await?;
        let Some(ino) = self.child(parent, name) else { return self.remove(place, false).await };
        let file = self.file(ino);
        let mut content = file.content.write().await;
        if let Err(cause) = self.publish(&file, &mut content).await {
            // The new file was discarded, unless only the response was lost. Then it may have moved with its directory.
            let was_rejected = matches!(cause, Errno::NOENT | Errno::STALE);
            return match self.remove(place, false).await {
                Err(Errno::NOENT) => Ok(()),
                Err(Errno::STALE) if was_rejected => Ok(()),
                removed => removed,
            };
        }
        if self.is_open(ino) {
            let renames = self.renames.write().await;
            match self.hide(place, ino).await {
                Err(Errno::STALE) => drop(renames),
                moved => return moved,
            }
            // Another client has moved or replaced the directory, or else the open file.
            if parent != ROOT {
                self.revalidate(parent).await?;
            }
            self.table.lock().not_found(parent, name, self.now());
        }
        self.remove(place, false).await
    }

    /// Deletes an empty directory.
    pub async fn rmdir(&self, parent: u64, name: &str) -> Outcome {
        self.check_writable(parent)?;
        self.move_hidden_out(Place { parent, name }).await?;
        self.remove(Place { parent, name }, true).await
    }

    fn remove<'a>(&'a self, place: Place<'a>, is_directory: bool) -> Step<'a> {
        Box::pin(async move {
            let _renames = self.renames.read().await;
            let pinned = self.pinned(place)?;
            let known = self.child(place.parent, place.name);
            if is_directory {
                self.client.remove_dir(&pinned).await.map_err(refused)?;
            } else {
                self.client.remove_file(&pinned).await.map_err(refused)?;
            }
            let mut table = self.table.lock();
            table.touch(place.parent, self.now());
            if let Some(ino) = known {
                table.moved(ino, None, Presence::Deleted, self.now());
            }
            Ok(())
        })
    }

    /// Deletes a hidden file. If that fails, it is listed again, so that a user can delete it.
    pub(super) async fn remove_hidden(&self, ino: u64, content: &mut Content) {
        let lease = content.lease.take();
        self.discard(ino, content, Errno::STALE).await;
        let _renames = self.renames.read().await;
        let place = self.table.lock().get(ino).ok().and_then(|inode| inode.place.clone());
        let Some((parent, name)) = place else { return };
        let removed = match self.pinned(Place { parent, name: &name }) {
            Ok(mut pinned) => {
                // Then `ENOENT` means that the file is gone, and `ESTALE` that its directory has moved.
                pinned.inode = None;
                Box::pin(self.client.remove_file(&pinned)).await.map_err(refused)
            }
            Err(errno) => Err(errno),
        };
        if removed.is_ok() {
            self.idle_leases.lock().extend(lease);
        } else if removed == Err(Errno::STALE) {
            warn!(
                name,
                "the directory of a file that was unlinked while open is gone: if it moved, delete the file"
            );
        } else if removed != Err(Errno::NOENT) {
            let path = self.describe(ino);
            warn!(%path, "cannot delete a file that was unlinked while open: delete it manually");
        }
        self.table.lock().moved(ino, None, Presence::Deleted, self.now());
    }

    /// Moves the hidden files of the directory at `place` to its parent, so that they do not prevent its deletion.
    async fn move_hidden_out(&self, place: Place<'_>) -> Outcome {
        let Some(directory) = self.child(place.parent, place.name) else { return Ok(()) };
        let hidden = || self.table.lock().open_children(directory, Presence::Hidden);
        if hidden().is_empty() {
            return Ok(());
        }
        let _renames = self.renames.write().await;
        for name in hidden().into_keys() {
            let from = Place { parent: directory, name: &name };
            match self
                .relink(from, Place { parent: place.parent, ..from }, false, Presence::Hidden)
                .await
            {
                // Another client has removed it.
                Err(Errno::NOENT | Errno::STALE) => {}
                moved => moved?,
            }
        }
        Ok(())
    }

    /// Commits the entry's uncommitted writes, and renames it. The only supported flag is `RENAME_NOREPLACE`.
    pub async fn rename(
        &self,
        parent: u64,
        name: &str,
        new_parent: u64,
        new_name: &str,
        flags: u32,
    ) -> Outcome {
        if !matches!(flags, 0 | RENAME_NOREPLACE) {
            return Err(Errno::INVAL);
        }
        self.check_writable(parent)?;
        self.check_writable(new_parent)?;
        let from = Place { parent, name };
        let to = Place { parent: new_parent, name: new_name };
        let replace = flags == 0;
        let source = self.child(parent, name);
        if let Some(ino) = source {
            let file = self.file(ino);
            let mut content = file.content.write().await;
            self.commit(&file, &mut content, Save::All).await.map_err(lost_writes)?;
        }
        self.confirm_open_file(to).await?;
        let Some(target) = self.child(new_parent, new_name).filter(|it| Some(*it) != source) else {
            let _renames = self.renames.write().await;
            return self.relink(from, to, replace, Presence::Listed).await;
        };
        self.move_hidden_out(to).await?;
        let file = self.file(target);
        let mut content = file.content.write().await;
        self.publish(&file, &mut content).await.map_err(lost_writes)?;
        let is_directory =
            source.is_some_and(|ino| self.attr(ino).is_ok_and(|it| it.kind == Kind::Directory));
        let must_hide = replace
            && !is_directory
            && self.is_open(target)
            && !self.keep_copy(&file, &mut content).await;
        let _renames = self.renames.write().await;
        if must_hide {
            self.hide_and_relink(from, to, target).await
        } else {
            self.relink(from, to, replace, Presence::Listed).await
        }
    }

    /// Returns whether an open file could be staged, so that it needs nothing from the cluster any more.
    async fn keep_copy(&self, file: &File, content: &mut Content) -> bool {
        let limit = REPLACED_COPY_MAX.min(self.settings.staging_limit);
        self.attr(file.ino).is_ok_and(|attr| attr.size <= limit)
            && self.commit(file, content, Save::Data).await.is_ok()
            && self.stage_all(file, content).await.is_ok()
    }

    /// Gives the open file `ino` its hidden name. The caller holds `renames` exclusively.
    async fn hide(&self, place: Place<'_>, ino: u64) -> Outcome {
        // A lookup may have found another client's file there, which no release would delete.
        if self.child(place.parent, place.name) != Some(ino) {
            return Err(Errno::STALE);
        }
        self.relink(place, Place { name: &hidden_name(ino), ..place }, false, Presence::Hidden)
            .await
    }

    async fn hide_and_relink(&self, from: Place<'_>, to: Place<'_>, target: u64) -> Outcome {
        let name = hidden_name(target);
        let hidden = Place { parent: to.parent, name: &name };
        match self.hide(to, target).await {
            Err(Errno::STALE) => return self.relink(from, to, true, Presence::Listed).await,
            moved => moved?,
        }
        let renamed = self.relink(from, to, true, Presence::Listed).await;
        if renamed.is_err() && self.relink(hidden, to, false, Presence::Listed).await.is_err() {
            // It was never replaced, so its release must not delete it.
            self.table.lock().moved(
                target,
                Some((to.parent, name.clone())),
                Presence::Listed,
                self.now(),
            );
            let path = self.describe(target);
            warn!(%path, original = to.name, "a failed rename left its target under another name");
        }
        renamed
    }

    /// Renames an entry in the cluster and in the table. The caller holds `renames` exclusively.
    fn relink<'a>(
        &'a self,
        from: Place<'a>,
        to: Place<'a>,
        replace: bool,
        presence: Presence,
    ) -> Step<'a> {
        Box::pin(async move {
            let source = self.table.lock().path(from.parent, Some(from.name))?;
            let target = self.table.lock().path(to.parent, Some(to.name))?;
            if target != source && target.starts_with(&source) {
                return Err(Errno::INVAL);
            }
            let source = self.pinned(from)?;
            let mut target = self.pinned(to)?;
            let mut deletes_known = true;
            while let Err(error) = self.client.rename_pinned(&source, &target, replace).await {
                if errno::of(&error) != Errno::STALE || target.inode.take().is_none() {
                    return Err(refused(error));
                }
                // Another client has moved or replaced the open target.
                deletes_known = false;
            }
            let mut table = self.table.lock();
            let now = self.now();
            table.touch(from.parent, now);
            table.touch(to.parent, now);
            let moved = table.child(from.parent, from.name);
            let replaced =
                table.child(to.parent, to.name).filter(|it| deletes_known && Some(*it) != moved);
            if let Some(ino) = moved {
                table.moved(ino, Some((to.parent, to.name.to_owned())), presence, now);
            }
            if let Some(ino) = replaced {
                table.moved(ino, None, Presence::Deleted, now);
            }
            Ok(())
        })
    }
}
