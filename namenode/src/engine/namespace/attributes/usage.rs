//! Maintains each directory's content summary on every command, and enforces quotas.
//!
//! Command handlers change inodes without tracking usage. After a handler has run, [`settle`] subtracts each changed
//! inode's old contribution, adds the new one, and updates each ancestor once. A moved directory carries its own sum.
//! So no tree is walked, and a new command cannot forget the update.
//!
//! A file counts towards the name quota once its path is reserved, and a block towards the space quota once it is
//! committed. A commit that would exceed a quota fails, so concurrent writers cannot exceed it together, and a small
//! write is not charged for a full block. The namenode's own changes, and changes that only free space, always succeed.
//!
//! A directory also records when a name or byte below it last changed, as the id of the first snapshot that includes
//! that change. If two versions of the directory record the same id, nothing below differs and a snapshot diff can skip
//! it. The first change after a snapshot writes the id to all ancestors, and later changes only to those that still
//! lack it. From feature level 12, a change to an entry's attributes counts too, except for its access time.
//!
//! Sums are modulo 2⁶⁴: a decrease is added as its complement, and no length from a client can overflow them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::object::part_offset;
use doldam_proto::wire::pending_object::Kind as ObjectState;
use doldam_proto::wire::{CountersRecord, DirectoryTotals, FileRecord, InodeRecord, TotalsRecord};

use super::census;
use crate::engine::features::{Rules, counts_entries};
use crate::engine::namespace::access::visibility::restriction;
use crate::engine::namespace::changed_inodes::{ChangedInode, ChangedInodes};
use crate::engine::namespace::resolve::{AncestorPath, ascend};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::versions;
use crate::engine::namespace::{NamespaceError, erasure, object};
use crate::engine::records::{children, damaged, inodes, meta, totals};
use crate::engine::tables::{StoreError, Table, Tables};

/// Returns the usage that an inode itself adds to its ancestors, excluding its descendants.
pub(in crate::engine) fn own(record: &InodeRecord) -> DirectoryTotals {
    let Some(file) = &record.file else {
        let versioned = record.versioning.is_some().into();
        return DirectoryTotals { directories: 1, versioned, ..DirectoryTotals::default() };
    };
    if file.pending.as_ref().is_some_and(|write| write.patched.is_some()) {
        return DirectoryTotals::default();
    }
    let is_visible = is_visible(file);
    // A multipart upload counts as one name, and each of its bytes once.
    let (is_part, uncounted) = match file.pending.as_ref().and_then(object::state) {
        Some(ObjectState::Part(part)) => (true, part_offset(part, file.block_bytes)),
        Some(ObjectState::Object(object)) => (false, object.charged_bytes),
        Some(ObjectState::Upload(_)) | None => (false, 0),
    };
    let stored = file.length.max(record.reach.saturating_sub(uncounted));
    let saved_bytes = erasure::saved_bytes(file);
    DirectoryTotals {
        files: u64::from(is_visible),
        directories: 0,
        writes: u64::from(!is_visible && !is_part),
        bytes: file.length,
        space: stored.wrapping_mul(u64::from(file.replication)).wrapping_sub(saved_bytes),
        coded_bytes: file.coded_bytes,
        saved_bytes,
        ..DirectoryTotals::default()
    }
}

/// Like [`own`], and includes the inode's [`restriction`] if the census has counted it.
pub(in crate::engine) fn contribution(
    counters: &CountersRecord,
    id: InodeId,
    record: &InodeRecord,
) -> DirectoryTotals {
    let mut totals = own(record);
    if census::has_counted(counters, id) {
        add(&mut totals, &restriction(record));
    }
    totals
}

/// Whether a file has a directory entry, which a new file gets when it is first flushed or completed.
fn is_visible(file: &FileRecord) -> bool {
    file.pending.as_ref().is_none_or(|write| write.visible)
}

/// Returns the directory that has an entry for the inode.
pub(in crate::engine) fn listed_in(record: &InodeRecord) -> Option<InodeId> {
    DiffKey::of(record).map(|shown| shown.directory)
}

/// Returns the directory whose listing has the inode.
pub(in crate::engine) fn shown_in(record: &InodeRecord) -> Option<InodeId> {
    listed_in(record).filter(|_| !versions::is_hidden(&record.name))
}

