//! Finds out which member a directory belongs to when its `VERSION` file is missing or beyond repair.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use doldam_proto::id::GroupId;
use doldam_proto::wire::Membership;
use doldam_proto::wire::log_entry::Kind;
use doldam_runtime::disk::Disk;
use doldam_runtime::planted::{Safeguard, is_off};

use super::directory;
use super::identity::{self, MemberIdentity, State};
use super::log::{LOG_DIR, StoredLog};
use super::replay::{READ_BYTES, membership_of};
use super::snapshot::blocking;
use crate::directory::identity::IdentityError;
use crate::directory::{JOURNAL_DIR, StartError};
use crate::engine::namespace::view;
use crate::engine::records::meta;
use crate::setup::Setup;

/// Whether `dir` has the files of a member, but no usable `VERSION` file.
pub(crate) fn has_lost_identity(disk: &dyn Disk, dir: &Path) -> bool {
    let has = |name| disk.file_bytes(&dir.join(name)).ok().map(|found| found.is_some());
    if (has(LOG_DIR), has(JOURNAL_DIR)) != (Some(true), Some(false))
        || is_off(Safeguard::RepairIdentity)
    {
        return false;
    }
    match identity::read(disk, dir) {
        Ok(None) | Err(StartError::Identity { source: IdentityError::Damaged { .. }, .. }) => true,
        Err(StartError::Identity { source: IdentityError::Io(cause), .. }) => {
            cause.kind() == ErrorKind::InvalidData
        }
        Ok(Some(_)) | Err(_) => false,
    }
}

/// Returns the identity that the stored membership has for this namenode's address. The directory must be locked.
///
/// Only `VERSION` says whether the other files are complete, so the identity is good for a rebuild and nothing else.
pub(super) async fn identity_in_store(setup: &Setup) -> Option<MemberIdentity> {
    let (disk, options) = (Arc::clone(&setup.seams.disk), setup.options.clone());
    let read = move || {
        let store = directory::open_store(&disk, &options.dir, options.cache_bytes)?;
        // A damaged log is no obstacle if the last checkpoint has a membership.
        let logged = membership_in_log(&disk, &options.dir, store.applied_index().0).ok().flatten();
        Ok::<_, StartError>(view::cluster_id(&store)?.zip(logged.or(meta::membership(&store)?)))
    };
    let (cluster, membership) = blocking(read).await.ok()??;
    let group = GroupId::from_slice(&membership.group_id)?;
    for member in membership.members {
        if setup.is_own(&member.address).await {
            let (id, address) = (member.id, member.address);
            return Some(MemberIdentity { cluster, group, id, address, state: State::Member });
        }
    }
    None
}

/// Returns the last membership that was committed after the entry `checkpoint`.
fn membership_in_log(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    checkpoint: u64,
) -> Result<Option<Membership>, StartError> {
    let mut log = StoredLog::scan(disk, dir, false)?;
    let mut next = checkpoint + 1;
    let end = log.state.commit + 1;
    let mut last = None;
    while next < end {
        let entries = log.entries(next..end, READ_BYTES.get())?;
        next += entries.len() as u64;
        last = entries.into_iter().rfind(|entry| entry.kind() == Kind::Membership).or(last);
    }
    last.as_ref().map(membership_of).transpose()
}
