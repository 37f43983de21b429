//! Attributes, extended attributes, permissions and free space.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_client::{EntryChange, FsPath, XattrMode};
use rustix::io::Errno;
use tracing::warn;

use super::writing::Save;
use super::{FileSystem, Located, Step, failed, lost_writes, permissions, refused};
use crate::engine::errno::Outcome;
use crate::engine::inode::{Attr, Kind, Presence, ROOT};

pub(super) const READ: u32 = 4;
pub(super) const WRITE: u32 = 2;
const EXECUTE: u32 = 1;
const XATTR_CREATE: u32 = 1;
const XATTR_REPLACE: u32 = 2;

/// A time to set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Time {
    /// This machine's current time.
    Now,
    /// Milliseconds since the Unix epoch.
    At(u64),
}

/// The attributes to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SetAttr {
    /// The mode. Its type, setuid and setgid bits are ignored.
    pub mode: Option<u32>,
    /// The owner's local id.
    pub uid: Option<u32>,
    /// The group's local id.
    pub gid: Option<u32>,
    /// The length in bytes.
    pub size: Option<u64>,
    /// The access time.
    pub accessed: Option<Time>,
    /// The modification time.
    pub modified: Option<Time>,
    /// The handle of `ftruncate`. Without one, a new size is committed immediately.
    pub handle: Option<u64>,
}

/// The size of the cluster, in bytes of files with the mount's replication factor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The capacity.
    pub total_bytes: u64,
    /// The free space.
    pub free_bytes: u64,
    /// The number of files and directories.
    pub files: u64,
}

fn check_xattr_name(name: &str) -> Outcome {
    if name.starts_with("user.") { Ok(()) } else { Err(Errno::OPNOTSUPP) }
}

impl FileSystem {
    /// Returns attributes that include all of this mount's changes, and other clients' after [`TTL`](crate::TTL).
    pub async fn getattr(&self, ino: u64) -> Outcome<Attr> {
        let is_fresh = self.table.lock().get(ino)?.is_fresh(self.now());
        if !is_fresh {
            match self.revalidate(ino).await {
                stale @ Err(_) if self.has_lost_race(ino, &stale).await => {}
                Err(errno @ (Errno::STALE | Errno::ACCESS)) => {
                    self.table.lock().missed(ino, self.now()).map_err(|_| errno)?;
                }
                revalidated => revalidated?,
            }
        }
        self.attr(ino)
    }