/// The properties of an inode that a snapshot diff compares.
#[derive(PartialEq)]
struct DiffKey<'r> {
    directory: InodeId,
    name: &'r str,
    /// The length and digest, if the inode is a file.
    content: Option<(u64, &'r Bytes)>,
}

impl<'r> DiffKey<'r> {
    /// Extracts the properties from `record`. Returns `None` if the inode has no directory entry.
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

pub(in crate::engine) fn has_same_access(was: &InodeRecord, is: &InodeRecord) -> bool {
    (was.permissions, &was.owner, &was.group, &was.acl)
        == (is.permissions, &is.owner, &is.group, &is.acl)
}

fn has_same_attributes(was: &InodeRecord, is: &InodeRecord) -> bool {
    let replication = |record: &InodeRecord| record.file.as_ref().map(|file| file.replication);
    has_same_access(was, is)
        && (was.modified_ms, replication(was)) == (is.modified_ms, replication(is))
}

fn fields(totals: &mut DirectoryTotals) -> [&mut u64; 12] {
    let DirectoryTotals {
        files,
        directories,
        writes,
        bytes,
        space,
        snapshots,
        restricted,
        restricted_owners,
        restricted_groups,
        coded_bytes,
        saved_bytes,
        versioned,
    } = totals;
    [
        files,
        directories,
        writes,
        bytes,
        space,
        snapshots,
        restricted,
        restricted_owners,
        restricted_groups,
        coded_bytes,
        saved_bytes,
        versioned,
    ]
}

/// Adds `more` to `to`. The addition wraps, so a negated value subtracts.
pub(in crate::engine) fn add(to: &mut DirectoryTotals, more: &DirectoryTotals) {
    for (sum, more) in fields(to).into_iter().zip(fields(&mut { *more })) {
        *sum = sum.wrapping_add(*more);
    }
}

/// Negates `totals` modulo 2⁶⁴, so that adding the result subtracts them.
pub(in crate::engine) fn complement(mut totals: DirectoryTotals) -> DirectoryTotals {
    for field in fields(&mut totals) {
        *field = field.wrapping_neg();
    }
    totals
}

/// Returns the number of names that count towards a name quota.
fn names(totals: &DirectoryTotals) -> u64 {
    totals.files.wrapping_add(totals.directories).wrapping_add(totals.writes)
}

/// Updates the content summaries for the command's changes. With `is_limited`, rejects the command if it exceeds a
/// quota.
pub(crate) fn settle(
    txn: &mut Transaction<'_>,
    changed: &mut ChangedInodes,
    is_limited: bool,
) -> Result<(), NamespaceError> {
    if !txn.counters.totals_kept {
        return Ok(()); // Totals are computed before any client is served.
    }
    let last = txn.counters.last_snapshot;
    let mut ledger = UsageDeltas {
        next_snapshot: if last == 0 { 0 } else { last.saturating_add(1) },
        ..UsageDeltas::default()
    };
    for (directory, more) in txn.added_below.iter().filter(|(id, _)| id.0 != 0) {
        add(ledger.direct.entry(*directory).or_default(), more);
    }
    for ChangedInode { id, before, after, .. } in &*changed.of(txn)? {
        ledger.note(txn, *id, before.as_deref(), after.as_deref())?;
    }
    if last != 0 && txn.follows(Rules::Applications) {
        ledger.note_xattrs_and_policies(txn)?;
    }
    for (directory, change) in std::mem::take(&mut ledger.direct) {
        if change != DirectoryTotals::default() {
            ledger.climb(&txn.set, directory, |account| add(&mut account.change, &change))?;
        }
    }
    for (directory, added) in std::mem::take(&mut ledger.entries) {
        let account = ledger.account(&txn.set, directory)?;
        account.entries = account.entries.map(|count| count.wrapping_add_signed(added));
    }
    for directory in std::mem::take(&mut ledger.changed) {
        ledger.note_change(&txn.set, directory)?;
    }
    if is_limited {
        if let Some((directory, space)) = txn.space_needed {
            ledger.climb(&txn.set, directory, |account| account.space_needed += space)?;
        }
        ledger.check_quotas(txn)?;
    }
    for (id, account) in ledger.accounts {
        account.close(txn, id);
    }
    Ok(())
}

/// Detects a cycle while following parent pointers. Only damaged metadata can contain one.
#[derive(Default)]
pub(crate) struct CycleGuard {
    steps: u64,
    marked: Option<InodeId>,
}

impl CycleGuard {
    /// Records a visit to the next ancestor, and fails if that reveals a cycle.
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

/// The changes that one command makes to directory totals.
#[derive(Default)]
struct UsageDeltas {
    /// The change in usage from each directory's direct children.
    direct: BTreeMap<InodeId, DirectoryTotals>,
    /// The change in the number of each directory's entries.
    entries: BTreeMap<InodeId, i64>,
    /// Directories in which an entry was added, removed or changed. Empty if no snapshot was ever created.
    changed: BTreeSet<InodeId>,
    accounts: BTreeMap<InodeId, Account>,
    /// The id that the next snapshot will get, which is the first to see this command's changes; 0 if no snapshot was
    /// ever created.
    next_snapshot: u64,
}

#[derive(Default)]
struct Account {
    before: TotalsRecord,
    parent: InodeId,
    since: u64,
    changed: u64,
    entries: Option<u64>,
    change: DirectoryTotals,
    /// The minimum space that the client is about to write below this directory.
    space_needed: u64,
    is_gone: bool,
}

impl UsageDeltas {
    /// Records the usage change of an inode whose record changed from `before` to `after`.
    fn note(
        &mut self,
        txn: &Transaction<'_>,
        id: InodeId,
        before: Option<&InodeRecord>,
        after: Option<&InodeRecord>,
    ) -> Result<(), StoreError> {
        if self.next_snapshot != 0 {
            let (was, is) = (before.and_then(DiffKey::of), after.and_then(DiffKey::of));
            let has_new_attributes = txn.follows(Rules::Applications)
                && before.zip(after).is_some_and(|(was, is)| !has_same_attributes(was, is));
            if was != is || has_new_attributes {
                self.changed.extend([was, is].into_iter().flatten().map(|shown| shown.directory));
            }
        }
        let (left, entered) = (before.and_then(shown_in), after.and_then(shown_in));
        for (directory, added) in [(left, -1), (entered, 1)].into_iter().filter(|_| left != entered)
        {
            if let Some(directory) = directory {
                *self.entries.entry(directory).or_default() += added;
            }
        }
        let parent = |record: Option<&InodeRecord>| record.map_or(0, |record| record.parent_id);
        let mut below = DirectoryTotals::default();
        if before.or(after).is_some_and(|record| record.file.is_none()) {
            match before.zip(after).filter(|(was, is)| was.parent_id == is.parent_id) {
                Some((was, is))
                    if has_same_access(was, is)
                        && was.versioning.is_some() == is.versioning.is_some() =>
                {
                    return Ok(());
                }
                Some(_) => {}
                None => {
                    let since = self.next_snapshot;
                    let account = if before.is_some() {
                        self.account(&txn.set, id)?
                    } else {
                        let entries = counts_entries(&txn.set)?.then_some(0);
                        self.accounts.entry(id).or_insert(Account { entries, ..Account::default() })
                    };
                    account.parent = InodeId(parent(after));
                    account.since = since;
                    account.is_gone = after.is_none();
                    below = account.before.below.unwrap_or_default();
                    below.snapshots = below.snapshots.wrapping_add(account.before.snapshots.into());
                }
            }
        }
        for (record, goes) in [(before, true), (after, false)] {
            let Some(record) = record.filter(|record| record.parent_id != 0) else { continue };
            let mut whole = contribution(&txn.counters, id, record);
            add(&mut whole, &below);
            let change = if goes { complement(whole) } else { whole };
            add(self.direct.entry(InodeId(record.parent_id)).or_default(), &change);
        }
        Ok(())
    }

