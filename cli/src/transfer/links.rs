//! Reads and creates symbolic links, in the cluster and on this machine.
//!
//! Any user who may write to a source chooses the targets of its links. So a download follows only the local path that
//! its own user typed, and creates links only below that path.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{fs, io};

use doldam_client::{Client, ClientError, FileStatus, FsPath};

use crate::error::CommandError;

/// Returns the target of the link at the cluster `path`.
pub(crate) async fn read_in_cluster(
    client: &Client,
    path: &FsPath,
) -> Result<String, CommandError> {
    Box::pin(client.read_link(path)).await.map_err(CommandError::cluster("read the link", path))
}

/// Creates a link to `target` at the cluster `path`. With `overwrite`, it atomically replaces a file or a link.
pub(crate) async fn create_in_cluster(
    client: &Client,
    target: &str,
    path: &FsPath,
    overwrite: bool,
) -> Result<FileStatus, ClientError> {
    let entry = if overwrite {
        Box::pin(client.symlink_replacing(target, path)).await?
    } else {
        Box::pin(client.symlink(target, path)).await?
    };
    Ok(entry.status)
}

/// Like [`create_in_cluster`], and creates missing parent directories.
pub(crate) async fn create_with_parents(
    client: &Client,
    target: &str,
    path: &FsPath,
    overwrite: bool,
) -> Result<FileStatus, ClientError> {
    match (create_in_cluster(client, target, path, overwrite).await, path.parent()) {
        (Err(error), Some(parent)) if error.is_not_found() => {
            client.mkdir(&parent, true).await?;
            create_in_cluster(client, target, path, overwrite).await
        }
        (created, _) => created,
    }
}

/// Returns the target of the local link at `path`.
pub(crate) fn read_local(path: &Path) -> Result<String, CommandError> {
    let target = fs::read_link(path).map_err(CommandError::local("read the link", path))?;
    target.into_os_string().into_string().map_err(|_| {
        CommandError::request(
            format!("{}: the link's target is not UTF-8", path.display()),
            "change the link; targets in the cluster must be UTF-8",
        )
    })
}

/// Whether the local `path` is a link to exactly `target`.
pub(crate) fn is_local_link(target: &str, path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|found| found.as_os_str() == target)
}

/// Creates a link to `target` at the local `path`. With `overwrite`, it atomically replaces a regular file or a link.
pub(crate) fn create_local(target: &str, path: &Path, overwrite: bool) -> Result<(), CommandError> {
    let created = match symlink(target, path) {
        Err(error) if overwrite && error.kind() == io::ErrorKind::AlreadyExists => {
            replace_local(target, path)
        }
        created => created,
    };
    created.map_err(CommandError::local("create the link", path))
}

fn replace_local(target: &str, path: &Path) -> io::Result<()> {
    if !path.is_symlink() && !path.is_file() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "a link can replace only a file or a link",
        ));
    }
    let link = tempfile::Builder::new()
        .prefix(".")
        .suffix(".doldam-part")
        .make_in(path.parent().unwrap_or(Path::new(".")), |temporary| symlink(target, temporary))?;
    link.persist(path).map_err(|failure| failure.error)
}
