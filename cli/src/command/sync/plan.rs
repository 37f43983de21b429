//! What a sync does about each difference. Directories are made, and what is to be deleted is deleted, on the way;
//! files become jobs.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::stream::{self, Stream};

use super::change::{Change, Entry, Kind, Step};
use super::directories::Directories;
use super::endpoints::Target;
use super::merge::{Merge, Place, Trouble};
use super::route::Route;
use super::{Counts, SyncArgs};
use crate::error::CommandError;
use crate::output::progress::Progress;

/// A sync under way.
#[expect(clippy::struct_excessive_bools, reason = "each is independent of the others")]
pub(super) struct Plan {
    route: Rc<Route>,
    target: Target,
    merge: Merge,
    checksum: bool,
    delete: bool,
    /// Whether `delete` was turned off by an unreadable source.
    delete_stopped: bool,
    dry_run: bool,
    preserve: bool,
    /// With `--preserve`, unless this is a dry run.
    directories: Option<Directories>,
    counts: Arc<Counts>,
    /// On the way down to where the walks are.
    doomed: Vec<Doomed>,
    /// Comes before what the walks find next, the last first.
    waiting: Vec<Place>,
}

/// A directory that the target is not to have, and in which something may be left out. It goes when all below it has
/// been looked at, if it is empty then.
struct Doomed {
    directory: Entry,
    /// The file that the source has in its place.
    successor: Option<Entry>,
    /// Something in it stays.
    stays: bool,
}

type Next = Option<Result<Change, CommandError>>;

impl Plan {
    pub(super) fn new(
        route: Rc<Route>,
        target: Target,
        merge: Merge,
        directories: Option<Directories>,
        args: &SyncArgs,
        counts: &Arc<Counts>,
    ) -> Self {
        Self {
            route,
            target,
            merge,
            checksum: args.checksum,
            delete: args.delete,
            delete_stopped: false,
            dry_run: args.dry_run,
            preserve: args.preserve,
            directories,
            counts: Arc::clone(counts),
            doomed: Vec::new(),
            waiting: Vec::new(),
        }
    }

    /// The changes, in order, each announced to `progress`.
    pub(super) fn into_jobs(
        self,
        progress: Progress,
    ) -> impl Stream<Item = Result<Step, CommandError>> {
        stream::unfold((self, progress), async |(mut plan, progress)| {
            let item = plan.next().await?;
            match &item {
                Ok(Change::Copy { source, .. }) if !source.is_dir() => {
                    progress.expect_file(source.bytes);
                }
                Ok(Change::Deleted(_)) if !plan.dry_run => progress.path_changed(),
                Ok(_) | Err(_) => {}
            }
            let inside = plan.directories.as_ref().and_then(Directories::guard);
            Some((item.map(|change| Step { change, inside }), (plan, progress)))
        })
    }

    async fn next(&mut self) -> Next {
        loop {
            let is_new = self.waiting.is_empty();
            let next = match self.waiting.pop() {
                Some(place) => Some(Ok(place)),
                None => self.merge.next().await,
            };
            if let Some(left_out) = self.merge.take_left_out() {
                for doomed in &mut self.doomed {
                    doomed.stays |= is_below(&left_out, &doomed.directory);
                }
            }
            let place = match next {
                Some(Ok(place)) => {
                    if is_new && let Err(error) = self.admit(&place) {
                        return Some(Err(error));
                    }
                    Some(place)
                }
                Some(Err(Trouble::Target(error))) => {
                    // In one of them is what cannot be looked at.
                    for doomed in &mut self.doomed {
                        doomed.stays = true;
                    }
                    return Some(Err(error));
                }
                Some(Err(Trouble::Source(error))) => {
                    // What seems to be missing there may be what could not be read.
                    self.delete_stopped |= std::mem::take(&mut self.delete);
                    return Some(Err(error));
                }
                None => None,
            };
            let next = if let Some(left) = self.left_behind(place.as_ref()) {
                self.waiting.extend(place);
                self.delete_emptied(left).await
            } else {
                self.decide(place?).await
            };
            if next.is_some() {
                return next;
            }
        }
    }

    /// Skips `place` on both sides if its source cannot be copied. The target keeps what it has there.
    fn admit(&mut self, place: &Place) -> Result<(), CommandError> {
        let (source, target) = match place {
            Place::Source(source) => (source, None),
            Place::Both { source, target } => (source, Some(target)),
            Place::Target(_) => return Ok(()),
        };
        self.route.admit(source).inspect_err(|_| {
            if source.is_dir() {
                self.merge.skip_source();
            }
            if target.is_some_and(Entry::is_dir) {
                self.merge.skip_target();
            }
        })
    }

    /// A doomed directory of which all has been looked at when `place` comes, or the end.
    fn left_behind(&mut self, place: Option<&Place>) -> Option<Doomed> {
        self.doomed.pop_if(|doomed| {
            place.is_none_or(|place| !is_below(place.relative(), &doomed.directory))
        })
    }

