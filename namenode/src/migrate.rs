//! Brings the stored data of older releases up to date.
//!
//! These migrations run before any request is served. The fixtures are in `integration-tests/fixtures`.
//!
//! | Stored data | Migration | Fixture |
//! |---|---|---|
//! | A directory of format 1, without page checksums | [`directory`] | `c489dad` |
//! | Directories without content summaries | [`count_totals`] | `c489dad` |
//! | A group below the baseline feature level | [`baseline_membership`] | `a0d672ed/group`, `bce9827e/group` |
//!
//! These are commands of the engine, which the leader proposes in the background:
//!
//! | Stored data | Migration | Fixture |
//! |---|---|---|
//! | No usage per user | `attributes::census` | `a0d672ed/secured` |
//! | Deleted open files in snapshots, without a lease | `snapshot::deleted_open_files` | `forgotten-blocks` |
//! | Stripes from before blocks were split | `erasure::upgrade` | `erasure` |
//! | No conversion backlog, and no index of crowded blocks | `erasure::backlog`, `crowding` | `bce9827e/stripes` |
//!
//! These are never rewritten, and the engine reads them as they are:
//!
//! | Stored data | Meaning | Fixture |
//! |---|---|---|
//! | Journal commands with a lower `Command::level` | Their old effect: see `Transaction::follows` | `*/killed` |
//! | Inodes without permissions | Open to all users: see `permissions_of` | `c489dad` |

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::ClusterId;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{CountTotalsCommand, Membership, Outcome, PeerStatus, outcome};
use doldam_runtime::disk::Disk;
use tracing::info;

use crate::directory::identity::{self, Identity};
use crate::directory::{STORE_DIR, StartError};
use crate::engine::features::Level;
use crate::engine::membership::at_level;
use crate::store::Store;

/// The number of inodes that one `CountTotals` command processes.
const COUNT_BATCH_INODES: u32 = 10_000;

/// Migrates a directory of format 1 to the current format. Replacing `VERSION` commits the migration: until then the
/// previous release can use the directory, and from then on it refuses to.
pub(crate) fn directory(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    found: Identity,
) -> Result<ClusterId, StartError> {
    let from = found.format;
    let to = identity::FORMAT;
    info!(dir = %dir.display(), from, to, "migrating the directory; this verifies the whole store");
    // The previous release may have changed the database since an interrupted migration built its checksums.
    Store::rebuild_checksums(disk, &dir.join(STORE_DIR))?;
    identity::write(disk.as_ref(), dir, found.cluster)
        .map_err(|source| StartError::Identity { dir: dir.to_owned(), source })?;
    Ok(found.cluster)
}

/// Computes each directory's content summary, for metadata from a release that did not maintain them.
pub(crate) async fn count_totals<F>(propose: impl Fn(Change) -> F) -> Result<(), FsError>
where
    F: Future<Output = Result<Outcome, FsError>>,
{
    info!("computing the totals of each directory; this is done only once");
    let mut counted = 0_u64;
    loop {
        let change = Change::CountTotals(CountTotalsCommand { max_items: COUNT_BATCH_INODES });
        let Some(outcome::Kind::Garbage(slice)) = propose(change).await?.kind else {
            return Err(FsError::Internal {
                what: "computing the totals returned an unexpected outcome".to_owned(),
            });
        };
        counted += u64::from(slice.items);
        if !slice.more {
            info!(inodes = counted, "counted");
            return Ok(());
        }
    }
}

/// Returns the membership that a leader must commit before it serves, if its group is below the baseline level.
///
/// Other levels wait until every member has reported its support, which a dead member never does. This one need not:
/// [old peers](is_old_peer) have no part in any quorum, and stop when they apply the entry.
pub(crate) fn baseline_membership(current: &Membership) -> Option<Membership> {
    at_level(current, Level::Baseline as u32)
}

/// Whether the sender of `status` runs 0.1.1 or an earlier release. Members ignore its messages.
pub(crate) const fn is_old_peer(status: &PeerStatus) -> bool {
    status.feature_level < Level::Baseline as u32
}
