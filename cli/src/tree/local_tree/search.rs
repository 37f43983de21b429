//! Expands local patterns that the shell did not expand.
//!
//! Patterns are expanded while the command runs. Memory holds the names of one directory for each level.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::ErrorKind;
use std::iter;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use doldam_client::is_partial;
use doldam_runtime::downloaded_link;
use futures::stream::{LocalBoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::FOUND_AHEAD_MAX;
use super::names::{NAMES_MAX, NameBatches, shown};
use crate::error::CommandError;
use crate::tree::glob::{self, Step};

/// A stream of paths and lookup failures. It may continue after a failure.
pub(crate) type FoundPaths = LocalBoxStream<'static, Result<PathBuf, CommandError>>;

/// Streams each path in `typed`. A path that does not exist is expanded as a pattern. A directory comes before its
/// contents, and names are sorted.
pub(crate) fn expand(typed: Vec<PathBuf>) -> FoundPaths {
    let (found, receiver) = mpsc::channel(FOUND_AHEAD_MAX);
    tokio::task::spawn_blocking(move || {
        for typed in typed {
            if !look_up(typed, &found) {
                return; // The receiver was dropped.
            }
        }
    });
    ReceiverStream::new(receiver).boxed_local()
}

/// An iterator over the names in a directory, and read errors.
type Names = Box<dyn Iterator<Item = Result<OsString, CommandError>>>;
type Sender = mpsc::Sender<Result<PathBuf, CommandError>>;

/// Sends `typed` or its matches. Returns whether to continue.
fn look_up(typed: PathBuf, found: &Sender) -> bool {
    let Err(missing) = fs::symlink_metadata(&typed) else {
        return found.blocking_send(Ok(typed)).is_ok();
    };
    let steps = match typed.to_str().filter(|text| glob::is_pattern(text)) {
        Some(pattern) => glob::parse_path(pattern),
        None => Err(match typed.to_str().and_then(glob::hint_for_brackets) {
            Some(hint) if missing.kind() == ErrorKind::NotFound => {
                CommandError::request(format!("cannot read {}: {missing}", typed.display()), hint)
            }
            _ => CommandError::local("read", &typed)(missing),
        }),
    };
    match steps {
        Ok(steps) => Search::new(steps, &typed, found).run(),
        Err(error) => found.blocking_send(Err(error)).is_ok(),
    }
}

/// A depth-first search for the matches of a pattern.
struct Search<'a> {
    pattern: &'a Path,
    steps: Vec<Step>,
    /// Whether the temporary files of unfinished downloads match.
    takes_partial: bool,
    open: Vec<Directory>,
    found: &'a Sender,
    /// Whether a match or an error has been sent.
    has_answered: bool,
}

/// A directory whose subtree may contain matches.
struct Directory {
    path: PathBuf,
    /// The directory's device and inode numbers, used to detect a loop of symbolic links.
    identity: (u64, u64),
    /// The positions in the pattern at which matching continues. `**` makes several possible.
    ways: Vec<usize>,
    names: Names,
}

impl<'a> Search<'a> {
    fn new(steps: Vec<Step>, pattern: &'a Path, found: &'a Sender) -> Self {
        let last = pattern.file_name().and_then(OsStr::to_str);
        let takes_partial = last.is_some_and(is_partial);
        Self { pattern, steps, takes_partial, open: Vec::new(), found, has_answered: false }
    }

    /// Sends all matches. Returns whether to continue with other patterns.
    fn run(mut self) -> bool {
        let start = if self.pattern.is_absolute() { "/" } else { "" };
        let mut goes_on = self.enter(PathBuf::from(start), vec![0]);
        while goes_on && let Some(directory) = self.open.last_mut() {
            goes_on = match directory.names.next() {
                Some(Ok(name)) => self.visit(&name),
                Some(Err(error)) => self.tell(Err(error)),
                None => self.open.pop().is_some(),
            };
        }
        if !goes_on || self.has_answered {
            return goes_on;
        }
        let pattern = self.pattern.display();
        let missing = CommandError::request(
            format!("{pattern}: no local file matches"),
            "check the pattern and the directory it starts in",
        );
        self.tell(Err(missing))
    }

    fn tell(&mut self, found: Result<PathBuf, CommandError>) -> bool {
        self.has_answered = true;
        self.found.blocking_send(found).is_ok()
    }

    /// Sends the entry `name` of the innermost directory if it matches, and enters it if its subtree may match.
    fn visit(&mut self, name: &OsStr) -> bool {
        let Some(directory) = self.open.last() else { return true };
        // A name that is not UTF-8 is matched in its lossy form. The consumer reports that it cannot be stored.
        let text = name.to_string_lossy();
        let (ways, is_match) = glob::advance(&self.steps, &directory.ways, &text);
        let path = directory.path.join(name);
        let is_typed =
            matches!(directory.ways[..], [way] if matches!(self.steps[way], Step::Name(_)));
        let is_match = is_match && (self.takes_partial || !is_partial(&text) || path.is_dir());
        if is_match && !self.tell(Ok(path.clone())) {
            return false;
        }
        // No wildcard leads through a downloaded link.
        ways.is_empty() || (!is_typed && downloaded_link::is_at(&path)) || self.enter(path, ways)
    }

