//! `snapshot diff`: compares two states of a directory by listing both in parallel. Subtrees that the namenode marks as
//! unchanged are skipped, so the cost depends on the number of changes and not on the size of the tree.

use std::fmt;

use doldam_client::{Client, FileStatus, ListStream};
use doldam_proto::path::FsPath;
use futures::StreamExt;
use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::tree::remote_tree::joined;
use crate::tree::sources::Outcomes;

/// The kind of difference.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Change {
    /// Exists only in the newer state.
    Added,
    /// Exists only in the older state.
    Removed,
    /// A file whose content differs.
    Modified,
}

/// A file or directory that differs.
#[derive(Debug, Serialize)]
struct DiffRecord {
    /// `added`, `removed` or `modified`. A rename is reported as a removal and an addition.
    change: Change,
    /// Path relative to the directory, without a leading slash. An added or removed directory includes its whole
    /// subtree.
    path: String,
    /// Whether it is a directory.
    directory: bool,
}

impl fmt::Display for DiffRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.change {
            Change::Added => '+',
            Change::Removed => '-',
            Change::Modified => 'M',
        };
        let slash = if self.directory { "/" } else { "" };
        write!(formatter, "{sign} {}{slash}", self.path)
    }
}

/// The listing of a directory in one of the two states, with its next entry.
struct Side {
    directory: FsPath,
    entries: ListStream,
    next: Option<FileStatus>,
}

impl Side {
    async fn open(client: &Client, directory: FsPath) -> Result<Self, CommandError> {
        let mut side = Self { entries: client.list(&directory), directory, next: None };
        side.step().await?;
        Ok(side)
    }

    async fn step(&mut self) -> Result<(), CommandError> {
        let next = self.entries.next().await.transpose();
        self.next = next.map_err(CommandError::cluster("list", &self.directory))?;
        Ok(())
    }
}

/// The old and new listings of a directory, and the path prefix that is printed before its entries.
type Pair = (Side, Side, String);

async fn open_both(
    client: &Client,
    old: FsPath,
    new: FsPath,
    prefix: String,
) -> Result<Pair, CommandError> {
    Ok((Side::open(client, old).await?, Side::open(client, new).await?, prefix))
}

/// Prints the differences between `from` and `to`. For each directory level, only one page of each listing is held in
/// memory. A directory that cannot be listed is reported as a failure, and the comparison continues.
pub(super) async fn show(
    session: &mut Session,
    client: &Client,
    from: FsPath,
    to: FsPath,
) -> CommandResult {
    let mut outcomes = Outcomes::default();
    let mut open: Vec<Pair> = Vec::new();
    open.extend(outcomes.take(session, open_both(client, from, to, String::new()).await)?);
    while let Some((old, new, prefix)) = open.last_mut() {
        let name = |status: &FileStatus| status.path.clone();
        let first = match (old.next.as_ref().map(name), new.next.as_ref().map(name)) {
            (Some(one), Some(other)) => one.min(other),
            (Some(one), None) | (None, Some(one)) => one,
            (None, None) => {
                open.pop();
                continue;
            }
        };
        let was = old.next.take_if(|status| status.path == first);
        let is = new.next.take_if(|status| status.path == first);
        let path = format!("{prefix}{first}");
        let below = (joined(&old.directory, &first)?, joined(&new.directory, &first)?);
        if was.is_some() {
            old.step().await?;
        }
        if is.is_some() {
            new.step().await?;
        }
        if let (Some(was), Some(is)) = (&was, &is)
            && was.is_dir()
            && is.is_dir()
        {
            if was.is_same_below(is) {
                continue;
            }
            let pair = open_both(client, below.0, below.1, format!("{path}/")).await;
            open.extend(outcomes.take(session, pair)?);
            continue;
        }
        for (change, status) in changes(was, is) {
            let directory = status.is_dir();
            session.output.record(&DiffRecord { change, path: path.clone(), directory })?;
        }
    }
    Ok(outcomes.exit_code())
}

fn changes(was: Option<FileStatus>, is: Option<FileStatus>) -> Vec<(Change, FileStatus)> {
    match (was, is) {
        (Some(was), Some(is)) if was.is_dir() == is.is_dir() => {
            // The digest of a file that the user may not read is withheld.
            let same_content = match was.digest.zip(is.digest) {
                Some((was, is)) => was == is,
                None => was.is_dir() || (was.inode, was.modified_ms) == (is.inode, is.modified_ms),
            };
            let same = was.length == is.length && same_content;
            if same { Vec::new() } else { vec![(Change::Modified, is)] }
        }
        (was, is) => {
            let removed = was.map(|status| (Change::Removed, status));
            removed.into_iter().chain(is.map(|status| (Change::Added, status))).collect()
        }
    }
}
