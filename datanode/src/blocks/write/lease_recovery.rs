//! The datanode's side of lease recovery: reports the local copy of a dead writer's block, and finalizes it on the
//! namenode's command.

use std::sync::Arc;

use doldam_proto::convert::datanode::{BlockStart, FinishOrder, RecoverOrder};
use doldam_proto::digest::group::group_value;
use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::limits::GROUP_BYTES;

use super::open::{OpenFile, groups_match_hash};
use super::partial::Purpose;
use super::takeover::Start;
use crate::blocks::StoreError;
use crate::blocks::map::claim::TakeOver;
use crate::blocks::read::open_replica::OpenReplica;
use crate::blocks::store::BlockStore;
use crate::engine::open_blocks::to_recover;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;
use crate::engine::startup_plan::Place;

/// The result of inspecting the local copies of a block for lease recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recovered {
    /// The best local copy, or `None` if there is none.
    pub(crate) copy: Option<RecoveredCopy>,
    /// Whether that copy has all bytes that were made visible to readers (`hflush`).
    pub(crate) has_shown: bool,
    /// Whether that copy has all bytes that were made durable on some datanode (`hsync`).
    pub(crate) has_floor: bool,
}

/// A local copy of a block under lease recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecoveredCopy {
    /// Whether the copy is a finalized replica rather than an abandoned open block.
    pub(crate) is_replica: bool,
    /// The block id and the generation stamp with which the bytes were written.
    pub(crate) written_under: ReplicaKey,
    /// The number of stored bytes.
    pub(crate) length: u64,
    /// The length of the prefix that the writer is known to have sent. A power failure may have damaged the rest.
    pub(crate) received: u64,
    /// The hash of each 64 KiB group of the stored bytes.
    pub(crate) groups: Vec<ChainingValue>,
    /// Set only for a file's first block: the digest that the file would have if it ended after the block's first 64
    /// KiB group.
    pub(crate) first_root: Option<FileDigest>,
}

/// A local copy of a block that lease recovery may report: an open block or a finalized replica.
enum Copy {
    Open(Arc<OpenFile>),
    Replica(Box<OpenReplica>),
}

impl BlockStore {
    /// Inspects the local copies of a block whose writers have stopped, and durably fences generation stamps older than
    /// the one in the namenode's command. Of several copies, it reports the newest that has all visible bytes, or else
    /// the newest that has all durable bytes, or else the newest.
    ///
    /// A report that no copy has the visible bytes may make the namenode discard those bytes. That report is therefore
    /// made only if this datanode is certain to have no unreadable or unknown copy.
    ///
    /// Performs blocking I/O, and may read the whole block.
    ///
    /// # Errors
    ///
    /// Fails if a newer generation stamp exists, or a local copy cannot be read.
    pub(crate) fn recover(
        self: &Arc<Self>,
        take: &TakeOver,
        order: RecoverOrder,
    ) -> Result<Recovered, StoreError> {
        let key = take.key;
        let held = {
            let state = self.map.lock();
            if let Some(found) = state.newer_than(key, Purpose::Write) {
                return Err(StoreError::OtherGeneration { key, found });
            }
            to_recover(state.held(key), key.generation)
        };
        let newest_open = held.first().filter(|newest| newest.is_open);
        let newest_open = newest_open.map(|open| ReplicaKey { generation: open.generation, ..key });
        let mut newest = None;
        let mut floored = None;
        let mut shown = None;
        let mut unreadable = None;
        for found in held {
            let from = ReplicaKey { generation: found.generation, ..key };
            let judged = self.copy(from, found.is_open).and_then(|copy| {
                let has_shown = copy.has_prefix(order.shown)?;
                let has_floor = copy.has_prefix(order.floor)?;
                Ok((copy, has_shown, has_floor))
            });
            match judged {
                Ok((copy, true, has_floor)) => {
                    shown = Some((copy, has_floor));
                    break;
                }
                Ok((copy, false, true)) if floored.is_none() => floored = Some(copy),
                Ok((copy, false, _)) if newest.is_none() => newest = Some(copy),
                Ok(_) => {}
                Err(failure) => unreadable = unreadable.or(Some(failure)),
            }
        }
        if shown.is_none() {
            if let Some(failure) = unreadable {
                return Err(failure);
            }
            self.check_all_known(key)?;
        }
        // Fence the newest open block, whichever copy is reported, so that no old writer can resume it.
        if let Some(from) = newest_open {
            self.fence_durably(from, key)?;
        }
        let has_shown = shown.is_some();
        let has_floor = shown.as_ref().map_or(floored.is_some(), |(_, has_floor)| *has_floor);
        let copy = shown.map(|(copy, _)| copy).or(floored).or(newest);
        let copy = copy.map(|copy| copy.tell(key, order.file_offset)).transpose()?;
        Ok(Recovered { copy, has_shown, has_floor })
    }

