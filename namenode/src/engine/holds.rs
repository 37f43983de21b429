//! Keeps the files that are being downloaded from garbage collection.
//!
//! A *hold* lets one user locate one file by its inode id. The leader grants it in memory, in the same read of the
//! metadata that checks the user's permission. It is journaled only if it is renewed, or if its file becomes garbage.
//!
//! A file in the garbage queue has no path, so it cannot gain a hold. [`Holds::plan`] therefore knows all holds of the
//! entries that it examines, and its command collects no later entry.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::wire::{Caller, CollectGarbageCommand, FileHold, HoldChanges, LocateRequest};
use doldam_runtime::clock::Uptime;

use super::namespace::view::{self, Located};
use super::records::{garbage, holds, meta};
use super::tables::{StoreError, Tables};

/// A gateway reads a file of this size completely before it responds, so it needs no hold.
const SMALL_FILE_BYTES: u64 = 128 << 10;
/// The lifetime of a hold that was never renewed.
const FIRST_LIFETIME: Duration = Duration::from_secs(10);
/// The lifetime of a hold after a renewal or a failover.
const LIFETIME: Duration = Duration::from_secs(30);
/// How long a hold can be renewed after its user could last read the file by its path.
const RENEWABLE: Duration = Duration::from_hours(24);
/// The interval at which expired holds are released, and renewed ones are journaled.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of holds. Half of them are reserved for renewals, so short downloads cannot displace long ones.
const HOLDS_MAX: usize = if cfg!(test) { 8 } else { 100_000 };
/// Users with fewer holds than this share a further tenth of the maximum, so no other user can leave them without.
const FEW_HOLDS: usize = 500;
/// The most holds that one sweep journals, and the most that it releases.
const SWEPT_MAX: usize = if cfg!(test) { 2 } else { 500 };

#[derive(Debug)]
struct Hold {
    record: FileHold,
    granted: Uptime,
    expires: Uptime,
    is_renewed: bool,
}

/// The holds that one leader knows.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    by_key: BTreeMap<Vec<u8>, Hold>,
    /// The number of each user's holds.
    by_user: BTreeMap<String, usize>,
    has_inherited: bool,
    sweep_at: Uptime,
}

impl Holds {
    /// Grants or renews a hold on a file that `caller` has just located by its path, with the permission to read.
    pub(crate) fn grant(
        &mut self,
        now: Uptime,
        tables: &dyn Tables,
        caller: &Caller,
        file: &Located,
        is_renewal: bool,
    ) -> Result<(), StoreError> {
        let length = file.status.length;
        if length <= SMALL_FILE_BYTES {
            return Ok(());
        }
        self.inherit(now, tables)?;
        let record = FileHold { length, cuts: file.cuts, ..hold_of(caller, file.status.inode.0) };
        let key = holds::key(&record);
        let lifetime = if is_renewal { LIFETIME } else { FIRST_LIFETIME };
        let limit = if is_renewal { HOLDS_MAX } else { HOLDS_MAX / 2 };
        let mut hold =
            Hold { record, granted: now, expires: now + lifetime, is_renewed: is_renewal };
        if let Some(known) = self.by_key.get(&key) {
            hold.expires = hold.expires.max(known.expires);
            hold.is_renewed |= known.is_renewed;
        } else {
            let own = self.by_user.entry(caller.user.clone()).or_default();
            if self.by_key.len() >= limit + if *own < FEW_HOLDS { HOLDS_MAX / 10 } else { 0 } {
                return Ok(());
            }
            *own += 1;
        }
        self.by_key.insert(key, hold);
        Ok(())
    }

