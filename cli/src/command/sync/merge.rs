//! Merges the sorted walks of the source and the target, to find which entries exist on both sides and which on only
//! one. Only the current position of each walk is held in memory, however large the trees are.

use std::cmp::Ordering;
use std::path::Path;
use std::rc::Rc;

use doldam_client::{FsPath, is_partial};

use super::change::{Entry, Found, Kind, Ownership};
use super::filter::{Filter, Verdict};
use super::hdfs::HdfsSide;
use crate::error::CommandError;
use crate::transfer::preserve::{PreservedAttributes, portable};
use crate::tree::local_tree::{LocalKind, LocalWalk, UnreadableEntry, not_copyable};
use crate::tree::remote_tree::RemoteWalk;

/// A walk of either the source or the target directory.
pub(super) enum Side {
    ThisMachine {
        walk: Box<LocalWalk>,
        is_source: bool,
    },
    Cluster {
        root: FsPath,
        walk: Box<RemoteWalk>,
    },
    Hdfs(HdfsSide),
    /// A target directory that does not exist yet.
    Nothing,
}

/// An entry that exists only in the source, only in the target, or in both.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place {
    Source(Entry),
    Target(Entry),
    Both { source: Entry, target: Entry },
}

impl Place {
    /// Returns the entry's path relative to the source and target directories.
    pub(super) fn relative(&self) -> &str {
        match self {
            Self::Source(entry) | Self::Target(entry) | Self::Both { source: entry, .. } => {
                &entry.relative
            }
        }
    }
}

/// A failure to read a part of the source or the target.
#[derive(Debug)]
pub(super) enum ReadFailure {
    /// A part of the source is unreadable, so a later entry that seems to be missing from it may in fact exist.
    Source(CommandError),
    Target(CommandError),
}

/// The merged walks of the source and the target.
pub(super) struct Merge {
    source: Side,
    target: Side,
    filter: Rc<Filter>,
    /// The entry that was read ahead on each side and has not been returned yet.
    next_source: Option<Entry>,
    next_target: Option<Entry>,
    /// The first target entry that was skipped while advancing to `next_target`.
    left_out: Option<String>,
    /// An unreadable source entry that the filter excludes only if it is a file, and the failure to read it.
    unknown: Option<(String, CommandError)>,
}

impl Side {
    pub(super) async fn next(&mut self) -> Option<Found> {
        match self {
            Self::ThisMachine { walk, is_source } => Some(walk.next().await?.and_then(|entry| {
                let (kind, bytes) = match entry.kind {
                    LocalKind::Directory => (Kind::Directory, 0),
                    LocalKind::File(bytes) => (Kind::File, bytes),
                    LocalKind::Link => (Kind::Link, 0),
                    LocalKind::Stream if *is_source => {
                        let why = not_copyable(&walk.path_of(&entry), "skip it with --exclude");
                        return Err(UnreadableEntry { relative: Some(entry.relative), why });
                    }
                    LocalKind::Stream => (Kind::Other, 0),
                };
                let attributes = PreservedAttributes::of_entry(&entry);
                Ok(Entry::new(entry.relative, kind, bytes, attributes))
            })),
            Self::Hdfs(side) => Box::pin(side.next()).await,
            Self::Cluster { root, walk } => loop {
                let (entry, level) = match walk.next().await? {
                    Ok(found) => found,
                    Err(error) => return Some(Err(error.into())),
                };
                if level > 0 {
                    let status = &entry.status;
                    let (kind, bytes) = match (status.is_dir(), status.is_link()) {
                        (true, _) => (Kind::Directory, 0),
                        (false, true) => (Kind::Link, 0),
                        (false, false) => (Kind::File, status.length),
                    };
                    return Some(Ok(Entry {
                        relative: entry.relative_to(root).to_owned(),
                        kind,
                        bytes,
                        modified_ms: status.modified_ms,
                        permissions: portable(status.permissions.bits(), status.is_dir()),
                        has_acl: status.permissions.has_acl(),
                        ownership: Ownership {
                            owner: Some(status.owner.clone()),
                            group: Some(status.group.clone()),
                        },
                        digest: status.digest,
                        origin: None,
                    }));
                }
            },
            Self::Nothing => None,
        }
    }

