//! Operations on the directory of a stopped member. They block, and each is crash-safe.

#[cfg(test)]
mod crash_test;

use std::io;
use std::path::Path;
use std::sync::Arc;

use doldam_proto::group::merge_retired;
use doldam_proto::id::{ClusterId, GroupId};
use doldam_proto::wire::log_entry::Kind;
use doldam_proto::wire::{LogEntry, Membership};
use doldam_runtime::Seams;
use doldam_runtime::disk::{Disk, create_dir_durably};
use prost::Message;
use tracing::info;

use super::disk_check::spare_segments;
use super::identity::{MemberIdentity, State};
use super::log::{LOG_DIR, StoredLog, damaged};
use super::replay::{self, READ_BYTES, position_of};
use crate::directory::{JOURNAL_DIR, STORE_DIR, StartError, history_file, lock_dir};
use crate::driver::DriverOptions;
use crate::engine::membership;
use crate::engine::records::meta;
use crate::engine::tables::StoreError;
use crate::journal::Replay;
use crate::store::{self, Store, StoreOptions};

/// The directory in which a snapshot is downloaded and built.
pub(super) const SNAPSHOT_DIR: &str = "snapshot";

/// A member's open metadata store and Raft log. All entries that are known to be committed have been applied to the
/// store.
pub(super) struct Opened {
    pub(super) store: Store,
    pub(super) log: StoredLog,
    /// The log entries that are not applied to the store.
    pub(super) tail: Vec<LogEntry>,
    pub(super) membership: Membership,
}

/// Durably removes the directory `name` in `dir`, if it exists.
pub(super) fn remove_tree(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), StartError> {
    let path = dir.join(name);
    let remove = || -> io::Result<()> {
        if disk.file_bytes(&path)?.is_some() {
            disk.remove_dir_all(&path)?;
            disk.sync_dir(dir)?;
        }
        Ok(())
    };
    remove().map_err(StartError::io("removing", &path))
}

/// Makes `name` in `dir` an empty directory.
pub(super) fn recreate(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), StartError> {
    remove_tree(disk, dir, name)?;
    let path = dir.join(name);
    create_dir_durably(disk, &path).map_err(StartError::io("creating", &path))
}

/// Removes the Raft log and snapshot directories from a lone namenode's directory. An interrupted conversion to or from
/// a group member may leave them behind.
pub(crate) fn remove_leftovers(disk: &dyn Disk, dir: &Path) -> Result<(), StartError> {
    [LOG_DIR, SNAPSHOT_DIR].into_iter().try_for_each(|name| remove_tree(disk, dir, name))
}

pub(super) fn open_store(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    cache_bytes: usize,
) -> Result<Store, StartError> {
    let path = dir.join(STORE_DIR);
    if !store::exists(disk, &path)? {
        return Err(StoreError::DamagedStore {
            what: format!("{} has no database", path.display()),
        }
        .into());
    }
    Ok(Store::open(disk, &path, StoreOptions { cache_bytes, ..StoreOptions::default() })?)
}

/// Converts a cleanly stopped lone namenode into the only member of a new group. The conversion takes effect atomically
/// in the last step, which replaces the `VERSION` file.
pub(crate) fn convert(
    seams: &Seams,
    options: &DriverOptions,
    cluster: ClusterId,
    address: String,
) -> Result<(), StartError> {
    let (disk, dir) = (&seams.disk, &options.dir);
    let _lock = lock_dir(disk.as_ref(), dir)?;
    let store = open_store(disk, dir, options.cache_bytes)?;
    let base = position_of(&store)?;
    let journal =
        Replay::inspect(Arc::clone(disk), &dir.join(JOURNAL_DIR), store.applied_index().next())?;
    if journal.last_index() != store.applied_index() {
        let what = "the last checkpoint does not contain the whole journal";
        return Err(StartError::Unfinished { dir: dir.clone(), what });
    }
    let (group, id) = (GroupId(seams.random.next_id()), seams.random.next_u64().max(1));
    let mut first =
        membership::found(group, id, address.clone(), meta::membership(&store)?.as_ref());
    let replaced = history_file::read(disk.as_ref(), dir)?.retired_groups;
    first.retired_groups = merge_retired(replaced.iter().chain(&first.retired_groups));
    let (kind, data) = (Kind::Membership.into(), first.encode_to_vec().into());
    let entry = LogEntry { index: base.index + 1, term: base.term, kind, data };
    recreate(disk.as_ref(), dir, LOG_DIR)?;
    StoredLog::scan(disk, dir, true)?.reset(base, Some(entry), options.journal)?;
    info!(%group, address, "converting the lone namenode to the first member of a group");
    MemberIdentity { cluster, group, id, address, state: State::Member }.write(disk.as_ref(), dir)
}

/// Replaces the metadata store with the fully downloaded snapshot, and discards all Raft log entries. The Raft term and
/// vote are preserved.
pub(super) fn install(
    disk: &Arc<dyn Disk>,
    options: &DriverOptions,
    identity: &MemberIdentity,
) -> Result<u64, StartError> {
    let dir = &options.dir;
    if identity.state == State::Joining {
        recreate(disk.as_ref(), dir, STORE_DIR)?;
        recreate(disk.as_ref(), dir, LOG_DIR)?;
    }
    if identity.state != State::Installing {
        identity.with(State::Installing).write(disk.as_ref(), dir)?;
    }
    let (from, to) = (dir.join(SNAPSHOT_DIR), dir.join(STORE_DIR));
    store::replace_files(disk.as_ref(), &from, &to).map_err(StartError::io("replacing", &to))?;
    let base = position_of(&open_store(disk, dir, options.cache_bytes)?)?;
    StoredLog::scan(disk, dir, true)?.reset(base, None, options.journal)?;
    identity.with(State::Member).write(disk.as_ref(), dir)?;
    Ok(base.index)
}

pub(super) fn open(
    disk: &Arc<dyn Disk>,
    options: &DriverOptions,
    identity: &MemberIdentity,
) -> Result<Opened, StartError> {
    let dir = &options.dir;
    let mut store = open_store(disk, dir, options.cache_bytes)?;
    let mut log = StoredLog::scan(disk, dir, true)?;
    // On a full disk, first remove the entries that only other members need. An error shows again at the next write.
    if disk.space(dir).is_ok_and(|space| spare_segments(space, options) < 0) {
        log.remove_before(store.applied_index().0)?;
    }
    let commit = log.state.commit.max(store.applied_index().0);
    replay::replay(&mut store, &mut log, commit, options.overlay_bytes)?;
    log.state.commit = commit;
    let membership = meta::membership(&store)?.filter(|it| it.group_id == identity.group.0[..]);
    let membership = membership.ok_or_else(|| damaged("it belongs to another group"))?;
    replay::check_level(&membership)?;
    let (mut tail, end) = (Vec::new(), log.index.last().index + 1);
    while let next = commit + 1 + tail.len() as u64
        && next < end
    {
        tail.extend(log.entries(next..end, READ_BYTES.get())?);
    }
    for leftover in [JOURNAL_DIR, SNAPSHOT_DIR] {
        remove_tree(disk.as_ref(), dir, leftover)?;
    }
    Ok(Opened { store, log, tail, membership })
}
