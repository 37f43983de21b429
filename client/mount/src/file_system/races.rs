//! Serves the calls that lose a race with another program's `unlink` or `rename` on this mount.
//!
//! The kernel looks up a name, and then sends a request for its inode. On a local disk, that inode would still work.
//! Most requests can count as having come first. But `open` needs the file's bytes, so it fails with `ESTALE`, which
//! the kernel retries once. For that attempt, lookups keep their files open for a moment.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::io::Errno;

use super::FileSystem;
use crate::engine::errno::Outcome;
use crate::engine::inode::{Attr, Kind, Presence};

/// How long lookups pin their files after a lost race, and how long each stays pinned.
const PINNING: Duration = Duration::from_secs(1);

/// The files that are kept open for a call that may follow their lookup.
#[derive(Default)]
pub(super) struct Pins {
    needed_until: Duration,
    /// The handle of each inode, and when to release it.
    held: BTreeMap<u64, (u64, Duration)>,
}

impl FileSystem {
    /// Returns whether a call has failed because this mount has deleted or replaced `ino`.
    pub(super) async fn has_lost_race<T>(&self, ino: u64, outcome: &Outcome<T>) -> bool {
        if !matches!(outcome, Err(Errno::STALE)) {
            return false;
        }
        // The cluster may have made a change whose response is still on its way.
        drop(self.renames.write().await);
        self.is(ino, Presence::Deleted)
    }

    pub(super) fn start_pinning(&self) {
        self.pins.lock().needed_until = self.now().uptime + PINNING;
    }

    /// Finds an entry, and counts a lookup.
    pub async fn lookup(&self, parent: u64, name: &str) -> Outcome<Attr> {
        loop {
            let found = self.find(parent, name).await;
            if self.has_lost_race(parent, &found).await {
                return Err(Errno::NOENT);
            }
            let attr = found?;
            let is_needed = self.now().uptime < self.pins.lock().needed_until;
            if !is_needed || attr.kind != Kind::File || Box::pin(self.pin(attr.ino)).await {
                return Ok(attr);
            }
            self.forget(attr.ino, 1);
        }
    }

    /// Returns false if the file is deleted already.
    async fn pin(&self, ino: u64) -> bool {
        let file = self.file(ino);
        let _content = file.content.read().await;
        if self.is(ino, Presence::Deleted) {
            return false;
        }
        let mut pins = self.pins.lock();
        let held = pins.held.get(&ino).map(|(handle, _)| *handle);
        let handle = held.or_else(|| Some(self.table.lock().open(ino, false).ok()?.handle));
        pins.held.extend(handle.map(|handle| (ino, (handle, self.now().uptime + PINNING))));
        true
    }

    pub(super) async fn release_pins(&self) {
        let now = self.now().uptime;
        let due: Vec<_> = self.pins.lock().held.extract_if(.., |_, pin| pin.1 <= now).collect();
        for (_, (handle, _)) in due {
            // A read-only handle has nothing to lose.
            Box::pin(self.release(handle)).await.ok();
        }
    }
}
