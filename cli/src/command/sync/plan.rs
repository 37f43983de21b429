//! Decides how a sync handles each difference between the source and the target. The planner deletes entries itself
//! during the walk, and emits each missing directory and each file to copy.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::stream::{self, Stream, StreamExt};

use super::applier::Applier;
use super::change::{Change, Entry, Kind, Step};
use super::directories::{Directories, descent};
use super::merge::{Merge, Place, ReadFailure};
use super::new_directories::Planned;
use super::{Counts, SyncArgs};
use crate::error::CommandError;

/// The planner's state during a sync.
#[expect(clippy::struct_excessive_bools, reason = "each is independent of the others")]
pub(super) struct Plan {
    applier: Rc<Applier>,
    merge: Merge,
    checksum: bool,
    delete: bool,
    /// Whether `delete` was turned off because a part of the source was unreadable.
    delete_stopped: bool,
    /// The number of entries that `--max-delete` still allows to be deleted.
    deletions_left: Option<u64>,
    dry_run: bool,
    preserve: bool,
    /// The directories whose attributes are preserved. `None` without `--preserve`, and in a dry run.
    directories: Option<Directories>,
    /// Without `--preserve`: the directory that the walk was last in. It is in the target, or was emitted.
    present: String,
    /// The directories to emit before the next change.
    missing: Vec<Planned>,
    counts: Arc<Counts>,
    /// The directories on the current path that are to be deleted once they are empty, outermost first.
    doomed: Vec<PendingDeletion>,
    /// A stack of entries to process before the walks continue.
    waiting: Vec<Place>,
}

/// A target directory that should be deleted, but may contain excluded entries. It is deleted after its whole subtree
/// has been visited, if it is empty by then.
struct PendingDeletion {
    directory: Entry,
    /// The source file that replaces the directory, if any.
    successor: Option<Entry>,
    /// Whether the directory must be kept, because it contains an excluded or unreadable entry.
    stays: bool,
}

type Next = Option<Result<Change, CommandError>>;

impl Plan {
    pub(super) fn new(
        applier: Rc<Applier>,
        merge: Merge,
        directories: Option<Directories>,
        args: &SyncArgs,
        counts: &Arc<Counts>,
    ) -> Self {
        Self {
            applier,
            merge,
            checksum: args.checksum,
            delete: args.delete,
            delete_stopped: false,
            deletions_left: args.max_delete.map(|max| u64::try_from(max).unwrap_or(0)),
            dry_run: args.dry_run,
            preserve: args.preserve,
            directories,
            present: String::new(),
            missing: Vec::new(),
            counts: Arc::clone(counts),
            doomed: Vec::new(),
            waiting: Vec::new(),
        }
    }

    /// Returns the missing directories and the changes, in order.
    pub(super) fn into_stream(self) -> impl Stream<Item = Result<Planned, CommandError>> {
        let plans = stream::unfold(self, async |mut plan| {
            let next = plan.next().await;
            if next.is_none() && plan.missing.is_empty() {
                return None;
            }
            let inside = plan.directories.as_ref().and_then(Directories::guard);
            let step = |change| Planned::Step(Box::new(Step { change, inside }));
            let missing = std::mem::take(&mut plan.missing).into_iter().map(Ok);
            Some((stream::iter(missing.chain(next.map(|next| next.map(step)))), plan))
        });
        plans.flatten()
    }

