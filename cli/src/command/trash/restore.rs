//! `trash restore`: moves entries from the trash back to their original paths.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::ready;
use std::iter;
use std::pin::pin;

use doldam_client::{Client, ClientError, FsPath, RecreatedParents, Restorer};
use doldam_proto::trash::{hadoop_trash_user, is_in_trash, original_path};
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::output::size::counted;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::transfer::preserve::finish_restore;
use crate::tree::glob::{self, Step};
use crate::tree::sources::Outcomes;
use crate::tree::tree_change::CHANGES_MAX;

/// The maximum number of paths that one pattern can restore. All matches are held in memory, because the latest
/// deletion of each is known only after the whole trash has been listed.
const MATCHES_MAX: usize = 1_000_000;

/// Restore files and directories from your trash.
///
/// If a path was deleted more than once, the most recent deletion is restored. Missing parent directories are
/// recreated with the owner and permissions that they have in the trash, or as private ones if they are not there.
/// For a directory that was not deleted as a whole, everything that was deleted below it is restored.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam trash restore /logs/app.log
  doldam trash restore '/logs/*.gz'              deleted files whose paths match
  doldam trash restore /project/src              part of a deleted directory
  doldam trash restore /.trash/ann/2026-12-17T181051Z/a.csv     an older deletion, from `trash ls --json`")]
pub(crate) struct RestoreArgs {
    /// Original paths, patterns that match original paths, or paths in the trash.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Replace a file that now exists at the original path.
    #[arg(long, short = 'f')]
    overwrite: bool,
}

/// A restored file or directory.
#[derive(Debug, Serialize)]
struct RestoredRecord {
    /// Restored path.
    path: String,
    /// Former path in the trash.
    trash_path: String,
}

impl fmt::Display for RestoredRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "restored {}", self.path)
    }
}

/// Runs `trash restore`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: RestoreArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut all_back = BTreeSet::new();
    for typed in &args.paths {
        let found = match find(&client, typed).await {
            Ok(found) => found,
            Err(error) => {
                outcomes.fail(session, &error);
                continue;
            }
        };
        let restores_max = if are_apart(&found) { CHANGES_MAX } else { 1 };
        let restorer = Restorer::new(&client);
        let parents = RefCell::new(RecreatedParents::default());
        let back = RefCell::new(BTreeSet::<FsPath>::new());
        let restores = stream::iter(found).map(async |(from, to): (FsPath, FsPath)| {
            // If a parent directory was just restored, this entry may have come back with it. Do not overwrite it with
            // another deleted version.
            let is_back = above(&to).any(|above| back.borrow().contains(&above));
            let created = restorer.create_parents(&from, &to).await;
            parents.borrow_mut().append(
                created.map_err(CommandError::cluster("create the parent directories of", &to))?,
            );
            let restored = restore(&client, &from, &to, args.overwrite && !is_back).await;
            if restored.is_ok() {
                back.borrow_mut().insert(to);
            }
            restored
        });
        let mut restores = pin!(restores.buffered(restores_max));
        while let Some(restored) = restores.next().await {
            if let Some(record) = outcomes.take(session, restored)? {
                session.changed(&record)?;
            }
        }
        if let Err(error) = finish_restore(&client, &session.messages, parents.take(), 0).await {
            outcomes.fail(session, &error);
        }
        all_back.append(&mut back.take());
    }
    match count_below(&client, &all_back).await {
        Ok(0) => {}
        Ok(count) => session.messages.warn(&format!(
            "your trash still has {} deleted separately from the restored directories; repeat this command to \
             restore them, or see `doldam trash ls`",
            counted(count, "entry", "entries")
        )),
        Err(error) => session.messages.warn(&format!("cannot check what remains in the trash: {error}")),
    }
    Ok(outcomes.exit_code())
}

/// Counts the entries of the trash whose original paths are below one of `paths`.
async fn count_below(client: &Client, paths: &BTreeSet<FsPath>) -> Result<u64, ClientError> {
    let count = client.list_trash().try_fold(0, |count, entry| {
        let is_below = above(&entry.original).any(|above| paths.contains(&above));
        ready(Ok(count + u64::from(is_below)))
    });
    if paths.is_empty() { Ok(0) } else { count.await }
}

/// Returns the ancestors of `path`.
fn above(path: &FsPath) -> impl Iterator<Item = FsPath> {
    iter::successors(path.parent(), FsPath::parent)
}

/// Whether the entries can be restored concurrently. They cannot if one is restored inside another, because the outer
/// one must be restored first.
fn are_apart(found: &[(FsPath, FsPath)]) -> bool {
    let targets: BTreeSet<&FsPath> = found.iter().map(|(_, to)| to).collect();
    !found.iter().any(|(_, to)| above(to).any(|above| targets.contains(&above)))
}

