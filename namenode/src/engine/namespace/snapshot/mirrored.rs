//! The snapshots of a mirror. They belong to the operator, so users cannot change them, and are not charged for them.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::mirror::{KINDS, is_snapshot_name};
use doldam_proto::wire::InodeRecord;

use super::visibility::VisibilityResolver;
use crate::engine::features::Rules;
use crate::engine::namespace::access::Protocol;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::{NamespaceError, past};
use crate::engine::records::{BREAK, CONTINUE, snapshots};
use crate::engine::tables::StoreError;

/// Rejects the name of a mirror's snapshot, unless the caller is a superuser.
pub(super) fn authorize(txn: &Transaction<'_>, name: &str) -> Result<(), NamespaceError> {
    if !is_mirrors_name(txn, name) {
        return Ok(());
    }
    txn.authorize(Protocol::Native, |check| {
        let what = format!("create, rename or delete {name}, which is a mirror's snapshot");
        Err(FsError::SuperuserOnly { user: check.caller.user.clone(), what }.into())
    })
}

pub(super) fn is_mirrors_name(txn: &Transaction<'_>, name: &str) -> bool {
    txn.follows(Rules::SafeDefaults) && is_snapshot_name(name)
}

/// Whether the snapshot `id` of the directory `root` is a mirror's. Reads none of the users' snapshots.
pub(crate) fn is_mirrors(
    txn: &Transaction<'_>,
    root: InodeId,
    id: u64,
) -> Result<bool, StoreError> {
    let mut is_found = false;
    for kind in KINDS {
        snapshots::scan(&txn.set, root, kind, &mut |name, record| {
            is_found |= record.id == id && is_mirrors_name(txn, name);
            if is_found || !name.starts_with(kind) { BREAK } else { CONTINUE }
        })?;
    }
    Ok(is_found)
}

/// Whether history or a mirror's snapshots contain the inode `id`, and no other snapshots do.
pub(crate) fn keep_alone(
    txn: &Transaction<'_>,
    id: InodeId,
    record: &InodeRecord,
) -> Result<bool, StoreError> {
    let mut resolver = VisibilityResolver::new(&txn.set);
    resolver.only_versions = txn.counters.last_snapshot == 0;
    let ranges = resolver.of_inode(id, record)?;
    let mut is_alone = !ranges.is_empty() || past::is_retired(record);
    for range in ranges {
        snapshots::scan(&txn.set, InodeId(range.root_id), "", &mut |name, snapshot| {
            is_alone &=
                !(range.from..=range.to).contains(&snapshot.id) || is_mirrors_name(txn, name);
            if is_alone { CONTINUE } else { BREAK }
        })?;
    }
    Ok(is_alone)
}
