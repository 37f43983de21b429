//! Implements `--preserve`: copies keep the permissions and modification times of their sources.
//!
//! Owners and groups are not preserved, because accounts rarely match between machines, and only a superuser may change
//! a file's owner. Neither are ACLs, so a copy's permissions are limited to what its source's ACL grants.

mod filling;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use doldam_client::{
    AppliedAttributes, Client, ClientError, FileStatus, FsPath, Permissions, RecreatedParents,
    SourceAttributes,
};
use doldam_runtime::downloaded_link;
use doldam_runtime::local_acl::LocalAcl;

use crate::error::CommandError;
use crate::output::messages::Messages;
use crate::output::size::counted;
use crate::tree::local_tree::{LocalEntry, LocalKind};
pub(crate) use filling::{DirectoryGuard, DirectoryStack, finish_beside, way};

/// The attributes of a file or directory that `--preserve` copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PreservedAttributes {
    /// The permission bits.
    pub(crate) permissions: Permissions,
    /// The modification time in milliseconds since the Unix epoch.
    pub(crate) modified_ms: u64,
}

impl PreservedAttributes {
    /// Returns the attributes for a local copy of the cluster `path`, whose status is `status`.
    ///
    /// # Errors
    /// Fails if the path has an ACL that cannot be read.
    pub(crate) async fn for_download(
        client: &Client,
        path: &FsPath,
        status: &FileStatus,
    ) -> Result<Self, CommandError> {
        let mut permissions = status.permissions.mode();
        if status.permissions.has_acl() {
            permissions = without_cluster_acl(client, path, permissions).await?;
        }
        Ok(Self { permissions, modified_ms: status.modified_ms })
    }

    /// Returns the attributes for a copy of the local `path` in the cluster.
    ///
    /// # Errors
    /// Fails if the path does not exist or is not accessible.
    pub(crate) fn for_upload(path: &Path) -> Result<Self, CommandError> {
        let local = Self::of_local(path)?;
        Ok(Self { permissions: without_local_acl(path, local.permissions)?, ..local })
    }

    /// Reads the attributes of a local path, following symbolic links.
    ///
    /// # Errors
    /// Fails if the path does not exist or is not accessible.
    pub(crate) fn of_local(path: &Path) -> Result<Self, CommandError> {
        let metadata = fs::metadata(path).map_err(CommandError::local("read", path))?;
        Ok(Self::of_entry(&LocalEntry::new(String::new(), &metadata)))
    }

    /// Returns the attributes of an entry of a local walk.
    pub(crate) fn of_entry(entry: &LocalEntry) -> Self {
        Self {
            permissions: portable(entry.mode, entry.kind == LocalKind::Directory),
            modified_ms: entry.modified_ms,
        }
    }

    /// Applies these attributes to the cluster `path`, whose current status is `now`.
    ///
    /// # Errors
    /// Fails if the cluster refuses the change or is unreachable.
    pub(crate) async fn set_in_cluster(
        self,
        client: &Client,
        path: &FsPath,
        now: FileStatus,
    ) -> Result<(), CommandError> {
        let wanted = SourceAttributes {
            permissions: Some(self.permissions),
            modified_ms: Some(self.modified_ms),
            ..SourceAttributes::default()
        };
        apply_in_cluster(client, path, now, wanted).await.map(drop)
    }

    /// Applies these attributes to the local directory at `path`.
    ///
    /// # Errors
    /// Fails if the directory cannot be opened or changed.
    pub(crate) fn set_on_this_machine(self, path: &Path) -> Result<(), CommandError> {
        // The download may have replaced a link on the way to this directory.
        let set = downloaded_link::refuse(path).and_then(|()| {
            let directory = File::open(path)?;
            directory.set_modified(UNIX_EPOCH + Duration::from_millis(self.modified_ms))?;
            directory.set_permissions(fs::Permissions::from_mode(self.permissions.bits()))
        });
        set.map_err(CommandError::local("set the permissions and the time of", path))
    }
}

