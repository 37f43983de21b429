//! Creates and deletes directory snapshots. Both take constant time, however large the directory is.

pub(crate) mod copy_on_write;
pub(crate) mod deleted_open_files;
pub(crate) mod lost_bytes;
pub(crate) mod mirrored;
pub(crate) mod protection;
pub(crate) mod reclaim;
pub(crate) mod schedule;
pub(crate) mod snapshot_view;
pub(crate) mod versions;
pub(crate) mod visibility;

use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::id::InodeId;
use doldam_proto::limits::SNAPSHOTS_MAX;
use doldam_proto::path::{FsPath, SNAPSHOT_DIR};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::snapshot_command::Change as SnapshotChange;
use doldam_proto::wire::{
    AllowSnapshotCommand, Command, CreateSnapshotCommand, DeleteSnapshotCommand, DirectoryTotals,
    Done, GarbageRecord, RenameSnapshotCommand, SnapshotCommand, SnapshotRecord, TotalsRecord,
    hadoop_command,
};

use super::attributes::{census, owners};
use super::resolve::{already_exists, lookup, not_found, parse};
use super::transaction::Transaction;
use super::{NamespaceError, hadoop};
use crate::engine::features::Rules;
use crate::engine::records::{
    BREAK, CONTINUE, children, format, garbage, inodes, meta, snapshots, totals,
};
use crate::engine::tables::StoreError;

/// The end of the error message for deleting a directory that has snapshots.
pub(crate) const HAS_SNAPSHOTS: &str = "has snapshots; delete them first";

/// Creates a snapshot of a directory. The name must be unused.
pub(super) fn create(
    txn: &mut Transaction<'_>,
    command: &CreateSnapshotCommand,
) -> Result<Kind, NamespaceError> {
    let (path, directory) = directory(txn, &command.path)?;
    let named = named(&path, &command.name)?;
    mirrored::authorize(txn, &command.name)?;
    refuse_moment(txn, &command.name)?;
    if snapshots::get(&txn.set, directory, &command.name)?.is_some() {
        return Err(already_exists(&named).into());
    }
    let before = totals::require(&txn.set, directory)?;
    if before.snapshots >= SNAPSHOTS_MAX {
        let why = format!("already has {SNAPSHOTS_MAX} snapshots; delete some first");
        return Err(FsError::NotAllowed { path: path.as_str().to_owned(), why, cause: None }.into());
    }
    txn.counters.last_snapshot += 1;
    txn.counters.snapshots += 1;
    let id = txn.counters.last_snapshot;
    let record = SnapshotRecord {
        id,
        created_ms: txn.time_ms,
        changes_noted: true,
        attributes_noted: txn.follows(Rules::Applications),
        census_done: census::is_done(&txn.counters),
        payer: if mirrored::is_mirrors_name(txn, &command.name) {
            String::new()
        } else {
            owners::payer_for(txn, directory, id)?
        },
        creator: protection::creator(txn),
        ..SnapshotRecord::default()
    };
    snapshots::put(&mut txn.set, directory, &command.name, &record);
    let after = TotalsRecord { snapshots: before.snapshots + 1, newest_snapshot: id, ..before };
    count_below(txn, before.parent_id, 1);
    totals::put(&mut txn.set, directory, &after);
    Ok(Kind::Done(Done {}))
}

/// Deletes a snapshot. Data that only this snapshot contains is garbage collected later.
pub(super) fn delete(
    txn: &mut Transaction<'_>,
    command: &DeleteSnapshotCommand,
) -> Result<Kind, NamespaceError> {
    let (path, directory) = directory(txn, &command.path)?;
    let named = named(&path, &command.name)?;
    mirrored::authorize(txn, &command.name)?;
    let gone = snapshots::get(&txn.set, directory, &command.name)?;
    let gone = gone.ok_or_else(|| not_found(&named))?;
    protection::check(txn, &named, &gone)?;
    snapshots::delete(&mut txn.set, directory, &command.name);
    txn.counters.snapshots = txn.counters.snapshots.saturating_sub(1);
    let before = totals::require(&txn.set, directory)?;
    let newest_snapshot = snapshots::newest(&txn.set, directory, &(1..=u64::MAX))?;
    let snapshots = before.snapshots.saturating_sub(1);
    let after = TotalsRecord { snapshots, newest_snapshot, ..before };
    count_below(txn, before.parent_id, 1_u64.wrapping_neg());
    totals::put(&mut txn.set, directory, &after);
    let (inode_id, snapshot_id) = (directory.0, gone.id);
    let entry = GarbageRecord { inode_id, snapshot_id, ..GarbageRecord::default() };
    garbage::put(&mut txn.set, txn.counters.garbage_tail, &entry);
    txn.counters.garbage_tail += 1;
    Ok(Kind::Done(Done {}))
}

