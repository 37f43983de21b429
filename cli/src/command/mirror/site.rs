//! The calls that a pass makes on either directory.

use super::engine::entry::{Edit, Node};
use crate::error::CommandError;

pub(super) type Outcome<T = ()> = Result<T, CommandError>;

/// Named entries in byte order, and whether more follow.
pub(super) type Page = (Vec<(String, Node)>, bool);

/// An atomic change of a site.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change<'a> {
    /// Creates a directory if it is missing, and makes it accessible only to the mirror's user.
    PrivateDirectory,
    /// Creates or replaces a link.
    Link(&'a str),
    /// Fails if the new path exists.
    Rename(&'a str),
    /// Deletes recursively, if the path exists.
    Delete,
    /// Closes a file whose writer is gone.
    RecoverLease,
    Edit(Edit<'a>),
    CreateSnapshot(&'a str),
    RenameSnapshot(&'a str, &'a str),
    DeleteSnapshot(&'a str),
}

/// A mirrored directory. Paths are appended to its own, so they are empty or start with a slash.
pub(super) trait Site {
    /// Names `path` for a message.
    fn describe(&self, path: &str) -> String;

    /// Whether `path` is within the limits on length and depth.
    fn is_addressable(&self, path: &str) -> bool;

    async fn stat(&self, path: &str) -> Outcome<Option<Node>>;

    async fn list(&self, path: &str, after: &str) -> Outcome<Page>;

    async fn snapshots(&self) -> Outcome<Vec<String>>;

    async fn change(&self, path: &str, change: Change<'_>) -> Outcome;

    /// Creates `path` as a copy of the small file `from` of `source`. Returns `None` if the path is taken.
    async fn copy_small(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<Node>>;

    /// Creates, extends or truncates the file `path` to the length of the file `from` of `source`. Copies only the
    /// bytes beyond its present length, and returns their number.
    async fn fill(&self, path: &str, source: &Self, from: &str) -> Outcome<u64>;

    async fn require(&self, path: &str) -> Outcome<Node> {
        self.stat(path).await?.ok_or_else(|| CommandError::Unmet {
            what: format!("{} was removed during the pass", self.describe(path)),
            next_step: "run the same command again".to_owned(),
        })
    }
}

pub(super) fn in_snapshot(name: &str) -> String {
    format!("/.snapshot/{name}")
}
