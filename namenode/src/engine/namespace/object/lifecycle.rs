//! Lifecycle rules, by which old files and multipart uploads below a directory expire.
//!
//! The leader's sweep only proposes files. [`expire`] decides again, so a file that was replaced or a rule that was
//! removed in between has no effect. It needs only the wall clock, because the sweep has already asked the
//! [`AgeClock`](crate::engine::age_clock::AgeClock), which is stricter.

use std::collections::BTreeSet;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::object::LIFECYCLE_RULES_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::trash::{hadoop_trash_user, is_in_trash};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    Caller, ClockHistory, DeleteCommand, Done, Lifecycle, LifecycleRule, TrashCommand, UserRecord,
};

use super::{Target, directory, invalid};
use crate::engine::namespace::resolve::lookup;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::delete::delete;
use crate::engine::namespace::tree::trash::trash;
use crate::engine::namespace::view::{path_of, status_of};
use crate::engine::namespace::{NamespaceError, past};
use crate::engine::records::{decode, inodes, meta, security, xattrs};
use crate::engine::tables::{StoreError, Table, Tables};

/// The hidden extended attribute with a directory's [`Lifecycle`].
pub(crate) const XATTR: &str = "system.lifecycle";
const ID_CHARS_MAX: usize = 255;
/// The most noncurrent versions of a key that a rule can exempt.
pub(crate) const NEWER_NONCURRENT_MAX: u32 = 100;

/// What rules ask of a clock. All times are in milliseconds.
pub(crate) trait Time {
    fn has_passed(&self, period_ms: u64, since_ms: u64) -> bool;
    fn has_reached(&self, time_ms: u64) -> bool;
}

/// The time of a command.
pub(in crate::engine::namespace) struct WallTime(pub(in crate::engine::namespace) u64);

impl Time for WallTime {
    fn has_passed(&self, period_ms: u64, since_ms: u64) -> bool {
        self.0.saturating_sub(since_ms) >= period_ms
    }

    fn has_reached(&self, time_ms: u64) -> bool {
        self.0 >= time_ms
    }
}

pub(in crate::engine::namespace) fn note_clock(
    txn: &mut Transaction<'_>,
    history: &ClockHistory,
) -> Result<Kind, StoreError> {
    meta::put_clock_history(&mut txn.set, history)?;
    Ok(Kind::Done(Done {}))
}

/// Returns the rules of a directory, which may be none.
pub(crate) fn get(tables: &dyn Tables, id: InodeId) -> Result<Lifecycle, StoreError> {
    decode(Table::Xattrs, xattrs::get(tables, id, XATTR)?.unwrap_or_default())
}

/// Like [`get`], but also says whether the rules have stopped.
pub(crate) fn described(tables: &dyn Tables, id: InodeId) -> Result<Lifecycle, StoreError> {
    let lifecycle = get(tables, id)?;
    let is_stopped =
        !lifecycle.rules.is_empty() && matches!(Actor::of(tables, &lifecycle.user)?, Actor::Nobody);
    Ok(Lifecycle { is_stopped, ..lifecycle })
}

/// Returns the path of a directory with rules, unless it was deleted or is in a trash, where rules have no effect.
pub(crate) fn active_path(tables: &dyn Tables, id: InodeId) -> Result<Option<FsPath>, StoreError> {
    let path = path_of(tables, id)?.and_then(|text| FsPath::parse(&text).ok());
    Ok(path.filter(|path| !is_in_trash(path) && hadoop_trash_user(path).is_none()))
}

/// As whom rules act.
pub(crate) enum Actor {
    /// A user of a secured cluster.
    Account(Caller),
    /// A user whose groups come from the configuration.
    Name,
    /// The user is disabled or deleted.
    Nobody,
}

impl Actor {
    pub(crate) fn of(tables: &dyn Tables, user: &str) -> Result<Self, StoreError> {
        if security::user(tables, user)?.is_none()
            && security::locked_namesake(tables, user)?.is_some()
        {
            return Ok(Self::Nobody);
        }
        let (record, must_exist) = if security::get(tables)?.is_some_and(|record| record.required) {
            (security::possible_user(tables, user)?, true)
        } else {
            (security::user(tables, user)?, security::is_user_deleted(tables, user)?)
        };
        Ok(match record {
            Some(UserRecord { name, groups, superuser, disabled: false, .. }) => {
                Self::Account(Caller { user: name, groups, superuser, authenticated: true })
            }
            None if !must_exist => Self::Name,
            Some(_) | None => Self::Nobody,
        })
    }
}

