//! Makes the target equal to a snapshot of the source, and verifies the result.
//!
//! One walk makes all changes. New entries are finished in the *staging directory*, and then [`replace`] the old
//! ones atomically. Renamed entries [move](moves) straight to their new paths, and their old directories are removed
//! last. So readers always find a path that both states have. Each entry has its old or its wanted values: a repeated
//! walk continues from there, and knows that any other value is another client's.
//!
//! While the entries of a directory mix both states, its mode is a *gate*, which gives only the access that both do.

mod content;
mod lost;
mod moves;
mod replace;
mod undo;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{OnceCell, Semaphore};

pub(super) use self::content::tidy_staging;
pub(super) use self::lost::lost_copies;
use super::engine::entry::{Edit, Node, Row};
use super::engine::exclusions::Exclusions;
use super::renames::Renames;
use super::site::{Change, Outcome, Site};
use super::walk::{DIFFERENCES_MAX, Rows, Trees, describe_change, enumerate, next_row};
use crate::error::CommandError;

/// The staging directory. Directory copies skip names of this form.
pub(super) const STAGING: &str = "/.mirror.doldam-part";

/// What a pass has done since it was last started.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) files: Cell<u64>,
    pub(super) bytes: Cell<u64>,
    pub(super) renamed: Cell<u64>,
    pub(super) removed: Cell<u64>,
    pub(super) repaired: Cell<u64>,
}

/// What an update does about the changes of other clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// It fails.
    Careful,
    Overwrite,
    /// It overwrites them. The wanted snapshot is the target's own, so each entry gets its former inode back.
    Undo,
}

/// One attempt to change the target.
pub(super) struct Update<'a, S> {
    pub(super) trees: Trees<'a, S>,
    pub(super) renames: Renames,
    /// The target's snapshot from before the first attempt, which tells the inodes to move.
    pub(super) started: String,
    pub(super) mode: Mode,
    /// The excluded paths that the mirror must not delete with their directory.
    pub(super) protected: &'a Exclusions,
    pub(super) parallel: usize,
    /// Has a permit for each large file that may be copied concurrently.
    pub(super) streams: Semaphore,
    /// Shorter files are never appended to in place.
    pub(super) in_place_bytes_min: u64,
    /// The inodes that an earlier attempt was appending to in place.
    pub(super) resized: BTreeSet<u64>,
    /// Whether the target's cluster has lost blocks.
    pub(super) has_losses: bool,
    /// The paths to which a roll-back does not return the former file, because that is lost.
    pub(super) abandoned: RefCell<BTreeSet<String>>,
    pub(super) counts: Counts,
}

/// A directory whose entries are being changed. Its last holder gives it its attributes.
struct Parent {
    row: Row,
    /// Whether it needs more than its modification time.
    needs_edits: bool,
    /// Set once it exists. A new directory may be left to the first job in it.
    created: OnceCell<()>,
    above: Option<Rc<Self>>,
}

/// Work that runs concurrently with the walk.
struct Job {
    /// `None` at the end of the parent's listing.
    row: Option<Row>,
    parent: Rc<Parent>,
}

/// The directories that the walk is in.
type Open<'a, S> = Vec<(Rows<'a, S>, Rc<Parent>)>;

impl<'a, S: Site> Update<'a, S> {
    pub(super) async fn apply(&self) -> Outcome {
        let target = self.trees.target;
        target.change(STAGING, Change::PrivateDirectory).await?;
        let root = self.trees.root().await?;
        let time = root.wanted.as_ref().map_or(0, |wanted| wanted.attributes.modified_ms);
        Box::pin(self.walk(root)).await?;
        if self.mode == Mode::Undo {
            Box::pin(self.rescue()).await?;
        } else {
            Box::pin(self.repair()).await?;
        }
        target.change(STAGING, Change::Delete).await?;
        target.change("", Change::Edit(Edit::Time(time))).await
    }

