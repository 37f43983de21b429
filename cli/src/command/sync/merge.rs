//! Two sorted walks side by side: what is on both sides, and what on one alone. However large the trees are, no more is
//! held than where both walks are.

use std::cmp::Ordering;

use doldam_client::{FsPath, is_partial};

use super::change::{Entry, Kind, Ownership};
use super::filter::{Filter, Verdict};
use super::hdfs::HdfsSide;
use super::local_side::{Found, LocalSide, Missed};
use crate::error::CommandError;
use crate::transfer::preserve::portable;
use crate::tree::remote_tree::RemoteWalk;

/// One of the two directories.
pub(super) enum Side {
    ThisMachine(LocalSide),
    Cluster {
        root: FsPath,
        walk: Box<RemoteWalk>,
    },
    Hdfs(HdfsSide),
    /// A target that is not there yet.
    Nothing,
}

/// Where something is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place {
    Source(Entry),
    Target(Entry),
    Both { source: Entry, target: Entry },
}

impl Place {
    /// Below the roots.
    pub(super) fn relative(&self) -> &str {
        match self {
            Self::Source(entry) | Self::Target(entry) | Self::Both { source: entry, .. } => {
                &entry.relative
            }
        }
    }
}

/// Something that cannot be looked at.
#[derive(Debug)]
pub(super) enum Trouble {
    /// From here on it is not known what the source has.
    Source(CommandError),
    Target(CommandError),
}

/// The two walks.
pub(super) struct Merge {
    source: Side,
    target: Side,
    filter: Filter,
    /// What came on each side and is still to be told of.
    next_source: Option<Entry>,
    next_target: Option<Entry>,
    /// The first that was passed over in the target on the way to its next.
    left_out: Option<String>,
}

impl Side {
    async fn next(&mut self) -> Option<Found> {
        match self {
            Self::ThisMachine(side) => side.next().await,
            Self::Hdfs(side) => Box::pin(side.next()).await,
            Self::Cluster { root, walk } => loop {
                let (entry, level) = match walk.next().await? {
                    Ok(found) => found,
                    Err(error) => return Some(Err(error.into())),
                };
                if level > 0 {
                    let status = &entry.status;
                    return Some(Ok(Entry {
                        relative: entry.relative_to(root).to_owned(),
                        kind: if status.is_dir() { Kind::Directory } else { Kind::File },
                        bytes: status.length,
                        modified_ms: status.modified_ms,
                        permissions: portable(status.permissions.bits(), status.is_dir()),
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

    /// Does not go into the directory that came last.
    fn skip(&mut self) {
        match self {
            Self::ThisMachine(side) => side.skip(),
            Self::Hdfs(side) => side.skip(),
            Self::Cluster { walk, .. } => walk.leave(),
            Self::Nothing => {}
        }
    }

    /// The next entry that counts, and the first that was passed over before.
    async fn next_taken(
        &mut self,
        filter: &Filter,
    ) -> Result<(Option<Entry>, Option<String>), CommandError> {
        let mut left_out = None;
        while let Some(found) = self.next().await {
            let entry = match found {
                Ok(entry) => entry,
                // Nobody has to be able to read what does not count.
                Err(Missed { relative: Some(relative), .. })
                    if filter.judge(&relative, false) == Verdict::Leave =>
                {
                    left_out.get_or_insert(relative);
                    continue;
                }
                Err(missed) => return Err(missed.why),
            };
            let name = entry.relative.rsplit('/').next().unwrap_or_default();
            // One of a file that is under way, or to be gone on with, never counts.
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
    pub(super) fn new(source: Side, target: Side, filter: Filter) -> Self {
        Self { source, target, filter, next_source: None, next_target: None, left_out: None }
    }

    /// Whether everything counts.
    pub(super) fn takes_all(&self) -> bool {
        self.filter.is_empty()
    }

    /// What comes next, wherever it is; each path once.
    pub(super) async fn next(&mut self) -> Option<Result<Place, Trouble>> {
        if self.next_source.is_none() {
            match self.source.next_taken(&self.filter).await {
                Ok((next, _)) => self.next_source = next,
                Err(error) => return Some(Err(Trouble::Source(error))),
            }
        }
        if self.next_target.is_none() {
            match self.target.next_taken(&self.filter).await {
                Ok(found) => (self.next_target, self.left_out) = found,
                Err(error) => return Some(Err(Trouble::Target(error))),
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

    /// Where the first entry is that was passed over in the target since this was asked last. A directory that has come
    /// before, and has a later one in it, has this one too.
    pub(super) fn take_left_out(&mut self) -> Option<String> {
        self.left_out.take()
    }

    /// Does not go into the directory of the source that came last.
    pub(super) fn skip_source(&mut self) {
        self.source.skip();
    }

    /// Does not go into the directory of the target that came last.
    pub(super) fn skip_target(&mut self) {
        self.target.skip();
    }
}

/// The order in which a walk finds paths.
fn order(one: &str, other: &str) -> Ordering {
    one.split('/').cmp(other.split('/'))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::local_side::Links;
    use super::*;

    fn side(files: &[&str]) -> (tempfile::TempDir, Side) {
        let folder = tempfile::tempdir().unwrap();
        for file in files {
            let path = folder.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        let side = Side::ThisMachine(LocalSide::new(folder.path().to_owned(), Links::Show));
        (folder, side)
    }

    async fn merged(source: &[&str], target: &[&str], exclude: &str) -> Vec<String> {
        let ((_one, source), (_other, target)) = (side(source), side(target));
        let filter = Filter::parse(&[exclude.to_owned()], &[]).unwrap();
        let mut merge = Merge::new(source, target, filter);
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
        // `d` is a directory here and a file there.
        assert_eq!(places, ["=a", "-a/w", "=a/x", "+a.b", "-b", "+c", "=d", "+d/1"]);
        assert_eq!(merged(&[], &["z"], "none").await, ["-z"]);
        assert_eq!(merged(&["z"], &[], "none").await, ["+z"]);
    }

    #[tokio::test]
    async fn what_is_left_out_is_on_neither_side() {
        let places = merged(&["a/x", "t/1", ".p.doldam-part"], &["t/2", "u"], "t").await;
        assert_eq!(places, ["+a", "+a/x", "-u"]);
    }
}
