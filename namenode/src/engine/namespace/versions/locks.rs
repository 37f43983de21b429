//! Object locks. A locked version keeps its key, its bytes, its headers and its replication, whoever asks.
//!
//! Retention ends like the lock of a [snapshot](crate::engine::namespace::snapshot::protection), so no jump of the wall
//! clock ends it early.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::object::HEADERS_XATTR;
use doldam_proto::wire::{
    CopySource, DefaultRetention, InodeRecord, ObjectLock, ObjectVersion, Retention, SnapshotLock,
    Versioning,
};
use doldam_runtime::planted::{Safeguard, is_off};

use super::settle::{is_closed, is_moved, is_rewritten};
use super::{Spot, is_hidden, refusal};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::Protocol;
use crate::engine::namespace::attributes::xattr;
use crate::engine::namespace::past::clock::{micros, shown};
use crate::engine::namespace::resolve::parse;
use crate::engine::namespace::snapshot::protection::{LOCK_DAYS_MAX, is_over, now};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::view::place::{self, Place};
use crate::engine::records::{children, inodes, xattrs};
use crate::engine::tables::{StoreError, Table, Tables};

const DAY_MS: u64 = 86_400_000;
/// Amazon's limit for a default retention.
const DEFAULT_DAYS_MAX: u64 = 36_525;

fn invalid(why: String) -> NamespaceError {
    FsError::InvalidArgument { field: "retention".to_owned(), why }.into()
}

fn days(default: DefaultRetention) -> u64 {
    u64::from(default.days) + (u64::from(default.years) * 1461).div_ceil(4)
}

fn until_ms(retention: Retention) -> u64 {
    retention.period.map_or(0, |period| period.until_ms)
}

pub(in crate::engine::namespace) fn lock_of(record: &InodeRecord) -> Option<ObjectLock> {
    record.version.as_ref()?.lock
}

/// Returns the lock of a file to change it.
fn lock_mut(record: &mut InodeRecord) -> &mut ObjectLock {
    let created_ms = record.modified_ms;
    let null = || Box::new(ObjectVersion { created_ms, ..ObjectVersion::default() });
    record.version.get_or_insert_with(null).lock.get_or_insert_default()
}

fn running(txn: &Transaction<'_>, record: &InodeRecord) -> Option<Retention> {
    let retention = lock_of(record)?.retention?;
    (!is_over(retention.period?, now(txn))).then_some(retention)
}

/// Describes the lock that protects `record` from this command, if one does.
pub(super) fn obstacle(txn: &Transaction<'_>, record: &InodeRecord) -> Option<String> {
    if lock_of(record)?.is_held() {
        return Some("has a legal hold".to_owned());
    }
    let retention = running(txn, record)?;
    (retention.is_compliance || !txn.versions.bypasses_governance)
        .then(|| described(txn, retention))
}

fn described(txn: &Transaction<'_>, retention: Retention) -> String {
    let mode = if retention.is_compliance { "compliance" } else { "governance" };
    let end = match until_ms(retention) {
        end_ms if end_ms > txn.time_ms => shown(micros(end_ms)),
        _ => "the cluster has run for the lock's whole time".to_owned(),
    };
    format!("is locked in {mode} mode until {end}")
}

/// Refuses a change of a locked file, other than between current and noncurrent.
pub(super) fn check(
    txn: &Transaction<'_>,
    id: InodeId,
    before: &InodeRecord,
    after: &InodeRecord,
) -> Result<(), NamespaceError> {
    let Some(why) = obstacle(txn, before) else { return Ok(()) };
    let replication = |record: &InodeRecord| record.file.as_ref().map(|file| file.replication);
    let keeps_key = !is_moved(before, after)
        || (after.parent_id != 0 && (is_hidden(&after.name) || txn.versions.promoted == Some(id)));
    if is_off(Safeguard::KeepLocked)
        || keeps_key && !is_rewritten(before, after) && replication(after) >= replication(before)
    {
        return Ok(());
    }
    Err(refusal(txn.set.base(), id, why))
}

