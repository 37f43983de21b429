//! The calls that a pass makes on either directory.

use futures::TryStreamExt;
use futures::stream::LocalBoxStream;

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
    /// Deletes recursively, if the path exists.
    Delete,
    /// Closes a file whose writer is gone.
    RecoverLease,
    Edit(Edit<'a>),
    CreateSnapshot(&'a str),
    RenameSnapshot(&'a str, &'a str),
    DeleteSnapshot(&'a str),
}

/// An atomic move of an inode, which a snapshot can even bring back after its deletion.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Relink<'a> {
    /// The inode's path, now or in a snapshot.
    pub(super) from: &'a str,
    /// Where the entry at the new path goes. If this is empty, that path must be free.
    pub(super) aside: &'a str,
    /// Whether the inode must still have the parent and the name that it has at `from`.
    pub(super) is_unmoved: bool,
    /// Whether its permission bits are cleared.
    pub(super) closes: bool,
}

/// A mirrored directory. Paths are appended to its own, so they are empty or start with a slash.
pub(super) trait Site {
    /// Names `path` for a message.
    fn describe(&self, path: &str) -> String;

    async fn stat(&self, path: &str) -> Outcome<Option<Node>>;

    async fn list(&self, path: &str, after: &str) -> Outcome<Page>;

    async fn snapshots(&self) -> Outcome<Vec<String>>;

    async fn change(&self, path: &str, change: Change<'_>) -> Outcome;

    /// Creates `path` as a copy of the small file `from` of `source`. Returns `None` if the path is taken.
    async fn copy_small(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<Node>>;

    /// Creates, extends or truncates the file `path` to the length of the file `from` of `source`. Copies only the
    /// bytes beyond its present length, and returns their number. Returns `None` if the present bytes are unusable.
    async fn fill(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<u64>>;

    /// Like [`fill`](Self::fill), but readers see no change until the end. The file must have the content of `current`.
    async fn resize(
        &self,
        path: &str,
        current: &Node,
        source: &Self,
        from: &str,
    ) -> Outcome<Option<u64>>;

    /// Overwrites the parts of the file `path` that differ from the equally long file `from` of `source`, and returns
    /// their size. Returns `None` if that would save little, or the present bytes are unusable.
    async fn patch(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<u64>>;

    /// Creates `path` as a copy of this site's file `from`. Returns false if that file is unusable.
    async fn clone_file(&self, path: &str, from: &str) -> Outcome<bool>;

    /// Returns whether the inode was available.
    async fn relink(&self, path: &str, relink: Relink<'_>) -> Outcome<bool>;

    /// Undoes the appends to the file `path` since its version `from` in a snapshot, which needs no space. Returns
    /// false if the file has changed in other ways.
    async fn rewind(&self, path: &str, from: &str) -> Outcome<bool>;

    /// Whether nothing was cut off a file between two of its versions.
    async fn only_grew(&self, old: &str, new: &str) -> Outcome<bool>;

    /// Whether any block of the cluster may have no live replica. This costs one call.
    async fn has_losses(&self) -> Outcome<bool>;

    /// Whether a datanode is neither live nor dead, so that files which seem lost may be readable in a moment.
    async fn awaits_datanodes(&self) -> Outcome<bool>;

    /// Walks `path`, and returns the rest of the path of each file that has a block without a live replica.
    fn lost_files<'a>(&'a self, path: &'a str) -> LocalBoxStream<'a, Outcome<String>>;

    async fn is_lost(&self, file: &str) -> Outcome<bool> {
        Ok(self.lost_files(file).try_next().await?.is_some())
    }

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

/// Returns the paths of the directories that lead to `path`, without the mirrored one.
pub(super) fn ancestors(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.match_indices('/').filter(|(end, _)| *end > 0).map(|(end, _)| &path[..end])
}