/// Locks a snapshot, sets a schedule, or takes a scheduled snapshot.
pub(super) fn apply(
    txn: &mut Transaction<'_>,
    command: &SnapshotCommand,
) -> Result<Kind, NamespaceError> {
    let (path, id) = directory(txn, &command.path)?;
    match &command.change {
        Some(SnapshotChange::Schedule(wanted)) => schedule::set(txn, &path, id, wanted)?,
        Some(SnapshotChange::LockUntilMs(until_ms)) => {
            let named = named(&path, &command.name)?;
            let record = snapshots::get(&txn.set, id, &command.name)?;
            let record =
                protection::lock(txn, &named, record.ok_or_else(|| not_found(&named))?, *until_ms)?;
            snapshots::put(&mut txn.set, id, &command.name, &record);
        }
        Some(SnapshotChange::Take(period)) => {
            let name = command.name.clone();
            create(txn, &CreateSnapshotCommand { path: command.path.clone(), name })?;
            let record = snapshots::get(&txn.set, id, &command.name)?.unwrap_or_default();
            let record =
                SnapshotRecord { period: *period, created_age_ms: txn.counters.age_ms, ..record };
            snapshots::put(&mut txn.set, id, &command.name, &record);
        }
        None => {
            let why = "is missing or unknown".to_owned();
            return Err(FsError::InvalidArgument { field: "change".to_owned(), why }.into());
        }
    }
    format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    Ok(Kind::Done(Done {}))
}

/// Adds `snapshots`, modulo 2⁶⁴, to the number of snapshots below the directory `id` and its ancestors.
fn count_below(txn: &mut Transaction<'_>, id: u64, snapshots: u64) {
    txn.added_below
        .push((InodeId(id), DirectoryTotals { snapshots, ..DirectoryTotals::default() }));
}

/// Renames a snapshot. The new name must be unused.
pub(super) fn rename(
    txn: &mut Transaction<'_>,
    command: &RenameSnapshotCommand,
) -> Result<Kind, NamespaceError> {
    let (path, directory) = directory(txn, &command.path)?;
    let (from, to) = (named(&path, &command.from)?, named(&path, &command.to)?);
    mirrored::authorize(txn, &command.from)?;
    mirrored::authorize(txn, &command.to)?;
    refuse_moment(txn, &command.to)?;
    let record =
        snapshots::get(&txn.set, directory, &command.from)?.ok_or_else(|| not_found(&from))?;
    protection::check(txn, &from, &record)?;
    if from != to {
        if snapshots::get(&txn.set, directory, &command.to)?.is_some() {
            return Err(already_exists(&to).into());
        }
        snapshots::delete(&mut txn.set, directory, &command.from);
        snapshots::put(&mut txn.set, directory, &command.to, &record);
    }
    Ok(Kind::Done(Done {}))
}

/// Sets whether a directory is listed as snapshottable while it has no snapshots.
pub(super) fn allow(
    txn: &mut Transaction<'_>,
    command: &AllowSnapshotCommand,
) -> Result<Kind, NamespaceError> {
    let (_, directory) = directory(txn, &command.path)?;
    let before = totals::require(&txn.set, directory)?;
    if before.snapshottable != command.allowed {
        totals::put(
            &mut txn.set,
            directory,
            &TotalsRecord { snapshottable: command.allowed, ..before },
        );
        meta::put_snapshottable(&mut txn.set, directory, command.allowed);
    }
    Ok(Kind::Done(Done {}))
}

/// A snapshot with such a name would hide the true past of its directory.
fn refuse_moment(txn: &Transaction<'_>, name: &str) -> Result<(), FsError> {
    if txn.counters.past.is_some() && doldam_proto::path::is_moment_name(name) {
        let why = format!("{name:?} starts with @, which is reserved for times in history");
        return Err(FsError::InvalidArgument { field: "name".to_owned(), why });
    }
    Ok(())
}

