//! Removes rows from history: those that have expired, and those that must give way.
//!
//! Short-lived rows are evicted first, and only they are limited by their number. So a flood of temporary files cannot
//! displace anything that has lasted.

use doldam_proto::id::InodeId;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AgeHistoryCommand, GarbageOutcome, GarbageRecord, PastCause, PastCounters, PastRecord,
};

use super::clock::{self, micros};
use super::counters;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::garbage::ITEMS_MAX;
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::snapshot::reclaim::requeue_if_waiting;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::past::{self, Position, Queue};
use crate::engine::records::{garbage, inodes, meta, snapshot_refs};
use crate::engine::tables::{StoreError, Tables};

/// Advances the clock, and removes one batch of rows. Reports whether more are due.
pub(in crate::engine::namespace) fn age(
    txn: &mut Transaction<'_>,
    command: AgeHistoryCommand,
) -> Result<Kind, NamespaceError> {
    if txn.counters.past.is_none() {
        if command.is_off {
            return Ok(Kind::Garbage(GarbageOutcome::default()));
        }
        clock::begin(txn)?;
    }
    let now = clock::stamp(txn)?;
    let expired_to = now.saturating_sub(micros(command.keep_ms));
    let is_paused = is_paused(&txn.set)?;
    let state = counters(txn);
    if state.is_off || command.is_off {
        state.earliest = now;
    }
    state.is_off = command.is_off;
    if is_paused {
        return Ok(Kind::Garbage(GarbageOutcome::default()));
    }
    state.earliest = state.earliest.max(expired_to);
    let budget = command.max_items.clamp(1, ITEMS_MAX);
    let mut items = 0;
    let oldest_of = |queue| {
        let positions = past::queued(&txn.set, queue, Position::default(), budget as usize)?;
        Ok::<_, StoreError>(positions.into_iter().peekable())
    };
    let mut oldest = [oldest_of(Queue::ShortLived)?, oldest_of(Queue::Lasting)?];
    // What has expired goes first, so that it makes room before anything else does.
    for (queue, evicts) in [
        (Queue::ShortLived, false),
        (Queue::Lasting, false),
        (Queue::ShortLived, true),
        (Queue::Lasting, true),
    ] {
        let is_due = |state: &PastCounters, at: Position| {
            let rows = state.short_lived_rows + state.lasting_rows;
            let is_too_large = command.space_max.is_some_and(|max| state.space > max)
                || command.rows_max.is_some_and(|max| rows > max);
            match queue {
                _ if !evicts => at.stamp <= expired_to,
                Queue::Lasting => is_too_large && !is_guaranteed(state, at),
                Queue::ShortLived | Queue::Walks => {
                    is_too_large || state.short_lived_rows > command.short_lived_max
                }
            }
        };
        let oldest = &mut oldest[queue as usize];
        while items < budget
            && let Some(at) = oldest.next_if(|at| is_due(counters(txn), *at))
        {
            let row = past::require(&txn.set, at)?;
            if evicts {
                let state = counters(txn);
                note_eviction(state, &row);
                state.uncrowded_from = state.uncrowded_from.max(row.stamp);
            }
            remove(txn, &row)?;
            items += 1;
        }
    }
    Ok(Kind::Garbage(GarbageOutcome { more: items == budget, items }))
}

fn is_paused(tables: &dyn Tables) -> Result<bool, StoreError> {
    Ok(meta::counters(tables)?.safe_mode || RestoreGate::of(tables)?.is_closed())
}

fn is_guaranteed(state: &PastCounters, lasting: Position) -> bool {
    state.stamp - lasting.stamp < micros(state.guarantee_ms)
}

/// Returns the space that history takes, or 0 if none of it may be evicted.
pub(crate) fn evictable_space(tables: &dyn Tables) -> Result<u64, StoreError> {
    let Some(state) = meta::counters(tables)?.past.filter(|state| state.space > 0) else {
        return Ok(0);
    };
    let may_evict = state.short_lived_rows > 0
        || past::oldest(tables, Queue::Lasting)?.is_some_and(|at| !is_guaranteed(&state, at));
    Ok(if may_evict && !is_paused(tables)? { state.space } else { 0 })
}

fn note_eviction(state: &mut PastCounters, row: &PastRecord) {
    if row.is_lasting {
        state.lasting_from = state.lasting_from.max(row.stamp);
        state.evicted_rows += 1;
    } else {
        state.short_lived_from = state.short_lived_from.max(row.stamp);
    }
}

/// Removes a file's oldest short-lived version, or else its oldest.
pub(super) fn drop_a_version(txn: &mut Transaction<'_>, file: InodeId) -> Result<(), StoreError> {
    let newest = txn.stamp.unwrap_or(u64::MAX);
    let is_version = |row: &PastRecord| row.cause() == PastCause::Rewritten && row.stamp < newest;
    let mut row =
        past::first_of_inode(&txn.set, file, 0, |row| is_version(row) && !row.is_lasting)?;
    if row.is_none() {
        row = past::first_of_inode(&txn.set, file, 0, is_version)?;
    }
    row.map_or(Ok(()), |row| evict(txn, &row))
}

/// Removes a version that gives way to later ones of its file.
pub(super) fn evict(txn: &mut Transaction<'_>, row: &PastRecord) -> Result<(), StoreError> {
    note_eviction(counters(txn), row);
    remove(txn, row)
}

/// Removes a row, and releases what it keeps.
pub(super) fn remove(txn: &mut Transaction<'_>, row: &PastRecord) -> Result<(), StoreError> {
    past::delete(&mut txn.set, row);
    let state = counters(txn);
    state.lasting_rows -= u64::from(row.is_lasting);
    state.short_lived_rows -= u64::from(!row.is_lasting);
    state.space -= row.space;
    let id = InodeId(row.inode_id);
    let Some(mut record) = inodes::get(&txn.set, id)? else { return Ok(()) };
    let stamps = record.stamps.get_or_insert_default();
    if row.cause() == PastCause::Rewritten {
        counters(txn).versions -= 1;
        stamps.versions -= 1;
        if stamps.newest_version == row.stamp {
            stamps.newest_version = past::version_before(&txn.set, id, row.stamp)?;
        }
        let entry = GarbageRecord { inode_id: id.0, snapshot_id: row.stamp, ..Default::default() };
        garbage::put(&mut txn.set, txn.counters.garbage_tail, &entry);
        txn.counters.garbage_tail += 1;
    } else if let Some(ending) = stamps.ending.as_mut().filter(|ending| ending.stamp == row.stamp) {
        ending.is_retired = false;
        let kept = snapshot_refs::get(&txn.set, id)?;
        requeue_if_waiting(txn, id, kept);
    } else {
        return Ok(());
    }
    inodes::put(&mut txn.set, id, &record);
    Ok(())
}
