//! Maintains each directory's content summary on every command, and enforces quotas.
//!
//! Commands change inodes without handling usage. After a command is decided, [`settle`] subtracts each changed inode's
//! old contribution, adds the new one, and updates each ancestor once. A moved directory carries its own sum. So no
//! tree is walked, and a new command cannot forget the update.
//!
//! A name counts when it is reserved, and space when it is committed. A commit that would exceed a quota fails, so
//! concurrent writers cannot exceed it together, and a small write is not charged for a full block. The namenode's own
//! changes, and changes that only free space, always succeed.
//!
//! A directory also records the first snapshot that sees the last change of a name or byte below it. If two of its
//! states record the same snapshot, nothing below differs and a diff can skip it. The first change after a snapshot is
//! recorded up to the root, and later ones only where that is still missing.
//!
//! Sums are modulo 2⁶⁴: a decrease is added as its complement, and no length from a client can overflow them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::wire::{DirectoryTotals, FileRecord, InodeRecord, TotalsRecord};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{AncestorPath, ascend};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{damaged, inodes, totals};
use crate::engine::tables::{StoreError, Table, Tables};

/// What an inode by itself adds to the directories above it.
pub(in crate::engine) fn own(record: &InodeRecord) -> DirectoryTotals {
    let Some(file) = &record.file else {
        return DirectoryTotals { directories: 1, ..DirectoryTotals::default() };
    };
    let is_visible = is_visible(file);
    DirectoryTotals {
        files: u64::from(is_visible),
        directories: 0,
        writes: u64::from(!is_visible),
        bytes: file.length,
        space: file.length.max(record.reach).wrapping_mul(u64::from(file.replication)),
        snapshots: 0,
    }
}

/// Whether a file has its name.
fn is_visible(file: &FileRecord) -> bool {
    file.pending.as_ref().is_none_or(|write| write.visible)
}

/// What a comparison of directories finds of an inode.
#[derive(PartialEq)]
struct Shown<'r> {
    directory: InodeId,
    name: &'r str,
    /// Length and digest of a file.
    content: Option<(u64, &'r Bytes)>,
}

impl<'r> Shown<'r> {
    /// Of an inode with this record; `None` if it has no name.
    fn of(record: &'r InodeRecord) -> Option<Self> {
        let file = record.file.as_ref();
        let is_shown = record.parent_id != 0 && file.is_none_or(is_visible);
        is_shown.then(|| Self {
            directory: InodeId(record.parent_id),
            name: &record.name,
            content: file.map(|file| (file.length, &file.digest)),
        })
    }
}

/// Adds `more`, which may be a complement.
pub(in crate::engine) fn add(to: &mut DirectoryTotals, more: &DirectoryTotals) {
    let DirectoryTotals { files, directories, writes, bytes, space, snapshots } = more;
    to.files = to.files.wrapping_add(*files);
    to.directories = to.directories.wrapping_add(*directories);
    to.writes = to.writes.wrapping_add(*writes);
    to.bytes = to.bytes.wrapping_add(*bytes);
    to.space = to.space.wrapping_add(*space);
    to.snapshots = to.snapshots.wrapping_add(*snapshots);
}

/// To be added where `totals` go.
fn complement(totals: &DirectoryTotals) -> DirectoryTotals {
    DirectoryTotals {
        files: totals.files.wrapping_neg(),
        directories: totals.directories.wrapping_neg(),
        writes: totals.writes.wrapping_neg(),
        bytes: totals.bytes.wrapping_neg(),
        space: totals.space.wrapping_neg(),
        snapshots: totals.snapshots.wrapping_neg(),
    }
}

/// Names that count for a quota.
fn names(totals: &DirectoryTotals) -> u64 {
    totals.files.wrapping_add(totals.directories).wrapping_add(totals.writes)
}

