//! Checks that a caller may empty a whole tree, in *turns* between which other commands run.
//!
//! A command whose check is unfinished is rejected and submitted again, with the same [`TreeChecks`]. Meanwhile, each
//! entry that another command adds to the tree, or whose permissions it changes, is added to the remaining work. So the
//! result holds for the state in which the command is applied, and a busy tree does not restart the check.
//!
//! Only the leader checks permissions, so nothing here is journaled.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::permissions::Access;
use doldam_proto::wire::InodeRecord;

use super::entry::Entry;
use super::needs::Target;
use crate::engine::namespace::attributes::usage::{CycleGuard, listed_in};
use crate::engine::namespace::tree::delete::is_empty;
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::records::{BREAK, CONTINUE, children, inodes, totals};
use crate::engine::tables::{Changes, StoreError, Table, Tables};

/// The most entries that are inspected in one tree, so that the call ends before its timeout. The files of a directory
/// that has no subdirectories and no sticky bit are not inspected.
const INSPECTED_MAX: usize = if cfg!(test) { 50 } else { 250_000 };

/// The progress of the checks for one command.
#[derive(Debug)]
pub(crate) struct TreeChecks {
    /// The number of entries and directories that one turn inspects in a tree.
    turn: usize,
    trees: RefCell<BTreeMap<InodeId, Tree>>,
    is_unfinished: Cell<bool>,
}

#[derive(Debug)]
struct Tree {
    /// A stack of the directories to check, each with its entries to inspect.
    waiting: Vec<(InodeId, Entries)>,
    inspected: usize,
}

#[derive(Debug)]
enum Entries {
    After(String),
    Only(InodeId),
}

const ALL: Entries = Entries::After(String::new());

/// An inode that has a new place or new permissions.
pub(crate) struct PermissionChange {
    inode: InodeId,
    /// From its parent upwards.
    ancestors: Vec<InodeId>,
}

/// Returns what running checks must know of `changes`, which are not applied to `tables` yet. The ancestors end at a
/// new directory, whose own check covers all that is below it.
pub(crate) fn permission_changes(
    tables: &dyn Tables,
    changes: &Changes,
) -> Result<Vec<PermissionChange>, StoreError> {
    let relevant = |it: InodeRecord| {
        (listed_in(&it), it.parent_id, it.name, it.owner, it.group, it.permissions, it.acl)
    };
    let mut found = Vec::new();
    for (key, change) in changes.range(Table::Inodes, Bound::Unbounded) {
        let Some(after) = change.value().cloned().map(inodes::decode_value).transpose()? else {
            continue;
        };
        let inode = inodes::id_of(key)?;
        let mut at = InodeId(after.parent_id);
        if inodes::get(tables, inode)?.map(relevant) == Some(relevant(after)) {
            continue;
        }
        let mut ancestors = Vec::new();
        let mut way = CycleGuard::default();
        while let Some(totals) = totals::get(tables, at)? {
            way.pass(at)?;
            ancestors.push(at);
            at = InodeId(totals.parent_id);
        }
        found.push(PermissionChange { inode, ancestors });
    }
    Ok(found)
}

impl TreeChecks {
    pub(crate) fn new(turn: usize) -> Self {
        Self { turn, trees: RefCell::default(), is_unfinished: Cell::new(false) }
    }

    /// Whether the command was rejected only because its turn ended.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.is_unfinished.get()
    }

    pub(in crate::engine::namespace) fn begin_turn(&self) {
        self.is_unfinished.set(false);
    }

    /// Takes note of another command. Call it for every command between the first turn and the last.
    pub(crate) fn follow(&mut self, changes: &[PermissionChange]) {
        for (root, tree) in self.trees.get_mut() {
            for change in changes {
                let is_root = change.inode == *root;
                if tree.inspected <= INSPECTED_MAX && (is_root || change.ancestors.contains(root)) {
                    tree.inspected += 1;
                    tree.waiting.push(if is_root {
                        (*root, ALL)
                    } else {
                        (change.ancestors[0], Entries::Only(change.inode))
                    });
                }
            }
        }
    }

    /// Takes a turn in the check of the directory `root`, and succeeds once nothing is left to inspect.
    pub(super) fn check(&self, target: &Target<'_>, root: InodeId) -> Result<(), NamespaceError> {
        let mut trees = self.trees.borrow_mut();
        let tree =
            trees.entry(root).or_insert_with(|| Tree { waiting: vec![(root, ALL)], inspected: 0 });
        let mut left = self.turn;
        while tree.inspected <= INSPECTED_MAX {
            if left == 0 && !tree.waiting.is_empty() {
                self.is_unfinished.set(true);
                let why = "the permissions are still being checked".to_owned();
                return Err(FsError::Unavailable { why }.into());
            }
            let Some((directory, entries)) = tree.waiting.pop() else { return Ok(()) };
            let before = tree.inspected;
            match tree.inspect(target, directory, entries, left.min(INSPECTED_MAX)) {
                Ok(()) => {}
                // The directory has left the tree since it was found.
                Err(NamespaceError::Refused(_))
                    if !view::is_within(target.tables, directory, root)? => {}
                Err(error) => {
                    trees.remove(&root);
                    return Err(error);
                }
            }
            left = left.saturating_sub(1 + tree.inspected - before);
        }
        Err(target.not_allowed(format!(
            "the permissions of more than {INSPECTED_MAX} entries would have to be checked; work on its entries \
             separately, or ask a superuser"
        )))
    }
}

impl Tree {
    /// Checks the directory `id`, and up to `max` of its `entries`.
    fn inspect(
        &mut self,
        target: &Target<'_>,
        id: InodeId,
        entries: Entries,
        max: usize,
    ) -> Result<(), NamespaceError> {
        let Target { tables, caller, .. } = *target;
        let Some(record) = inodes::get(tables, id)? else { return Ok(()) };
        let directory = Entry { id, record: record.into() };
        let is_own = directory.is_owned_by(caller);
        let is_empty = is_empty(tables, id)?;
        // On a secured cluster, the result must not reveal whether a private directory is empty. HDFS does.
        if !is_empty || (caller.authenticated && !is_own) {
            target.browse(&directory, || target.path_of(&directory))?;
        }
        if is_empty {
            return Ok(());
        }
        directory.check(caller, Access::Write, || target.path_of(&directory))?;
        let is_guarded = directory.is_sticky() && !is_own;
        let below = totals::get(tables, id)?.and_then(|totals| totals.below);
        if !is_guarded && below.is_some_and(|below| below.directories == 0) {
            return Ok(());
        }
        let mut page = Vec::new();
        match entries {
            Entries::Only(child) => page.push(child),
            Entries::After(after) => children::scan(tables, id, &after, &mut |name, child| {
                page.push(child);
                self.inspected += 1;
                if page.len() < max {
                    return CONTINUE;
                }
                self.waiting.push((id, Entries::After(name.to_owned())));
                BREAK
            })?,
        }
        for child in page {
            let Some(record) = inodes::get(tables, child)?.filter(|it| listed_in(it) == Some(id))
            else {
                continue;
            };
            let entry = Entry { id: child, record: record.into() };
            if is_guarded && !entry.is_owned_by(caller) {
                return Err(entry.refused(caller, Access::Remove, target.path_of(&entry)));
            }
            self.waiting.extend(entry.is_directory().then_some((child, ALL)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