    /// Fetches the attributes, and fails unless the inode is still at its path.
    pub(super) fn revalidate(&self, ino: u64) -> Step<'_> {
        Box::pin(async move {
            let located = self.locate(ino, None).await?;
            let entry = self.client.stat(&located.path).await.map_err(failed)?;
            self.table.lock().refresh(ino, self.stored(&entry), located.at)
        })
    }

    /// Changes the size, and then all other attributes atomically.
    pub async fn setattr(&self, ino: u64, change: SetAttr) -> Outcome<Attr> {
        let changed = Box::pin(self.change_all(ino, change)).await;
        // Only a program that has the file open would miss a change.
        let is_seen = change.size.is_some() && change.handle.is_some();
        if !is_seen && self.has_lost_race(ino, &changed).await { self.attr(ino) } else { changed }
    }

    async fn change_all(&self, ino: u64, change: SetAttr) -> Outcome<Attr> {
        self.check_writable(ino)?;
        match (change.size, change.handle) {
            (None, _) => {}
            (Some(size), Some(handle)) => self.resize(handle, size, true).await?,
            (Some(size), None) => self.truncate(ino, size).await?,
        }
        let current = self.attr(ino)?;
        let now_ms = self.now().wall_ms;
        let in_ms = |time| match time {
            Time::Now => now_ms,
            Time::At(ms) => ms,
        };
        let mut wanted = EntryChange::default();
        wanted.permissions = change.mode.map(permissions);
        wanted.owner = change.uid.filter(|id| *id != current.uid).map(|id| self.users.name(id));
        wanted.group = change.gid.filter(|id| *id != current.gid).map(|id| self.groups.name(id));
        wanted.accessed_ms = change.accessed.map(in_ms);
        // The commit of a new size sets the time anyway.
        wanted.modified_ms =
            change.modified.filter(|it| *it != Time::Now || change.size.is_none()).map(in_ms);
        if wanted != EntryChange::default() {
            let file = self.file(ino);
            let mut content = file.content.write().await;
            if self.defer(ino, &mut content, &wanted)? {
                return self.attr(ino);
            }
            if wanted.modified_ms.is_some() {
                // A later commit would overwrite the time.
                self.commit(&file, &mut content, Save::All).await.map_err(lost_writes)?;
            }
            self.publish(&file, &mut content).await.map_err(lost_writes)?;
            match self.change_in_place(ino, wanted.clone()).await {
                // Another client's edit may have given an S3 version a new inode.
                Err(Errno::STALE) => {
                    self.revalidate(ino).await?;
                    self.change_in_place(ino, wanted).await?;
                }
                changed => changed?,
            }
        }
        self.attr(ino)
    }

    async fn truncate(&self, ino: u64, size: u64) -> Outcome {
        let opened = self.add_handle(ino, false, true).await?;
        let has_draft = self.table.lock().get(ino).is_ok_and(|inode| inode.draft.is_some());
        let resized = self.resize(opened.handle, size, true).await;
        let closed = resized.and(self.close(opened.handle).await);
        if has_draft { closed.map_err(lost_writes) } else { closed }
    }

    pub(super) async fn change_in_place(&self, ino: u64, change: EntryChange) -> Outcome {
        let located = self.locate(ino, None).await?;
        self.change(ino, &located.path, change).await
    }

    fn change<'a>(&'a self, ino: u64, path: &'a FsPath, mut change: EntryChange) -> Step<'a> {
        Box::pin(async move {
            let id = self.table.lock().get(ino)?.stored.id;
            change.expected_inode = (ino != ROOT).then_some(id);
            let entry = self.client.change_entry(path, change).await.map_err(failed)?;
            let mut table = self.table.lock();
            let now = self.now();
            table.touch(ino, now);
            table.refresh(ino, self.stored(&entry), now)
        })
    }

    /// Lets the owner read and write an open file, and returns the added bits. A handle keeps its rights whatever
    /// the mode becomes, but the namenode checks the mode whenever a reader or writer is reopened.
    pub(super) async fn unlock_mode(&self, ino: u64, path: &FsPath) -> Outcome<u32> {
        let mode = self.client.stat(path).await.map_err(failed)?.permissions.bits();
        if mode & 0o600 == 0o600 {
            return Err(Errno::ACCESS);
        }
        self.set_mode(ino, path, mode | 0o600).await.map(|()| !mode & 0o600)
    }

    /// Removes the `added` bits from the current mode, which another client may have changed meanwhile.
    pub(super) async fn restore_mode(&self, ino: u64, path: &FsPath, added: u32) -> Outcome {
        let restored = match self.client.stat(path).await.map_err(failed) {
            Ok(entry) => self.set_mode(ino, path, entry.permissions.bits() & !added).await,
            Err(errno) => Err(errno),
        };
        if restored.is_err() {
            warn!(%path, "cannot restore the mode of a reopened file, so it may keep u+rw");
        }
        restored
    }

    fn set_mode<'a>(&'a self, ino: u64, path: &'a FsPath, mode: u32) -> Step<'a> {
        let mut change = EntryChange::default();
        change.permissions = Some(permissions(mode));
        self.change(ino, path, change)
    }

    /// Checks the permissions in `mask`, as `access` does. The namenode decides about reading and writing.
    pub async fn access(&self, ino: u64, mask: u32) -> Outcome {
        if mask & WRITE != 0 {
            self.check_writable(ino)?;
        }
        let attr = self.getattr(ino).await?;
        let mut is_allowed = mask & EXECUTE == 0 || attr.mode & 0o111 != 0;
        if self.is(ino, Presence::New) || self.is(ino, Presence::Deleted) {
            is_allowed &= (attr.mode >> 6) & mask == mask;
        } else {
            let located = self.locate(ino, None).await?;
            if mask & READ != 0 {
                is_allowed &= self.client.may_read(&located.path).await.map_err(failed)?;
            }
            if mask & WRITE != 0 {
                is_allowed &= self.client.may_write(&located.path).await.map_err(failed)?;
            }
        }
        if is_allowed { Ok(()) } else { Err(Errno::ACCESS) }
    }

    /// Returns the value of a `user.*` attribute.
    pub async fn getxattr(&self, ino: u64, name: &str) -> Outcome<Bytes> {
        check_xattr_name(name)?;
        self.xattrs(ino).await?.remove(name).ok_or(Errno::NODATA)
    }

    /// Returns the names of the `user.*` attributes that the user may read, each followed by NUL.
    pub async fn listxattr(&self, ino: u64) -> Outcome<Vec<u8>> {
        if self.table.lock().get(ino)?.lacks_xattrs(self.now()) {
            return Ok(Vec::new());
        }
        let xattrs = match self.xattrs(ino).await {
            Err(Errno::ACCESS) => BTreeMap::new(),
            xattrs => xattrs?,
        };
        let names = xattrs.keys().filter(|name| check_xattr_name(name).is_ok());
        Ok(names.flat_map(|name| name.bytes().chain([0])).collect())
    }

    async fn xattrs(&self, ino: u64) -> Outcome<BTreeMap<String, Bytes>> {
        if self.is(ino, Presence::New) || self.attr(ino)?.kind == Kind::Symlink {
            return Ok(BTreeMap::new());
        }
        let located = self.locate(ino, None).await?;
        self.client.xattrs(&located.path).await.map_err(failed)
    }

    /// Sets a `user.*` attribute.
    pub async fn setxattr(&self, ino: u64, name: &str, value: &[u8], flags: u32) -> Outcome {
        let mode = match flags {
            0 => XattrMode::Any,
            XATTR_CREATE => XattrMode::Create,
            XATTR_REPLACE => XattrMode::Replace,
            _ => return Err(Errno::INVAL),
        };
        let located = self.locate_xattr(ino, name).await?;
        let value = Bytes::copy_from_slice(value);
        self.client.set_xattr(&located.path, name, value, mode).await.map_err(refused)?;
        self.table.lock().touch(ino, self.now());
        Ok(())
    }

    /// Removes a `user.*` attribute.
    pub async fn removexattr(&self, ino: u64, name: &str) -> Outcome {
        let located = self.locate_xattr(ino, name).await?;
        self.client.remove_xattr(&located.path, name).await.map_err(refused)?;
        self.table.lock().touch(ino, self.now());
        Ok(())
    }

    /// Returns the path at which to change an attribute.
    async fn locate_xattr(&self, ino: u64, name: &str) -> Outcome<Located<'_>> {
        check_xattr_name(name)?;
        self.check_writable(ino)?;
        self.publish_inode(ino).await.map_err(lost_writes)?;
        self.revalidate(ino).await?;
        self.locate(ino, None).await
    }

    pub(super) async fn publish_inode(&self, ino: u64) -> Outcome {
        let file = self.file(ino);
        let mut content = file.content.write().await;
        self.publish(&file, &mut content).await
    }

    /// Returns the size of the whole cluster, regardless of quotas.
    pub async fn statfs(&self) -> Outcome<Space> {
        let totals = self.client.cluster_totals().await.map_err(refused)?;
        let replicas = self.settings.replication.unwrap_or(self.client.default_replication());
        let replicas = u64::from(replicas.max(1));
        Ok(Space {
            total_bytes: totals.capacity / replicas,
            free_bytes: totals.available / replicas,
            files: totals.files + totals.directories,
        })
    }
}