/// Validates a snapshot name and returns the snapshot's path, `DIRECTORY/.snapshot/NAME`.
pub(super) fn named(directory: &FsPath, name: &str) -> Result<FsPath, FsError> {
    let refuse = |why| FsError::InvalidArgument { field: "name".to_owned(), why };
    let named = directory.join(SNAPSHOT_DIR).and_then(|at| at.join(name));
    let named = named.map_err(|error| refuse(error.to_string()))?;
    if named.name() != Some(name) {
        return Err(refuse(format!(
            "invalid snapshot name {name:?}: expected a single path component"
        )));
    }
    Ok(named)
}

fn directory(txn: &Transaction<'_>, text: &str) -> Result<(FsPath, InodeId), NamespaceError> {
    let path = parse(text)?;
    let inode = lookup(&txn.set, &path)?;
    if inodes::require(&txn.set, inode)?.file.is_some() {
        return Err(FsError::NotADirectory { path: path.as_str().to_owned() }.into());
    }
    Ok((path, inode))
}

/// Rejects creating a path that contains the reserved component `.snapshot`.
pub(super) fn refuse_reserved(path: &FsPath) -> Result<(), FsError> {
    if !path.has_snapshot() {
        return Ok(());
    }
    Err(read_only(path.as_str().to_owned()))
}

fn read_only(path: String) -> FsError {
    let why = format!("{SNAPSHOT_DIR} is reserved for snapshots, which are read-only");
    FsError::NotAllowed { path, why, cause: None }
}

/// Turns `NotFound` into a read-only error if `command` tried to change a path inside a snapshot.
pub(super) fn explained(refusal: FsError, command: &Command) -> FsError {
    let is_inside = |path: &String| FsPath::parse(path).is_ok_and(|path| path.has_snapshot());
    if let FsError::NotFound { path } = &refusal
        && is_inside(path)
        && !command.change.as_ref().is_some_and(names_a_snapshot)
    {
        return read_only(path.clone());
    }
    refusal
}

fn names_a_snapshot(change: &Change) -> bool {
    if let Change::Hadoop(command) = change
        && let Some(hadoop_command::Change::RenameSnapshot(_)) = command.change
    {
        return true;
    }
    if let Change::Object(command) = change {
        return matches!(command.change, Some(ObjectChange::Version(_)));
    }
    matches!(hadoop::common(change), Change::DeleteSnapshot(_) | Change::Snapshot(_))
}

/// Whether a directory, or one below it, has snapshots.
pub(super) fn has_snapshots(txn: &Transaction<'_>, id: InodeId) -> Result<bool, StoreError> {
    let Some(totals) = totals::get(&txn.set, id)? else { return Ok(false) };
    Ok(totals.snapshots != 0 || totals.below.is_some_and(|below| below.snapshots != 0))
}

/// Rejects deleting a directory if it or a descendant has snapshots, which exist to protect against deletion.
pub(super) fn refuse_with_snapshots(
    txn: &Transaction<'_>,
    id: InodeId,
    path: &FsPath,
) -> Result<(), NamespaceError> {
    if !has_snapshots(txn, id)? {
        return Ok(());
    }
    let why = format!("{} {HAS_SNAPSHOTS}", owner(txn, id, path)?);
    Err(FsError::NotAllowed {
        path: path.as_str().to_owned(),
        why,
        cause: Some(Cause::HasSnapshots),
    }
    .into())
}

/// Maximum number of entries examined to find the directory that has the snapshots. All other commands wait meanwhile.
const SEARCHED_ENTRIES_MAX: usize = 1000;

/// Names the first directory with snapshots at or below `path`, for an error message. If the search reaches its limit,
/// names an ancestor of that directory.
fn owner(txn: &Transaction<'_>, id: InodeId, path: &FsPath) -> Result<String, StoreError> {
    let mut directory = id;
    let mut path = path.as_str().to_owned();
    let mut left = SEARCHED_ENTRIES_MAX;
    while totals::require(&txn.set, directory)?.snapshots == 0 {
        let mut entries = Vec::new();
        children::scan(&txn.set, directory, "", &mut |name, child| {
            if entries.len() == left {
                return BREAK;
            }
            entries.push((name.to_owned(), child));
            CONTINUE
        })?;
        left -= entries.len();
        let mut found = None;
        for (name, child) in entries {
            if has_snapshots(txn, child)? {
                found = Some((name, child));
                break;
            }
        }
        let Some((name, child)) = found else { return Ok(format!("a directory under {path}")) };
        path = format!("{path}/{name}");
        directory = child;
    }
    Ok(if directory == id { "it".to_owned() } else { path })
}

#[cfg(test)]
pub(crate) mod diff_test;
#[cfg(test)]
pub(crate) mod tests;