pub(super) fn check(rules: &[LifecycleRule]) -> Result<(), FsError> {
    if rules.len() > LIFECYCLE_RULES_MAX {
        return Err(invalid("rules", &format!("the limit is {LIFECYCLE_RULES_MAX}")));
    }
    let mut ids = BTreeSet::new();
    for LifecycleRule { id, prefix, newer_noncurrent, .. } in rules {
        if *newer_noncurrent > NEWER_NONCURRENT_MAX {
            let why = format!("each can keep up to {NEWER_NONCURRENT_MAX} noncurrent versions");
            return Err(invalid("rules", &why));
        }
        if !(1..=ID_CHARS_MAX).contains(&id.chars().count())
            || id.contains(char::is_control)
            || !ids.insert(id)
        {
            return Err(invalid(
                "rules",
                &format!("each needs its own ID of 1 to {ID_CHARS_MAX} printable characters"),
            ));
        }
        if prefix.starts_with('/') || prefix.contains(char::is_control) {
            return Err(invalid("prefix", "must be relative to the directory, and printable"));
        }
    }
    Ok(())
}

pub(in crate::engine::namespace) fn matching<'r>(
    rules: &'r [LifecycleRule],
    key: &str,
) -> impl Iterator<Item = &'r LifecycleRule> {
    rules.iter().filter(move |rule| !rule.is_disabled && key.starts_with(&rule.prefix))
}

/// Whether the file `key` has expired. An upload that keeps an old modification time still begins a new life.
pub(crate) fn has_expired(
    rules: &[LifecycleRule],
    key: &str,
    file: &FileStatus,
    time: &impl Time,
) -> bool {
    let is_older = |period_ms| {
        time.has_passed(period_ms, file.modified_ms) && time.has_passed(period_ms, file.created_ms)
    };
    let is_due = |rule: &LifecycleRule| {
        (rule.expire_after_ms != 0 && is_older(rule.expire_after_ms))
            || (rule.expire_at_ms != 0 && time.has_reached(rule.expire_at_ms))
    };
    !file.is_dir() && !file.being_written && matching(rules, key).any(is_due)
}

/// Whether a multipart upload of `key` that began at `created_ms` must be aborted.
pub(crate) fn is_abandoned(
    rules: &[LifecycleRule],
    key: &str,
    created_ms: u64,
    time: &impl Time,
) -> bool {
    matching(rules, key)
        .any(|rule| rule.abort_after_ms != 0 && time.has_passed(rule.abort_after_ms, created_ms))
}

/// Returns the subdirectories in which files can expire, as keys. None of them contains another.
pub(crate) fn swept_directories(rules: &[LifecycleRule]) -> Vec<&str> {
    let expires = |rule: &&LifecycleRule| rule.expire_after_ms != 0 || rule.expire_at_ms != 0;
    let active = rules.iter().filter(|rule| !rule.is_disabled).filter(expires);
    let mut keys: Vec<&str> =
        active.map(|rule| rule.prefix.trim_end_matches(|letter| letter != '/')).collect();
    keys.sort_unstable();
    keys.dedup_by(|later, earlier| later.starts_with(*earlier));
    keys
}

/// Moves the file `target` to history, or else to the trash. Fails with `FileChanged` unless it has expired by the
/// caller's rules.
pub(super) fn expire(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
) -> Result<Kind, NamespaceError> {
    let Lifecycle { rules, user, .. } = get(&txn.set, target.bucket)?;
    let path = &target.paths.path;
    let id = lookup(&txn.set, path)?;
    let record = inodes::require(&txn.set, id)?;
    if txn.caller().is_none_or(|caller| caller.user != user)
        || hadoop_trash_user(path).is_some()
        || !has_expired(
            &rules,
            target.key,
            &status_of(String::new(), id, &record)?,
            &WallTime(txn.time_ms),
        )
    {
        return Err(FsError::FileChanged { path: path.to_string() }.into());
    }
    let path = path.to_string();
    // In the trash of the rule's user, it would fill a quota that its owner cannot free.
    let outcome = if past::exemption::is_recorded(txn, &record)? {
        delete(txn, &DeleteCommand { path, recursive: false })?
    } else {
        trash(txn, &TrashCommand { path, recursive: false, user })?
    };
    directory::prune_after_key(txn, InodeId(record.parent_id), target.bucket)?;
    Ok(outcome)
}
