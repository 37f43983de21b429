//! Keeps the prefix of an interrupted re-replication, so that the next attempt resumes after it.
//!
//! The list is in memory only. The files are verified but not synced, so start-up removes them. A prefix is kept
//! briefly, because the namenode retries within seconds, and only a few are kept, so that repeated failures cannot fill
//! a disk. The finished replica must still match the hash in the command, or all of it is deleted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::clock::Uptime;
use doldam_runtime::limit::Limit;
use parking_lot::Mutex;

use super::open::OpenFile;
use super::partial::remove_unfinished;
use crate::engine::replica::{ReplicaKey, VolumeIndex};

/// How long the received prefix of an interrupted re-replication is kept. This covers several retries by the namenode,
/// which waits 1, 2, 4, ... seconds between them.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The maximum number of interrupted re-replications whose received prefix is kept. Beyond this, the oldest prefix is
/// deleted.
const KEPT_MAX: Limit = Limit::new("datanode.partial_copies", 4);

/// The prefixes kept from interrupted re-replications, oldest first.
#[derive(Default)]
pub(crate) struct PartialCopies {
    parts: Mutex<VecDeque<KeptPrefix>>,
}

struct KeptPrefix {
    key: ReplicaKey,
    file: Arc<OpenFile>,
    /// When the expiry check first saw this entry. The store has no clock, so it cannot record the time of insertion.
    seen: Option<Uptime>,
}

impl PartialCopies {
    fn take(&self, key: ReplicaKey) -> Option<Arc<OpenFile>> {
        let mut parts = self.parts.lock();
        let place = parts.iter().position(|kept| kept.key == key)?;
        parts.remove(place).map(|kept| kept.file)
    }

    /// Adds a prefix. Returns the oldest entry if it was evicted to stay within `KEPT_MAX`.
    fn push(&self, key: ReplicaKey, file: Arc<OpenFile>) -> Option<KeptPrefix> {
        let mut parts = self.parts.lock();
        parts.push_back(KeptPrefix { key, file, seen: None });
        if parts.len() > KEPT_MAX.get() { parts.pop_front() } else { None }
    }

    fn take_old(&self, volume: VolumeIndex, now: Uptime) -> Vec<KeptPrefix> {
        let mut parts = self.parts.lock();
        for kept in parts.iter_mut() {
            kept.seen.get_or_insert(now);
        }
        let is_old = |kept: &KeptPrefix| {
            let is_due = kept.seen.is_some_and(|at| now.saturating_sub(at) >= KEPT_FOR);
            is_due && kept.file.volume.index() == volume
        };
        let (old, young) = parts.drain(..).partition(is_old);
        *parts = young;
        Vec::from(old)
    }

    /// Keeps the file of an interrupted re-replication for the next attempt. No write may be in progress.
    pub(crate) fn keep(&self, key: ReplicaKey, file: Arc<OpenFile>) {
        // An evicted file on an unresponsive data directory is left for the next start-up to delete.
        if let Some(oldest) = self.push(key, file)
            && !oldest.file.volume.is_unresponsive()
        {
            remove_unfinished(&oldest.file.volume, &oldest.file.path());
        }
    }

    /// Takes the prefix kept for a block of `length` bytes. Returns its file, truncated to whole 64 KiB groups, and the
    /// hashes of those groups. An unusable prefix is deleted. The caller must have claimed the block.
    pub(crate) fn resume(
        &self,
        key: ReplicaKey,
        length: u64,
    ) -> Option<(Arc<OpenFile>, Vec<ChainingValue>)> {
        let file = self.take(key)?;
        // Keep less than the whole block, so that the resumed transfer still has a last frame to send.
        let kept = file.length().min(length.saturating_sub(1)) / GROUP_BYTES * GROUP_BYTES;
        let usable =
            (kept > 0 && !file.volume.has_failed() && file.data().can_resume()).then(|| {
                let groups = file.groups(kept)?;
                file.cut(kept, groups.clone())?;
                Ok::<_, crate::blocks::StoreError>(groups)
            });
        if let Some(Ok(groups)) = usable {
            return Some((file, groups));
        }
        remove_unfinished(&file.volume, &file.path());
        None
    }

    /// Deletes the prefix kept from an interrupted re-replication of `key`, if there is one.
    pub(crate) fn delete(&self, key: ReplicaKey) {
        if let Some(file) = self.take(key) {
            remove_unfinished(&file.volume, &file.path());
        }
    }

    /// Deletes all prefixes in one data directory.
    pub(crate) fn delete_all(&self, volume: VolumeIndex) {
        let parts = self.parts.lock();
        let keys: Vec<_> = parts
            .iter()
            .filter(|kept| kept.file.volume.index() == volume)
            .map(|kept| kept.key)
            .collect();
        drop(parts);
        for key in keys {
            self.delete(key);
        }
    }

    /// Deletes the expired prefixes in one data directory. Performs blocking I/O on that directory only, so that a hung
    /// disk does not stall the maintenance of the others.
    pub(crate) fn expire(&self, volume: VolumeIndex, now: Uptime) {
        for kept in self.take_old(volume, now) {
            remove_unfinished(&kept.file.volume, &kept.file.path());
        }
    }
}

#[cfg(test)]
mod tests;