    /// Skips the contents of the directory that was just returned.
    pub(super) fn skip(&mut self) {
        match self {
            Self::ThisMachine { walk, .. } => walk.skip(),
            Self::Hdfs(side) => side.skip(),
            Self::Cluster { walk, .. } => walk.leave(),
            Self::Nothing => {}
        }
    }

    /// Returns the next entry that the filter includes, and the path of the first entry that was skipped before it.
    /// A failure has a path only if the entry is unreadable, and excluded unless it is a directory.
    pub(super) async fn next_taken(
        &mut self,
        filter: &Filter,
        is_source: bool,
    ) -> Result<(Option<Entry>, Option<String>), UnreadableEntry> {
        let mut left_out = None;
        while let Some(found) = self.next().await {
            let entry = match found {
                Ok(entry) => entry,
                // An excluded entry does not need to be readable.
                Err(UnreadableEntry { relative: Some(relative), why })
                    if filter.judge(&relative, false) == Verdict::Leave =>
                {
                    if is_source && filter.judge(&relative, true) != Verdict::Leave {
                        return Err(UnreadableEntry { relative: Some(relative), why });
                    }
                    left_out.get_or_insert(relative);
                    continue;
                }
                Err(missed) => return Err(missed.why.into()),
            };
            if let Some(selection) = filter.selection.as_ref().filter(|_| is_source) {
                selection.note_found(&entry.relative);
            }
            let name = entry.relative.rsplit('/').next().unwrap_or_default();
            // Always skip the temporary file of a running or resumable transfer.
            let is_unfinished = !entry.is_dir() && is_partial(name);
            match filter.judge(&entry.relative, entry.is_dir()) {
                Verdict::Take if !is_unfinished => return Ok((Some(entry), left_out)),
                Verdict::Leave if entry.is_dir() => self.skip(),
                Verdict::Take | Verdict::Leave | Verdict::Search => {}
            }
            left_out.get_or_insert(entry.relative);
        }
        Ok((None, left_out))
    }
}

impl Merge {
    pub(super) fn new(source: Side, target: Side, filter: Rc<Filter>) -> Self {
        Self {
            source,
            target,
            filter,
            next_source: None,
            next_target: None,
            left_out: None,
            unknown: None,
        }
    }

    /// Whether the filter excludes nothing.
    pub(super) fn takes_all(&self) -> bool {
        self.filter.is_empty()
    }

    /// Whether `--delete` applies to the entry at `relative`.
    pub(super) fn may_delete(&self, relative: &str) -> bool {
        self.filter.may_delete(relative)
    }

    /// Whether the filter includes the entry at `relative`.
    pub(super) fn takes(&self, relative: &str, is_dir: bool) -> bool {
        self.filter.judge(relative, is_dir) == Verdict::Take
    }