    async fn walk(&self, root: Row) -> Outcome {
        let mut open = Vec::new();
        self.enter(&mut open, root).await?;
        let jobs = stream::try_unfold(open, |mut open| async move {
            Box::pin(self.next_job(&mut open)).await.map(|job| job.map(|job| (job, open)))
        });
        // What still has to move must stay readable until then.
        let last = RefCell::new(Vec::new());
        let run_or_defer = |job: Job| async {
            let is_left =
                |row: &Row| row.wanted.is_none() && !self.renames.leaving(&row.origin).is_empty();
            if job.row.as_ref().is_some_and(is_left) {
                last.borrow_mut().push(job);
                return Ok(());
            }
            self.run(job).await
        };
        jobs.try_for_each_concurrent(self.parallel, run_or_defer).await?;
        let remove = |mut job: Job| async {
            if let Some(row) = job.row.as_mut().filter(|row| row.current.is_some()) {
                row.current = self.trees.target.stat(&row.path).await?;
            }
            self.run(job).await
        };
        stream::iter(last.take()).map(Ok).try_for_each_concurrent(self.parallel, remove).await
    }

    /// Creates the directory of `row` or sets its gate, and starts to list it. If the walk moves nothing, it does not
    /// wait for a directory whose path is free.
    async fn enter(&self, open: &mut Open<'a, S>, row: Row) -> Outcome {
        let wanted = row.wanted.as_ref().expect("the walk enters only wanted directories");
        let mut needs_edits = false;
        let is_left_to_jobs =
            row.current.is_none() && self.mode != Mode::Undo && self.renames.moves.is_empty();
        if row.current.as_ref().is_some_and(Node::is_dir) {
            let current = self.checked(&row).await?.attributes;
            needs_edits = !matches!(current.edits(&wanted.attributes)[..], [] | [Edit::Time(_)]);
            let gate = current.gate(&wanted.attributes);
            if gate != current.mode {
                self.trees.target.change(&row.path, Change::Edit(Edit::Mode(gate))).await?;
            }
        } else {
            self.check(&row)?;
            if !is_left_to_jobs {
                Box::pin(self.renew(&row, wanted)).await?;
            }
        }
        let created = OnceCell::new_with((!is_left_to_jobs).then_some(()));
        let above = open.last().map(|directory| Rc::clone(&directory.1));
        open.push((self.trees.below(&row), Rc::new(Parent { row, needs_edits, created, above })));
        Ok(())
    }

    /// Creates `directory` and its ancestors, where the walk has left that to the jobs.
    async fn create_missing(&self, directory: &Parent) -> Outcome {
        let way = std::iter::successors(Some(directory), |it| it.above.as_deref());
        let missing: Vec<_> = way.take_while(|it| !it.created.initialized()).collect();
        for Parent { row, created, .. } in missing.into_iter().rev() {
            let wanted = row.wanted.as_ref().expect("the walk enters only wanted directories");
            created.get_or_try_init(|| Box::pin(self.renew(row, wanted))).await?;
        }
        Ok(())
    }

    /// Continues the walk, which itself changes only the directories that it may have to enter.
    async fn next_job(&self, open: &mut Open<'a, S>) -> Outcome<Option<Job>> {
        while let Some((rows, parent)) = open.last_mut() {
            let Some(mut row) = rows.next().await? else { break };
            if row.path == STAGING {
                continue;
            }
            if row.wanted.as_ref().is_some_and(Node::is_dir) {
                Box::pin(self.fetch(&mut row)).await?;
            }
            if !row.may_differ_below() {
                return Ok(Some(Job { row: Some(row), parent: Rc::clone(parent) }));
            }
            self.enter(open, row).await?;
        }
        Ok(open.pop().map(|directory| Job { row: None, parent: directory.1 }))
    }