    /// Records changes of the attributes that are stored outside the inode.
    fn note_xattrs_and_policies(&mut self, txn: &Transaction<'_>) -> Result<(), StoreError> {
        let mut changed = BTreeSet::new();
        for (key, _) in txn.set.changes().range(Table::Xattrs, Bound::Unbounded) {
            changed.insert(children::parent_of(key)?); // Xattr keys also start with the inode id.
        }
        for (key, _) in txn.set.changes().range(Table::Totals, Bound::Unbounded) {
            let id = inodes::id_of(key)?;
            let before = totals::get(txn.set.base(), id)?.and_then(|it| it.policy);
            if before != totals::get(&txn.set, id)?.and_then(|it| it.policy) {
                changed.insert(id);
            }
        }
        for id in changed {
            self.changed.extend(inodes::get(&txn.set, id)?.as_ref().and_then(listed_in));
        }
        Ok(())
    }

    fn account(&mut self, tables: &dyn Tables, id: InodeId) -> Result<&mut Account, StoreError> {
        Ok(match self.accounts.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let before = totals::require(tables, id)?;
                let TotalsRecord { parent_id, since, changed, entries, .. } = before;
                let parent = InodeId(parent_id);
                new.insert(Account {
                    before,
                    parent,
                    since,
                    changed,
                    entries,
                    ..Account::default()
                })
            }
        })
    }

