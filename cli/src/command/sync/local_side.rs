//! Walks the local directory of a sync in the cluster's listing order: names in byte order, and each directory before
//! its contents.
//!
//! Only the directories on the current path are held in memory, each with a limited number of entries.

use std::collections::BinaryHeap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use doldam_runtime::downloaded_link;

use super::change::{Entry, Kind, Ownership};
use crate::error::CommandError;
use crate::transfer::preserve::portable;

/// The maximum number of entries of one directory that are held in memory. A larger directory is read again for each
/// further batch.
const ENTRIES_MAX: usize = 100_000;

/// How the walk treats symbolic links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Links {
    /// Follow links, except downloaded ones. Used for a source.
    Follow,
    /// Report links as entries. Used for a source with `--links`.
    Keep,
    /// Report links as entries, so that nothing outside the directory is changed through them. Used for a target.
    Show,
}

/// The next entry of a walk, or the failure to read it.
pub(super) type Found = Result<Entry, UnreadableEntry>;

/// An entry or a listing that cannot be read or copied.
#[derive(Debug)]
pub(super) struct UnreadableEntry {
    /// The entry's path relative to the root, or `None` if the failure affects the rest of a directory.
    pub(super) relative: Option<String>,
    pub(super) why: CommandError,
}

impl From<CommandError> for UnreadableEntry {
    fn from(why: CommandError) -> Self {
        Self { relative: None, why }
    }
}

/// A depth-first walk of a local directory.
pub(super) struct LocalSide {
    root: PathBuf,
    links: Links,
    entries_max: usize,
    open: Vec<Open>,
    /// The directory to enter next: the one that was just returned, or initially the root.
    next_dir: Option<String>,
}

/// A directory on the walk's current path, with its current batch of entries.
struct Open {
    relative: String,
    identity: Identity,
    entries: std::vec::IntoIter<Found>,
    /// The last name in this batch, if the directory may have more entries after it.
    last: Option<OsString>,
}

/// A directory's device and inode numbers, used to detect a loop of symbolic links.
type Identity = (u64, u64);

impl LocalSide {
    pub(super) fn new(root: PathBuf, links: Links) -> Self {
        let (open, next_dir) = (Vec::new(), Some(String::new()));
        Self { root, links, entries_max: ENTRIES_MAX, open, next_dir }
    }

    /// Skips the contents of the directory that was just returned.
    pub(super) fn skip(&mut self) {
        self.next_dir = None;
    }

    pub(super) async fn next(&mut self) -> Option<Found> {
        if let Some(relative) = self.next_dir.clone()
            && let Err(error) = self.enter(relative).await
        {
            self.next_dir = None;
            return Some(Err(error.into()));
        }
        self.next_dir = None;
        loop {
            if let Some(found) = self.open.last_mut()?.entries.next() {
                if let Ok(entry) = &found
                    && entry.is_dir()
                {
                    self.next_dir = Some(entry.relative.clone());
                }
                return Some(found);
            }
            if let Some(Open { relative, last: Some(last), .. }) = self.open.pop() {
                match self.read(relative, Some(last)).await {
                    Ok(rest) => self.open.push(rest),
                    Err(error) => return Some(Err(error.into())),
                }
            }
        }
    }

    async fn enter(&mut self, relative: String) -> Result<(), CommandError> {
        let open = self.read(relative, None).await?;
        if self.open.iter().any(|above| above.identity == open.identity) {
            let folder = below(&self.root, &open.relative);
            return Err(CommandError::request(
                format!("{} is a link to one of its parent directories", folder.display()),
                "remove the link, or --exclude it",
            ));
        }
        self.open.push(open);
        Ok(())
    }

    /// Reads a batch of entries of the directory at `relative`, from its start or after the name `behind`.
    async fn read(&self, relative: String, behind: Option<OsString>) -> Result<Open, CommandError> {
        let folder = below(&self.root, &relative);
        let links = self.links;
        let max = self.entries_max;
        let path = folder.clone();
        let read = move || read_directory(&path, relative, links, behind.as_deref(), max);
        let read = tokio::task::spawn_blocking(read).await;
        let read = read.unwrap_or_else(|stopped| Err(io::Error::other(stopped)));
        read.map_err(CommandError::local("list", &folder))
    }
}

/// Returns the path of `relative` under `root`.
pub(super) fn below(root: &Path, relative: &str) -> PathBuf {
    if relative.is_empty() { root.to_owned() } else { root.join(relative) }
}