    /// A change, or nothing if all is done here.
    async fn decide(&mut self, place: Place) -> Next {
        match place {
            Place::Source(source) => self.add(source).await,
            Place::Target(target) => {
                self.counts
                    .deletions_skipped
                    .fetch_add(u64::from(self.delete_stopped), Ordering::Relaxed);
                self.remove(target).await
            }
            Place::Both { source, target } if source.kind == target.kind => {
                if let Err(error) = self.enter(&source).await {
                    if source.is_dir() {
                        self.merge.skip_source();
                        self.merge.skip_target();
                    }
                    return Some(Err(error));
                }
                let has_attributes = (!self.preserve || source.permissions == target.permissions)
                    && (source.origin.is_none() || source.ownership.is_met_by(&target.ownership));
                if source.is_dir() && has_attributes {
                    return None;
                }
                if has_attributes && !self.checksum && source.looks_like(&target) {
                    self.counts.up_to_date.fetch_add(1, Ordering::Relaxed);
                    return None;
                }
                Some(Ok(Change::Copy { source, target: Some(target) }))
            }
            Place::Both { source, target } => self.replace(source, target).await,
        }
    }

    /// With `--preserve`, prepares the target's directory that `source` is, or is in.
    async fn enter(&mut self, source: &Entry) -> Result<(), CommandError> {
        let Some(directories) = &mut self.directories else { return Ok(()) };
        let parent = source.relative.rsplit_once('/').map_or("", |(parent, _)| parent);
        Box::pin(directories.enter(if source.is_dir() { &source.relative } else { parent })).await
    }

    async fn add(&mut self, source: Entry) -> Next {
        if let Err(error) = self.enter(&source).await {
            if source.is_dir() {
                self.merge.skip_source();
            }
            return Some(Err(error));
        }
        if !source.is_dir() {
            return Some(Ok(Change::Copy { source, target: None }));
        }
        if self.dry_run || self.preserve {
            return None;
        }
        let error = self.target.make_directory(&source.relative).await.err()?;
        self.merge.skip_source();
        Some(Err(error))
    }

    async fn remove(&mut self, target: Entry) -> Next {
        if !self.delete {
            if target.is_dir() {
                self.merge.skip_target();
            }
            return None;
        }
        if target.is_dir() {
            if !self.merge.takes_all() {
                self.doomed.push(Doomed { directory: target, successor: None, stays: false });
                return None;
            }
            self.merge.skip_target();
        }
        self.delete(target).await
    }

    async fn delete(&mut self, target: Entry) -> Next {
        let deleted = if self.dry_run { Ok(()) } else { self.target.delete(&target).await };
        Some(deleted.map(|()| Change::Deleted(target)))
    }

    /// Deletes a directory below which everything has been looked at. What takes its place comes next.
    async fn delete_emptied(&mut self, doomed: Doomed) -> Next {
        let Doomed { directory, successor, stays } = doomed;
        let deleted = if stays || !self.delete {
            Ok(false)
        } else if self.dry_run {
            Ok(true)
        } else {
            self.target.delete_if_empty(&directory.relative).await
        };
        match deleted {
            Ok(true) => {
                self.waiting.extend(successor.map(Place::Source));
                Some(Ok(Change::Deleted(directory)))
            }
            Ok(false) => {
                let next_step =
                    "move its remaining entries elsewhere, such as those that --exclude matches";
                successor.map(|source| Err(other_kind(&source, &directory, next_step)))
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// A directory here and a file there, or something that is neither. What gives way is told like all that is
    /// deleted, and before what takes its place.
    async fn replace(&mut self, source: Entry, target: Entry) -> Next {
        if target.is_dir() {
            if self.delete && !self.merge.takes_all() {
                let successor = Some(source);
                self.doomed.push(Doomed { directory: target, successor, stays: false });
                return None;
            }
            self.merge.skip_target();
        }
        let next = if self.delete {
            self.delete(target).await
        } else {
            Some(Err(other_kind(&source, &target, "add --delete to replace it")))
        };
        if matches!(next, Some(Ok(_))) {
            self.waiting.push(Place::Source(source));
        } else if source.is_dir() {
            self.merge.skip_source();
        }
        next
    }
}

/// Whether something at `relative` is in `directory`, at any depth.
fn is_below(relative: &str, directory: &Entry) -> bool {
    relative.strip_prefix(&directory.relative).is_some_and(|rest| rest.starts_with('/'))
}

/// Why `source` does not take the place of `target`.
fn other_kind(source: &Entry, target: &Entry, next_step: &str) -> CommandError {
    let name = |kind| match kind {
        Kind::Directory => "a directory",
        Kind::File => "a file",
        Kind::Other => "a link or device",
    };
    let (path, here, there) = (&source.relative, name(source.kind), name(target.kind));
    CommandError::request(
        format!("{path} is {here} in the source and {there} in the target"),
        next_step,
    )
}
