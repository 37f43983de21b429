//! Applies a change to files and directories, recursively with `-R`.

use std::fmt;
use std::pin::pin;

use doldam_client::Client;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::tree::expansion::{Found, expand};
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};
use crate::tree::sources::Outcomes;

/// The number of concurrent changes. They share one sync of the namenode's journal.
pub(crate) const CHANGES_MAX: usize = 32;

/// The paths to operate on.
#[derive(Debug, clap::Args)]
pub(crate) struct TreeArgs {
    /// Files, directories or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = crate::args::parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Process directories recursively.
    #[arg(long, short = 'R')]
    pub(crate) recursive: bool,
}

/// Applies `change` to each entry that `args` name, using [`change_all`], and prints the results. Failures are reported
/// and counted.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn change_each<R: Serialize + fmt::Display>(
    session: &mut Session,
    args: &TreeArgs,
    change: impl AsyncFn(&Client, &RemoteEntry) -> Result<R, CommandError>,
) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let found = walk_all(&client, expand(&client, "change", &args.paths), args.recursive);
    let change = async |entry: &RemoteEntry| change(&client, entry).await;
    let mut changes = pin!(change_all(found, &change));
    while let Some(changed) = changes.next().await {
        if let Some(record) = outcomes.take(session, changed)? {
            session.changed(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}

/// The entries of `found`, and with `recursive` their subtrees, each directory before its contents. Holds one page of
/// names for each level.
pub(crate) fn walk_all(
    client: &Client,
    found: Found,
    recursive: bool,
) -> impl Stream<Item = Result<RemoteEntry, CommandError>> {
    let levels = if recursive { usize::MAX } else { 0 };
    let walks = found.map_ok(move |entry| {
        let walk = RemoteWalk::new(client, entry).levels_max(levels);
        stream::unfold(walk, async |mut walk| {
            let found = walk.next().await?;
            Some((found.map(|(entry, _)| entry), walk))
        })
    });
    walks.try_flatten()
}

/// Applies `change` to the entries concurrently, and returns the results in order. A directory is changed before the
/// next entry is read from `found`, because the change may be needed to list that directory.
pub(crate) fn change_all<R>(
    found: impl Stream<Item = Result<RemoteEntry, CommandError>>,
    change: &impl AsyncFn(&RemoteEntry) -> Result<R, CommandError>,
) -> impl Stream<Item = Result<R, CommandError>> {
    // In this stream, `Ok` is a file that is still to be changed. `Err` holds a final result, successful or not: that
    // of a changed directory or a failed lookup.
    let begun = found.then(move |found| async move {
        match found {
            Ok(entry) if entry.status.is_dir() => Err(change(&entry).await),
            found => found.map_err(Err),
        }
    });
    let changes = begun.map(move |begun| async move {
        match begun {
            Ok(entry) => change(&entry).await,
            Err(settled) => settled,
        }
    });
    changes.buffered(CHANGES_MAX)
}

/// Applies `change` to up to `changes_max` entries at a time, including directories, and returns the results in order.
/// Use more than 1 only if no entry contains or collides with another.
pub(crate) fn change_apart<R>(
    found: impl Stream<Item = Result<RemoteEntry, CommandError>>,
    changes_max: usize,
    change: &impl AsyncFn(&RemoteEntry) -> Result<R, CommandError>,
) -> impl Stream<Item = Result<R, CommandError>> {
    let changes = found.map(move |found| async move {
        let entry = found?;
        change(&entry).await
    });
    changes.buffered(changes_max)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use doldam_client::{FileKind, FileStatus};
    use tokio::sync::Barrier;

    use super::*;
    use crate::output::entry::testing::file_status;
    use crate::transfer::destination::remote_path;

    #[tokio::test]
    async fn files_are_changed_concurrently_after_their_directory() {
        let (is_open, both) = (Cell::new(false), Barrier::new(2));
        let (dir, file) = (FileKind::Directory, FileKind::File);
        let paths = stream::iter([("/d", dir), ("/d/a", file), ("/d/b", file)]);
        let found = paths.map(|(path, kind)| {
            assert!(is_open.get() || kind == dir, "{path} cannot be seen yet");
            let status = FileStatus { kind, ..file_status(0) };
            Ok::<_, CommandError>(RemoteEntry { path: remote_path(path).unwrap(), status })
        });
        let change = async |entry: &RemoteEntry| {
            if entry.status.is_dir() {
                tokio::task::yield_now().await;
                is_open.set(true);
            } else {
                both.wait().await;
            }
            Ok::<_, CommandError>(entry.path.to_string())
        };
        let changed = change_all(found, &change).map(Result::unwrap).collect::<Vec<_>>();
        let changed = tokio::time::timeout(Duration::from_secs(10), changed).await;
        assert_eq!(changed.expect("one waits for the other"), ["/d", "/d/a", "/d/b"]);
    }

    #[tokio::test]
    async fn independent_directories_are_changed_concurrently() {
        let both = Barrier::new(2);
        let found = stream::iter(["/a", "/b"]).map(|path| {
            let status = FileStatus { kind: FileKind::Directory, ..file_status(0) };
            Ok::<_, CommandError>(RemoteEntry { path: remote_path(path).unwrap(), status })
        });
        let change = async |_: &RemoteEntry| {
            both.wait().await;
            Ok::<_, CommandError>(())
        };
        let changed = change_apart(found, 2, &change).count();
        let changed = tokio::time::timeout(Duration::from_secs(10), changed).await;
        assert_eq!(changed.expect("one waits for the other"), 2);
    }
}