    async fn run(&self, job: Job) -> Outcome {
        self.create_missing(&job.parent).await?;
        if let Some(mut row) = job.row {
            if row.wanted.as_ref().is_some_and(|wanted| !wanted.is_dir()) {
                Box::pin(self.fetch(&mut row)).await?;
            }
            self.check(&row)?;
            Box::pin(self.update(&row)).await?;
        }
        let mut finished = Rc::into_inner(job.parent);
        while let Some(Parent { row, needs_edits, above, .. }) = finished {
            let wanted = row.wanted.as_ref().expect("the walk enters only wanted directories");
            if needs_edits {
                self.set_attributes(&row.path, &self.checked(&row).await?, wanted).await?;
            } else {
                let time = Edit::Time(wanted.attributes.modified_ms);
                self.trees.target.change(&row.path, Change::Edit(time)).await?;
            }
            finished = above.and_then(Rc::into_inner);
        }
        Ok(())
    }

    fn check(&self, row: &Row) -> Outcome {
        // An append leaves its own modification time.
        let is_resized =
            row.current.as_ref().zip(row.wanted.as_ref()).is_some_and(|(current, wanted)| {
                self.resized.contains(&current.inode) && current.content == wanted.content
            });
        let is_new_root = row.path.is_empty() && row.base.is_none();
        if self.mode == Mode::Careful && !is_new_root && !is_resized && row.is_conflict() {
            return Err(self.trees.conflict(&[describe_change(row)]));
        }
        Ok(())
    }

    /// Reads and checks the entry of `row` again, because its listing may be hours old.
    async fn checked(&self, row: &Row) -> Outcome<Node> {
        let current = self.trees.target.require(&row.path).await?;
        self.check(&Row { current: Some(current.clone()), ..row.clone() })?;
        Ok(current)
    }

    /// Changes one entry, without the descendants of a wanted directory.
    async fn update(&self, row: &Row) -> Outcome {
        match (&row.wanted, &row.current) {
            (None, _) => {
                self.counts.removed.update(|count| count + u64::from(row.current.is_some()));
                self.remove(row).await
            }
            (Some(wanted), Some(current)) if current.is_copy_of(wanted) => Ok(()),
            (Some(wanted), Some(current)) if current.content == wanted.content => {
                self.set_attributes(&row.path, &self.checked(row).await?, wanted).await
            }
            (Some(wanted), _) => self.renew(row, wanted).await,
        }
    }

    async fn set_attributes(&self, path: &str, current: &Node, wanted: &Node) -> Outcome {
        for edit in current.attributes.edits(&wanted.attributes) {
            self.trees.target.change(path, Change::Edit(edit)).await?;
        }
        Ok(())
    }

    /// Checks that the target's `snapshot` has the names, digests and attributes of the source's. It relies on no step
    /// of the update, because wrong renames would only make it skip less.
    pub(super) async fn verify(&mut self, snapshot: String) -> Outcome {
        self.trees.current = snapshot;
        let trees = &self.trees;
        let mut differences = Vec::new();
        let mut open = Vec::new();
        let mut next = Some(trees.root().await?);
        while let Some(mut row) = next.filter(|_| differences.len() < DIFFERENCES_MAX) {
            if row.may_differ_below()
                && let Some(origin) = self.renames.moves.get(&row.path)
            {
                trees.set_origin(&mut row, origin).await?;
            }
            match (&row.wanted, &row.current) {
                (None, None) => {}
                (_, None) if row.path == STAGING => {}
                _ if self.abandoned.borrow().contains(&row.path) => {}
                (Some(wanted), Some(current)) if current.is_copy_of(wanted) => {
                    open.extend(row.may_differ_below().then(|| trees.below(&row)));
                }
                _ => differences.push(format!(".{}", row.path)),
            }
            next = next_row(&mut open).await?;
        }
        if differences.is_empty() {
            return Ok(());
        }
        Err(CommandError::Unmet {
            what: format!(
                "{} differs from the source after the pass: {}",
                trees.target.describe(""),
                enumerate(&differences)
            ),
            next_step: "stop the clients that write to the target, and run the same command again"
                .to_owned(),
        })
    }
}