/// Refuses a change of the headers and the user metadata of a locked file.
pub(super) fn check_headers(txn: &Transaction<'_>) -> Result<(), NamespaceError> {
    for (key, _) in txn.set.changes().range(Table::Xattrs, Bound::Unbounded) {
        let id = children::parent_of(key)?; // These keys also start with an inode id.
        if key[size_of::<InodeId>()..] == *HEADERS_XATTR.as_bytes()
            && let Some(before) = inodes::get(txn.set.base(), id)?
            && before.parent_id != 0
            && is_closed(&before)
            && headers(txn.set.base(), id)? != headers(&txn.set, id)?
            && let Some(why) = obstacle(txn, &before)
        {
            return Err(refusal(txn.set.base(), id, why));
        }
    }
    Ok(())
}

fn headers(tables: &dyn Tables, id: InodeId) -> Result<Option<Bytes>, StoreError> {
    xattrs::get(tables, id, HEADERS_XATTR)
}

/// Gives the new file `id` the headers of the `source` that it copies, if its bucket locks it once it is closed. Nobody
/// could set them afterwards.
pub(in crate::engine::namespace) fn inherit_headers(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: &mut InodeRecord,
    source: &CopySource,
) -> Result<(), NamespaceError> {
    if txn.counters.last_version == 0
        || Spot::of(&txn.set, record)?.is_none_or(|spot| spot.settings.retention.is_none())
    {
        return Ok(());
    }
    let inherited = match place::find(&txn.set, &parse(&source.path)?)? {
        Place::Now(source) => headers(&txn.set, source)?,
        Place::Then(past, source) => headers(&past, source)?,
        Place::Snapshots(_) => None,
    };
    record.xattr_count = xattr::replace(txn, id, record.xattr_count, HEADERS_XATTR, inherited)?;
    Ok(())
}

/// Fails unless the caller owns `bucket` or is a superuser.
fn check_owner(txn: &Transaction<'_>, bucket: InodeId, what: &str) -> Result<(), NamespaceError> {
    txn.authorize(Protocol::Native, |check| {
        if inodes::require(check.tables, bucket)?.owner == check.caller.user {
            return Ok(());
        }
        Err(refusal(check.tables, bucket, format!("only its owner or a superuser can {what}")))
    })
}

/// Lets the command override the retention of `record`, if that is in governance mode.
pub(super) fn bypass(
    txn: &mut Transaction<'_>,
    bucket: InodeId,
    record: &InodeRecord,
) -> Result<(), NamespaceError> {
    if running(txn, record).is_some_and(|retention| !retention.is_compliance) {
        check_owner(txn, bucket, "bypass governance mode")?;
        txn.versions.bypasses_governance = true;
    }
    Ok(())
}

fn settings_of(txn: &Transaction<'_>, bucket: InodeId) -> Result<Versioning, NamespaceError> {
    let settings = inodes::require(&txn.set, bucket)?.versioning.filter(|it| it.has_locks);
    Ok(*settings.ok_or_else(|| invalid("the bucket has no object locks".to_owned()))?)
}

/// Checks a bucket's default. Nobody can end compliance mode, so a leaked key could otherwise fill the cluster.
pub(super) fn check_default(
    txn: &Transaction<'_>,
    default: DefaultRetention,
) -> Result<(), NamespaceError> {
    if !(1..=DEFAULT_DAYS_MAX).contains(&days(default)) {
        return Err(invalid("must last from one day to 100 years".to_owned()));
    }
    txn.authorize(Protocol::Native, |check| {
        if !default.is_compliance || days(default) <= LOCK_DAYS_MAX {
            return Ok(());
        }
        let what = format!("allow compliance mode for more than {LOCK_DAYS_MAX} days");
        Err(FsError::SuperuserOnly { user: check.caller.user.clone(), what }.into())
    })
}

