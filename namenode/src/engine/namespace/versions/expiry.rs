//! Decides which noncurrent versions and delete markers the [lifecycle rules](lifecycle) of their bucket let expire.

use doldam_proto::id::InodeId;
use doldam_proto::wire::{InodeRecord, Lifecycle, LifecycleRule, Noncurrent, ObjectLock};

use super::{locks, place_of, unique_id};
use crate::engine::namespace::object::lifecycle::{self, NEWER_NONCURRENT_MAX, Time, WallTime};
use crate::engine::namespace::resolve::{lookup_if_exists, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::records::{inodes, versions};
use crate::engine::tables::Tables;

/// What rules ask about a stored version.
pub(crate) struct Standing {
    pub(crate) id: u64,
    pub(crate) at: Noncurrent,
    /// The number of newer noncurrent versions, up to the limit of a rule. `None` for the key's latest version.
    newer: Option<usize>,
    is_alone: bool,
    lock: ObjectLock,
}

impl Standing {
    fn of(
        tables: &dyn Tables,
        record: &InodeRecord,
        at: &Noncurrent,
    ) -> Result<Self, NamespaceError> {
        let (id, lock) = (unique_id(tables, record)?, locks::lock_of(record).unwrap_or_default());
        let bucket = InodeId(at.bucket_id);
        let path = view::path_of(tables, bucket)?.unwrap_or_default();
        let current = parse(&format!("{path}/{}", at.key)).ok();
        let current = current.map(|path| lookup_if_exists(tables, &path)).transpose()?.flatten();
        let has_file = super::read(tables, current)?.is_some_and(|(_, it)| it.file.is_some());
        let max = NEWER_NONCURRENT_MAX as usize + 2;
        let stack = versions::of_key(tables, bucket, &at.key, u64::MAX, max)?;
        let own = super::noncurrent(tables, bucket, &at.key, id)?.map(|(own, _)| own);
        let above = stack.iter().take_while(|id| Some(**id) != own).count();
        let top = super::read(tables, stack.first().copied())?;
        let is_top_latest = !has_file && top.is_some_and(|(_, top)| super::is_marker(&top));
        let newer = above.checked_sub(is_top_latest.into());
        Ok(Self { id, at: at.clone(), lock, newer, is_alone: stack.len() == 1 })
    }

    pub(crate) fn has_expired(&self, rules: &[LifecycleRule], time: &impl Time) -> bool {
        let period = self.lock.retention.and_then(|retention| retention.period);
        if self.lock.is_held() || period.is_some_and(|period| !time.has_reached(period.until_ms)) {
            return false;
        }
        let has_passed = |period_ms| period_ms != 0 && time.has_passed(period_ms, self.at.since_ms);
        lifecycle::matching(rules, &self.at.key).any(|rule| match self.newer {
            Some(newer) => {
                newer >= rule.newer_noncurrent as usize && has_passed(rule.noncurrent_after_ms)
            }
            None => {
                self.is_alone && (rule.removes_delete_markers() || has_passed(rule.expire_after_ms))
            }
        })
    }
}

/// Whether any of `rules` can let a stored version expire.
pub(crate) fn has_effect(rules: &[LifecycleRule]) -> bool {
    rules.iter().filter(|rule| !rule.is_disabled).any(|rule| {
        rule.noncurrent_after_ms != 0 || rule.expire_after_ms != 0 || rule.removes_delete_markers()
    })
}

/// Returns the `max` stored versions of its bucket that follow `after`.
pub(crate) fn page(
    tables: &dyn Tables,
    after: &Noncurrent,
    max: usize,
) -> Result<Vec<Standing>, NamespaceError> {
    let records = inodes::require_all(tables, &versions::following(tables, after, max)?)?;
    records
        .iter()
        .filter_map(|record| Some(Standing::of(tables, record, place_of(record)?)))
        .collect()
}

/// Whether `record` has expired by the caller's rules, and is not locked.
pub(super) fn has_expired(
    txn: &Transaction<'_>,
    bucket: InodeId,
    record: &InodeRecord,
) -> Result<bool, NamespaceError> {
    let Lifecycle { rules, user, .. } = lifecycle::get(&txn.set, bucket)?;
    let Some(at) = place_of(record) else { return Ok(false) };
    Ok(txn.caller().is_some_and(|caller| caller.user == user)
        && locks::obstacle(txn, record).is_none()
        && Standing::of(&txn.set, record, at)?.has_expired(&rules, &WallTime(txn.time_ms)))
}
