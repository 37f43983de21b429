//! Expands local patterns and walks local directory trees.
//!
//! Symbolic links are followed, unless a walk keeps them or they were downloaded. A followed link to one of its own
//! ancestors is an error. All I/O here runs on a blocking thread.

mod search;

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use doldam_runtime::downloaded_link;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::error::CommandError;
pub(crate) use search::{FoundPaths, expand};

/// The number of entries that are buffered ahead of the consumer.
const FOUND_AHEAD_MAX: usize = 1024;
/// The maximum number of names of one directory that are held in memory.
const NAMES_MAX: usize = 100_000;

/// The type of a local entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalKind {
    /// A directory.
    Directory,
    /// A regular file, with its length in bytes.
    File(u64),
    /// A pipe or device, which is read until it ends.
    Stream,
    /// A symbolic link that is not followed.
    Link,
}

/// An entry of a local tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalEntry {
    /// The entry's local path.
    pub(crate) path: PathBuf,
    /// The `/`-separated path relative to the root of the walk; empty for the root itself.
    pub(crate) relative: String,
    /// The entry's type.
    pub(crate) kind: LocalKind,
}

/// Returns the type of `path`, following symbolic links.
///
/// # Errors
/// Fails if the path does not exist or is not accessible.
pub(crate) fn kind(path: &Path) -> Result<LocalKind, CommandError> {
    let metadata = fs::metadata(path).map_err(CommandError::local("read", path))?;
    Ok(kind_of(&metadata))
}

fn kind_of(metadata: &Metadata) -> LocalKind {
    if metadata.is_dir() {
        LocalKind::Directory
    } else if metadata.is_file() {
        LocalKind::File(metadata.len())
    } else if metadata.is_symlink() {
        LocalKind::Link
    } else {
        LocalKind::Stream
    }
}

/// An iterator over the names in a directory, and read errors.
type Names = Box<dyn Iterator<Item = Result<OsString, CommandError>>>;

/// The names in `folder`. The first `sorted_max` are sorted, and the rest follow in the system's order.
fn names(folder: &Path, sorted_max: usize) -> Result<Names, CommandError> {
    let folder = shown(folder).to_owned();
    let read = || -> io::Result<_> {
        let mut entries = fs::read_dir(&folder)?;
        let mut first = Vec::new();
        for entry in entries.by_ref().take(sorted_max) {
            first.push(entry?.file_name());
        }
        first.sort();
        // Close the directory if it is fully read, because a walk would otherwise keep one open for each level.
        let rest = (first.len() == sorted_max).then_some(entries);
        Ok((first, rest))
    };
    let (first, rest) = read().map_err(CommandError::local("list", &folder))?;
    let rest = rest.into_iter().flatten().map(move |entry| match entry {
        Ok(entry) => Ok(entry.file_name()),
        Err(error) => Err(CommandError::local("list", &folder)(error)),
    });
    Ok(Box::new(first.into_iter().map(Ok).chain(rest)))
}

/// Returns `.` for the empty path, and any other path unchanged.
fn shown(folder: &Path) -> &Path {
    if folder.as_os_str().is_empty() { Path::new(".") } else { folder }
}

/// Walks `root` recursively, each directory before its contents. Names are sorted, except in very large directories.
///
/// An unreadable entry yields an error, and the walk continues. With `keeps_links`, symbolic links are not followed.
pub(crate) fn walk(
    root: PathBuf,
    keeps_links: bool,
) -> ReceiverStream<Result<LocalEntry, CommandError>> {
    let (found, receiver) = mpsc::channel(FOUND_AHEAD_MAX);
    tokio::task::spawn_blocking(move || {
        let mut walk = Walk { found, keeps_links, above: Vec::new() };
        // Ends early if the receiver is dropped.
        walk.visit(root, String::new());
    });
    ReceiverStream::new(receiver)
}

struct Walk {
    found: mpsc::Sender<Result<LocalEntry, CommandError>>,
    keeps_links: bool,
    /// The device and inode numbers of the directories on the current path, used to detect a loop of symbolic links.
    above: Vec<(u64, u64)>,
}

