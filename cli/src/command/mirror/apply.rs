//! Makes the target equal to a snapshot of the source, and verifies the result.
//!
//! Renamed entries first move to the *staging directory*, deepest first, which resolves cycles. One walk then puts them
//! in their new places and makes all other changes. New and resized entries are finished in the staging directory too.
//! So each entry outside it is absent, or has old or wanted values. A repeated walk continues from there, and knows
//! that any other value is another client's.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use super::engine::entry::{Action, Content, Edit, Node, Row};
use super::engine::exclusions::Exclusions;
use super::engine::renames::RenameSearch;
use super::site::{Change, Outcome, Site};
use super::walk::{DIFFERENCES_MAX, Rows, Trees, describe_change, enumerate, next_row};
use crate::error::CommandError;
use crate::exit_code::ExitCode;

/// The staging directory. Directory copies skip names of this form.
pub(super) const STAGING: &str = "/.mirror.doldam-part";

/// What a pass has done since it was last started.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) files: Cell<u64>,
    pub(super) bytes: Cell<u64>,
    pub(super) renamed: Cell<u64>,
    pub(super) removed: Cell<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Renames {
    /// The old path of each renamed entry, by its new path.
    origins: BTreeMap<String, String>,
    vacated: BTreeSet<String>,
    pub(super) is_incomplete: bool,
}

impl Renames {
    pub(super) async fn find<S: Site>(trees: &Trees<'_, S>, bytes_max: usize) -> Outcome<Self> {
        let Some(base) = &trees.base else { return Ok(Self::default()) };
        let mut search = RenameSearch::new(bytes_max);
        while let Some([old, new]) = search.next_listing() {
            let versions = [old.is_some(), false, new.is_some(), false];
            let path = new.or_else(|| old.clone()).unwrap_or_default();
            let origin = old.unwrap_or_else(|| path.clone());
            // A roll-back must be able to remove the directories whose depth has failed a pass.
            if !trees.source.is_addressable(&format!("{base}{origin}")) {
                continue;
            }
            let mut rows = trees.list(&path, &origin, versions);
            while let Some(row) = rows.next().await? {
                let is_partial = trees.excluded.affects(&row.path);
                search.note(row, is_partial);
            }
        }
        let vacated = search.found.values().cloned().collect();
        Ok(Self { origins: search.found, vacated, is_incomplete: search.is_incomplete })
    }
}

/// One attempt to change the target.
pub(super) struct Update<'a, S> {
    pub(super) trees: Trees<'a, S>,
    pub(super) renames: Renames,
    /// The target's snapshot from before the first attempt, which tells the inodes to rename.
    pub(super) started: String,
    pub(super) overwrites: bool,
    /// The excluded paths that the mirror must not delete with their directory.
    pub(super) protected: &'a Exclusions,
    pub(super) parallel: usize,
    /// Has a permit for each large file that may be copied concurrently.
    pub(super) streams: Semaphore,
    pub(super) counts: Counts,
}

