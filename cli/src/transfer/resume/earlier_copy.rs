//! Detects whether an existing target directory is a partial copy of the source from an earlier attempt.
//!
//! As with `cp`, a source directory is copied as the target if the target does not exist, and into it if it is a
//! directory. Repeating a command would therefore start a second copy inside the first. With `--resume`, the target
//! counts as the earlier copy if all its entries also exist in the source, and none of them is named like the source
//! directory itself.

use std::path::{Path, PathBuf};

use doldam_client::{Client, FsPath, is_partial};
use futures::StreamExt;

use crate::error::CommandError;
use crate::tree::remote_tree::RemoteEntry;

/// The maximum number of entries that are compared. Further entries are unlikely to change the result.
const ENTRIES_MAX: usize = 1000;

/// Whether the cluster directory `target` is an earlier upload of the local directory `source`, whose name is `name`.
///
/// # Errors
/// Fails if the cluster does not respond.
pub(crate) async fn in_cluster(
    client: &Client,
    source: &Path,
    name: &str,
    target: &FsPath,
) -> Result<bool, CommandError> {
    let mut entries = client.list(target).take(ENTRIES_MAX);
    let mut any = false;
    while let Some(entry) = entries.next().await {
        let entry = entry.map_err(CommandError::cluster("list", target))?;
        let is_known = is_partial(&entry.path)
            || (entry.is_link() && source.join(&entry.path).is_symlink())
            || std::fs::metadata(source.join(&entry.path))
                .is_ok_and(|found| found.is_dir() == entry.is_dir());
        if entry.path == name || !is_known {
            return Ok(false);
        }
        any = true;
    }
    Ok(any)
}

/// Whether the local directory `target` is an earlier download of the cluster directory `source`.
///
/// # Errors
/// Fails if the cluster does not respond, or the target cannot be read.
pub(crate) async fn on_this_machine(
    client: &Client,
    source: &RemoteEntry,
    target: &Path,
) -> Result<bool, CommandError> {
    let Some(name) = source.path.name() else { return Ok(false) };
    let entries = std::fs::read_dir(target).map_err(CommandError::local("list", target))?;
    let mut paths = Vec::new();
    let mut locals = Vec::new();
    let mut any = false;
    for entry in entries.take(ENTRIES_MAX) {
        let entry = entry.map_err(CommandError::local("list", target))?;
        let found = entry.file_name().into_string().ok().filter(|found| found != name);
        let Some(found) = found else { return Ok(false) };
        any = true;
        if is_partial(&found) {
            continue;
        }
        let Ok(path) = source.path.join(&found) else { return Ok(false) };
        paths.push(path);
        locals.push(entry.path());
    }
    let statuses = client.stat_many(&paths).await;
    let statuses = statuses.map_err(CommandError::cluster("stat", &source.path))?;
    let same = |(status, local): (&Option<doldam_client::FileStatus>, &PathBuf)| {
        status.as_ref().is_some_and(|status| {
            if status.is_link() { local.is_symlink() } else { status.is_dir() == local.is_dir() }
        })
    };
    Ok(any && statuses.iter().zip(&locals).all(same))
}
