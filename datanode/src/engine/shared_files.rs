//! Tracks the replicas that are hard links to the same data file, so that their bytes count once.
//!
//! Nothing is stored: start-up finds the links in the file system. A replica with a file of its own has no entry.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::BlockId;

use super::replica::{ReplicaKey, VolumeIndex};

/// The data files that two or more replicas share.
#[derive(Debug, Default)]
pub(crate) struct SharedFiles {
    /// The number of each sharing replica's file, and the replica's length.
    files: BTreeMap<ReplicaKey, (u64, u64)>,
    /// The same, ordered by file and then by length.
    replicas: BTreeSet<(u64, u64, ReplicaKey)>,
    last_file: u64,
    /// For each data directory, the length of all replicas of each file but the longest.
    saved: BTreeMap<VolumeIndex, u64>,
}

impl SharedFiles {
    /// Records that `link` is a further name of the file of `original`. Each comes with its length.
    pub(super) fn join(
        &mut self,
        volume: VolumeIndex,
        original: (ReplicaKey, u64),
        link: (ReplicaKey, u64),
    ) {
        assert_ne!(original.0, link.0, "a replica cannot share its file with itself");
        self.leave(link.0, volume);
        self.last_file += 1;
        let (file, length) = *self.files.entry(original.0).or_insert((self.last_file, original.1));
        self.replicas.insert((file, length, original.0));
        *self.saved.entry(volume).or_default() += link.1.min(self.longest_of(file));
        self.files.insert(link.0, (file, link.1));
        self.replicas.insert((file, link.1, link.0));
    }

    /// Records that the replica `key` no longer has a name for its file.
    pub(super) fn leave(&mut self, key: ReplicaKey, volume: VolumeIndex) {
        let Some((file, length)) = self.files.remove(&key) else { return };
        self.replicas.remove(&(file, length, key));
        *self.saved.entry(volume).or_default() -= length.min(self.longest_of(file));
        let others: Vec<_> = self.replicas_of(file).take(2).collect();
        if let [last] = others[..] {
            self.files.remove(&last.2);
            self.replicas.remove(&last);
        }
    }

    /// Returns whether another replica shares the file of `key`.
    pub(crate) fn contains(&self, key: ReplicaKey) -> bool {
        self.files.contains_key(&key)
    }

    /// Returns the other replicas that share the file of `key`.
    pub(crate) fn others(&self, key: ReplicaKey) -> impl Iterator<Item = ReplicaKey> {
        let sharing =
            self.files.get(&key).into_iter().flat_map(|(file, _)| self.replicas_of(*file));
        sharing.map(|(.., other)| other).filter(move |other| *other != key)
    }

    fn replicas_of(&self, file: u64) -> impl DoubleEndedIterator<Item = (u64, u64, ReplicaKey)> {
        let lowest = ReplicaKey::new(0, 0);
        self.replicas.range((file, 0, lowest)..(file + 1, 0, lowest)).copied()
    }

    fn longest_of(&self, file: u64) -> u64 {
        self.replicas_of(file).next_back().map_or(0, |(_, length, _)| length)
    }

    /// Returns the further bytes that a data directory would need if no replica shared its file.
    pub(crate) fn saved_bytes(&self, volume: VolumeIndex) -> u64 {
        self.saved.get(&volume).copied().unwrap_or(0)
    }

    /// Returns the blocks of the sharing replicas in order, starting at `first`.
    pub(crate) fn blocks_from(&self, first: BlockId) -> impl Iterator<Item = BlockId> {
        self.files.range(ReplicaKey::new(first.0, 0)..).map(|(key, _)| key.block)
    }
}
