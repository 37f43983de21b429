//! `--preserve`: files and directories keep their permissions and the time of their last change.
//!
//! Owners and groups are not kept: those of one machine are rarely those of another, and only a superuser may give a
//! file away.

mod filling;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use doldam_client::{Client, ClientError, FileStatus, FsPath, Permissions};
use doldam_proto::permissions::Who;

use crate::error::CommandError;
pub(crate) use filling::{DirectoryGuard, DirectoryStack, finish_beside, way};

/// What is kept of a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PreservedAttributes {
    /// Who may do what with it.
    pub(crate) permissions: Permissions,
    /// Last change, in milliseconds since the Unix epoch.
    pub(crate) modified_ms: u64,
}

impl PreservedAttributes {
    /// Of what is at a local path, through symbolic links.
    ///
    /// # Errors
    /// If nothing is, or it may not be looked at.
    pub(crate) fn of_local(path: &Path) -> Result<Self, CommandError> {
        let metadata = fs::metadata(path).map_err(CommandError::local("read", path))?;
        let modified = metadata.modified().ok();
        let modified = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            permissions: portable(metadata.permissions().mode(), metadata.is_dir()),
            modified_ms: modified.map_or(0, |since| since.as_millis() as u64),
        })
    }

    /// Gives it to what is at `path` in the cluster, where `now` is so far.
    ///
    /// # Errors
    /// If the cluster refuses or cannot.
    pub(crate) async fn set_in_cluster(
        self,
        client: &Client,
        path: &FsPath,
        now: &FileStatus,
    ) -> Result<(), CommandError> {
        let set_permissions = async |permissions: Permissions| {
            let set = client.set_permissions(path, permissions).await;
            set.map_err(CommandError::cluster("set the permissions of", path))
        };
        let mut permissions = now.permissions;
        if now.modified_ms != self.modified_ms {
            if !permissions.allow(Who::Owner, 2) {
                // Not even the owner may set the time of what is read-only.
                permissions = writable(permissions);
                set_permissions(permissions).await?;
            }
            let set = client.set_modified(path, self.modified_ms).await;
            set.map_err(CommandError::cluster("set the time of", path))?;
        }
        if permissions != self.permissions {
            set_permissions(self.permissions).await?;
        }
        Ok(())
    }

    /// Gives it to the local directory at `path`.
    ///
    /// # Errors
    /// If the system refuses.
    pub(crate) fn set_on_this_machine(self, path: &Path) -> Result<(), CommandError> {
        let set = File::open(path).and_then(|directory| {
            directory.set_modified(UNIX_EPOCH + Duration::from_millis(self.modified_ms))?;
            directory.set_permissions(fs::Permissions::from_mode(self.permissions.bits()))
        });
        set.map_err(CommandError::local("set the permissions and the time of", path))
    }
}

impl From<&FileStatus> for PreservedAttributes {
    fn from(status: &FileStatus) -> Self {
        Self { permissions: status.permissions, modified_ms: status.modified_ms }
    }
}

/// The bits of `mode` that are preserved. The cluster has no others, and the sticky bit means nothing on a file.
pub(crate) fn portable(mode: u32, is_dir: bool) -> Permissions {
    let known = if is_dir { 0o1777 } else { 0o777 };
    Permissions::new(mode & known).unwrap_or(Permissions::PRIVATE)
}

/// `permissions`, with which the owner may also write.
pub(crate) fn writable(permissions: Permissions) -> Permissions {
    Permissions::new(permissions.bits() | 0o200).unwrap_or(permissions)
}

/// Takes from the new directory at `target` what others may not do where `permissions` hold: what is private stays so.
/// Its owner may do everything, or it could not be filled. It was made without the bits of `umask`.
///
/// # Errors
/// If the cluster cannot.
pub(crate) async fn keep_private(
    client: &Client,
    permissions: Permissions,
    target: &FsPath,
    umask: u32,
) -> Result<(), ClientError> {
    let given = 0o777 & !umask;
    let kept = (permissions.bits() | 0o700) & given;
    match Permissions::new(kept) {
        Some(permissions) if kept != given => client.set_permissions(target, permissions).await,
        Some(_) | None => Ok(()),
    }
}

/// Lets its owner fill the directory at `target`, which was there already: an earlier copy of one with `permissions` is
/// as closed. It gets them again when all in it is there.
///
/// # Errors
/// If the cluster refuses or cannot.
pub(crate) async fn reopen(
    client: &Client,
    permissions: Permissions,
    target: &FsPath,
) -> Result<(), ClientError> {
    match Permissions::new(permissions.bits() | 0o700) {
        Some(open) if open != permissions => client.set_permissions(target, open).await,
        Some(_) | None => Ok(()),
    }
}
