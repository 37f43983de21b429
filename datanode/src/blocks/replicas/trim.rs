//! Frees the bytes that a discarded append has left in a replica's data file.
//!
//! An append writes after the replica's end, through a hard link ([`takeover`](crate::blocks::write::takeover)). Deleting that link
//! frees nothing, so the file is truncated once the replica's name is its only one. That happens after each deletion,
//! and at start-up for a deletion that a crash interrupted.

use std::io;
use std::sync::Arc;

use doldam_proto::id::BlockId;
use doldam_runtime::disk::OpenMode;
use tracing::warn;

use crate::blocks::data::ReplicaData;
use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::store::{BlockStore, Claim};
use crate::engine::open_blocks::Claimed;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

impl BlockStore {
    /// Truncates the data files of a block's replicas to their lengths, unless something else may need the rest.
    /// Performs blocking I/O.
    pub(crate) fn trim(self: &Arc<Self>, block: BlockId) {
        let keys: Vec<_> = self.state().inventory.of_block(block).map(|(key, _)| key).collect();
        for key in keys {
            // Only a replica that needs it is claimed, because the claim refuses other operations.
            let trimmed = self.has_tail(key).and_then(|has_tail| {
                let claimed = has_tail.then(|| self.claim_to_trim(key)).flatten();
                claimed.map_or(Ok(()), |(replica, _claim)| self.cut_tail(key, replica))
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
            && !self.volume(replica.volume).has_failed()
    }

    fn has_tail(&self, key: ReplicaKey) -> io::Result<bool> {
        let Some(replica) = self.find(key).ok().filter(|it| self.may_have_tail(it)) else {
            return Ok(false);
        };
        let volume = self.volume(replica.volume);
        let name = ReplicaName::whole(key, replica.length);
        let path = volume.layout().file(Place::Blocks, &name, FileKind::Data);
        Ok(volume.disk().file_bytes(&path)? > Some(replica.length))
    }

    /// A new append waits for this claim before it links the file.
    fn claim_to_trim(self: &Arc<Self>, key: ReplicaKey) -> Option<(Replica, Claim)> {
        let mut state = self.state();
        let replica = state.inventory.get(key).filter(|it| it.state == ReplicaState::Final)?;
        let is_taken =
            !state.open.is_in_use(key.block) && state.open.take(key, Claimed::Taken).is_ok();
        is_taken.then(|| (replica, Claim::held(Arc::clone(self), key)))
    }

    fn cut_tail(&self, key: ReplicaKey, replica: Replica) -> io::Result<()> {
        let volume = self.volume(replica.volume);
        let name = ReplicaName::whole(key, replica.length);
        let path = volume.layout().file(Place::Blocks, &name, FileKind::Data);
        let file = ReplicaData::open(volume, &path, OpenMode::Write)?;
        // Another name may be an open block, a newer generation, or a clone of that generation under another block id.
        if file.is_shared()? || file.len()? <= replica.length {
            return Ok(());
        }
        // A power failure must not bring a deleted name back without its bytes.
        volume.disk().sync_dir(&volume.layout().place(Place::Writing))?;
        volume.disk().sync_dir(&volume.layout().directory(Place::Blocks, key.block))?;
        file.set_len(replica.length)
    }
}

#[cfg(test)]
mod tests;