/// Brings the totals up to date with what the command changed; with `is_limited` it is refused if it passes a quota.
pub(crate) fn settle(txn: &mut Transaction<'_>, is_limited: bool) -> Result<(), NamespaceError> {
    if !txn.counters.totals_kept {
        return Ok(()); // They are counted before anybody is served.
    }
    let last = txn.counters.last_snapshot;
    let mut ledger = UsageDeltas {
        next_snapshot: if last == 0 { 0 } else { last.saturating_add(1) },
        ..UsageDeltas::default()
    };
    if let Some((directory, snapshots)) = txn.snapshots_below.filter(|(id, _)| id.0 != 0) {
        ledger
            .direct
            .insert(directory, DirectoryTotals { snapshots, ..DirectoryTotals::default() });
    }
    for (id, after) in inodes::changed(&txn.set)? {
        let before = if txn.is_new(id) { None } else { inodes::get(txn.set.base(), id)? };
        ledger.note(&txn.set, id, before.as_ref(), after.as_ref())?;
    }
    for (directory, change) in std::mem::take(&mut ledger.direct) {
        if change != DirectoryTotals::default() {
            ledger.climb(&txn.set, directory, |account| add(&mut account.change, &change))?;
        }
    }
    for directory in std::mem::take(&mut ledger.changed) {
        ledger.note_change(&txn.set, directory)?;
    }
    if is_limited {
        if let Some((directory, space)) = txn.room_wanted {
            ledger.climb(&txn.set, directory, |account| account.room_wanted += space)?;
        }
        ledger.check_quotas(txn)?;
    }
    for (id, account) in ledger.accounts {
        account.close(txn, id);
    }
    Ok(())
}

/// Notices when a way up comes back to where it was, as only damage lets it.
#[derive(Default)]
pub(crate) struct CycleGuard {
    steps: u64,
    marked: Option<InodeId>,
}

impl CycleGuard {
    /// Called with each directory on the way.
    pub(crate) fn pass(&mut self, at: InodeId) -> Result<(), StoreError> {
        if self.marked == Some(at) {
            return Err(damaged(Table::Inodes, format!("directory {at} is its own ancestor")));
        }
        self.steps += 1;
        if self.steps.is_power_of_two() {
            self.marked = Some(at);
        }
        Ok(())
    }
}

/// The directories whose totals a command changes.
#[derive(Default)]
struct UsageDeltas {
    /// What comes and goes right below a directory.
    direct: BTreeMap<InodeId, DirectoryTotals>,
    /// Where a name came or went, or a file got other bytes; nothing while there never was a snapshot.
    changed: BTreeSet<InodeId>,
    accounts: BTreeMap<InodeId, Account>,
    /// Id of the first snapshot that sees what is where it is after the command; 0 if there never was one.
    next_snapshot: u64,
}

#[derive(Default)]
struct Account {
    before: TotalsRecord,
    parent: InodeId,
    since: u64,
    changed: u64,
    change: DirectoryTotals,
    /// Space that the client is about to fill, at the least.
    room_wanted: u64,
    is_gone: bool,
}

impl UsageDeltas {
    /// An inode that was `before` and is `after`.
    fn note(
        &mut self,
        tables: &dyn Tables,
        id: InodeId,
        before: Option<&InodeRecord>,
        after: Option<&InodeRecord>,
    ) -> Result<(), StoreError> {
        if self.next_snapshot != 0 {
            let (was, is) = (before.and_then(Shown::of), after.and_then(Shown::of));
            if was != is {
                self.changed.extend([was, is].into_iter().flatten().map(|shown| shown.directory));
            }
        }
        let parent = |record: Option<&InodeRecord>| record.map_or(0, |record| record.parent_id);
        let mut below = DirectoryTotals::default();
        if before.or(after).is_some_and(|record| record.file.is_none()) {
            if before.is_some() && after.is_some() && parent(before) == parent(after) {
                return Ok(());
            }
            let since = self.next_snapshot;
            let account = match before {
                Some(_) => self.account(tables, id)?,
                None => self.accounts.entry(id).or_default(),
            };
            account.parent = InodeId(parent(after));
            account.since = since;
            account.is_gone = after.is_none();
            below = account.before.below.unwrap_or_default();
            below.snapshots = below.snapshots.wrapping_add(account.before.snapshots.into());
        }
        for (record, goes) in [(before, true), (after, false)] {
            let Some(record) = record.filter(|record| record.parent_id != 0) else { continue };
            let mut whole = own(record);
            add(&mut whole, &below);
            let change = if goes { complement(&whole) } else { whole };
            add(self.direct.entry(InodeId(record.parent_id)).or_default(), &change);
        }
        Ok(())
    }

