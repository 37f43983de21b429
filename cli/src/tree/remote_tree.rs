//! Lists and walks cluster directories, page by page.

pub(crate) mod external_sort;
mod order;

use std::future::ready;

use doldam_client::{Client, ClientError, ErrorKind, FileStatus, WalkStream};
use doldam_proto::path::FsPath;
use doldam_proto::trash::TRASH_NAME;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};

use crate::error::CommandError;
pub(crate) use order::{Order, SortKey};

/// A file or directory in the cluster.
#[derive(Debug, Clone)]
pub(crate) struct RemoteEntry {
    /// Its absolute path.
    pub(crate) path: FsPath,
    /// Its status.
    pub(crate) status: FileStatus,
}

/// Whether this entry of `directory` is the trash, which is skipped unless it is named explicitly.
pub(crate) fn is_trash(directory: &FsPath, entry: &FileStatus) -> bool {
    directory.is_root() && entry.path == TRASH_NAME
}

/// Returns the path of the entry `name` in the directory `directory`.
///
/// # Errors
/// Fails if the namenode sent an invalid name.
pub(crate) fn joined(directory: &FsPath, name: &str) -> Result<FsPath, CommandError> {
    directory.join(name).map_err(|error| CommandError::Unmet {
        what: format!("invalid name {name:?} in {directory}: {error}"),
        next_step: "check the name; if the path is too long, rename one of its directories"
            .to_owned(),
    })
}

/// Returns the status of each of `paths`, in order. A permission error affects only its own path.
///
/// # Errors
/// Fails if the cluster does not respond.
pub(crate) async fn stat_all<P: AsRef<str>>(
    client: &Client,
    paths: &[P],
) -> Result<Vec<Result<Option<FileStatus>, ClientError>>, ClientError> {
    let mut found = Vec::with_capacity(paths.len());
    let mut waiting = vec![paths];
    while let Some(paths) = waiting.pop() {
        match client.stat_many(paths).await {
            Ok(statuses) => found.extend(statuses.into_iter().map(Ok)),
            Err(error) if error.kind() != ErrorKind::Denied => return Err(error),
            Err(error) if paths.len() == 1 => found.push(Err(error)),
            Err(_) => {
                // One forbidden path fails the whole batch, so bisect to find it.
                let (first, second) = paths.split_at(paths.len() / 2);
                waiting.extend([second, first]);
            }
        }
    }
    Ok(found)
}

/// A stream of a directory's entries. The `path` of each is only its name.
type Entries = BoxStream<'static, Result<FileStatus, CommandError>>;

/// The entries of `directory` in the given order.
pub(crate) fn entries_of(client: &Client, directory: &FsPath, order: Order) -> Entries {
    let entries = client.list(directory);
    let directory = directory.clone();
    order
        .sorted(entries.map_err(move |error| CommandError::cluster("list", &directory)(error)))
        .boxed()
}

/// A depth-first walk of a subtree, with each directory before its contents.
///
/// For each directory level, memory holds one page of the listing, or one run of the external sort if the order is not
/// by name. The trash is skipped unless the walk starts there.
pub(crate) struct RemoteWalk {
    client: Client,
    start: Option<RemoteEntry>,
    below: Option<WalkStream<CommandError>>,
    order: Order,
    levels_max: usize,
    shows_trash: bool,
}

impl RemoteWalk {
    /// Starts a walk that returns `entry` itself first, at level 0.
    pub(crate) fn new(client: &Client, entry: RemoteEntry) -> Self {
        Self {
            client: client.clone(),
            start: Some(entry),
            below: None,
            order: Order::default(),
            levels_max: usize::MAX,
            shows_trash: false,
        }
    }

    /// Descends at most `levels` below the start.
    pub(crate) fn levels_max(mut self, levels: usize) -> Self {
        self.levels_max = levels;
        self
    }

    /// Sorts the entries of each directory separately.
    pub(crate) fn sorted(mut self, order: Order) -> Self {
        self.order = order;
        self
    }

    /// Includes the trash if `shows` is true.
    pub(crate) fn with_trash(mut self, shows: bool) -> Self {
        self.shows_trash = shows;
        self
    }

    /// The next entry and its level, or `None` at the end. The walk continues after an error.
    pub(crate) async fn next(&mut self) -> Option<Result<(RemoteEntry, usize), CommandError>> {
        let (entry, level) = if let Some(entry) = self.start.take() {
            self.below = entry.status.is_dir().then(|| self.descendants(entry.path.clone()));
            (entry, 0)
        } else {
            let below = self.below.as_mut()?;
            match below.next_entry().await? {
                Ok((path, status)) => (RemoteEntry { path, status }, below.depth()),
                Err(error) => return Some(Err(error)),
            }
        };
        if level >= self.levels_max {
            self.leave();
        }
        Some(Ok((entry, level)))
    }

    /// Skips the subtree of the directory that was returned last.
    pub(crate) fn leave(&mut self) {
        if let Some(below) = &mut self.below {
            below.skip_directory();
        }
    }

    fn descendants(&self, root: FsPath) -> WalkStream<CommandError> {
        let client = self.client.clone();
        let Self { order, shows_trash, .. } = *self;
        WalkStream::with_listing(root, move |directory| {
            let directory = directory.clone();
            let entries = entries_of(&client, &directory, order).try_filter_map(move |status| {
                let is_shown = shows_trash || !is_trash(&directory, &status);
                ready(
                    joined(&directory, &status.path).map(|path| is_shown.then_some((path, status))),
                )
            });
            entries.boxed()
        })
    }
}

impl RemoteEntry {
    /// Returns the `/`-separated path relative to `root`, which is empty for `root` itself.
    pub(crate) fn relative_to(&self, root: &FsPath) -> &str {
        let rest = self.path.as_str().strip_prefix(root.as_str()).unwrap_or_default();
        rest.trim_start_matches('/')
    }
}
