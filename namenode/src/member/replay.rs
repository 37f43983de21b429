//! Applies log entries to a store, with the same result on every member.

use bytes::{Buf, BufMut, Bytes};
use doldam_proto::id::JournalIndex;
use doldam_proto::wire::log_entry::Kind;
use doldam_proto::wire::{Command, LogEntry, LogPosition, Membership};
use doldam_runtime::limit::Limit;
use prost::Message;

use super::log::{StoredLog, damaged};
use crate::directory::StartError;
use crate::engine::features::FEATURE_LEVEL;
use crate::engine::namespace::apply_again;
use crate::engine::records::meta;
use crate::engine::tables::{Changes, WriteSet};
use crate::store::Store;

/// The total size of the entries read in one batch.
pub(super) const READ_BYTES: Limit = Limit::new("namenode.member.replay_bytes", 256 << 10);

/// Builds a log entry's data: a checksum of the table `changes`, followed by the encoded `command` that produced them.
/// Other members use the checksum to verify that they get the same changes.
pub(super) fn command_data(command: &[u8], changes: &Changes) -> Bytes {
    let mut data = Vec::with_capacity(4 + command.len());
    data.put_u32_le(checksum(changes));
    data.put_slice(command);
    data.into()
}

fn checksum(changes: &Changes) -> u32 {
    changes.iter().fold(0, |sum, (table, key, change)| {
        let value = change.value();
        let mut head = [table as u8; 9];
        head[1..5].copy_from_slice(&(key.len() as u32).to_le_bytes());
        head[5..].copy_from_slice(&value.map_or(u32::MAX, |it| it.len() as u32).to_le_bytes());
        let parts = [&head[..], key, value.map_or(&[][..], |value| value)];
        parts.into_iter().fold(sum, crc32c::crc32c_append)
    })
}

/// Decodes the membership in a membership entry.
pub(super) fn membership_of(entry: &LogEntry) -> Result<Membership, StartError> {
    let membership = Membership::decode(entry.data.clone())
        .map_err(|cause| damaged(format!("entry {} is invalid: {cause}", entry.index)))?;
    check_level(&membership)?;
    Ok(membership)
}

pub(super) fn check_level(membership: &Membership) -> Result<(), StartError> {
    let (found, known) = (membership.feature_level, FEATURE_LEVEL);
    if found > known { Err(StartError::FeatureLevel { found, known }) } else { Ok(()) }
}

/// Computes the table changes that result from applying `entry`, which must be the next log entry for `store`.
pub(super) fn changes_of(store: &Store, entry: &LogEntry) -> Result<Changes, StartError> {
    let index = JournalIndex(entry.index);
    assert_eq!(index, store.applied_index().next(), "entries are applied in order");
    let diverged = |what: String| StartError::Diverged { index, what };
    let mut set = WriteSet::new(store);
    match entry.kind() {
        Kind::Unspecified => meta::put_term(&mut set, entry.term),
        Kind::Membership => meta::put_membership(&mut set, &membership_of(entry)?),
        Kind::Command => {
            let mut data = entry.data.clone();
            let expected = data.try_get_u32_le().map_err(|cause| diverged(cause.to_string()))?;
            let command = Command::decode(data).map_err(|cause| diverged(cause.to_string()))?;
            let applied = apply_again(store, &command)?;
            applied.outcome.map_err(|refusal| diverged(refusal.to_string()))?;
            if checksum(&applied.changes) != expected {
                return Err(diverged("it changes other records here".to_owned()));
            }
            return Ok(applied.changes);
        }
    }
    Ok(set.into_changes())
}

/// Returns the index and term of the last entry applied to `store`.
pub(super) fn position_of(store: &Store) -> Result<LogPosition, StartError> {
    Ok(LogPosition { index: store.applied_index().0, term: meta::term(store)? })
}

/// Applies the log entries up to index `last` to a store that was just opened. Writes a checkpoint whenever the
/// uncheckpointed changes in memory reach `overlay_bytes`.
pub(super) fn replay(
    store: &mut Store,
    log: &mut StoredLog,
    last: u64,
    overlay_bytes: usize,
) -> Result<(), StartError> {
    let LogPosition { index, term } = position_of(store)?;
    if log.index.term(index) != Some(term) || last > log.index.last().index {
        let (first, last) = (log.index.base().index, log.index.last().index);
        return Err(damaged(format!(
            "its entries {first} to {last} do not continue the store's entry {index} of term {term}"
        )));
    }
    while store.applied_index().0 < last {
        for entry in log.entries(store.applied_index().0 + 1..last + 1, READ_BYTES.get())? {
            let changes = changes_of(store, &entry)?;
            store.commit(changes, JournalIndex(entry.index));
        }
        if store.load().active_bytes >= overlay_bytes {
            store.checkpoint(store.applied_index())?;
        }
    }
    Ok(())
}