impl Walk {
    /// Sends the entry at `path` and its descendants. Returns false if the receiver was dropped.
    fn visit(&mut self, path: PathBuf, relative: String) -> bool {
        let found = if self.keeps_links {
            fs::symlink_metadata(&path)
        } else {
            downloaded_link::metadata(&path)
        };
        let metadata = match found {
            Ok(metadata) => metadata,
            Err(error) => return self.fail(CommandError::local("read", path)(error)),
        };
        let kind = kind_of(&metadata);
        let identity = (metadata.dev(), metadata.ino());
        if kind == LocalKind::Stream && !relative.is_empty() {
            return self.fail(CommandError::request(
                format!("{} is neither a file nor a directory", path.display()),
                "move it out of the directory, or pass it as a separate source to upload its stream",
            ));
        }
        if kind == LocalKind::Directory && self.above.contains(&identity) {
            return self.fail(CommandError::request(
                format!("{} is a link to a directory above it", path.display()),
                "remove the link, which forms a loop",
            ));
        }
        let entry = LocalEntry { path: path.clone(), relative: relative.clone(), kind };
        if self.found.blocking_send(Ok(entry)).is_err() {
            return false;
        }
        if kind != LocalKind::Directory {
            return true;
        }
        self.above.push(identity);
        let goes_on = self.visit_below(&path, &relative);
        self.above.pop();
        goes_on
    }

    fn visit_below(&mut self, folder: &Path, relative: &str) -> bool {
        let names = match names(folder, NAMES_MAX) {
            Ok(names) => names,
            Err(error) => return self.fail(error),
        };
        for name in names {
            let goes_on = match name.map(|name| (folder.join(&name), name.into_string())) {
                Ok((path, Ok(name))) if relative.is_empty() => self.visit(path, name),
                Ok((path, Ok(name))) => self.visit(path, format!("{relative}/{name}")),
                Ok((path, Err(_))) => self.fail(CommandError::request(
                    format!("{}: the name is not UTF-8", path.display()),
                    "rename it; names in the cluster are UTF-8",
                )),
                Err(error) => self.fail(error),
            };
            if !goes_on {
                return false;
            }
        }
        true
    }

    fn fail(&self, error: CommandError) -> bool {
        self.found.blocking_send(Err(error)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt;

    use super::*;

    async fn walked(root: &Path) -> Vec<String> {
        let mut entries = walk(root.to_owned(), false);
        let mut seen = Vec::new();
        while let Some(entry) = entries.next().await {
            seen.push(match entry {
                Ok(LocalEntry { relative, kind: LocalKind::Directory, .. }) => {
                    format!("{relative}/")
                }
                Ok(LocalEntry { relative, kind: LocalKind::File(bytes), .. }) => {
                    format!("{relative}={bytes}")
                }
                Ok(LocalEntry { relative, kind: LocalKind::Stream, .. }) => format!("{relative}|"),
                Ok(LocalEntry { relative, kind: LocalKind::Link, .. }) => format!("{relative}@"),
                Err(error) => format!("error: {}", error.one_line()),
            });
        }
        seen
    }

    fn tree() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("b/c")).unwrap();
        fs::create_dir(folder.path().join("empty")).unwrap();
        for (path, content) in [("a.gz", "1"), ("b/x.gz", "22"), ("b/c/y.txt", "333")] {
            fs::write(folder.path().join(path), content).unwrap();
        }
        folder
    }

    #[tokio::test]
    async fn directories_precede_their_entries_and_names_are_sorted() {
        let folder = tree();
        let expected = ["/", "a.gz=1", "b/", "b/c/", "b/c/y.txt=3", "b/x.gz=2", "empty/"];
        assert_eq!(walked(folder.path()).await, expected);
    }

    #[tokio::test]
    async fn symlinks_are_followed_and_loops_are_reported() {
        let folder = tree();
        std::os::unix::fs::symlink("../a.gz", folder.path().join("b/link")).unwrap();
        std::os::unix::fs::symlink("..", folder.path().join("b/up")).unwrap();
        std::os::unix::fs::symlink("nowhere", folder.path().join("dangling")).unwrap();
        let seen = walked(folder.path()).await;
        assert!(seen.contains(&"b/link=1".to_owned()), "{seen:?}");
        let errors: Vec<_> = seen.iter().filter(|line| line.starts_with("error")).collect();
        assert_eq!(errors.len(), 2, "{seen:?}");
        assert!(errors[0].contains("b/up is a link to a directory above it"), "{errors:?}");
        assert!(errors[1].contains("dangling"), "{errors:?}");
    }

    #[test]
    fn a_directory_with_too_many_names_to_sort_is_still_read_to_its_end() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["d", "b", "e", "a", "c"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        let seen = |sorted_max| -> Vec<OsString> {
            names(folder.path(), sorted_max).unwrap().map(Result::unwrap).collect()
        };
        assert_eq!(seen(6), ["a", "b", "c", "d", "e"]);
        for sorted_max in [1, 3, 5] {
            let mut seen = seen(sorted_max);
            assert!(seen[..sorted_max].is_sorted(), "{seen:?}");
            seen.sort();
            assert_eq!(seen, ["a", "b", "c", "d", "e"]);
        }
    }
}
