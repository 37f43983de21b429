//! The file system under a data directory: its inodes, and the other data directories that share it.

use doldam_runtime::disk::{Inodes, Space};

use super::Volume;
use crate::blocks::store::BlockStore;
use crate::config::RESERVE_PERCENT_MAX;

/// The number of inodes that new blocks must leave free, capped at [`RESERVE_PERCENT_MAX`] percent of all inodes.
const INODE_RESERVE: u64 = 1024;
/// A replica is a data file and a sidecar.
const INODES_PER_REPLICA: u64 = 2;

impl BlockStore {
    /// Returns the space to report for `volume`. Healthy directories on the same file system report equal shares of it,
    /// so that the datanode's total counts it once.
    pub(crate) fn reported_space(&self, volume: &Volume) -> Space {
        let space = volume.seen_space();
        let Some(id) = volume.file_system_id else { return space };
        let same = self.volumes().iter().filter(|other| other.file_system_id == Some(id));
        let directories = same.filter(|other| !other.has_failed()).count().max(1) as u64;
        Space { total: space.total / directories, available: space.available / directories }
    }
}

/// Returns whether there are enough free inodes for one more replica. The inode reserve does not count as free, and
/// neither does one inode for the sidecar of each of the active `writers`.
pub(super) fn fits_replica(inodes: Inodes, writers: u64) -> bool {
    let reserve = INODE_RESERVE.min(inodes.total / 100 * RESERVE_PERCENT_MAX);
    inodes.available >= reserve + writers + INODES_PER_REPLICA
}
