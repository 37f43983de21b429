//! Reads the usage totals of directories and sets their policies (quotas and storage defaults), for `du`, `count`,
//! `quota` and `defaults`.

use std::fmt::Display;
use std::pin::pin;

use doldam_client::{Client, DirectoryTotals, ErasureUsage, PolicyChange};
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::trash::TRASH_NAME;
use futures::StreamExt;
use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::remote_tree::{RemoteEntry, joined};
use crate::tree::sources::Outcomes;
use crate::tree::tree_change::{CHANGES_MAX, change_apart};

/// Returns the usage of the entry and its subtree.
///
/// # Errors
/// Fails if the user may not list the whole tree.
pub(crate) async fn usage_of(
    client: &Client,
    entry: &RemoteEntry,
) -> Result<DirectoryTotals, CommandError> {
    let status = &entry.status;
    if !status.is_dir() {
        let replicas = status.length.saturating_mul(u64::from(status.replication));
        let space = replicas.saturating_sub(saved_bytes(client, entry).await?);
        return Ok(DirectoryTotals {
            files: 1,
            bytes: status.length,
            space,
            ..DirectoryTotals::default()
        });
    }
    let below = below(client, entry).await?;
    Ok(DirectoryTotals { directories: below.directories.saturating_add(1), ..below })
}

/// Returns how much space erasure coding saves at and below the entry.
///
/// # Errors
/// Fails if the cluster does not respond.
pub(crate) async fn saved_bytes(client: &Client, entry: &RemoteEntry) -> Result<u64, CommandError> {
    Ok(erasure_usage(client, "summarize", entry).await?.map_or(0, |usage| usage.saved_bytes))
}

/// Returns what is erasure-coded at and below the entry, or `None` for a file that is too short for a stripe.
///
/// # Errors
/// Fails if the cluster does not respond.
pub(crate) async fn erasure_usage(
    client: &Client,
    action: &'static str,
    entry: &RemoteEntry,
) -> Result<Option<ErasureUsage>, CommandError> {
    if !entry.status.is_dir() && entry.status.length <= GROUP_BYTES {
        return Ok(None);
    }
    let usage = client.erasure_usage(&entry.path).await;
    usage.map(Some).map_err(CommandError::cluster(action, &entry.path))
}

/// Returns the usage of a directory's subtree, excluding the directory itself.
///
/// # Errors
/// Fails if the entry is a file, and in the same cases as [`usage_of`].
pub(crate) async fn below(
    client: &Client,
    entry: &RemoteEntry,
) -> Result<DirectoryTotals, CommandError> {
    if !entry.status.is_dir() {
        return Err(CommandError::request(
            format!("{} is not a directory", entry.path),
            "specify a directory, such as its parent",
        ));
    }
    if let Some(below) = entry.status.below {
        return Ok(below);
    }
    let status = client
        .summarize(&entry.path)
        .await
        .map_err(CommandError::cluster("summarize", &entry.path))?;
    status.below.ok_or_else(|| CommandError::Unmet {
        what: format!("the namenode did not report the usage of {}", entry.path),
        next_step: "try again, because the entry may have been replaced".to_owned(),
    })
}

/// Subtracts the trash from the `usage` of the root. Returns the usage of other entries unchanged.
///
/// # Errors
/// Fails if the cluster does not respond.
pub(crate) async fn without_trash(
    client: &Client,
    entry: &RemoteEntry,
    usage: DirectoryTotals,
) -> Result<DirectoryTotals, CommandError> {
    if !entry.path.is_root() {
        return Ok(usage);
    }
    let path = joined(&entry.path, TRASH_NAME)?;
    let found = client.try_stat(&path).await;
    let found = found.map_err(CommandError::cluster("look at", &path))?;
    let Some(status) = found else { return Ok(usage) };
    let trash = usage_of(client, &RemoteEntry { path, status }).await?;
    // Subtract with saturation, because the two totals come from separate requests and may be inconsistent.
    Ok(DirectoryTotals {
        files: usage.files.saturating_sub(trash.files),
        directories: usage.directories.saturating_sub(trash.directories),
        writes: usage.writes.saturating_sub(trash.writes),
        bytes: usage.bytes.saturating_sub(trash.bytes),
        space: usage.space.saturating_sub(trash.space),
    })
}

/// Returns the ancestors of an entry, starting with the root.
///
/// # Errors
/// Fails if the cluster does not respond.
pub(crate) async fn above(
    client: &Client,
    entry: &RemoteEntry,
) -> Result<Vec<RemoteEntry>, CommandError> {
    let mut paths = Vec::new();
    let mut at = entry.path.parent();
    while let Some(path) = at {
        at = path.parent();
        paths.push(path);
    }
    paths.reverse();
    let found = client.stat_many(&paths).await;
    let found = found.map_err(CommandError::cluster("look above", &entry.path))?;
    let entries = paths.into_iter().zip(found);
    Ok(entries.filter_map(|(path, status)| Some(RemoteEntry { path, status: status? })).collect())
}

/// Changes the quotas or storage defaults of directories, and prints the resulting `record` of each.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn set_policy<R: Serialize + Display>(
    session: &mut Session,
    paths: &[String],
    change: PolicyChange,
    action: &'static str,
    record: impl AsyncFn(&Client, &RemoteEntry) -> Result<R, CommandError>,
) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let set = async |entry: &RemoteEntry| {
        let path = &entry.path;
        let failed = || CommandError::cluster(action, path);
        client.set_policy(path, change).await.map_err(failed())?;
        let status = client.stat(path).await.map_err(failed())?;
        record(&client, &RemoteEntry { path: path.clone(), status }).await
    };
    // The order does not matter, because every directory gets the same change.
    let mut changes = pin!(change_apart(expand(&client, action, paths), CHANGES_MAX, &set));
    while let Some(changed) = changes.next().await {
        if let Some(record) = outcomes.take(session, changed)? {
            session.changed(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}