/// Fails if `relative` under `root` is a symbolic link or is reached through one, which could lead out of the target.
/// The walk of the target does not report such a link if `--exclude` matches it.
pub(super) fn refuse_links(root: &Path, relative: &str) -> Result<(), CommandError> {
    let ancestors = Path::new(relative).ancestors().take_while(|path| !path.as_os_str().is_empty());
    match ancestors.map(|path| root.join(path)).find(|path| path.is_symlink()) {
        None => Ok(()),
        Some(link) => Err(CommandError::request(
            format!("{} is a link, and links in the target are not followed", link.display()),
            "replace it with a directory, or do not --include its contents",
        )),
    }
}

fn read_directory(
    folder: &Path,
    relative: String,
    links: Links,
    behind: Option<&OsStr>,
    max: usize,
) -> io::Result<Open> {
    let metadata = fs::metadata(folder)?;
    let mut names = BinaryHeap::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        if behind.is_none_or(|last| name.as_os_str() > last) {
            names.push(name);
        }
        if names.len() > max {
            names.pop(); // Drop the greatest name; a later batch returns it.
        }
    }
    let names = names.into_sorted_vec();
    let last = names.last().filter(|_| names.len() == max).cloned();
    let entry = |name: &OsStr| {
        let path = folder.join(name);
        let Some(name) = name.to_str() else {
            return Err(CommandError::request(
                format!("{}: the name is not UTF-8", path.display()),
                "rename it; names in the cluster must be UTF-8",
            ));
        };
        let found = match links {
            Links::Follow => downloaded_link::metadata(&path),
            Links::Keep | Links::Show => fs::symlink_metadata(&path),
        };
        let metadata = found.map_err(CommandError::local("read", &path))?;
        let entry = entry_of(&relative, name, &metadata);
        if entry.kind == Kind::Other && links != Links::Show {
            return Err(CommandError::request(
                format!("{} is neither a file nor a directory", path.display()),
                "skip it with --exclude",
            ));
        }
        Ok(entry)
    };
    let found = |name: OsString| {
        entry(&name).map_err(|why| {
            let relative = Some(joined(&relative, &name.to_string_lossy()));
            UnreadableEntry { relative, why }
        })
    };
    let entries: Vec<Found> = names.into_iter().map(found).collect();
    let identity = (metadata.dev(), metadata.ino());
    Ok(Open { relative, identity, entries: entries.into_iter(), last })
}

/// Joins the relative path `folder`, which is empty for the root, and the entry `name`.
pub(super) fn joined(folder: &str, name: &str) -> String {
    if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") }
}

fn entry_of(folder: &str, name: &str, metadata: &Metadata) -> Entry {
    let kind = if metadata.is_dir() {
        Kind::Directory
    } else if metadata.is_file() {
        Kind::File
    } else if metadata.is_symlink() {
        Kind::Link
    } else {
        Kind::Other
    };
    let modified = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Entry {
        relative: joined(folder, name),
        kind,
        bytes: if kind == Kind::File { metadata.len() } else { 0 },
        modified_ms: modified.map_or(0, |since| since.as_millis() as u64),
        permissions: portable(metadata.mode(), metadata.is_dir()),
        has_acl: false,
        ownership: Ownership::default(),
        digest: None,
        origin: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn seen(root: &Path, links: Links, skipped: &str) -> Vec<String> {
        let mut side = LocalSide::new(root.to_owned(), links);
        side.entries_max = 2;
        let mut seen = Vec::new();
        while let Some(found) = side.next().await {
            assert!(side.open.iter().all(|open| open.entries.len() < 2), "one of two has come");
            match found {
                Ok(entry) => {
                    if entry.relative == skipped {
                        side.skip();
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
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        fs::create_dir_all(root.join("a/deep")).unwrap();
        for name in ["a.txt", "a/x", "b"] {
            fs::write(root.join(name), "1").unwrap();
        }
        std::os::unix::fs::symlink("..", root.join("a/up")).unwrap();
        let shown =
            ["a=Directory", "a/deep=Directory", "a/up=Link", "a/x=File", "a.txt=File", "b=File"];
        assert_eq!(seen(root, Links::Show, "").await, shown);
        let followed = seen(root, Links::Follow, "").await;
        assert_eq!(followed[2], "a/up=Directory");
        assert!(
            followed[3].contains("a/up is a link to one of its parent directories"),
            "{followed:?}"
        );
        assert_eq!(followed[4..], shown[3..]);
        assert_eq!(seen(root, Links::Show, "a").await, ["a=Directory", "a.txt=File", "b=File"]);
    }
}
