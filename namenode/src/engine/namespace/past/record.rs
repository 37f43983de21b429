//! Writes history. After a command's handler has run, [`settle`] derives the stamps and rows from the changed inodes,
//! so a new command cannot forget them.
//!
//! Deleting a tree writes one row. Garbage collection then unlinks its entries, which inherit that row's stamp and
//! user.

use std::sync::Arc;

use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::wire::{Ending, InodeRecord, PastAccess, PastCause, PastRecord, Stamps};
use doldam_runtime::planted::{Safeguard, is_off};

use super::{clock, counters, ending, exemption, expiry, is_on, named_by, stamps, thinning};
use crate::engine::namespace::attributes::usage::{has_same_access, listed_in, own};
use crate::engine::namespace::changed_inodes::ChangedInodes;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::delete::is_empty;
use crate::engine::namespace::versions::is_hidden;
use crate::engine::records::{children, inodes, past};
use crate::engine::tables::StoreError;

/// Content that has lived this long is *lasting*. Temporary files cannot displace its rows.
const LASTING_US: u64 = 3_600_000_000;
/// The most versions of one file.
pub(super) const VERSIONS_MAX: u32 = 1000;

pub(in crate::engine::namespace) fn settle(
    txn: &mut Transaction<'_>,
    changed: &mut ChangedInodes,
) -> Result<(), StoreError> {
    if txn.counters.past.is_none() {
        return Ok(());
    }
    for inode in changed.of(txn)? {
        let id = inode.id;
        let Some(after) = &mut inode.after else { continue };
        let is_listed = |record: &InodeRecord| id == ROOT_INODE || listed_in(record).is_some();
        let mut change = Change { txn, id, after };
        let has_changed = match &inode.before {
            Some(before) if is_listed(before) => change.note_from(before)?,
            _ if !is_listed(change.after) => false,
            Some(before) if before.parent_id == 0 => change.note_return().map(|()| true)?,
            Some(_) | None => change.note_birth().map(|()| true)?,
        };
        if has_changed {
            let versions = stamps(change.after).versions;
            let replication = change.after.file.as_ref().map_or(0, |file| file.replication);
            inode.store(txn);
            if versions > VERSIONS_MAX {
                expiry::drop_a_version(txn, id)?;
            } else if txn.patched_bytes.is_some() {
                thinning::thin(txn, id, replication)?;
            }
        }
    }
    Ok(())
}

/// Records that garbage collection has unlinked all entries of a deleted directory.
pub(in crate::engine::namespace) fn end_walk(
    txn: &mut Transaction<'_>,
    directory: InodeId,
) -> Result<(), StoreError> {
    if txn.counters.past.is_some()
        && let Some(ending) = ending(&inodes::require(&txn.set, directory)?)
    {
        past::set_walk(&mut txn.set, directory, ending.stamp, false)?;
    }
    Ok(())
}

/// The change of one inode.
struct Change<'c, 't> {
    txn: &'c mut Transaction<'t>,
    id: InodeId,
    after: &'c mut Arc<InodeRecord>,
}

impl Change<'_, '_> {
    fn stamps(&mut self) -> &mut Stamps {
        Arc::make_mut(self.after).stamps.get_or_insert_default()
    }

    fn user(&self) -> &str {
        self.txn.caller().map_or("", |caller| &caller.user)
    }

    fn set_named_by(&mut self, user: String) {
        let user = Some(user).filter(|user| *user != self.after.owner);
        self.stamps().named_by = user;
    }

    fn note_name(&mut self) -> Result<(), StoreError> {
        let stamp = clock::stamp(self.txn)?;
        self.stamps().named = stamp;
        self.set_named_by(self.user().to_owned());
        Ok(())
    }

    fn note_birth(&mut self) -> Result<(), StoreError> {
        *self.stamps() = Stamps { born: clock::stamp(self.txn)?, ..Stamps::default() };
        self.note_name()
    }

    /// The row of its deletion stays, but no longer keeps it.
    fn note_return(&mut self) -> Result<(), StoreError> {
        if let Some(ending) = self.stamps().ending.take()
            && let Some(row) = past::get(&self.txn.set, self.id, ending.stamp)?
        {
            counters(self.txn).space -= row.space;
            past::put(&mut self.txn.set, &PastRecord { space: 0, ..row });
        }
        self.note_name()
    }

