//! Symbolic links, and calls with the rules of POSIX. Each takes one round trip, and none follows a link.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::wire::entry_command::Change;
use doldam_proto::wire::{
    EntryRelink, EntryRemoval, EntryRename, EntryUpdate, ExpectedInodes, NewDirectory, NewLink,
};

use crate::client::parse;
use crate::{AclEntry, Client, ClientError, FileStatus, FsError, InodeId, Permissions};

/// For `doldam mirror`: an entry with all its attributes.
#[doc(hidden)]
#[derive(Debug)]
pub struct FullEntry {
    pub status: FileStatus,
    /// The ACL entries that the permission bits do not hold.
    pub acl: Vec<AclEntry>,
    pub xattrs: BTreeMap<String, Bytes>,
}

/// The attributes that [`Client::change_entry`] sets. Start from the default, which changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryChange {
    /// The permission bits. Those of a symbolic link never change.
    pub permissions: Option<Permissions>,
    /// The owner, which only a superuser may change.
    pub owner: Option<String>,
    /// The group. The owner may choose one of their own groups.
    pub group: Option<String>,
    /// The modification time, in milliseconds since the Unix epoch.
    pub modified_ms: Option<u64>,
    /// The access time, in milliseconds since the Unix epoch. 0 is stored as 1.
    pub accessed_ms: Option<u64>,
    /// The inode that must be at the path. Otherwise the change fails with [`FsError::FileChanged`].
    pub expected_inode: Option<InodeId>,
}

impl EntryChange {
    pub(crate) fn into_update(self) -> EntryUpdate {
        EntryUpdate {
            permissions: self.permissions.map(Permissions::bits),
            owner: self.owner.unwrap_or_default(),
            group: self.group.unwrap_or_default(),
            modified_ms: self.modified_ms,
            accessed_ms: self.accessed_ms,
            expected_inode_id: self.expected_inode.map_or(0, |inode| inode.0),
        }
    }
}

/// A path, and the inodes to which it must lead. A call that finds another inode, or none, fails with
/// [`FsError::FileChanged`] and changes nothing. No inode in a snapshot matches.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PinnedPath {
    /// The absolute path.
    pub path: String,
    /// The directory that contains the entry.
    pub parent: Option<InodeId>,
    /// The entry itself.
    pub inode: Option<InodeId>,
}

impl PinnedPath {
    /// Returns `path` without conditions.
    pub fn new(path: impl AsRef<str>) -> Self {
        Self { path: path.as_ref().to_owned(), parent: None, inode: None }
    }

    fn expected(&self) -> Option<ExpectedInodes> {
        let [parent_id, inode_id] = [self.parent, self.inode].map(|id| id.map_or(0, |id| id.0));
        self.parent.or(self.inode).map(|_| ExpectedInodes { parent_id, inode_id })
    }
}

impl Client {
    /// Like [`stat`](Self::stat), with conditions. Cancel-safe.
    ///
    /// # Errors
    /// Fails if a condition is not met, and in the same cases as [`stat`](Self::stat).
    pub async fn stat_pinned(&self, pinned: &PinnedPath) -> Result<FileStatus, ClientError> {
        self.metadata().stat_pinned(&parse(&pinned.path)?, pinned.expected()).await
    }

    /// For `doldam mirror`: like [`list_page`](Self::list_page), but only for superusers. Also returns whether more
    /// entries follow.
    #[doc(hidden)]
    pub async fn full_entries(
        &self,
        path: &str,
        start_after: &str,
        entries_max: u32,
    ) -> Result<(Vec<FullEntry>, bool), ClientError> {
        self.metadata().full_entries(&parse(path)?, start_after.to_owned(), entries_max).await
    }

    /// For `doldam mirror`: moves an inode to `path`, and returns whether it was available. Only for superusers.
    #[doc(hidden)]
    pub async fn relink(&self, path: &str, relink: EntryRelink) -> Result<bool, ClientError> {
        let answer =
            self.metadata().send_entry_change(&parse(path)?, Change::Relink(relink)).await?;
        Ok(answer.status.is_some())
    }

    /// For `doldam mirror`: exempts all further changes of this client from quotas, if its user is a superuser.
    #[doc(hidden)]
    pub fn ignore_quotas(&self) {
        self.metadata().ignore_quotas();
    }

