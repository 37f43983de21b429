//! Frees the bytes that a discarded append has left in a replica's data file.
//!
//! An append writes after the replica's end, through a hard link ([`takeover`](crate::blocks::write::takeover)).
//! Deleting that link frees nothing, so the file is truncated once the replica's name is its only one. That happens
//! after each deletion, and at start-up for a deletion that a crash interrupted.

use std::io;

use doldam_proto::id::BlockId;
use tracing::warn;

use super::Replicas;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};

impl Replicas {
    /// Truncates the data files of a block's replicas to their lengths, unless something else may need the rest.
    /// Performs blocking I/O.
    pub(crate) fn trim(&self, block: BlockId) {
        let keys: Vec<_> = self.map.lock().inventory.of_block(block).map(|(key, _)| key).collect();
        for key in keys {
            // Only a replica that needs it is claimed, because the claim refuses other operations.
            let trimmed = self.has_tail(key).and_then(|has_tail| {
                let claimed = has_tail.then(|| self.map.claim_to_trim(key)).flatten();
                claimed.map_or(Ok(()), |(replica, _claim)| {
                    self.disks.storage(replica.volume).files.cut_tail(key, replica.length)
                })
            });
            match trimmed {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                    warn!(%key, %cause, "cannot free the space of a discarded append");
                }
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// An append shares only synced files, so no other replica has a tail.
    fn may_have_tail(&self, replica: &Replica) -> bool {
        replica.state == ReplicaState::Final
            && replica.packed.is_none()
            && !self.disks.volume(replica.volume).has_failed()
    }

    pub(super) fn has_tail(&self, key: ReplicaKey) -> io::Result<bool> {
        let Some(replica) = self.map.find(key).ok().filter(|held| self.may_have_tail(held)) else {
            return Ok(false);
        };
        self.disks.storage(replica.volume).files.has_tail(key, replica.length)
    }
}

#[cfg(test)]
mod tests;
