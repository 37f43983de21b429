//! Whether a directory that is at the target now is what an earlier try has made of the source.
//!
//! As with `cp`, a tree becomes the target if nothing is there, and goes into the target if a directory is. So the same
//! command, given again, would begin a second copy inside of the first. With `--resume` a directory counts as the
//! earlier copy if all that is in it is in the source, too, and the source's own name is not.

use std::path::Path;

use doldam_client::{Client, FsPath, is_partial};
use futures::StreamExt;

use crate::error::CommandError;
use crate::tree::remote_tree::RemoteEntry;

/// Entries that are looked at: others are hardly of another kind.
const ENTRIES_MAX: usize = 1000;

/// For a `put` of the local directory `source`, which is called `name`, to `target`.
///
/// # Errors
/// If the cluster does not answer.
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
            || std::fs::metadata(source.join(&entry.path))
                .is_ok_and(|found| found.is_dir() == entry.is_dir());
        if entry.path == name || !is_known {
            return Ok(false);
        }
        any = true;
    }
    Ok(any)
}

/// For a `get` of the directory `source` to the local `target`.
///
/// # Errors
/// If the cluster does not answer, or the target cannot be read.
pub(crate) async fn on_this_machine(
    client: &Client,
    source: &RemoteEntry,
    target: &Path,
) -> Result<bool, CommandError> {
    let Some(name) = source.path.name() else { return Ok(false) };
    let entries = std::fs::read_dir(target).map_err(CommandError::local("list", target))?;
    let (mut paths, mut kinds, mut any) = (Vec::new(), Vec::new(), false);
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
        kinds.push(entry.path().is_dir());
    }
    let statuses = client.stat_many(&paths).await;
    let statuses = statuses.map_err(CommandError::cluster("stat", &source.path))?;
    let same = |(status, is_dir): (&Option<doldam_client::FileStatus>, &bool)| {
        status.as_ref().is_some_and(|status| status.is_dir() == *is_dir)
    };
    Ok(any && statuses.iter().zip(&kinds).all(same))
}
