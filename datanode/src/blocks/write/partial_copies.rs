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
use parking_lot::Mutex;

use super::open::OpenFile;
use super::partial::remove_unfinished;
use crate::blocks::store::BlockStore;
use crate::engine::replica::{ReplicaKey, VolumeIndex};

/// How long a part is kept: some attempts of the namenode, which waits 1, 2, 4, ... seconds between them.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// Parts that are kept at once; of more the oldest goes.
const KEPT_MAX: usize = 4;

/// The parts that are kept, the oldest first.
#[derive(Default)]
pub(crate) struct PartialCopies {
    parts: Mutex<VecDeque<Kept>>,
}

struct Kept {
    key: ReplicaKey,
    file: Arc<OpenFile>,
    /// When it was first seen by who looks for old ones; it has no clock of its own.
    seen: Option<Uptime>,
}

impl PartialCopies {
    fn take(&self, key: ReplicaKey) -> Option<Arc<OpenFile>> {
        let mut parts = self.parts.lock();
        let place = parts.iter().position(|kept| kept.key == key)?;
        parts.remove(place).map(|kept| kept.file)
    }

    /// Adds a part; returns what goes for it.
    fn push(&self, key: ReplicaKey, file: Arc<OpenFile>) -> Option<Kept> {
        let mut parts = self.parts.lock();
        parts.push_back(Kept { key, file, seen: None });
        if parts.len() > KEPT_MAX { parts.pop_front() } else { None }
    }

    fn take_old(&self, folder: VolumeIndex, now: Uptime) -> Vec<Kept> {
        let mut parts = self.parts.lock();
        for kept in parts.iter_mut() {
            kept.seen.get_or_insert(now);
        }
        let is_old = |kept: &Kept| {
            let is_due = kept.seen.is_some_and(|at| now.saturating_sub(at) >= KEPT_FOR);
            is_due && kept.file.volume.index() == folder
        };
        let (old, young) = parts.drain(..).partition(is_old);
        *parts = young;
        Vec::from(old)
    }
}

impl BlockStore {
    /// Keeps the file of a copy that broke for the next one. Nobody may be writing it.
    pub(crate) fn keep_copy(&self, key: ReplicaKey, file: Arc<OpenFile>) {
        // What cannot be removed from a folder that does not answer is removed by the next start.
        if let Some(oldest) = self.kept_copies().push(key, file)
            && !oldest.file.volume.is_silent()
        {
            remove_unfinished(&oldest.file.volume, &oldest.file.path());
        }
    }

    /// What is kept of a copy of `length` bytes, as far as its groups are full: its file, cut to that, and their
    /// values. The caller has claimed the block. A part that cannot be used is removed.
    pub(crate) fn take_kept(
        &self,
        key: ReplicaKey,
        length: u64,
    ) -> Option<(Arc<OpenFile>, Vec<ChainingValue>)> {
        let file = self.kept_copies().take(key)?;
        // Less than the whole: its last frame is still to come.
        let kept = file.length().min(length.saturating_sub(1)) / GROUP_BYTES * GROUP_BYTES;
        let usable = (kept > 0 && !file.volume.has_failed()).then(|| {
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

    /// Removes what is kept of a copy, if anything is.
    pub(crate) fn forget_kept(&self, key: ReplicaKey) {
        if let Some(file) = self.kept_copies().take(key) {
            remove_unfinished(&file.volume, &file.path());
        }
    }

    /// Removes what was kept in a folder for long enough. Blocks on the disk: of that folder only, for one that hangs
    /// must not hold up who looks after another.
    pub(crate) fn expire_kept(&self, folder: VolumeIndex, now: Uptime) {
        for kept in self.kept_copies().take_old(folder, now) {
            remove_unfinished(&kept.file.volume, &kept.file.path());
        }
    }
}

#[cfg(test)]
mod tests;
