//! Turns a stopped member into a lone namenode after its group has lost the quorum permanently.

use std::path::Path;
use std::sync::Arc;

use doldam_proto::id::{ClusterId, JournalIndex};
use doldam_proto::wire::Membership;
use doldam_runtime::Seams;
use doldam_runtime::disk::Disk;
use doldam_runtime::tasks::run_blocking;

use super::directory::{self, recreate, remove_leftovers};
use super::identity::{self, MemberIdentity, State};
use super::join;
use super::log::StoredLog;
use super::replay::replay;
use crate::directory::identity::IdentityError;
use crate::directory::{
    JOURNAL_DIR, RECOVERED_FILE, StartError, history_file, lock_dir, mark_recovered,
};
use crate::driver::DriverOptions;
use crate::engine::records::meta;
use crate::error::{GroupError, NamenodeError};
use crate::journal;
use crate::store::Store;

/// The position of the end of a member's log. The most up-to-date member is the one with the highest `last_term` and,
/// among those, the highest `last_index`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberPosition {
    /// The member's address.
    pub address: String,
    /// The term of the member's last log entry.
    pub last_term: u64,
    /// The index of the member's last log entry.
    pub last_index: u64,
    /// The index of the last entry that the member knew to be committed.
    pub commit_index: u64,
}

/// The result of [`recover`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// The cluster, whose id does not change.
    pub cluster: ClusterId,
    /// The last entry in the recovered state.
    pub index: JournalIndex,
    /// How many of the recovered log entries were not known to be committed.
    pub uncommitted: u64,
    /// The addresses of the other members. Their directories must be emptied before they join again.
    pub former_members: Vec<String>,
}

/// Verifies a member's log, and applies its committed entries to `store` in memory.
pub(crate) fn inspect(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    identity: MemberIdentity,
    store: &mut Store,
) -> Result<MemberPosition, StartError> {
    let mut log = StoredLog::scan(disk, dir, false)?;
    let commit_index = log.state.commit.max(store.applied_index().0);
    replay(store, &mut log, commit_index, usize::MAX)?;
    let (address, last) = (identity.address, log.index.last());
    Ok(MemberPosition { address, last_term: last.term, last_index: last.index, commit_index })
}

/// Converts the member directory `dir` into a lone namenode's, applying every entry of its log. Blocks until the result
/// is durable.
///
/// Changes that only other members stored are lost. If the conversion is interrupted, call this function again.
///
/// `dir` may also belong to a lone namenode that a group has superseded. That namenode may then start again.
///
/// # Errors
/// If the directory is not a member's, is in use or is damaged, or the disk fails.
pub fn recover(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Recovered, StartError> {
    recover_with(disk, &DriverOptions::new(dir))
}

pub(super) fn recover_with(
    disk: &Arc<dyn Disk>,
    options: &DriverOptions,
) -> Result<Recovered, StartError> {
    let dir = options.dir.as_path();
    let not_a_member = || StartError::NotAMember { dir: dir.to_owned() };
    identity::correct_flipped_bit(disk.as_ref(), dir)?;
    if identity::read(disk.as_ref(), dir)?.is_none()
        && history_file::is_superseded(disk.as_ref(), dir)?
    {
        return reinstate(disk, options);
    }
    // Check before locking, because locking would create a file even in an unrelated directory.
    identity::read(disk.as_ref(), dir)?.ok_or_else(not_a_member)?;
    let _lock = lock_dir(disk.as_ref(), dir)?;
    let identity = identity::read(disk.as_ref(), dir)?.ok_or_else(not_a_member)?;
    match identity.state {
        State::Joining => drop(identity::complete(disk, dir)?),
        State::Installing => drop(directory::install(disk, options, &identity)?),
        State::Member | State::Recovering => {}
    }
    let mut store = directory::open_store(disk, dir, options.cache_bytes)?;
    let mut log = StoredLog::scan(disk, dir, true)?;
    let (commit, last) = (log.state.commit.max(store.applied_index().0), log.index.last().index);
    replay(&mut store, &mut log, commit, options.overlay_bytes)?;
    // Also apply the entries that are not known to be committed. A quorum that included this member may have
    // acknowledged them to clients.
    identity.with(State::Recovering).write(disk.as_ref(), dir)?;
    replay(&mut store, &mut log, last, options.overlay_bytes)?;
    let index = store.applied_index();
    store.checkpoint(index)?;
    let members = meta::membership(&store)?.unwrap_or_default().members.into_iter();
    let former_members = members.filter(|it| it.id != identity.id).map(|it| it.address).collect();
    recreate(disk.as_ref(), dir, JOURNAL_DIR)?;
    journal::create_after(disk.as_ref(), &dir.join(JOURNAL_DIR), index, options.journal)?;
    mark_recovered(disk.as_ref(), dir)?;
    history_file::mark_restored(disk.as_ref(), dir)?;
    crate::directory::identity::write(disk.as_ref(), dir, identity.cluster)
        .map_err(|source| StartError::Identity { dir: dir.to_owned(), source })?;
    remove_leftovers(disk.as_ref(), dir)?;
    Ok(Recovered { cluster: identity.cluster, index, uncommitted: last - commit, former_members })
}

/// Lets a lone namenode start again, and replace the group that had superseded it.
fn reinstate(disk: &Arc<dyn Disk>, options: &DriverOptions) -> Result<Recovered, StartError> {
    let dir = &options.dir;
    let _lock = lock_dir(disk.as_ref(), dir)?;
    let found = crate::directory::identity::read(disk.as_ref(), dir);
    let found = found.and_then(|found| found.ok_or(IdentityError::Missing));
    let cluster =
        found.map_err(|source| StartError::Identity { dir: dir.clone(), source })?.cluster;
    let index = directory::open_store(disk, dir, options.cache_bytes)?.applied_index();
    history_file::mark_restored(disk.as_ref(), dir)?;
    Ok(Recovered { cluster, index, uncommitted: 0, former_members: Vec::new() })
}

/// Fails if the group from which this namenode was recovered still has a leader. This is checked once, before the
/// recovered metadata is served for the first time.
pub(crate) async fn confirm_recovery(
    seams: &Seams,
    dir: &Path,
    former: &Membership,
) -> Result<(), NamenodeError> {
    let (disk, path) = (Arc::clone(&seams.disk), dir.join(RECOVERED_FILE));
    if disk.file_bytes(&path).map_err(StartError::io("reading", &path))?.is_none() {
        return Ok(());
    }
    let addresses: Vec<String> = former.members.iter().map(|it| it.address.clone()).collect();
    if let Some(leader) = join::running_leader(seams, &former.group_id, &addresses).await {
        return Err(GroupError::GroupAlive { dir: dir.to_owned(), leader }.into());
    }
    let dir = dir.to_owned();
    let remove = move || {
        let removed = disk.remove_file(&path).and_then(|()| disk.sync_dir(&dir));
        removed.map_err(StartError::io("removing", &path))
    };
    Ok(run_blocking(remove).await.map_err(|_panicked| StartError::Panicked)??)
}