    /// Returns `None` at the end, or if it has only found missing directories.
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
                Some(Ok(mut place)) => {
                    if is_new && let Err(error) = self.admit(&mut place).await {
                        return Some(Err(error));
                    }
                    Some(place)
                }
                Some(Err(ReadFailure::Target(error))) => {
                    // The unreadable entry may be in any of the directories pending deletion, so keep them all.
                    for doomed in &mut self.doomed {
                        doomed.stays = true;
                    }
                    return Some(Err(error));
                }
                Some(Err(ReadFailure::Source(error))) => {
                    // Stop deleting: an entry that seems to be missing from the source may only be unreadable.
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
            if next.is_some() || !self.missing.is_empty() {
                return next;
            }
        }
    }

    /// Checks that the source entry of `place` can be copied. If it cannot, both walks skip the entry, and the existing
    /// target entry is left unchanged.
    async fn admit(&mut self, place: &mut Place) -> Result<(), CommandError> {
        let (source, target) = match place {
            Place::Source(source) => (source, None),
            Place::Both { source, target } => (source, Some(&*target)),
            Place::Target(_) => return Ok(()),
        };
        let admitted = self.applier.source.admit(source, self.preserve).await;
        admitted.inspect_err(|_| {
            if source.is_dir() {
                self.merge.skip_source();
            }
            if target.is_some_and(Entry::is_dir) {
                self.merge.skip_target();
            }
        })
    }

    /// If the walk has left the innermost directory that is pending deletion, removes that directory from the stack and
    /// returns it. The walk has left it if `place` is outside it, or is `None` at the end of the walk.
    fn left_behind(&mut self, place: Option<&Place>) -> Option<PendingDeletion> {
        self.doomed.pop_if(|doomed| {
            place.is_none_or(|place| !is_below(place.relative(), &doomed.directory))
        })
    }

    /// Handles one entry. Returns the resulting change, or `None` if there is nothing to copy or report.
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
                directory_of(&source).clone_into(&mut self.present);
                if let Err(error) = self.enter(&source).await {
                    if source.is_dir() {
                        self.merge.skip_source();
                        self.merge.skip_target();
                    }
                    return Some(Err(error));
                }
                let has_attributes = (!self.preserve || source.permissions == target.permissions)
                    && (source.origin.is_none()
                        || (source.ownership.is_met_by(&target.ownership)
                            && !source.has_acl
                            && !target.has_acl));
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

    /// Notes the target directory that `source` needs, or with `--preserve` creates it and makes it writable. Its
    /// ancestors may be missing too: one that the filter excludes is created only for the first included entry in it.
    async fn enter(&mut self, source: &Entry) -> Result<(), CommandError> {
        let needed = directory_of(source);
        if let Some(directories) = &mut self.directories {
            return directories.enter(needed).await;
        }
        for directory in descent(needed) {
            if !self.dry_run && !Path::new(&self.present).starts_with(directory) {
                let listed = (directory == source.relative).then_some(source);
                let permissions =
                    self.applier.source.new_directory_permissions(directory, listed).await?;
                self.missing.push(Planned::Directory(directory.to_owned(), permissions));
                directory.clone_into(&mut self.present);
            }
        }
        Ok(())
    }

    async fn add(&mut self, source: Entry) -> Next {
        if let Err(error) = self.enter(&source).await {
            if source.is_dir() {
                self.merge.skip_source();
            }
            return Some(Err(error));
        }
        (!source.is_dir()).then_some(Ok(Change::Copy { source, target: None }))
    }

    async fn remove(&mut self, target: Entry) -> Next {
        if !self.delete || !self.merge.may_delete(&target.relative) {
            if target.is_dir() {
                self.merge.skip_target();
            }
            return None;
        }
        if target.is_dir() {
            if !self.may_delete_whole(&target).await {
                self.doomed.push(PendingDeletion {
                    directory: target,
                    successor: None,
                    stays: false,
                });
                return None;
            }
            self.merge.skip_target();
        }
        self.delete(target).await
    }

    /// Whether `directory` can be deleted in one step, which keeps it together in the trash. If so, its contents are
    /// counted against `--max-delete`.
    async fn may_delete_whole(&mut self, directory: &Entry) -> bool {
        let Some(left) = self.deletions_left else { return self.merge.takes_all() };
        let count = self
            .applier
            .target
            .count(&directory.relative, left, |path, is_dir| self.merge.takes(path, is_dir));
        let count = Box::pin(count).await;
        self.deletions_left = Some(left - count.map_or(0, |count| count - 1));
        count.is_some()
    }

    /// Counts one deletion against `--max-delete`, and returns whether it is allowed.
    fn allow_deletion(&mut self) -> bool {
        let is_over = self.deletions_left == Some(0);
        self.counts.over_limit.fetch_add(u64::from(is_over), Ordering::Relaxed);
        self.deletions_left = self.deletions_left.map(|left| left.saturating_sub(1));
        !is_over
    }

    async fn delete(&mut self, target: Entry) -> Next {
        if !self.allow_deletion() {
            return None;
        }
        let deleted = if self.dry_run { Ok(()) } else { self.applier.target.delete(&target).await };
        Some(deleted.map(|()| Change::Deleted(target)))
    }

    /// Deletes a directory whose subtree has been visited, if it is empty. Queues the source file that replaces it, if
    /// any.
    async fn delete_emptied(&mut self, doomed: PendingDeletion) -> Next {
        let PendingDeletion { directory, successor, stays } = doomed;
        let deleted = if stays || !self.delete {
            Ok(false)
        } else if !self.allow_deletion() {
            return None;
        } else if self.dry_run {
            Ok(true)
        } else {
            self.applier.target.delete_if_empty(&directory.relative).await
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

    /// Handles an entry whose type differs between the source and the target. With `--delete`, the target entry is
    /// deleted and reported like any other deletion, before its replacement is copied.
    async fn replace(&mut self, source: Entry, target: Entry) -> Next {
        if target.is_dir() {
            if self.delete && !self.may_delete_whole(&target).await {
                let successor = Some(source);
                self.doomed.push(PendingDeletion { directory: target, successor, stays: false });
                return None;
            }
            self.merge.skip_target();
        }
        let next = if self.delete {
            self.delete(target).await
        } else if target.kind == Kind::Link && target.digest.is_some() && source.origin.is_none() {
            // The link is in the cluster, and the local source may be a link that was followed.
            let next_step = "add --links to copy local links as links, or --delete to replace it";
            Some(Err(other_kind(&source, &target, next_step)))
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

/// Returns the path of `entry` if it is a directory, and otherwise that of its parent.
fn directory_of(entry: &Entry) -> &str {
    if entry.is_dir() {
        return &entry.relative;
    }
    entry.relative.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Whether `relative` is a descendant of `directory`.
fn is_below(relative: &str, directory: &Entry) -> bool {
    relative.strip_prefix(&directory.relative).is_some_and(|rest| rest.starts_with('/'))
}

/// Returns the error for a `source` that cannot replace `target` because their types differ.
fn other_kind(source: &Entry, target: &Entry, next_step: &str) -> CommandError {
    let name = |kind| match kind {
        Kind::Directory => "a directory",
        Kind::File => "a file",
        Kind::Link => "a link",
        Kind::Other => "a pipe or device",
    };
    let path = &source.relative;
    let here = name(source.kind);
    let there = name(target.kind);
    CommandError::request(
        format!("{path} is {here} in the source and {there} in the target"),
        next_step,
    )
}