    /// Visits a directory and all its ancestors, following the parents that they have after the command.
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

    /// Marks a directory and its ancestors as changed since the last snapshot, following the parents that they have
    /// after the command. Stops at a directory that is already marked. Its ancestors are marked too, because even
    /// moving it counts as a change in its new parent.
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

    /// Rejects the command if it exceeds a quota. The error names the deepest such directory.
    fn check_quotas(&self, txn: &Transaction<'_>) -> Result<(), NamespaceError> {
        let mut nearest: Option<(usize, FsError)> = None;
        for (id, account) in &self.accounts {
            let Some(overrun) = account.overrun(txn) else { continue };
            let path = match ascend(&txn.set, *id, &inodes::require(&txn.set, *id)?)? {
                AncestorPath::Unlinked(_) => continue, // Deleted, so no quota applies.
                found @ (AncestorPath::Path(_) | AncestorPath::BeyondLimits(_)) => {
                    found.display_path()
                }
            };
            if nearest.as_ref().is_none_or(|(length, _)| *length < path.len()) {
                nearest = Some((path.len(), overrun.refusal(path)));
            }
        }
        nearest.map_or(Ok(()), |(_, refusal)| Err(refusal.into()))
    }
}

/// A quota that the command would exceed.
pub(super) struct QuotaViolation {
    of_names: bool,
    quota: u64,
    used: u64,
    asked: u64,
}

impl QuotaViolation {
    /// Returns the violation if `asked`, which is negative modulo 2⁶⁴ for a decrease, does not fit into `quota`.
    pub(super) fn of(of_names: bool, quota: u64, used: u64, asked: u64) -> Option<Self> {
        let is_exceeded = quota != 0 && asked.cast_signed() > 0 && used.wrapping_add(asked) > quota;
        is_exceeded.then_some(Self { of_names, quota, used, asked })
    }

    pub(super) fn refusal(self, path: String) -> FsError {
        let Self { of_names, quota, used, asked } = self;
        if of_names {
            FsError::NamesQuotaExceeded { path, quota, used, asked }
        } else {
            FsError::SpaceQuotaExceeded { path, quota, used, asked }
        }
    }
}

impl Account {
    /// Returns the quota that the command exceeds, if the command increases that kind of usage. A write that overwrites
    /// a file does not count towards the name quota, unless the old file is gone when the new one gets its directory
    /// entry.
    fn overrun(&self, txn: &Transaction<'_>) -> Option<QuotaViolation> {
        let policy = self.before.policy?;
        let before = self.before.below.unwrap_or_default();
        let late = u64::from(txn.overwrite_target_gone);
        let used = names(&before).wrapping_sub(late).wrapping_add(policy.counts_itself.into());
        let asked =
            names(&self.change).wrapping_sub(u64::from(txn.replaces_file)).wrapping_add(late);
        QuotaViolation::of(true, policy.names_quota, used, asked).or_else(|| {
            let asked = self.change.space.wrapping_add(self.space_needed);
            QuotaViolation::of(false, policy.space_quota, before.space, asked)
        })
    }

    fn close(self, txn: &mut Transaction<'_>, id: InodeId) {
        if self.is_gone {
            totals::delete(&mut txn.set, id);
            if self.before.snapshottable {
                meta::put_snapshottable(&mut txn.set, id, false);
            }
            return;
        }
        let mut below = self.before.below.unwrap_or_default();
        add(&mut below, &self.change);
        let below = (below != DirectoryTotals::default()).then_some(below);
        let Self { parent, since, changed, entries, before, .. } = self;
        let after = TotalsRecord { parent_id: parent.0, since, changed, entries, below, ..before };
        if after != before {
            totals::put(&mut txn.set, id, &after);
        }
    }
}

#[cfg(test)]
mod tests;