/// Gives the cluster `path`, whose current status is `now`, the `wanted` attributes.
///
/// # Errors
/// Fails if the cluster refuses a change other than that of the ownership, or is unreachable.
pub(crate) async fn apply_in_cluster(
    client: &Client,
    path: &FsPath,
    now: FileStatus,
    wanted: SourceAttributes,
) -> Result<AppliedAttributes, CommandError> {
    let applied = Box::pin(client.apply_attributes(path.as_str(), now, wanted)).await;
    applied.map_err(CommandError::cluster("set the attributes of", path))
}

/// Limits the `permissions` of the cluster `path` for a copy that does not get its ACL.
///
/// # Errors
/// Fails if the ACL cannot be read.
pub(crate) async fn without_cluster_acl(
    client: &Client,
    path: &FsPath,
    permissions: Permissions,
) -> Result<Permissions, CommandError> {
    let acl = Box::pin(client.acl(path)).await;
    let acl = acl.map_err(CommandError::cluster("read the ACL of", path))?;
    Ok(portable(acl.limit_mode(permissions.bits()), true))
}

/// Limits the `permissions` of the local `path` for a copy that does not get its ACL.
///
/// # Errors
/// Fails if the ACL cannot be read.
pub(crate) fn without_local_acl(
    path: &Path,
    permissions: Permissions,
) -> Result<Permissions, CommandError> {
    let acl = LocalAcl::read(path).map_err(CommandError::local("read the ACL of", path))?;
    Ok(portable(acl.limit_mode(permissions.bits()), true))
}

/// Returns the bits of `mode` that are preserved: the `rwx` bits, and the sticky bit of a directory. The cluster
/// supports no others, and the sticky bit means nothing on a file.
pub(crate) fn portable(mode: u32, is_dir: bool) -> Permissions {
    let known = if is_dir { 0o1777 } else { 0o777 };
    Permissions::new(mode & known).unwrap_or(Permissions::PRIVATE)
}

/// Returns `permissions` with the owner's write bit added.
pub(crate) fn writable(permissions: Permissions) -> Permissions {
    Permissions::new(permissions.bits() | 0o200).unwrap_or(permissions)
}

const STICKY: u32 = 0o1000;

/// Restricts the new directory `target` to its source's `permissions`, so that a private directory stays private. The
/// owner keeps full access, which is needed to fill it. `umask` is the mask with which the directory was created.
///
/// # Errors
/// Fails if the permissions cannot be set.
pub(crate) async fn keep_private(
    client: &Client,
    permissions: Permissions,
    target: &FsPath,
    umask: u32,
) -> Result<(), ClientError> {
    if has_usual_bits(permissions, umask) {
        return Ok(());
    }
    // Under a default ACL, the umask did not apply, and the group bits are the mask.
    let given = client.stat(target).await?.permissions;
    match Permissions::new((permissions.bits() | 0o700) & (given.bits() | STICKY)) {
        Some(kept) if kept != given.mode() => client.set_permissions(target, kept).await,
        Some(_) | None => Ok(()),
    }
}

/// Whether a directory with `permissions` allows all that a new one does.
pub(crate) fn has_usual_bits(permissions: Permissions, umask: u32) -> bool {
    let usual = 0o777 & !umask;
    !permissions.has_acl() && (permissions.bits() | 0o700) & (usual | STICKY) == usual
}

/// Gives the recreated `parents` their attributes, and warns of them and of `incomplete` other entries if the user may
/// not set all.
///
/// # Errors
/// Fails if an attribute cannot be read or set.
pub(crate) async fn finish_restore(
    client: &Client,
    messages: &Messages,
    parents: RecreatedParents,
    incomplete: u64,
) -> Result<(), CommandError> {
    let finished = parents.finish(client).await;
    let count = incomplete
        + finished.map_err(CommandError::cluster(
            "restore the attributes of",
            "the parent directories",
        ))?;
    warn_of_ownership(messages, count);
    Ok(())
}

/// Warns if `count` restored entries lack attributes that the user may not set.
pub(crate) fn warn_of_ownership(messages: &Messages, count: u64) {
    if count > 0 {
        messages.warn(&format!(
            "only a superuser can restore the owner, group or quotas of {}",
            counted(count, "entry", "entries")
        ));
    }
}

/// Gives the owner full access to the existing directory `target`, so that it can be filled. An earlier copy may have
/// left it with the source's restrictive `permissions`, which are set again once its contents are copied.
///
/// # Errors
/// Fails if the permissions cannot be set.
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
