//! Protects a snapshot from deletion and renaming: by everyone but its creator and superusers, and by everyone while it
//! is locked.

use doldam_proto::FsError;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{ClockReading, SnapshotLock, SnapshotRecord};

use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::Protocol;
use crate::engine::namespace::past::clock::{micros, shown};
use crate::engine::namespace::transaction::Transaction;

/// The longest lock. A leaked key could otherwise fill the cluster permanently.
pub(crate) const LOCK_DAYS_MAX: u64 = 400;
/// How far the stored running time may lag.
const AGE_LAG_MS: u64 = 30 * 60_000;

/// Whether `period_ms` has passed between two instants. The wall clock must say so, and the namenodes must have run for
/// nine tenths of it.
pub(crate) fn has_passed(period_ms: u64, since: ClockReading, now: ClockReading) -> bool {
    now.wall_ms.saturating_sub(since.wall_ms) >= period_ms
        && now.age_ms.saturating_sub(since.age_ms) + AGE_LAG_MS >= period_ms / 10 * 9
}

/// Returns the end of a snapshot's lock, unless that has passed.
pub(crate) fn locked_until(record: &SnapshotRecord, now: ClockReading) -> Option<u64> {
    record.lock.filter(|lock| !is_over(*lock, now)).map(|lock| lock.until_ms)
}

pub(crate) fn is_over(lock: SnapshotLock, now: ClockReading) -> bool {
    let since = lock.since.unwrap_or_default();
    has_passed(lock.until_ms.saturating_sub(since.wall_ms), since, now)
}

pub(crate) fn now(txn: &Transaction<'_>) -> ClockReading {
    ClockReading { wall_ms: txn.time_ms, age_ms: txn.counters.age_ms }
}

/// Returns the creator of a snapshot that the command takes.
pub(super) fn creator(txn: &Transaction<'_>) -> String {
    let caller = txn.caller().filter(|_| txn.follows(Rules::SafeDefaults));
    caller.map_or_default(|caller| caller.user.clone())
}

fn refusal(path: &FsPath, why: String) -> NamespaceError {
    FsError::NotAllowed { path: path.to_string(), why, cause: None }.into()
}

/// Fails unless the caller is `creator` or a superuser. `what` is what that user has created.
pub(super) fn check_creator(
    txn: &Transaction<'_>,
    path: &FsPath,
    creator: &str,
    what: &str,
) -> Result<(), NamespaceError> {
    txn.authorize(Protocol::Native, |check| {
        if creator.is_empty() || creator == check.caller.user {
            return Ok(());
        }
        let what = format!("change or delete {what} {path}, which {creator} has created");
        Err(FsError::SuperuserOnly { user: check.caller.user.clone(), what }.into())
    })
}

/// Fails unless the caller may delete or rename the snapshot at `path`.
pub(super) fn check(
    txn: &Transaction<'_>,
    path: &FsPath,
    record: &SnapshotRecord,
) -> Result<(), NamespaceError> {
    check_creator(txn, path, &record.creator, "the snapshot")?;
    match locked_until(record, now(txn)) {
        Some(until_ms) if until_ms > txn.time_ms => {
            Err(refusal(path, format!("is locked until {}", shown(micros(until_ms)))))
        }
        Some(_) => Err(refusal(
            path,
            "is locked until the cluster has run for the lock's whole time".to_owned(),
        )),
        None => Ok(()),
    }
}

/// Returns the snapshot with a lock until `until_ms`. A lock can only be extended.
pub(super) fn lock(
    txn: &Transaction<'_>,
    path: &FsPath,
    record: SnapshotRecord,
    until_ms: u64,
) -> Result<SnapshotRecord, NamespaceError> {
    check_creator(txn, path, &record.creator, "the snapshot")?;
    if until_ms <= txn.time_ms || until_ms - txn.time_ms > LOCK_DAYS_MAX * 86_400_000 {
        let why = format!("a lock must end in the future, and within {LOCK_DAYS_MAX} days");
        return Err(FsError::InvalidArgument { field: "time".to_owned(), why }.into());
    }
    let mut since = now(txn);
    if let Some(earlier_ms) = locked_until(&record, since) {
        if until_ms < earlier_ms {
            let end = shown(micros(earlier_ms));
            return Err(refusal(
                path,
                format!("is locked until {end}, and a lock cannot be shortened"),
            ));
        }
        // A new start could end the lock early, while the wall clock is ahead.
        since = record.lock.and_then(|lock| lock.since).unwrap_or(since);
    }
    Ok(SnapshotRecord { lock: Some(SnapshotLock { since: Some(since), until_ms }), ..record })
}
