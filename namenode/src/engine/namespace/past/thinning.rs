//! Limits the versions that patches leave of one file.
//!
//! A database commits many times a second, and each of its versions has a block of its own, which a repair copies in
//! full. So only a few short-lived ones stay, spaced ever further apart with their age. At the time of a removed one,
//! the previous version stands in. Those in the last two backups stay too, because a restore needs their blocks.

use doldam_proto::id::InodeId;
use doldam_proto::wire::{PastCause, PastRecord};

use super::{clock, counters, expiry};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{CONTINUE, past};
use crate::engine::tables::StoreError;

/// The most short-lived versions that patches leave of one file.
pub(in crate::engine::namespace) const PATCH_VERSIONS_MAX: usize = 10;

/// Removes the version of `file` that is closest to its predecessor for its age, if there are too many.
pub(super) fn thin(
    txn: &mut Transaction<'_>,
    file: InodeId,
    replication: u32,
) -> Result<(), StoreError> {
    let mut versions = Vec::new();
    past::scan_of_inode(&txn.set, file, 0, &mut |row| {
        versions.extend((row.cause() == PastCause::Rewritten).then_some(row));
        CONTINUE
    })?;
    let is_short_lived = |row: &PastRecord| row.is_patch && !row.is_lasting;
    if versions.iter().filter(|row| is_short_lived(row)).count() <= PATCH_VERSIONS_MAX {
        return Ok(());
    }
    let now = clock::stamp(txn)?;
    let backups = [counters(txn).backed_up, counters(txn).backed_up_before];
    let is_surplus = |[older, row, _]: &&[PastRecord; 3]| {
        is_short_lived(row) && !backups.iter().any(|at| (older.stamp..row.stamp).contains(at))
    };
    let closest = versions.array_windows().filter(is_surplus).min_by_key(|[older, row, _]| {
        (u128::from(row.stamp - older.stamp) << 64) / u128::from(now - older.stamp)
    });
    let Some([older, row, newer]) = closest else { return Ok(()) };
    let thinned_to = newer.thinned_to.max(row.stamp);
    past::put(&mut txn.set, &PastRecord { thinned_to, ..newer.clone() });
    // The older version inherits the blocks that it shares with this one.
    let most = older.length.saturating_mul(replication.into()).max(older.space);
    let space = older.space.saturating_add(row.space).min(most);
    counters(txn).space += space - older.space;
    past::put(&mut txn.set, &PastRecord { space, ..older.clone() });
    expiry::evict(txn, row)
}
