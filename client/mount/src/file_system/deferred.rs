//! Sends the mode and the times of a new file with its first commit, as `cp -a`, `tar` and `rsync` set them.
//!
//! Nothing can refuse such a change, and no other client sees the file before.

use doldam_client::{EntryChange, FileStatus, Permissions};

use super::writing::Content;
use super::{FileSystem, Step};
use crate::engine::errno::Outcome;
use crate::engine::inode::Presence;

impl FileSystem {
    /// Leaves `wanted` to the file's commit if possible, and returns whether it has.
    pub(super) fn defer(
        &self,
        ino: u64,
        content: &mut Content,
        wanted: &EntryChange,
    ) -> Outcome<bool> {
        let mut table = self.table.lock();
        let inode = table.get(ino)?;
        let (extent, mode) = (inode.extent(), wanted.permissions.map(Permissions::bits));
        // A namenode that ignores the change would show the file with the former mode for a moment.
        let closes = mode.is_some_and(|mode| inode.stored.mode & !mode & 0o077 != 0);
        // A hole at the end may need a second commit, which would set the time again.
        let has_one_commit = content.writer.is_some() && extent.end == extent.size;
        let changes_ownership = wanted.owner.is_some() || wanted.group.is_some();
        if inode.presence != Presence::New || !has_one_commit || closes || changes_ownership {
            return Ok(false);
        }
        let deferred = content.deferred.get_or_insert_default();
        deferred.permissions = wanted.permissions.or(deferred.permissions);
        deferred.modified_ms = wanted.modified_ms.or(deferred.modified_ms);
        deferred.accessed_ms = wanted.accessed_ms.map(|it| it.max(1)).or(deferred.accessed_ms);
        table.presume(ino, deferred, self.now()).map(|()| true)
    }

    /// Makes the deferred `change` separately, unless the commit that has returned `status` has made it.
    pub(super) fn finish_deferred<'a>(
        &'a self,
        ino: u64,
        change: EntryChange,
        status: &'a FileStatus,
    ) -> Step<'a> {
        Box::pin(async move {
            if change.permissions.is_none_or(|it| it.bits() == status.permissions.bits())
                && change.modified_ms.is_none_or(|it| it == status.modified_ms)
                && change.accessed_ms.is_none_or(|it| it == status.accessed_ms)
            {
                return Ok(());
            }
            self.change_in_place(ino, change).await
        })
    }
}