    /// Returns the target of the symbolic link at `path`. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the path does not exist, and with [`FsError::InvalidArgument`] if it is not a link.
    pub async fn read_link(&self, path: impl AsRef<str>) -> Result<String, ClientError> {
        let status = self.stat(path).await?;
        status.link_target.ok_or_else(|| {
            let why = "is not a symbolic link".to_owned();
            FsError::InvalidArgument { field: status.path, why }.into()
        })
    }

    /// Creates a symbolic link at `path`. Its `target` is any text of 1 to 4,095 bytes without NUL, and need not exist.
    ///
    /// Only a mount follows links. Reading, copying or appending to one fails with an error for which
    /// [`ClientError::is_link`] is true, and a path through one fails with [`FsError::NotADirectory`].
    ///
    /// # Errors
    /// Fails if the path exists, its parent does not, or the target is invalid.
    pub async fn symlink(
        &self,
        target: impl AsRef<str>,
        path: impl AsRef<str>,
    ) -> Result<FileStatus, ClientError> {
        let link = NewLink { target: target.as_ref().to_owned(), replace: false };
        self.metadata().change_entry(&parse(path.as_ref())?, Change::Link(link)).await
    }

    /// Like [`symlink`](Self::symlink), but atomically replaces a file or link at `path`.
    ///
    /// # Errors
    /// As [`symlink`](Self::symlink), but an existing path fails only if it is a directory or is being written.
    pub async fn symlink_replacing(
        &self,
        target: impl AsRef<str>,
        path: impl AsRef<str>,
    ) -> Result<FileStatus, ClientError> {
        let link = NewLink { target: target.as_ref().to_owned(), replace: true };
        self.metadata().change_entry(&parse(path.as_ref())?, Change::Link(link)).await
    }

    /// Creates a directory with `permissions`. The client's umask does not apply: see [`Permissions::with_umask`]. The
    /// returned status has no content summary.
    ///
    /// # Errors
    /// Fails if the path exists, or its parent does not.
    pub async fn create_dir(
        &self,
        path: impl AsRef<str>,
        permissions: Permissions,
    ) -> Result<FileStatus, ClientError> {
        let new = NewDirectory {
            permissions: permissions.bits(),
            masked_bits: permissions.masked_bits(),
        };
        self.metadata().change_entry(&parse(path.as_ref())?, Change::Directory(new)).await
    }

    /// Deletes a file or a symbolic link, bypassing the trash.
    ///
    /// # Errors
    /// Fails if the path does not exist or is a directory, or a condition is not met.
    pub async fn remove_file(&self, pinned: &PinnedPath) -> Result<(), ClientError> {
        self.remove_entry(pinned, false).await
    }

    /// Deletes an empty directory.
    ///
    /// # Errors
    /// Fails if the path is not an empty directory, or a condition is not met.
    pub async fn remove_dir(&self, pinned: &PinnedPath) -> Result<(), ClientError> {
        self.remove_entry(pinned, true).await
    }

    async fn remove_entry(
        &self,
        pinned: &PinnedPath,
        is_directory: bool,
    ) -> Result<(), ClientError> {
        let change = Change::Remove(EntryRemoval { is_directory, expected: pinned.expected() });
        self.metadata().send_entry_change(&parse(&pinned.path)?, change).await.map(drop)
    }

    /// Like [`rename`](Self::rename), with conditions for both paths.
    ///
    /// # Errors
    /// Also fails if a condition is not met.
    pub async fn rename_pinned(
        &self,
        from: &PinnedPath,
        to: &PinnedPath,
        replace: bool,
    ) -> Result<(), ClientError> {
        let change = Change::Rename(EntryRename {
            to: parse(&to.path)?.to_string(),
            replace,
            source: from.expected(),
            target: to.expected(),
        });
        self.metadata().send_entry_change(&parse(&from.path)?, change).await.map(drop)
    }

    /// Atomically sets several attributes. The times need ownership or write permission, and the others need ownership.
    /// The returned status has no content summary or policy.
    ///
    /// # Errors
    /// Fails if the path does not exist, or the caller may not make every change.
    pub async fn change_entry(
        &self,
        path: impl AsRef<str>,
        change: EntryChange,
    ) -> Result<FileStatus, ClientError> {
        self.metadata()
            .change_entry(&parse(path.as_ref())?, Change::Update(change.into_update()))
            .await
    }
}