    /// Returns the next path from either side. A path that exists on both sides is returned once.
    pub(super) async fn next(&mut self) -> Option<Result<Place, ReadFailure>> {
        loop {
            if self.next_source.is_none() && self.unknown.is_none() {
                match self.source.next_taken(&self.filter, true).await {
                    Ok((next, _)) => self.next_source = next,
                    Err(UnreadableEntry { relative: Some(relative), why }) => {
                        self.unknown = Some((relative, why));
                    }
                    Err(missed) => return Some(Err(ReadFailure::Source(missed.why))),
                }
            }
            if self.next_target.is_none() {
                match self.target.next_taken(&self.filter, false).await {
                    Ok((next, left_out)) => {
                        (self.next_target, self.left_out) =
                            (next, self.left_out.take().or(left_out));
                    }
                    Err(missed) => return Some(Err(ReadFailure::Target(missed.why))),
                }
            }
            let next_target = self.next_target.as_ref().map(|target| target.relative.as_str());
            let is_reached = |(relative, _): &mut (String, _)| {
                next_target.is_none_or(|target| order(relative, target).is_le())
            };
            let Some((relative, why)) = self.unknown.take_if(is_reached) else { break };
            // The target has a directory there. So the entry may be one too, such as a link to an unmounted disk.
            if next_target.is_some_and(|target| Path::new(target).starts_with(&relative)) {
                return Some(Err(ReadFailure::Source(why)));
            }
        }
        let place = match (self.next_source.take(), self.next_target.take()) {
            (None, None) => return None,
            (Some(source), None) => Place::Source(source),
            (None, Some(target)) => Place::Target(target),
            (Some(source), Some(target)) => match order(&source.relative, &target.relative) {
                Ordering::Less => {
                    self.next_target = Some(target);
                    Place::Source(source)
                }
                Ordering::Greater => {
                    self.next_source = Some(source);
                    Place::Target(target)
                }
                Ordering::Equal => Place::Both { source, target },
            },
        };
        Some(Ok(place))
    }

    /// Returns the path of the first target entry that the walk skipped since the last call. The planner uses it to
    /// keep directories that contain skipped entries. The first entry is enough: the walk is depth first, so if an
    /// already returned directory contains a later skipped entry, it also contains this one.
    pub(super) fn take_left_out(&mut self) -> Option<String> {
        self.left_out.take()
    }

    /// Skips the contents of the source directory that was just returned.
    pub(super) fn skip_source(&mut self) {
        self.source.skip();
    }

    /// Skips the contents of the target directory that was just returned.
    pub(super) fn skip_target(&mut self) {
        self.target.skip();
    }
}

/// Compares two paths in the order in which a depth-first walk visits them.
fn order(one: &str, other: &str) -> Ordering {
    one.split('/').cmp(other.split('/'))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tree::local_tree::LocalEntry;

    fn side(files: &[&str]) -> (tempfile::TempDir, Side) {
        let dir = tempfile::tempdir().unwrap();
        for file in files {
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        let root = LocalEntry::new(String::new(), &dir.path().metadata().unwrap());
        let walk = Box::new(LocalWalk::new(dir.path().to_owned(), root, true));
        (dir, Side::ThisMachine { walk, is_source: false })
    }

    async fn merged(source: &[&str], target: &[&str], exclude: &str) -> Vec<String> {
        let ((_one, source), (_other, target)) = (side(source), side(target));
        let filter = Filter::parse(&[exclude.to_owned()], &[]).unwrap();
        let mut merge = Merge::new(source, target, Rc::new(filter));
        let mut places = Vec::new();
        while let Some(place) = merge.next().await {
            places.push(match place.unwrap() {
                Place::Source(entry) => format!("+{}", entry.relative),
                Place::Both { source, .. } => format!("={}", source.relative),
                Place::Target(entry) => {
                    if entry.is_dir() {
                        merge.skip_target();
                    }
                    format!("-{}", entry.relative)
                }
            });
        }
        assert!(merge.next().await.is_none(), "the end stays the end");
        places
    }

    #[tokio::test]
    async fn each_path_comes_once_whichever_side_has_it() {
        let target = ["a/w", "a/x", "b/1", "b/2", "d"];
        let places = merged(&["a/x", "a.b", "c", "d/1"], &target, "none").await;
        // `d` is a directory in the source and a file in the target.
        assert_eq!(places, ["=a", "-a/w", "=a/x", "+a.b", "-b", "+c", "=d", "+d/1"]);
        assert_eq!(merged(&[], &["z"], "none").await, ["-z"]);
        assert_eq!(merged(&["z"], &[], "none").await, ["+z"]);
    }

    #[tokio::test]
    async fn excluded_paths_and_partial_files_are_omitted_from_both_sides() {
        let places = merged(&["a/x", "t/1", ".p.doldam-part"], &["t/2", "u"], "t").await;
        assert_eq!(places, ["+a", "+a/x", "-u"]);
    }
}
