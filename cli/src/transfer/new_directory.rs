//! Creates the copy of a directory. As with `cp`, it gets its source's permissions minus the umask, from the start. Its
//! owner always has full access, which is needed to fill it. An existing directory keeps its permissions.

use std::io;
use std::path::Path;

use doldam_client::{Client, ClientError, FileStatus, FsPath, Permissions};
use tokio::fs::DirBuilder;

use super::preserve::{PreservedAttributes, portable};
use crate::error::CommandError;

/// Returns the permissions, before the umask, for a copy of the local directory `source`.
///
/// # Errors
/// Fails if the directory is not accessible.
pub(crate) fn for_upload(client: &Client, source: &Path) -> Result<Permissions, CommandError> {
    if client.config().ignore_source_permissions {
        return Ok(Permissions::OLD_DIRECTORY);
    }
    Ok(fillable(PreservedAttributes::for_upload(source)?.permissions))
}

/// Returns the permissions, before the umask, for a local copy of the cluster directory `source`.
///
/// # Errors
/// Fails if the directory has an ACL that cannot be read.
pub(crate) async fn for_download(
    client: &Client,
    source: &FsPath,
    status: &FileStatus,
) -> Result<Permissions, CommandError> {
    if client.config().ignore_source_permissions {
        return Ok(Permissions::OLD_DIRECTORY);
    }
    Ok(fillable(PreservedAttributes::for_download(client, source, status).await?.permissions))
}

/// Returns `permissions` with full access for the owner.
pub(crate) fn fillable(permissions: Permissions) -> Permissions {
    portable(permissions.bits() | 0o700, true)
}

/// Creates the missing parents of `target`. They are no copies, so only the umask limits them.
///
/// # Errors
/// Fails if one cannot be created.
pub(crate) async fn parents_in_cluster(
    client: &Client,
    target: &FsPath,
) -> Result<(), ClientError> {
    if let Some(parent) = target.parent()
        && client.try_stat(&parent).await?.is_none()
    {
        client.mkdir(&parent, true).await?;
    }
    Ok(())
}

/// Creates the local directory `path` with `permissions` minus the umask, unless it exists.
///
/// # Errors
/// Fails if it cannot be created, for example because its parent does not exist.
pub(crate) async fn on_this_machine(
    path: &Path,
    permissions: Permissions,
) -> Result<(), CommandError> {
    match DirBuilder::new().mode(permissions.bits()).create(path).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        made => made.map_err(CommandError::local("create the directory", path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn creating_a_directory_accepts_an_existing_directory_but_not_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let create =
            async |name| on_this_machine(&dir.path().join(name), Permissions::DIRECTORY).await;
        std::fs::write(dir.path().join("file"), "x").unwrap();
        create("new").await.unwrap();
        create("new").await.unwrap();
        assert!(create("file").await.is_err());
        assert!(create("a/b").await.is_err(), "no parents unasked");
    }
}