    /// Locates the file that `request` expects and renews the hold, if `caller` holds that file.
    pub(crate) fn locate(
        &mut self,
        now: Uptime,
        tables: &dyn Tables,
        caller: &Caller,
        request: &LocateRequest,
    ) -> Result<Option<Located>, StoreError> {
        self.inherit(now, tables)?;
        let key = holds::key(&hold_of(caller, request.expected_inode_id));
        let Some(hold) = self.by_key.get_mut(&key).filter(|it| now < it.granted + RENEWABLE) else {
            return Ok(None);
        };
        let located = view::locate_held(tables, &hold.record, request)?;
        if located.is_some() {
            hold.expires = now + LIFETIME;
            hold.is_renewed = true;
        }
        Ok(located)
    }

    /// Returns the next garbage collection command, if there is work. With `max_items` 0, it only updates the holds.
    pub(crate) fn plan(
        &mut self,
        now: Uptime,
        tables: &dyn Tables,
        max_items: u32,
    ) -> Result<Option<CollectGarbageCommand>, StoreError> {
        let counters = meta::counters(tables)?;
        let queue_end = counters.garbage_tail.min(counters.garbage_head + u64::from(max_items));
        let has_garbage = counters.garbage_head < queue_end;
        self.inherit(now, tables)?;
        let mut changes = HoldChanges { queue_end, ..HoldChanges::default() };
        if now >= self.sweep_at {
            self.sweep(now, tables, &mut changes)?;
        }
        if !self.by_key.is_empty() {
            for position in counters.garbage_head..queue_end {
                let entry = garbage::get(tables, position)?;
                changes.added.extend(entry.and_then(|it| self.first_of(it.inode_id)).cloned());
            }
        }
        let has_work = has_garbage || !changes.added.is_empty() || !changes.released.is_empty();
        Ok(has_work.then_some(CollectGarbageCommand { max_items, holds: Some(changes) }))
    }

    /// Returns one hold on a file, which suffices to keep it. Its release puts the file in the queue again.
    fn first_of(&self, inode_id: u64) -> Option<&FileHold> {
        let (_, hold) = self.by_key.range(inode_id.to_be_bytes().to_vec()..).next()?;
        (hold.record.inode_id == inode_id).then_some(&hold.record)
    }

    /// Drops the expired holds, and compares the others with the journaled ones. So it repeats a lost command's work.
    fn sweep(
        &mut self,
        now: Uptime,
        tables: &dyn Tables,
        changes: &mut HoldChanges,
    ) -> Result<(), StoreError> {
        self.by_key.retain(|_, hold| now < hold.expires);
        self.by_user.clear();
        for hold in self.by_key.values() {
            *self.by_user.entry(hold.record.user.clone()).or_default() += 1;
        }
        let stored: BTreeMap<Vec<u8>, FileHold> =
            holds::all(tables)?.into_iter().map(|record| (holds::key(&record), record)).collect();
        for (key, hold) in &self.by_key {
            let is_due = hold.is_renewed && stored.get(key) != Some(&hold.record);
            if is_due && changes.added.len() < SWEPT_MAX {
                changes.added.push(hold.record.clone());
            }
        }
        for (key, record) in stored {
            if !self.by_key.contains_key(&key) && changes.released.len() < SWEPT_MAX {
                changes.released.push(record);
            }
        }
        if changes.added.len().max(changes.released.len()) < SWEPT_MAX {
            self.sweep_at = now + SWEEP_INTERVAL;
        }
        Ok(())
    }

    /// Takes over the holds that earlier leaders journaled, once.
    fn inherit(&mut self, now: Uptime, tables: &dyn Tables) -> Result<(), StoreError> {
        if !self.has_inherited {
            for record in holds::all(tables)? {
                let hold = Hold { record, granted: now, expires: now + LIFETIME, is_renewed: true };
                self.by_key.insert(holds::key(&hold.record), hold);
            }
            self.has_inherited = true;
        }
        Ok(())
    }
}

fn hold_of(caller: &Caller, inode_id: u64) -> FileHold {
    let user = caller.user.clone();
    FileHold { inode_id, user, authenticated: caller.authenticated, ..FileHold::default() }
}

#[cfg(test)]
mod tests;