/// Resolves the argument `typed` to trash entries. Returns the path in the trash and the original path of each.
async fn find(client: &Client, typed: &str) -> Result<Vec<(FsPath, FsPath)>, CommandError> {
    let path = remote_path(typed)?;
    if is_in_trash(&path) || hadoop_trash_user(&path).is_some() {
        let original = original_path(&path).ok_or_else(|| not_there(&path))?;
        return Ok(vec![(path, original)]);
    }
    let mut found = Vec::new();
    if let Some(from) = newest(client, &path).await? {
        let status = client.stat(&from).await.map_err(CommandError::cluster("inspect", &from))?;
        found.push((from, path.clone()));
        // A directory that was deleted empty may have lost its entries one by one.
        if status.below.is_none_or(|below| below.files + below.directories > 0) {
            return Ok(found);
        }
    }
    let is_below = |original: &FsPath| original.starts_with(&path) && *original != path;
    found.extend(newest_matches(client, &path, is_below).await?);
    if found.is_empty() && glob::is_pattern(typed) {
        let steps = glob::parse_path(path.as_str())?;
        found = newest_matches(client, &path, |original| matches(&steps, original)).await?;
    }
    if found.is_empty() { Err(not_there(&path)) } else { Ok(found) }
}

async fn restore(
    client: &Client,
    from: &FsPath,
    to: &FsPath,
    overwrite: bool,
) -> Result<RestoredRecord, CommandError> {
    let moved = client.rename(from, to, overwrite).await;
    moved.map_err(CommandError::cluster("restore", to))?;
    Ok(RestoredRecord { path: to.to_string(), trash_path: from.to_string() })
}

fn not_there(path: &FsPath) -> CommandError {
    CommandError::request(
        format!("{path} is not in your trash"),
        glob::hint_for_brackets(path.as_str()).unwrap_or("list the trash with `doldam trash ls`"),
    )
}

/// Finds the latest deletion of each path that `is_wanted` accepts for the argument `pattern`. Returns the path in the
/// trash and the original path of each.
async fn newest_matches(
    client: &Client,
    pattern: &FsPath,
    is_wanted: impl Fn(&FsPath) -> bool,
) -> Result<Vec<(FsPath, FsPath)>, CommandError> {
    let mut entries = client.list_trash();
    let mut newest: BTreeMap<FsPath, (u64, FsPath)> = BTreeMap::new();
    while let Some(entry) = entries.next().await {
        let entry = entry.map_err(CommandError::cluster("search", "the trash"))?;
        let is_newer =
            newest.get(&entry.original).is_none_or(|(when, _)| entry.deleted_ms >= *when);
        if is_newer && is_wanted(&entry.original) {
            newest.insert(entry.original, (entry.deleted_ms, entry.path));
        }
        if newest.len() > MATCHES_MAX {
            return Err(CommandError::request(
                format!("{pattern} matches more than {MATCHES_MAX} paths in your trash"),
                "restore them in several steps, with narrower patterns",
            ));
        }
    }
    Ok(newest.into_iter().map(|(original, (_, place))| (place, original)).collect())
}

/// Whether `pattern` matches the whole of `path`.
fn matches(pattern: &[Step], path: &FsPath) -> bool {
    glob::descend_all(pattern, path.components()).iter().any(|steps| steps.is_empty())
}

/// Returns the location in the trash of the most recently deleted version of `path`, which may have been deleted as
/// part of an ancestor directory.
async fn newest(client: &Client, path: &FsPath) -> Result<Option<FsPath>, CommandError> {
    let mut entries = client.list_trash();
    let mut newest = None;
    while let Some(entry) = entries.next().await {
        let entry = entry.map_err(CommandError::cluster("search", "the trash"))?;
        let is_newer = newest.as_ref().is_none_or(|(when, _)| entry.deleted_ms >= *when);
        let Some(below) = path.as_str().strip_prefix(entry.original.as_str()) else { continue };
        if !is_newer || !path.starts_with(&entry.original) {
            continue;
        }
        let Ok(place) = FsPath::parse(&format!("{}{below}", entry.path)) else { continue };
        let found = client.try_stat(&place).await;
        if found.map_err(CommandError::cluster("search for", &place))?.is_some() {
            newest = Some((entry.deleted_ms, place));
        }
    }
    Ok(newest.map(|(_, place)| place))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_restore_targets_are_not_independent() {
        let found = |targets: &[&str]| -> Vec<(FsPath, FsPath)> {
            let pairs = targets.iter().map(|to| (FsPath::root(), FsPath::parse(to).unwrap()));
            pairs.collect()
        };
        assert!(are_apart(&found(&["/d", "/d-e", "/e/a", "/e/b"])));
        assert!(!are_apart(&found(&["/d", "/d-e", "/d/a/b"])));
    }
}
