//! Verifies the directory of a stopped namenode without changing it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use doldam_proto::id::{ClusterId, JournalIndex};
use doldam_runtime::disk::{DirLock, Disk};

use crate::directory::identity::{self, IdentityError};
use crate::directory::{JOURNAL_DIR, LOCK_FILE, STORE_DIR, StartError};
use crate::driver::apply_record;
use crate::engine::namespace::view;
use crate::journal::Replay;
use crate::member::{self, MemberPosition};
use crate::store::Store;

/// A namenode directory that passed [`verify`]. No namenode can start on it while this exists.
pub struct VerifiedDirectory {
    /// The cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// The last command in the checkpoint. The journal supplied those after it.
    pub checkpoint: JournalIndex,
    /// The state after the last journal record, as a namenode would serve it. It is read-only: a checkpoint fails.
    pub store: Store,
    /// One message for each piece of damage that loses no data and does not prevent a start.
    pub warnings: Vec<String>,
    /// The state of the Raft log, if the directory belongs to a group member. `store` then has the entries known to be
    /// committed.
    pub member: Option<MemberPosition>,
    _lock: Option<DirLock>,
}

impl std::fmt::Debug for VerifiedDirectory {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("VerifiedDirectory")
            .field("cluster", &self.cluster)
            .field("checkpoint", &self.checkpoint)
            .field("warnings", &self.warnings)
            .finish_non_exhaustive()
    }
}

/// Verifies every page in use and every journal record in `dir`, and replays the journal in memory. Accepts every
/// directory format. Blocks until it has read the whole store.
///
/// # Errors
/// If a namenode is running on the directory, or if the directory is not a namenode's, is damaged or is unreadable.
pub fn verify(disk: &Arc<dyn Disk>, dir: &Path) -> Result<VerifiedDirectory, StartError> {
    let lock = lock_if_possible(disk.as_ref(), dir)?;
    let identity = identity::read(disk.as_ref(), dir)
        .and_then(|found| found.ok_or(IdentityError::Missing))
        .map_err(|source| StartError::Identity { dir: dir.to_owned(), source })?;
    let member = (identity.format == identity::MEMBER_FORMAT).then(|| member::complete(disk, dir));
    let member = member.transpose()?;
    let store_dir = dir.join(STORE_DIR);
    let mut store = if identity.format >= identity::FORMAT {
        Store::verify(disk, &store_dir)?
    } else {
        Store::verify_unmigrated(disk, &store_dir)?
    };
    let mut warnings = Vec::new();
    if let Some(path) = store.damaged_header_copy() {
        warnings.push(format!(
            "{}, offset 0: one of the two copies of the header is damaged; \
             the next start rewrites it",
            path.display()
        ));
    }
    let checkpoint = store.applied_index();
    let member = member.map(|it| member::inspect(disk, dir, it, &mut store)).transpose()?;
    if member.is_none() {
        let journal_dir = dir.join(JOURNAL_DIR);
        let mut replay = Replay::inspect(Arc::clone(disk), &journal_dir, checkpoint.next())?;
        while let Some(record) = replay.next_record()? {
            apply_record(&mut store, record)?;
        }
        warnings.extend(replay.covered_damage().iter().map(ToString::to_string));
    }
    let cluster = identity.cluster;
    match view::cluster_id(&store)? {
        Some(state) if state != cluster => Err(StartError::MixedUp { directory: cluster, state }),
        Some(_) | None => {
            Ok(VerifiedDirectory { cluster, checkpoint, store, warnings, member, _lock: lock })
        }
    }
}

/// Locks the directory, unless that would create the lock file or needs write permission.
fn lock_if_possible(disk: &dyn Disk, dir: &Path) -> Result<Option<DirLock>, StartError> {
    if disk.file_bytes(&dir.join(LOCK_FILE)).map_err(StartError::io("reading", dir))?.is_none() {
        return Ok(None);
    }
    match disk.lock_dir(dir) {
        Ok(lock) => Ok(Some(lock)),
        Err(cause) => match cause.kind() {
            io::ErrorKind::WouldBlock => Err(StartError::InUse { dir: dir.to_owned() }),
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Ok(None),
            _ => Err(StartError::io("locking", dir)(cause)),
        },
    }
}