    /// Continues the search in `path` at the positions `ways`, if it is a directory.
    fn enter(&mut self, path: PathBuf, mut ways: Vec<usize>) -> bool {
        let metadata = match fs::metadata(shown(&path)) {
            Ok(metadata) if metadata.is_dir() => metadata,
            Ok(_) => return true,
            // Skip a dangling link, or an entry that was deleted in the meantime.
            Err(error) if error.kind() == ErrorKind::NotFound => return true,
            Err(error) => return self.tell(Err(CommandError::local("read", path)(error))),
        };
        let identity = (metadata.dev(), metadata.ino());
        // A symbolic link to an ancestor would make `**` loop. So drop the pattern positions at which this same
        // directory is already being searched: they would find nothing new.
        for above in self.open.iter().filter(|above| above.identity == identity) {
            ways.retain(|way| !above.ways.contains(way));
        }
        if ways.is_empty() {
            return true;
        }
        let names = if let [way] = ways[..]
            && let Step::Name(name) = &self.steps[way]
        {
            only(&path, name)
        } else {
            Ok(all(&path))
        };
        match names {
            Ok(names) => self.open.push(Directory { path, identity, ways, names }),
            Err(error) => return self.tell(Err(error)),
        }
        true
    }
}

/// Returns an iterator over all names in `directory`.
fn all(directory: &Path) -> Names {
    Box::new(NameBatches::new(directory.to_owned(), NAMES_MAX).flat_map(|batch| match batch {
        Ok(names) => Box::new(names.into_iter().map(Ok)) as Names,
        Err(error) => Box::new(iter::once(Err(error))),
    }))
}

/// Returns an iterator over just `name`, if it exists in `directory`. That is not listed, because it may be large or
/// unreadable.
fn only(directory: &Path, name: &str) -> Result<Names, CommandError> {
    let path = directory.join(name);
    match fs::symlink_metadata(&path) {
        Ok(_) => Ok(Box::new(iter::once(Ok(OsString::from(name))))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Box::new(iter::empty())),
        Err(error) => Err(CommandError::local("read", path)(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::symlink;

    use super::*;

    fn dir_with(names: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in names {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, name).unwrap();
        }
        dir
    }

    /// Returns the matches of `pattern` in `dir`, as relative paths.
    async fn found(dir: &Path, pattern: &str) -> Vec<String> {
        let found = expand(vec![dir.join(pattern)]).map(|found| match found {
            Ok(path) => path.strip_prefix(dir).unwrap().display().to_string(),
            Err(error) => format!("error: {}", error.one_line()),
        });
        found.collect().await
    }

    #[tokio::test]
    async fn a_pattern_is_followed_only_if_nothing_has_that_name() {
        let dir = dir_with(&["a.gz", "b/x.gz", "b/c/y.txt"]);
        let dir = dir.path();
        assert_eq!(found(dir, "**/*.gz").await, ["a.gz", "b/x.gz"]);
        assert_eq!(found(dir, "b/?.gz").await, ["b/x.gz"]);
        assert_eq!(found(dir, "{b,c}/**").await, ["b/c", "b/c/y.txt", "b/x.gz"]);
        fs::write(dir.join("*.gz"), "literally").unwrap();
        assert_eq!(found(dir, "*.gz").await, ["*.gz"]);
        for (missing, reason) in [("*.zip", "no local file matches"), ("none", "cannot read")] {
            let found = found(dir, missing).await;
            assert!(found.len() == 1 && found[0].contains(reason), "{found:?}");
        }
    }

    #[tokio::test]
    async fn symlinks_are_followed_without_looping() {
        let dir = dir_with(&["a.gz", "b/x.gz"]);
        let dir = dir.path();
        symlink(".", dir.join("here")).unwrap();
        symlink("..", dir.join("b/up")).unwrap();
        symlink("b", dir.join("same")).unwrap();
        symlink("nowhere", dir.join("dangling")).unwrap();
        assert_eq!(found(dir, "**/*.gz").await, ["a.gz", "b/x.gz", "same/x.gz"]);
        // Without `**`, a looping link is followed as many times as the pattern specifies.
        assert_eq!(found(dir, "*/a.gz").await, ["here/a.gz"]);
        assert_eq!(found(dir, "here/here/*.gz").await, ["here/here/a.gz"]);
    }

    #[tokio::test]
    async fn unreadable_entries_are_reported_in_order_and_non_utf8_names_match() {
        let dir = dir_with(&["a.gz", "z.gz", ".x.gz.doldam-part"]);
        let dir = dir.path();
        symlink("loop", dir.join("loop")).unwrap();
        fs::write(dir.join(OsStr::from_bytes(b"t\xe4.gz")), "Latin-1").unwrap();
        let seen = found(dir, "**/*.gz").await;
        assert_eq!([&seen[0], &seen[2], &seen[3]], ["a.gz", "t\u{fffd}.gz", "z.gz"]);
        assert!(seen[1].starts_with("error: cannot read ") && seen[1].contains("loop"), "{seen:?}");
        // The temporary file of an interrupted download matches only a pattern that names such files explicitly.
        let nothing = found(dir, "*.doldam-part").await;
        assert!(nothing[0].ends_with("no local file matches"), "{nothing:?}");
        assert_eq!(found(dir, ".*.doldam-part").await, [".x.gz.doldam-part"]);
    }
}
