//! `link` and `copy_file_range`, for which the datanodes copy a whole file.

use std::sync::Arc;

use doldam_client::{CopyOptions, EntryChange};
use rustix::io::Errno;

use super::files::File;
use super::writing::Save;
use super::{FileSystem, Step, lost_writes, permissions, refused};
use crate::engine::errno::Outcome;
use crate::engine::inode::{Attr, Kind, Presence};
use crate::read::Reader;

/// The kernel reads and writes a smaller file sooner than the datanodes copy it.
const COPIED_MIN: u64 = 1 << 20;

impl FileSystem {
    /// Gives a copy of `ino` a name that must be new, atomically, and counts a lookup. The two are independent.
    ///
    /// A program that links a file to its own name in another directory wants to share it, and not to publish it.
    /// `git clone` fails unless it then gets the same inode, and copies the file itself after `EPERM`.
    pub async fn link(&self, ino: u64, parent: u64, name: &str) -> Outcome<Attr> {
        let keeps_name = self.table.lock().get(ino)?.place.as_ref().is_some_and(|it| it.1 == name);
        match self.attr(ino)?.kind {
            _ if keeps_name || !self.settings.link_copies => return Err(Errno::PERM),
            Kind::Directory => return Err(Errno::PERM),
            Kind::Symlink => return self.symlink(parent, name, &self.readlink(ino)?).await,
            Kind::File => {}
        }
        if self.table.lock().get(ino)?.is_unlinked() {
            return Err(Errno::NOENT);
        }
        let source = self.committed_reader(&self.file(ino)).await?;
        let status = source.status();
        let (located, lease) = (self.locate_new(parent, name).await?, self.take_lease(None));
        // With a shared write, all but the first of several links to one name fail with `EEXIST`.
        let options = CopyOptions { shared: true, ..CopyOptions::default() };
        let copied = lease.copy_opened(source.source(), &located.path, options).await;
        let copy = copied.map_err(refused)?.status;
        self.idle_leases.lock().push(lease);
        self.table.lock().touch(parent, self.now());
        let mut change = EntryChange::default();
        change.expected_inode = Some(copy.inode);
        change.permissions = Some(permissions(status.permissions.bits()));
        change.modified_ms = Some(status.modified_ms);
        // The name is taken, so the call has succeeded even if another client has removed it already.
        let copy = self.client.change_entry(&located.path, change).await.unwrap_or(copy);
        self.found(parent, name, copy, self.now())
    }

    /// Copies all of one open file to an empty one, and returns its size. `EOPNOTSUPP` tells the kernel to read and
    /// write any other range.
    pub async fn copy_range(&self, from: (u64, u64), to: (u64, u64), length: u64) -> Outcome<u64> {
        let (source, target) = (self.file_of(from.0)?, self.file_of(to.0)?);
        let size = self.attr(source.ino)?.size;
        let is_listed =
            |file: &File| self.is(file.ino, Presence::Listed) || self.is(file.ino, Presence::New);
        // An older content must not be lost before the new one is complete.
        let committed = self.table.lock().get(target.ino)?.stored.version.size;
        if (from.1, to.1, committed, self.attr(target.ino)?.size) != (0, 0, 0, 0)
            || !(COPIED_MIN..=length).contains(&size)
            || !is_listed(&source)
            || !is_listed(&target)
        {
            return Err(Errno::OPNOTSUPP);
        }
        let reader = self.committed_reader(&source).await?;
        self.table.lock().handle(from.0)?.may_read()?;
        let mut content = target.content.write().await;
        if self.table.lock().may_edit(to.0)?.size != 0 || reader.status().length != size {
            return Err(Errno::OPNOTSUPP);
        }
        self.check_running()?;
        self.commit(&target, &mut content, Save::All).await?;
        let draft = self.table.lock().begin_edit(to.0)?;
        self.table.lock().edit(target.ino, draft.written(0, size), self.now())?;
        let copied = self.commit_stage(&target, &mut content, size, Some(&reader)).await;
        content.stage = None;
        self.table.lock().drop_draft(target.ino);
        // If the cause remains, the kernel's writes will report it.
        copied.map(|()| size).map_err(|_| Errno::OPNOTSUPP)
    }

    fn committed_reader<'a>(&'a self, file: &'a File) -> Step<'a, Arc<Reader>> {
        Box::pin(async move {
            let mut content = file.content.write().await;
            self.commit(file, &mut content, Save::All).await.map_err(lost_writes)?;
            self.revalidate(file.ino).await?;
            self.reader(file).await
        })
    }
}