/// A directory whose entries are being changed. Its last holder sets its modification time.
struct Parent {
    path: String,
    modified_ms: u64,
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
        let mut levels: BTreeMap<usize, Vec<&str>> = BTreeMap::new();
        for origin in &self.renames.vacated {
            levels.entry(origin.matches('/').count()).or_default().push(origin);
        }
        for level in levels.into_values().rev() {
            let origins = stream::iter(level).map(Ok);
            origins.try_for_each_concurrent(self.parallel, |origin| self.vacate(origin)).await?;
        }
        let root = self.trees.root().await?;
        if root.base.is_some() {
            self.check(&root)?;
        }
        self.update(&root).await?;
        Box::pin(self.walk(&root)).await?;
        target.change(STAGING, Change::Delete).await?;
        let Some(wanted) = &root.wanted else { return Ok(()) };
        target.change("", Change::Edit(Edit::Time(wanted.attributes.modified_ms))).await
    }

    async fn vacate(&self, origin: &str) -> Outcome {
        let target = self.trees.target;
        if let Some((inode, slot)) = self.slot_of(origin).await?
            && slot != origin
            && target.stat(origin).await?.is_some_and(|node| node.inode == inode)
        {
            target.change(origin, Change::Rename(&slot)).await?;
        }
        Ok(())
    }

    /// Returns the inode that was at `origin`, and its path in the staging directory.
    async fn slot_of(&self, origin: &str) -> Outcome<Option<(u64, String)>> {
        let node = self.trees.target.stat(&format!("{}{origin}", self.started)).await?;
        Ok(node.map(|node| (node.inode, format!("{STAGING}/renamed-{}", node.inode))))
    }

    async fn walk(&self, root: &Row) -> Outcome {
        let mut open = Vec::new();
        self.enter(&mut open, root);
        let jobs = stream::try_unfold(open, |mut open| async move {
            Box::pin(self.next_job(&mut open)).await.map(|job| job.map(|job| (job, open)))
        });
        jobs.try_for_each_concurrent(self.parallel, |job| self.run(job)).await
    }

    fn enter(&self, open: &mut Open<'a, S>, row: &Row) {
        let wanted = row.wanted.as_ref().expect("the walk enters only wanted directories");
        let parent = Parent { path: row.path.clone(), modified_ms: wanted.attributes.modified_ms };
        open.push((self.trees.below(row), Rc::new(parent)));
    }

    /// Continues the walk, which itself changes only the directories that it may have to enter.
    async fn next_job(&self, open: &mut Open<'a, S>) -> Outcome<Option<Job>> {
        while let Some((rows, parent)) = open.last_mut() {
            let Some(mut row) = rows.next().await? else { break };
            if row.path == STAGING {
                continue;
            }
            if row.wanted.as_ref().is_some_and(Node::is_dir) {
                self.follow_rename(&mut row).await?;
            }
            if !row.may_differ_below() {
                return Ok(Some(Job { row: Some(row), parent: Rc::clone(parent) }));
            }
            self.check(&row)?;
            self.update(&row).await?;
            self.enter(open, &row);
        }
        Ok(open.pop().map(|directory| Job { row: None, parent: directory.1 }))
    }

    async fn run(&self, job: Job) -> Outcome {
        if let Some(mut row) = job.row {
            if !row.wanted.as_ref().is_some_and(Node::is_dir) {
                self.follow_rename(&mut row).await?;
            }
            self.check(&row)?;
            match (&row.wanted, &row.current) {
                (Some(wanted), Some(current)) if current.is_copy_of(wanted) => {}
                _ => Box::pin(self.update(&row)).await?,
            }
        }
        let Some(parent) = Rc::into_inner(job.parent) else { return Ok(()) };
        self.trees.target.change(&parent.path, Change::Edit(Edit::Time(parent.modified_ms))).await
    }

    /// Puts a renamed entry at the path of `row`, and gives the row that entry's earlier versions.
    async fn follow_rename(&self, row: &mut Row) -> Outcome {
        let target = self.trees.target;
        if self.renames.vacated.contains(&row.origin) {
            row.was = None;
            row.base = None;
        }
        let Some(origin) = self.renames.origins.get(&row.path) else { return Ok(()) };
        if let Some((_, slot)) = self.slot_of(origin).await?
            && let Some(node) = target.stat(&slot).await?
        {
            self.remove(row).await?;
            target.change(&slot, Change::Rename(&row.path)).await?;
            self.counts.renamed.update(|count| count + 1);
            row.current = Some(node);
        }
        self.trees.set_origin(row, origin).await
    }

    fn check(&self, row: &Row) -> Outcome {
        if !self.overwrites && row.is_conflict() {
            return Err(self.trees.conflict(&[describe_change(row)]));
        }
        Ok(())
    }

    /// Changes one entry, without the descendants of a wanted directory.
    async fn update(&self, row: &Row) -> Outcome {
        let target = self.trees.target;
        let Some(wanted) = &row.wanted else {
            self.counts.removed.update(|count| count + u64::from(row.current.is_some()));
            return self.remove(row).await;
        };
        let action = row.action();
        if action == Action::Keep {
            // The listing may be hours old.
            let current = target.require(&row.path).await?;
            if !row.path.is_empty() {
                self.check(&Row { current: Some(current.clone()), ..row.clone() })?;
            }
            return self.set_attributes(&row.path, &current, wanted).await;
        }
        let slot = match &wanted.content {
            Content::Directory => format!("{STAGING}/directory"),
            Content::Link(_) => format!("{STAGING}/link-{}", wanted.inode),
            Content::File { .. } => format!("{STAGING}/file-{}", wanted.inode),
        };
        let is_streamed = wanted.is_large() || action == Action::Resize;
        let _permit = if is_streamed { self.streams.acquire().await.ok() } else { None };
        if action == Action::Resize {
            target.change(&slot, Change::Delete).await?;
            self.take(row, &slot).await?;
        }
        let copy = Box::pin(self.create(&slot, &row.path, wanted, is_streamed)).await?;
        self.set_attributes(&slot, &copy, wanted).await?;
        if action == Action::Replace {
            self.remove(row).await?;
        }
        target.change(&slot, Change::Rename(&row.path)).await
    }

    /// Gives `slot` the content of `wanted`, which is at `path`. Bytes that are in the slot already are kept if that
    /// results in the right digest.
    async fn create(
        &self,
        slot: &str,
        path: &str,
        wanted: &Node,
        is_streamed: bool,
    ) -> Outcome<Node> {
        let Trees { source, target, .. } = self.trees;
        let from = format!("{}{path}", self.trees.wanted);
        for _ in 0..2 {
            let mut copy = None;
            match &wanted.content {
                Content::Directory => target.change(slot, Change::PrivateDirectory).await?,
                Content::Link(text) => target.change(slot, Change::Link(text)).await?,
                Content::File { length, .. } => {
                    if !is_streamed {
                        copy = target.copy_small(slot, source, &from).await?;
                    }
                    let bytes = if copy.is_some() {
                        *length
                    } else {
                        target.fill(slot, source, &from).await?
                    };
                    self.counts.bytes.update(|count| count + bytes);
                }
            }
            let copy = match copy {
                Some(copy) => copy,
                None => target.require(slot).await?,
            };
            if copy.content == wanted.content {
                self.counts.files.update(|count| count + u64::from(!wanted.is_dir()));
                return Ok(copy);
            }
            target.change(slot, Change::Delete).await?;
        }
        Err(CommandError::Unmet {
            what: format!("the copy of {} has a different digest", source.describe(&from)),
            next_step: "check the file with `doldam fsck`, and run the same command again"
                .to_owned(),
        })
    }

    async fn set_attributes(&self, path: &str, current: &Node, wanted: &Node) -> Outcome {
        for edit in current.attributes.edits(&wanted.attributes) {
            self.trees.target.change(path, Change::Edit(edit)).await?;
        }
        Ok(())
    }

    async fn remove(&self, row: &Row) -> Outcome {
        let Some(current) = &row.current else { return Ok(()) };
        let target = self.trees.target;
        let slot = format!("{STAGING}/removed-{}", current.inode);
        self.take(row, &slot).await?;
        match target.change(&slot, Change::Delete).await {
            // A directory with snapshots cannot be deleted, and their readers need its path.
            Err(error) if current.is_dir() && error.exit_code() == ExitCode::BadRequest => {
                target.change(&slot, Change::Rename(&row.path)).await?;
                Err(CommandError::request(
                    error.one_line().replace(&slot, &row.path),
                    error.next_step(),
                ))
            }
            deleted => deleted,
        }
    }

    /// Moves an entry to `slot`, unless it has another client's changes. It is checked again once it is out of that
    /// client's reach.
    async fn take(&self, row: &Row, slot: &str) -> Outcome {
        let target = self.trees.target;
        if let Some(refusal) = self.protected_at(row, &row.path).await? {
            return Err(refusal);
        }
        let changes = self.changes_at(row, &row.path).await?;
        if !changes.is_empty() {
            return Err(self.trees.conflict(&changes));
        }
        target.change(&row.path, Change::Rename(slot)).await?;
        let refusal = match self.protected_at(row, slot).await? {
            Some(refusal) => refusal,
            None if self.changes_at(row, slot).await?.is_empty() => return Ok(()),
            None => self.trees.conflict(&[describe_change(row)]),
        };
        target.change(slot, Change::Rename(&row.path)).await?;
        Err(refusal)
    }

    /// Returns an error that names a protected path in the entry of `row`, which is now at `path`.
    async fn protected_at(&self, row: &Row, path: &str) -> Outcome<Option<CommandError>> {
        if !row.current.as_ref().is_some_and(Node::is_dir) {
            return Ok(None);
        }
        let target = self.trees.target;
        let found = Box::pin(self.trees.first_match(path, &row.path, self.protected)).await?;
        Ok(found.map(|path| {
            CommandError::request(
                format!(
                    "{} is not mirrored, and would be deleted with its directory",
                    target.describe(&path)
                ),
                format!(
                    "move it out of {} or delete it, and run the same command again",
                    target.describe("")
                ),
            )
        }))
    }

    /// Returns the changes that would be lost with the entry of `row`, which is now at `path`.
    async fn changes_at(&self, row: &Row, path: &str) -> Outcome<Vec<String>> {
        if self.overwrites {
            return Ok(Vec::new());
        }
        let current = self.trees.target.stat(path).await?;
        let row = Row { path: path.to_owned(), current, ..row.clone() };
        Box::pin(self.trees.target_changes(row, false)).await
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
                && let Some(origin) = self.renames.origins.get(&row.path)
            {
                trees.set_origin(&mut row, origin).await?;
            }
            match (&row.wanted, &row.current) {
                (None, None) => {}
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
