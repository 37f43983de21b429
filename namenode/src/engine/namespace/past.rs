//! History: what was deleted, replaced, renamed or rewritten stays readable and restorable for some time.
//!
//! Each change gets a *stamp* from the [`clock`]. An inode stores the stamps at which it got its name and its content,
//! and [`record`] writes a *row* whenever one of these ends. Creating a file writes none. From the rows,
//! [`moment_view`] shows the tree at any stamp.
//!
//! Only two kinds of rows keep data. That of a deletion *retires* its inode, which garbage collection then leaves
//! whole. That of a reopened file is a *version*: a snapshot of that one file. Every other row only refers to an inode.
//! So [`expiry`] may remove any row, and an entry whose row is missing is absent from the view, never wrong.

pub(crate) mod administration;
pub(crate) mod clock;
pub(crate) mod exemption;
pub(crate) mod expiry;
pub(crate) mod moment_view;
pub(crate) mod record;
pub(crate) mod thinning;

use doldam_proto::wire::{CountersRecord, Ending, InodeRecord, PastCounters, Stamps};

use super::transaction::Transaction;

/// Whether a snapshot id is the stamp of a version.
pub(crate) const fn is_stamp(snapshot: u64) -> bool {
    snapshot >= clock::FIRST_STAMP
}

/// Whether changes get rows.
pub(crate) fn is_on(counters: &CountersRecord) -> bool {
    counters.past.is_some_and(|past| !past.is_off)
}

/// Whether any file has a version.
pub(crate) fn has_versions(counters: &CountersRecord) -> bool {
    counters.past.is_some_and(|past| past.versions > 0)
}

/// Returns the deletion of an inode, if history has seen it.
pub(crate) fn ending(record: &InodeRecord) -> Option<&Ending> {
    record.stamps.as_ref()?.ending.as_deref()
}

/// Whether history keeps an unlinked inode as it was when it was deleted.
pub(crate) fn is_retired(record: &InodeRecord) -> bool {
    ending(record).is_some_and(|ending| ending.is_retired)
}

/// Whether history needs an inode, even if it is unlinked.
pub(crate) fn keeps(record: &InodeRecord) -> bool {
    is_retired(record) || stamps(record).versions > 0
}

/// Returns an inode's stamps, which are all 0 if it has not changed since history began.
pub(crate) fn stamps(record: &InodeRecord) -> &Stamps {
    static NONE: Stamps = Stamps {
        born: 0,
        named: 0,
        named_by: None,
        written: 0,
        versions: 0,
        newest_version: 0,
        last_row: 0,
        off_since: 0,
        ending: None,
    };
    record.stamps.as_ref().unwrap_or(&NONE)
}

/// Returns the user who gave an inode its name.
pub(crate) fn named_by(record: &InodeRecord) -> &str {
    stamps(record).named_by.as_deref().unwrap_or(&record.owner)
}

/// Returns the counters of history, which must have begun.
fn counters<'t>(txn: &'t mut Transaction<'_>) -> &'t mut PastCounters {
    txn.counters.past.as_mut().expect("history has begun")
}

#[cfg(test)]
mod model_test;
#[cfg(test)]
pub(super) mod testing;
#[cfg(test)]
mod tests;