    /// Handles an inode that had a name. Returns whether its stamps have changed.
    fn note_from(&mut self, before: &InodeRecord) -> Result<bool, StoreError> {
        let after = &**self.after;
        if (before.parent_id, &before.name) != (after.parent_id, &after.name) {
            self.note_departure(before)?;
        } else if before.file.is_none() && !has_same_access(before, after) {
            if !is_off(Safeguard::RecordPermissions) {
                self.add_own_row(before, PastCause::Permissions, true, 0)?;
                self.note_name()?;
            }
        } else if let Some(kept) = kept_bytes(before, after) {
            self.note_rewrite(before, kept)?;
        } else if before.owner != after.owner && before.stamps.is_some() {
            self.set_named_by(named_by(before).to_owned());
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Handles a file that is reopened, and keeps its first `kept` bytes.
    fn note_rewrite(&mut self, before: &InodeRecord, kept: u64) -> Result<(), StoreError> {
        let file = before.file.as_ref();
        let cut = file.map_or(0, |file| file.length.saturating_sub(kept));
        let cut = cut.max(self.txn.patched_bytes.unwrap_or(0));
        let space = cut.saturating_mul(file.map_or(0, |file| file.replication.into()));
        let stamp = clock::stamp(self.txn)?;
        // An append loses nothing, so its row lasts only if the previous one is an hour old.
        let may_last = cut > 0 || stamp.saturating_sub(stamps(before).written) >= LASTING_US;
        if self.add_own_row(before, PastCause::Rewritten, may_last, space)? {
            counters(self.txn).versions += 1;
            self.txn.versioned_file = Some(self.id);
            self.stamps().versions += 1;
            self.stamps().newest_version = stamp;
        }
        self.stamps().written = stamp;
        if cut > 0 {
            self.stamps().born = stamp;
        }
        Ok(())
    }

    /// Handles an inode that was deleted or moved.
    fn note_departure(&mut self, before: &InodeRecord) -> Result<(), StoreError> {
        let ending = self.ending_of(before)?;
        let is_linked = self.after.parent_id != 0;
        let parent = InodeId(before.parent_id);
        let cause = match (is_linked && !is_hidden(&self.after.name), self.after.deleted_ms) {
            (true, 0) => PastCause::Renamed,
            (true, _) => PastCause::Trashed,
            _ if children::get(&self.txn.set, parent, &before.name)?.is_some() => {
                PastCause::Replaced
            }
            _ => PastCause::Deleted,
        };
        if let Some(ending) = ending.as_ref().filter(|ending| ending.off_since == 0) {
            let space = if is_linked { 0 } else { own(before).space };
            self.add_row(before, ending, cause, true, space);
        }
        if is_linked {
            return self.note_name();
        }
        let Some(ending) = ending else { return Ok(()) };
        if before.file.is_none() && !is_empty(&self.txn.set, self.id)? {
            past::set_walk(&mut self.txn.set, self.id, ending.stamp, true)?;
        }
        let is_retired = ending.off_since == 0 && !is_off(Safeguard::RetireDeleted);
        self.stamps().ending = Some(Box::new(Ending { is_retired, ..ending }));
        Ok(())
    }

    /// Returns when and by whom the state `before` was ended, unless history was off or is purged.
    fn ending_of(&mut self, before: &InodeRecord) -> Result<Option<Ending>, StoreError> {
        let off_since = exemption::off_since(self.txn, before)?;
        let parent = InodeId(before.parent_id);
        if parent.0 != 0 && parent != ROOT_INODE {
            let above = inodes::require(self.txn.set.base(), parent)?;
            if above.parent_id == 0 {
                return Ok(ending(&above).map(|above| Ending {
                    depth: above.depth.saturating_add(1),
                    off_since,
                    ..above.clone()
                }));
            }
        }
        if !is_on(&self.txn.counters) {
            return Ok(None);
        }
        let (stamp, user) = (clock::stamp(self.txn)?, self.user().to_owned());
        Ok(Some(Ending { stamp, user, off_since, ..Ending::default() }))
    }

    /// Adds the row of a change that leaves the inode in its place, unless it is exempt. Returns whether it did.
    fn add_own_row(
        &mut self,
        before: &InodeRecord,
        cause: PastCause,
        may_last: bool,
        space: u64,
    ) -> Result<bool, StoreError> {
        if !exemption::is_recorded(self.txn, before)? {
            return Ok(false);
        }
        let (stamp, user) = (clock::stamp(self.txn)?, self.user().to_owned());
        self.add_row(before, &Ending { stamp, user, ..Ending::default() }, cause, may_last, space);
        Ok(true)
    }

    fn add_row(
        &mut self,
        before: &InodeRecord,
        ending: &Ending,
        cause: PastCause,
        may_last: bool,
        space: u64,
    ) {
        let is_lasting = may_last && ending.stamp.saturating_sub(stamps(before).born) >= LASTING_US;
        let row = PastRecord {
            inode_id: self.id.0,
            stamp: ending.stamp,
            directory_id: before.parent_id,
            name: before.name.clone(),
            since: stamps(before).named,
            named_by: named_by(before).to_owned(),
            user: ending.user.clone(),
            cause: cause.into(),
            is_lasting,
            rank: if before.file.is_some() { 0 } else { (u32::MAX - ending.depth).max(1) },
            space,
            length: before.file.as_ref().map_or(0, |file| file.length),
            access: before.file.is_none().then(|| access_of(before)),
            is_patch: self.txn.patched_bytes.is_some(),
            thinned_to: 0,
        };
        past::put(&mut self.txn.set, &row);
        let counters = counters(self.txn);
        counters.lasting_rows += u64::from(is_lasting);
        counters.short_lived_rows += u64::from(!is_lasting);
        counters.space += space;
        self.stamps().last_row = ending.stamp;
    }
}

pub(in crate::engine::namespace) fn access_of(record: &InodeRecord) -> PastAccess {
    PastAccess {
        owner: record.owner.clone(),
        group: record.group.clone(),
        permissions: record.permissions,
        acl: record.acl.clone(),
    }
}

/// If a closed file was reopened or got other content, returns the length up to which it stays the same.
fn kept_bytes(before: &InodeRecord, after: &InodeRecord) -> Option<u64> {
    let was = before.file.as_ref().filter(|file| file.pending.is_none())?;
    let is = after.file.as_ref()?;
    match &is.pending {
        Some(write) => Some(write.least_length),
        None => (was.digest != is.digest).then_some(is.length),
    }
}