    fn account(&mut self, tables: &dyn Tables, id: InodeId) -> Result<&mut Account, StoreError> {
        Ok(match self.accounts.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let before = totals::require(tables, id)?;
                let TotalsRecord { parent_id, since, changed, .. } = before;
                let parent = InodeId(parent_id);
                new.insert(Account { before, parent, since, changed, ..Account::default() })
            }
        })
    }

    /// Visits a directory and all above it, where they are after the command.
    fn climb(
        &mut self,
        tables: &dyn Tables,
        from: InodeId,
        mut visit: impl FnMut(&mut Account),
    ) -> Result<(), StoreError> {
        let (mut at, mut way) = (from, CycleGuard::default());
        while at.0 != 0 {
            way.pass(at)?;
            let account = self.account(tables, at)?;
            visit(account);
            at = account.parent;
        }
        Ok(())
    }

    /// Notes at a directory and all above it, where they are after the command, that something below has changed since
    /// the last snapshot. Where that is noted it is further up too: whoever moved the directory there changed a name.
    fn note_change(&mut self, tables: &dyn Tables, from: InodeId) -> Result<(), StoreError> {
        let (mut at, next_snapshot) = (from, self.next_snapshot);
        while at.0 != 0 {
            let account = self.account(tables, at)?;
            if account.changed == next_snapshot {
                break;
            }
            account.changed = next_snapshot;
            at = account.parent;
        }
        Ok(())
    }

    /// Refuses if a quota is passed, for the nearest directory of which one is.
    fn check_quotas(&self, txn: &Transaction<'_>) -> Result<(), NamespaceError> {
        let mut nearest: Option<(usize, FsError)> = None;
        for (id, account) in &self.accounts {
            let Some(overrun) = account.overrun(txn) else { continue };
            let path = match ascend(&txn.set, *id, &inodes::require(&txn.set, *id)?)? {
                AncestorPath::Unlinked(_) => continue, // What is written there will never be seen.
                found @ (AncestorPath::Path(_) | AncestorPath::BeyondLimits(_)) => {
                    found.for_people()
                }
            };
            if nearest.as_ref().is_none_or(|(length, _)| *length < path.len()) {
                nearest = Some((path.len(), overrun.refusal(path)));
            }
        }
        nearest.map_or(Ok(()), |(_, refusal)| Err(refusal.into()))
    }
}

/// A quota that has no room for what is asked for.
struct QuotaViolation {
    of_names: bool,
    quota: u64,
    used: u64,
    asked: u64,
}

impl QuotaViolation {
    fn refusal(self, path: String) -> FsError {
        let Self { of_names, quota, used, asked } = self;
        if of_names {
            FsError::NamesQuotaExceeded { path, quota, used, asked }
        } else {
            FsError::SpaceQuotaExceeded { path, quota, used, asked }
        }
    }
}

impl Account {
    /// The quota that is passed, if one is and the command takes more of it. Who replaces a file takes no other name,
    /// and one for itself if that file is gone in the end.
    fn overrun(&self, txn: &Transaction<'_>) -> Option<QuotaViolation> {
        let policy = self.before.policy?;
        let before = self.before.below.unwrap_or_default();
        let check = |of_names, quota: u64, used: u64, asked: u64| {
            let is_passed =
                quota != 0 && asked.cast_signed() > 0 && used.wrapping_add(asked) > quota;
            is_passed.then_some(QuotaViolation { of_names, quota, used, asked })
        };
        let late = u64::from(txn.replaces_none);
        let used = names(&before).wrapping_sub(late);
        let asked =
            names(&self.change).wrapping_sub(u64::from(txn.replaces_file)).wrapping_add(late);
        check(true, policy.names_quota, used, asked).or_else(|| {
            let asked = self.change.space.wrapping_add(self.room_wanted);
            check(false, policy.space_quota, before.space, asked)
        })
    }

    fn close(self, txn: &mut Transaction<'_>, id: InodeId) {
        if self.is_gone {
            totals::delete(&mut txn.set, id);
            return;
        }
        let mut below = self.before.below.unwrap_or_default();
        add(&mut below, &self.change);
        let below = (below != DirectoryTotals::default()).then_some(below);
        let Self { parent, since, changed, before, .. } = self;
        let after = TotalsRecord { parent_id: parent.0, since, changed, below, ..before };
        if after != before {
            totals::put(&mut txn.set, id, &after);
        }
    }
}

#[cfg(test)]
mod tests;
