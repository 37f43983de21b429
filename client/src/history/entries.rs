//! Brings back, or removes, a single entry.

use doldam_proto::wire::EntryRestore;
use doldam_proto::wire::entry_command::Change;

use super::History;
use crate::client::parse;
use crate::{ClientError, CopyOptions, ErrorKind, FileStatus, FsPath, InodeId, Preserve};

impl History {
    /// Returns the entry `from`, which is in a snapshot or in history, to `path` with all its attributes. That needs no
    /// space. It takes the place of `replaced`, which is a file or an empty directory.
    ///
    /// An entry that still has a name moves only if `moves_within` is given, and it is in a trash or below that path,
    /// which may be empty. Returns false, and changes nothing, if the entry must be copied instead.
    ///
    /// # Errors
    /// Fails if the user may not read `from` or write `path`, or `path` does not have `replaced`.
    pub async fn reinstate(
        &self,
        from: &str,
        path: &str,
        replaced: Option<InodeId>,
        moves_within: Option<&str>,
    ) -> Result<bool, ClientError> {
        let path = parse(path)?;
        let change = EntryRestore {
            from: from.to_owned(),
            replaced_id: replaced.map_or(0, |inode| inode.0),
            unused_at: 0,
            moves_within: moves_within.map(str::to_owned),
        };
        match self.send(&path, change.clone()).await {
            // Its present place may be closed to this user.
            Err(error) if moves_within.is_some() && error.kind() == ErrorKind::Denied => {
                self.send(&path, EntryRestore { moves_within: None, ..change }).await
            }
            sent => sent,
        }
    }

    /// Moves a file or an empty directory to history, if it is known not to have been at `path` at `stamp`.
    pub(super) async fn retire(
        &self,
        path: &FsPath,
        now: &FileStatus,
        stamp: u64,
    ) -> Result<(), ClientError> {
        let change =
            EntryRestore { replaced_id: now.inode.0, unused_at: stamp, ..EntryRestore::default() };
        self.send(path, change).await.map(drop)
    }

    async fn send(&self, path: &FsPath, change: EntryRestore) -> Result<bool, ClientError> {
        let sent = self.client.metadata().send_entry_change(path, Change::Restore(change));
        Ok(sent.await?.status.is_some())
    }

    /// Copies the content of the file or link `then` to `path`, in place of the file `now`.
    pub(super) async fn copy(
        &self,
        then: &FileStatus,
        path: &FsPath,
        now: Option<&FileStatus>,
    ) -> Result<(), ClientError> {
        let client = &self.client;
        let access =
            |status: &FileStatus| (status.owner.clone(), status.group.clone(), status.permissions);
        let options = CopyOptions {
            overwrite: now.is_some(),
            replication: Some(then.replication),
            block_bytes: Some(then.block_bytes),
            ..CopyOptions::default()
        };
        match (&then.link_target, now) {
            (Some(target), None) => drop(client.symlink(target, path).await?),
            (Some(target), Some(_)) => drop(client.symlink_replacing(target, path).await?),
            // Only a superuser could give a new file back to its owner.
            (None, Some(now)) if access(now) == access(then) => {
                drop(client.copy(&then.path, path, options).await?);
            }
            (None, _) => drop(client.copy_as_new(&then.path, path, options).await?),
        }
        Ok(())
    }

    /// Returns whether the user could also set the owner, the group and the quotas.
    pub(super) async fn copy_attributes(
        &self,
        then: &FileStatus,
        path: &FsPath,
    ) -> Result<bool, ClientError> {
        self.client.copy_attributes(&then.path, then, path.as_str(), Preserve::RESTORE).await
    }
}