/// Returns the `wanted` retention as one that begins now.
fn begin(
    txn: &Transaction<'_>,
    bucket: InodeId,
    wanted: Retention,
    may_be_over: bool,
) -> Result<Retention, NamespaceError> {
    let default = settings_of(txn, bucket)?.retention.filter(|it| it.is_compliance);
    let days_max = default.map_or(0, days).max(LOCK_DAYS_MAX);
    let until_ms = until_ms(wanted);
    if until_ms <= txn.time_ms && !may_be_over {
        return Err(invalid("must end in the future".to_owned()));
    }
    if wanted.is_compliance && until_ms.saturating_sub(txn.time_ms) > days_max * DAY_MS {
        return Err(invalid(format!(
            "in compliance mode, it must end within {days_max} days; a superuser can allow more with a longer \
             default retention"
        )));
    }
    Ok(Retention { period: Some(SnapshotLock { since: Some(now(txn)), until_ms }), ..wanted })
}

/// Gives an invisible inode the lock that its upload asks for. That of a multipart upload `may_be_over` by now.
pub(in crate::engine::namespace) fn request(
    txn: &Transaction<'_>,
    bucket: InodeId,
    record: &mut InodeRecord,
    wanted: ObjectLock,
    may_be_over: bool,
) -> Result<(), NamespaceError> {
    settings_of(txn, bucket)?;
    if wanted.is_held() {
        check_owner(txn, bucket, "set a legal hold")?;
    }
    let retention = wanted.retention.map(|it| begin(txn, bucket, it, may_be_over)).transpose()?;
    *lock_mut(record) = ObjectLock { retention, ..wanted };
    Ok(())
}

/// Gives a closed file the bucket's default retention, unless it has its own, or may still be filled.
pub(super) fn apply_default(
    txn: &Transaction<'_>,
    settings: &Versioning,
    record: &mut InodeRecord,
) {
    let is_final = record.file.as_ref().is_some_and(|file| file.length > 0 || file.tag.is_some());
    let Some(default) = settings.retention.filter(|_| is_final) else { return };
    let until_ms = txn.time_ms.saturating_add(days(default) * DAY_MS);
    let period = Some(SnapshotLock { since: Some(now(txn)), until_ms });
    let retention = Retention { is_compliance: default.is_compliance, period };
    lock_mut(record).retention.get_or_insert(retention);
}

fn check_lockable(
    txn: &Transaction<'_>,
    bucket: InodeId,
    id: InodeId,
    record: &InodeRecord,
) -> Result<(), NamespaceError> {
    settings_of(txn, bucket)?;
    if is_closed(record) {
        return Ok(());
    }
    Err(refusal(&txn.set, id, "cannot be locked while it is being written".to_owned()))
}

pub(super) fn set_hold(
    txn: &Transaction<'_>,
    bucket: InodeId,
    id: InodeId,
    record: &mut InodeRecord,
    is_held: bool,
) -> Result<(), NamespaceError> {
    check_lockable(txn, bucket, id, record)?;
    check_owner(txn, bucket, "change a legal hold")?;
    lock_mut(record).is_held = Some(is_held);
    Ok(())
}

/// Replaces or removes a retention. A running one can only be extended, unless the command may bypass it.
pub(super) fn set_retention(
    txn: &Transaction<'_>,
    bucket: InodeId,
    id: InodeId,
    record: &mut InodeRecord,
    wanted: Option<Retention>,
) -> Result<(), NamespaceError> {
    check_lockable(txn, bucket, id, record)?;
    let mut new = wanted.map(|wanted| begin(txn, bucket, wanted, false)).transpose()?;
    if let Some(old) = running(txn, record).filter(|_| !txn.versions.bypasses_governance) {
        let is_longer = |new: &&mut Retention| {
            new.is_compliance == old.is_compliance && until_ms(**new) >= until_ms(old)
        };
        let Some(longer) = new.as_mut().filter(is_longer) else {
            let why = format!("{}, and that can only be extended", described(txn, old));
            return Err(refusal(&txn.set, id, why));
        };
        // A new start could end the lock early, while the wall clock is ahead.
        longer.period.get_or_insert_default().since = old.period.and_then(|period| period.since);
    }
    lock_mut(record).retention = new;
    Ok(())
}
