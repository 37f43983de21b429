//! The file system under a data directory: its id, its reserve and its inodes.

use doldam_runtime::disk::Inodes;

use super::Volume;
use crate::config::{RESERVE_BYTES_DEFAULT, RESERVE_PERCENT_MAX};

/// The number of inodes that new blocks must leave free, capped at [`RESERVE_PERCENT_MAX`] percent of all inodes.
const INODE_RESERVE: u64 = 1024;
/// A replica is a data file and a sidecar.
const INODES_PER_REPLICA: u64 = 2;

impl Volume {
    /// Returns the id of the file system, if it is known.
    pub(in crate::blocks) fn file_system_id(&self) -> Option<u64> {
        self.file_system_id
    }

    /// Returns the space to keep free on a disk of `capacity` bytes.
    pub(super) fn reserve_on(&self, capacity: u64) -> u64 {
        match self.reserve_bytes {
            RESERVE_BYTES_DEFAULT => {
                RESERVE_BYTES_DEFAULT.min(capacity / 100 * RESERVE_PERCENT_MAX)
            }
            configured => configured,
        }
    }

    pub(super) fn log_reserve(&self) {
        let space = self.seen_usage().space;
        let directory = self.layout.root().display();
        let reserve = self.reserve_on(space.total);
        if reserve > 0 && reserve >= space.available {
            tracing::warn!(%directory, reserve, "`reserve_bytes` leaves no space for blocks on this disk");
        } else if reserve < self.reserve_bytes {
            tracing::info!(%directory, reserve, "the default `reserve_bytes` is capped on this small disk");
        }
    }
}

/// Returns whether there are enough free inodes for one more replica. The inode reserve does not count as free, and
/// neither does one inode for the sidecar of each of the active `writers`.
pub(super) fn fits_replica(inodes: Inodes, writers: u64) -> bool {
    let reserve = INODE_RESERVE.min(inodes.total / 100 * RESERVE_PERCENT_MAX);
    inodes.available >= reserve + writers + INODES_PER_REPLICA
}
