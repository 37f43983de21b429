//! Walks a local directory in the cluster's listing order: names in byte order, and each directory before its contents.
//!
//! Only the directories on the current path are held in memory, each with one batch of entries.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use super::names::{NAMES_MAX, NameBatches};
use super::{LocalEntry, LocalKind, below, joined};
use crate::error::CommandError;

/// An entry or a listing that cannot be read or copied.
#[derive(Debug)]
pub(crate) struct UnreadableEntry {
    /// The entry's path relative to the root, or `None` if the failure affects the rest of a directory.
    pub(crate) relative: Option<String>,
    /// The cause.
    pub(crate) why: CommandError,
}

impl From<CommandError> for UnreadableEntry {
    fn from(why: CommandError) -> Self {
        Self { relative: None, why }
    }
}

/// A depth-first walk of the descendants of a local directory. It continues after an error.
pub(crate) struct LocalWalk {
    root: PathBuf,
    keeps_links: bool,
    names_max: usize,
    open: Vec<OpenDirectory>,
    /// The directory to enter next: the one that was just returned, or initially the root.
    next_dir: Option<LocalEntry>,
}

/// A directory on the walk's current path, with its current batch of entries.
struct OpenDirectory {
    entry: LocalEntry,
    names: NameBatches,
    batch: std::vec::IntoIter<Result<LocalEntry, Box<UnreadableEntry>>>,
}

impl LocalWalk {
    /// Starts a walk below `entry`, which is at `root`. With `keeps_links`, symbolic links are not followed.
    pub(crate) fn new(root: PathBuf, entry: LocalEntry, keeps_links: bool) -> Self {
        let next_dir = (entry.kind == LocalKind::Directory).then_some(entry);
        Self { root, keeps_links, names_max: NAMES_MAX, open: Vec::new(), next_dir }
    }

    /// Returns the local path of `entry`.
    pub(crate) fn path_of(&self, entry: &LocalEntry) -> PathBuf {
        below(&self.root, &entry.relative)
    }

    /// Skips the contents of the directory that was just returned.
    pub(crate) fn skip(&mut self) {
        self.next_dir = None;
    }

    /// Skips the directory that was just returned, and fails, if it is one of its own ancestors.
    pub(super) fn refuse_loop(&mut self) -> Result<(), CommandError> {
        let is_open = |next: &mut LocalEntry| {
            self.open.iter().any(|open| open.entry.identity == next.identity)
        };
        let Some(link) = self.next_dir.take_if(is_open) else { return Ok(()) };
        Err(CommandError::request(
            format!("{} is a link to one of its parent directories", self.path_of(&link).display()),
            "remove the link, or skip it with `doldam sync --exclude`",
        ))
    }

    /// Returns the next entry, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Result<LocalEntry, UnreadableEntry>> {
        if let Err(error) = self.refuse_loop() {
            return Some(Err(error.into()));
        }
        if let Some(entry) = self.next_dir.take() {
            let names = NameBatches::new(self.path_of(&entry), self.names_max);
            self.open.push(OpenDirectory { entry, names, batch: Vec::new().into_iter() });
        }
        loop {
            if let Some(found) = self.open.last_mut()?.batch.next() {
                self.next_dir =
                    found.as_ref().ok().filter(|entry| entry.kind == LocalKind::Directory).cloned();
                return Some(found.map_err(|unreadable| *unreadable));
            }
            let Some(directory) = self.open.pop().filter(|open| !open.names.is_finished) else {
                continue;
            };
            let path = directory.names.directory.clone();
            let keeps_links = self.keeps_links;
            let read =
                tokio::task::spawn_blocking(move || directory.with_next_batch(keeps_links)).await;
            match read.unwrap_or_else(|stopped| {
                Err(CommandError::local("list", path)(io::Error::other(stopped)))
            }) {
                Ok(directory) => self.open.push(directory),
                Err(error) => return Some(Err(error.into())),
            }
        }
    }
}

impl OpenDirectory {
    fn with_next_batch(mut self, keeps_links: bool) -> Result<Self, CommandError> {
        let names = self.names.next().transpose()?.unwrap_or_default();
        let read = |name: OsString| {
            let path = self.names.directory.join(&name);
            let relative = || joined(&self.entry.relative, &name.to_string_lossy());
            let entry = match name.to_str() {
                Some(_) => LocalEntry::read(&path, relative(), keeps_links),
                None => Err(CommandError::request(
                    format!("{}: the name is not UTF-8", path.display()),
                    "rename it; names in the cluster must be UTF-8",
                )),
            };
            entry.map_err(|why| Box::new(UnreadableEntry { relative: Some(relative()), why }))
        };
        self.batch = names.into_iter().map(read).collect::<Vec<_>>().into_iter();
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    async fn seen(root: &Path, keeps_links: bool, skipped: &str) -> Vec<String> {
        let entry = LocalEntry::read(root, String::new(), false).unwrap();
        let mut walk = LocalWalk::new(root.to_owned(), entry, keeps_links);
        walk.names_max = 2;
        let mut seen = Vec::new();
        while let Some(found) = walk.next().await {
            assert!(walk.open.iter().all(|open| open.batch.len() < 2), "one of two has come");
            match found {
                Ok(entry) => {
                    if entry.relative == skipped {
                        walk.skip();
                    }
                    seen.push(format!("{}={:?}", entry.relative, entry.kind));
                }
                Err(missed) => seen.push(format!("error: {}", missed.why.one_line())),
            }
        }
        seen
    }

    #[tokio::test]
    async fn entries_come_in_the_order_of_the_cluster_and_links_as_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::create_dir_all(root.join("a/deep")).unwrap();
        for name in ["a.txt", "a/x", "b"] {
            fs::write(root.join(name), "1").unwrap();
        }
        std::os::unix::fs::symlink("..", root.join("a/up")).unwrap();
        let shown = [
            "a=Directory",
            "a/deep=Directory",
            "a/up=Link",
            "a/x=File(1)",
            "a.txt=File(1)",
            "b=File(1)",
        ];
        assert_eq!(seen(root, true, "").await, shown);
        let followed = seen(root, false, "").await;
        assert_eq!(followed[2], "a/up=Directory");
        assert!(
            followed[3].contains("a/up is a link to one of its parent directories"),
            "{followed:?}"
        );
        assert_eq!(followed[4..], shown[3..]);
        assert_eq!(seen(root, true, "a").await, ["a=Directory", "a.txt=File(1)", "b=File(1)"]);
    }
}