    fn copy(self: &Arc<Self>, key: ReplicaKey, is_open: bool) -> Result<Copy, StoreError> {
        if !is_open {
            // Verify the data, because a power failure or the disk may have corrupted it even though the sidecar is
            // intact.
            self.replicas.verify(key, None)?;
            return Ok(Copy::Replica(Box::new(self.replicas.open(key)?)));
        }
        let file = self.map.lock().open.get(key).cloned();
        let file = file.ok_or(StoreError::NotFound { key })?;
        if file.volume.is_unresponsive() {
            return Err(file.volume.unresponsive_error());
        }
        file.verify_again()?;
        Ok(Copy::Open(file))
    }

    /// Checks that no copy of the block can have been overlooked: no data directory has failed, and start-up could load
    /// every unfinished copy of the block.
    pub(super) fn check_all_known(&self, key: ReplicaKey) -> Result<(), StoreError> {
        if let Some(volume) = self.disks.volumes().iter().find(|volume| volume.has_failed()) {
            return Err(StoreError::DirectoryFailed { path: volume.layout().root().to_owned() });
        }
        match self.map.lock().open.unloadable(key.block) {
            Some(path) => Err(StoreError::Disk {
                path: path.to_owned(),
                during: "opening an abandoned block",
                source: std::io::ErrorKind::Other.into(),
            }),
            None => Ok(()),
        }
    }

    /// Durably renames an open block to a new generation stamp, so that its old writers stay fenced after a restart.
    fn fence_durably(self: &Arc<Self>, from: ReplicaKey, to: ReplicaKey) -> Result<(), StoreError> {
        let (file, _taken) = self.map.claim_open_file(from, to)?;
        self.rename_open(&file, from, to)?;
        let directory = file.volume.layout().place(Place::Writing);
        let synced = file.volume.disk().sync_dir(&directory);
        synced
            .map_err(StoreError::disk(directory, "syncing the directory of open blocks"))
            .inspect_err(|failure| file.volume.note_error(failure))
    }

    /// Finalizes a prefix of the local copy as a durable replica, with the length and hash in `order`, and reports it
    /// to the namenode.
    ///
    /// Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if no local copy has that prefix, or the disk returns an error.
    pub(crate) fn finish(
        self: &Arc<Self>,
        take: TakeOver,
        order: FinishOrder,
    ) -> Result<(), StoreError> {
        let key = take.key;
        let length = order.length;
        let value = order.chaining_value;
        let start =
            Start { file_offset: order.file_offset, length, value, length_max: order.length };
        let (partial, tree) = if order.from_newer {
            self.copy_from_newer(take, start)?
        } else {
            self.take_over(take, start)?
        };
        let Some(digest) = tree.digest() else { return Err(StoreError::NotFound { key }) };
        partial.publish(&tree, &digest, true)?;
        self.reports.event(key, ReplicaEvent::Stored { length, value });
        Ok(())
    }
}

impl Copy {
    fn length(&self) -> u64 {
        match self {
            Self::Open(file) => file.length(),
            Self::Replica(replica) => replica.length,
        }
    }

    fn groups(&self, length: u64) -> Result<Vec<ChainingValue>, StoreError> {
        match self {
            Self::Open(file) => file.groups(length),
            Self::Replica(replica) => replica.groups(length),
        }
    }

    /// Returns whether this copy has a prefix with the length and hash in `start`.
    fn has_prefix(&self, start: Option<BlockStart>) -> Result<bool, StoreError> {
        match start {
            Some(start) if start.length <= self.length() => {
                Ok(groups_match_hash(&self.groups(start.length)?, &start.chaining_value))
            }
            Some(_) | None => Ok(false),
        }
    }

    fn tell(&self, key: ReplicaKey, file_offset: u64) -> Result<RecoveredCopy, StoreError> {
        let length = self.length();
        let groups = self.groups(length)?;
        let first_group = 0..length.min(GROUP_BYTES);
        let (written_under, received, first) = match self {
            Self::Open(file) => {
                let written_under = ReplicaKey { generation: file.written_under(), ..key };
                (
                    written_under,
                    file.received()?,
                    file.data().read_range(&file.path(), first_group)?,
                )
            }
            Self::Replica(replica) => {
                (replica.key, length, replica.data.read_range(&replica.data_path, first_group)?)
            }
        };
        let first_root = if file_offset == 0 { group_value(0, &first).root_value } else { None };
        let is_replica = matches!(self, Self::Replica(_));
        Ok(RecoveredCopy { is_replica, written_under, length, received, groups, first_root })
    }
}

#[cfg(test)]
mod tests;
