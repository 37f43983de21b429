//! The in-memory index of all replicas on the datanode, with the fingerprints (set hashes) that are reported to the
//! namenode.
//!
//! It takes about 80 bytes per replica. Quarantined (corrupt) replicas stay in the index until the namenode commands
//! their deletion. Fingerprints and block reports exclude them, and contain only the replicas that the datanode
//! *vouches for*, meaning that the namenode may rely on them. Corrupt replicas are reported in an incremental block
//! report, and again whenever the datanode registers.
//!
//! The replicas of a failed data directory are *withdrawn*: they are excluded as well, although they are not known to
//! be corrupt. They are served as long as the disk allows, and are included again when the directory recovers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use doldam_proto::fingerprint::{Fingerprint, ReplicaId, bucket_of};
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::limits::REPORT_BUCKETS;

use super::replica::{PackSlot, Replica, ReplicaKey, ReplicaState, VolumeIndex};
use super::shared_files::SharedFiles;

/// The index of all replicas on a datanode.
#[derive(Debug)]
pub(crate) struct Inventory {
    replicas: BTreeMap<ReplicaKey, Replica>,
    buckets: Vec<Fingerprint>,
    root: Fingerprint,
    /// The number of replicas in each data directory, and their total length.
    stored: BTreeMap<VolumeIndex, (u64, u64)>,
    shared: SharedFiles,
    /// The replicas whose data files may have unused slots, and whether each was already there at the last search.
    extended: BTreeMap<ReplicaKey, bool>,
    quarantined: u64,
    /// Replicas that are not corrupt, but are excluded from block reports because their data directory failed.
    withdrawn: BTreeSet<ReplicaKey>,
}

impl Inventory {
    /// Creates an empty inventory.
    pub(crate) fn new() -> Self {
        Self {
            replicas: BTreeMap::new(),
            buckets: vec![Fingerprint::default(); REPORT_BUCKETS as usize],
            root: Fingerprint::default(),
            stored: BTreeMap::new(),
            shared: SharedFiles::default(),
            extended: BTreeMap::new(),
            quarantined: 0,
            withdrawn: BTreeSet::new(),
        }
    }

    /// Adds a replica, and returns the replica that it replaces, if any.
    pub(crate) fn insert(&mut self, key: ReplicaKey, replica: Replica) -> Option<Replica> {
        let replaced = self.remove(key);
        self.add_to_fingerprints(key, &replica);
        let (count, bytes) = self.stored.entry(replica.volume).or_default();
        *count += 1;
        *bytes += replica.length;
        self.quarantined += u64::from(!replica.is_good());
        self.replicas.insert(key, replica);
        replaced
    }

    /// Removes and returns a replica, if it exists.
    pub(crate) fn remove(&mut self, key: ReplicaKey) -> Option<Replica> {
        let replica = self.replicas.remove(&key)?;
        self.remove_from_fingerprints(key, &replica);
        self.withdrawn.remove(&key);
        self.shared.leave(key, replica.volume);
        self.extended.remove(&key);
        if let Some((count, bytes)) = self.stored.get_mut(&replica.volume) {
            *count -= 1;
            *bytes -= replica.length;
        }
        self.quarantined -= u64::from(!replica.is_good());
        Some(replica)
    }

    /// Records that the data file of `link` is a hard link to that of `original`. Does nothing unless both replicas are
    /// still in `volume`.
    pub(crate) fn share(&mut self, volume: VolumeIndex, original: ReplicaKey, link: ReplicaKey) {
        let in_files = |key| self.get(key).filter(|held| held.location() == (volume, None));
        if let (Some(first), Some(second)) = (in_files(original), in_files(link)) {
            self.shared.join(volume, (original, first.length), (link, second.length));
        }
    }

    /// Records that layers have made the data file of `key` longer than the replica.
    pub(crate) fn note_extended(&mut self, key: ReplicaKey) {
        if self.replicas.contains_key(&key) {
            self.extended.insert(key, false);
        }
    }

    /// Records that the data file of `key` has no unused slots.
    pub(crate) fn note_flat(&mut self, key: ReplicaKey) {
        self.extended.remove(&key);
    }

    /// Returns the extended replicas in `volume` that share their file with no other, and got no layer since the last
    /// call.
    pub(crate) fn idle_extended(&mut self, volume: VolumeIndex) -> Vec<ReplicaKey> {
        let mut idle = Vec::new();
        for (key, was_there) in &mut self.extended {
            if self.replicas.get(key).is_some_and(|held| held.volume == volume)
                && std::mem::replace(was_there, true)
                && !self.shared.contains(*key)
            {
                idle.push(*key);
            }
        }
        idle
    }

    /// Returns the replicas that share their data files.
    pub(crate) fn shared(&self) -> &SharedFiles {
        &self.shared
    }

    /// Changes a replica's state. Returns `false` if the replica does not exist.
    pub(crate) fn set_state(&mut self, key: ReplicaKey, state: ReplicaState) -> bool {
        let Some(before) = self.get(key) else { return false };
        let after = Replica { state, ..before };
        self.remove_from_fingerprints(key, &before);
        if !after.is_good() {
            self.withdrawn.remove(&key);
        }
        self.add_to_fingerprints(key, &after);
        self.quarantined -= u64::from(!before.is_good());
        self.quarantined += u64::from(!after.is_good());
        self.replicas.insert(key, after);
        true
    }

    /// Records that a packed replica has moved to `slot`.
    pub(crate) fn set_slot(&mut self, key: ReplicaKey, slot: PackSlot) {
        if let Some(replica) = self.replicas.get_mut(&key) {
            replica.packed = Some(slot);
        }
    }

    /// Excludes a good replica from block reports. Returns whether it was included before.
    pub(crate) fn withdraw(&mut self, key: ReplicaKey) -> bool {
        let Some(replica) = self.get(key).filter(Replica::is_good) else { return false };
        self.remove_from_fingerprints(key, &replica);
        self.withdrawn.insert(key)
    }

    /// Includes a withdrawn replica in block reports again. Returns whether it was withdrawn.
    pub(crate) fn restore_withdrawn(&mut self, key: ReplicaKey) -> bool {
        let was_withdrawn = self.withdrawn.remove(&key);
        if let Some(replica) = self.get(key).filter(|_| was_withdrawn) {
            self.add_to_fingerprints(key, &replica);
        }
        was_withdrawn
    }

    /// Returns whether the replica is good but excluded from block reports.
    pub(crate) fn is_withdrawn(&self, key: ReplicaKey) -> bool {
        self.withdrawn.contains(&key)
    }

    /// Returns the number of good replicas that are excluded from block reports.
    pub(crate) fn withdrawn_count(&self) -> u64 {
        self.withdrawn.len() as u64
    }

    /// Returns whether the replica belongs in block reports, so that the namenode may rely on it.
    fn is_vouched_for(&self, key: ReplicaKey, replica: &Replica) -> bool {
        replica.is_good() && !self.withdrawn.contains(&key)
    }

    /// Adds a replica to the block report fingerprints (hashes of the replica set). Does nothing if the replica is
    /// corrupt or on a failed data directory.
    fn add_to_fingerprints(&mut self, key: ReplicaKey, replica: &Replica) {
        if self.is_vouched_for(key, replica) {
            self.buckets[bucket_of(key.block) as usize].add(&replica.id(key));
            self.root.add(&replica.id(key));
        }
    }

    /// Removes a replica from the block report fingerprints (hashes of the replica set), if they include it.
    fn remove_from_fingerprints(&mut self, key: ReplicaKey, replica: &Replica) {
        if self.is_vouched_for(key, replica) {
            self.buckets[bucket_of(key.block) as usize].remove(&replica.id(key));
            self.root.remove(&replica.id(key));
        }
    }

    /// Returns the replica with the given block id and generation stamp.
    pub(crate) fn get(&self, key: ReplicaKey) -> Option<Replica> {
        self.replicas.get(&key).copied()
    }

    /// Returns all replicas of a block, oldest generation stamp first.
    pub(crate) fn of_block(
        &self,
        block: BlockId,
    ) -> impl DoubleEndedIterator<Item = (ReplicaKey, Replica)> + '_ {
        let all = ReplicaKey { block, generation: Generation(0) }..=ReplicaKey {
            block,
            generation: Generation(u64::MAX),
        };
        self.replicas.range(all).map(|(key, replica)| (*key, *replica))
    }

    /// Returns the newest generation stamp among the local replicas of a block.
    pub(crate) fn newest(&self, block: BlockId) -> Option<Generation> {
        self.of_block(block).next_back().map(|(key, _)| key.generation)
    }

    /// Returns the highest block id of any local replica, in any state.
    pub(crate) fn last_block(&self) -> Option<BlockId> {
        self.replicas.last_key_value().map(|(key, _)| key.block)
    }

    /// Returns the next replica after the key `after`, or the first replica if `after` is `None`.
    pub(crate) fn next_after(&self, after: Option<ReplicaKey>) -> Option<(ReplicaKey, Replica)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let (key, replica) = self.replicas.range((start, Bound::Unbounded)).next()?;
        Some((*key, *replica))
    }

    /// Returns up to `count` replicas that follow `after`, in key order.
    pub(crate) fn slice_after(
        &self,
        after: Option<ReplicaKey>,
        count: usize,
    ) -> Vec<(ReplicaKey, Replica)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let following = self.replicas.range((start, Bound::Unbounded)).take(count);
        following.map(|(key, replica)| (*key, *replica)).collect()
    }

    /// Returns the fingerprint (set hash) of all replicas that belong in block reports: those that are neither corrupt
    /// nor withdrawn.
    pub(crate) fn root(&self) -> Fingerprint {
        self.root
    }

    /// Returns the fingerprint (set hash) of each non-empty block report bucket, in bucket order. A bucket is a subset
    /// of the replicas, selected by block id.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (u32, Fingerprint)> + '_ {
        (0..).zip(self.buckets.iter().copied()).filter(|(_, hash)| !hash.is_empty())
    }

    /// Lists the replicas in each of `buckets` in key order, except corrupt and withdrawn ones. Invalid bucket numbers
    /// are ignored.
    pub(crate) fn list_buckets(&self, buckets: &[u32]) -> BTreeMap<u32, Vec<ReplicaId>> {
        let asked = buckets.iter().copied().filter(|bucket| *bucket < REPORT_BUCKETS);
        let mut listed: BTreeMap<u32, Vec<ReplicaId>> =
            asked.map(|bucket| (bucket, Vec::new())).collect();
        let vouched = self.replicas.iter().filter(|(key, held)| self.is_vouched_for(**key, held));
        for (key, replica) in vouched {
            if let Some(entries) = listed.get_mut(&bucket_of(key.block)) {
                entries.push(replica.id(*key));
            }
        }
        listed
    }

    /// Returns the replicas that are known to be corrupt and follow `after`, in key order.
    pub(crate) fn quarantined_after(
        &self,
        after: Option<ReplicaKey>,
    ) -> impl Iterator<Item = ReplicaKey> + '_ {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let following = self.replicas.range((start, Bound::Unbounded));
        let quarantined = following.filter(|(_, held)| !held.is_good()).map(|(key, _)| *key);
        quarantined.take(self.quarantined as usize)
    }

    /// Returns the number of replicas that are known to be corrupt.
    pub(crate) fn quarantined_count(&self) -> u64 {
        self.quarantined
    }

    /// Returns the number of replicas, including corrupt ones.
    pub(crate) fn len(&self) -> u64 {
        self.replicas.len() as u64
    }

    /// Returns the total length of the replicas in one data directory. A shared file counts once.
    pub(crate) fn stored_bytes(&self, volume: VolumeIndex) -> u64 {
        self.stored.get(&volume).map_or(0, |(_, bytes)| *bytes) - self.shared.saved_bytes(volume)
    }

    /// Returns the number of replicas in one data directory.
    pub(crate) fn count_in(&self, volume: VolumeIndex) -> u64 {
        self.stored.get(&volume).map_or(0, |(count, _)| *count)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn replica(length: u64, state: ReplicaState) -> Replica {
        Replica { length, volume: VolumeIndex((length % 2) as u16), state, packed: None }
    }

    fn sum<'a>(replicas: impl Iterator<Item = &'a ReplicaId>) -> Fingerprint {
        let mut sum = Fingerprint::default();
        replicas.for_each(|replica| sum.add(replica));
        sum
    }

    #[test]
    fn the_newest_generation_of_a_block_is_found_among_its_neighbours() {
        let mut inventory = Inventory::new();
        for (block, generation) in [(4, 9), (5, 1), (5, 3), (6, 7)] {
            inventory.insert(ReplicaKey::new(block, generation), replica(1, ReplicaState::Final));
        }
        assert_eq!(inventory.newest(BlockId(5)), Some(Generation(3)));
        assert_eq!(inventory.newest(BlockId(7)), None);
        let next = inventory.next_after(Some(ReplicaKey::new(5, 3))).map(|(key, _)| key);
        assert_eq!(next, Some(ReplicaKey::new(6, 7)));
        assert_eq!(inventory.next_after(Some(ReplicaKey::new(6, 7))), None);
    }

    #[test]
    fn buckets_that_do_not_exist_are_not_listed_and_empty_ones_are() {
        let listed = Inventory::new().list_buckets(&[REPORT_BUCKETS, 3, u32::MAX]);
        assert_eq!(listed.into_iter().collect::<Vec<_>>(), vec![(3, vec![])]);
    }

    #[test]
    fn a_shared_file_counts_once_until_its_last_replica_is_removed() {
        let mut inventory = Inventory::new();
        let key = |block| ReplicaKey::new(block, 1);
        let volume = VolumeIndex(0);
        let state = |inventory: &Inventory| {
            let shared = inventory.shared().blocks_from(BlockId(0)).map(|block| block.0);
            (inventory.stored_bytes(volume), shared.collect::<Vec<_>>())
        };
        for block in 1..=5 {
            inventory.insert(key(block), replica(10, ReplicaState::Final));
        }
        for (original, link) in [(1, 2), (2, 3), (1, 3), (4, 5), (9, 1)] {
            inventory.share(volume, key(original), key(link));
        }
        assert_eq!(state(&inventory), (20, vec![1, 2, 3, 4, 5]));
        inventory.remove(key(1));
        assert_eq!(state(&inventory), (20, vec![2, 3, 4, 5]));
        inventory.remove(key(3));
        assert_eq!(state(&inventory), (20, vec![4, 5]));
        inventory.insert(key(4), replica(10, ReplicaState::Final));
        assert_eq!(state(&inventory), (30, vec![]), "a replacement has a file of its own");
    }

    #[derive(Debug, Clone)]
    enum Change {
        Insert(u64, u64, u64, bool),
        Remove(u64, u64),
        Quarantine(u64, u64),
        Withdraw(u64, u64),
        VouchAgain(u64, u64),
    }

    fn change() -> impl Strategy<Value = Change> {
        // Blocks 0 and 1024 share a bucket.
        let block = prop_oneof![0..4_u64, 1024..1026_u64];
        let generation = 1..3_u64;
        prop_oneof![
            (block.clone(), generation.clone(), 1..4_u64, any::<bool>()).prop_map(
                |(block, generation, length, good)| {
                    Change::Insert(block, generation, length, good)
                }
            ),
            (block.clone(), generation.clone())
                .prop_map(|(block, generation)| Change::Remove(block, generation)),
            (block.clone(), generation.clone())
                .prop_map(|(block, generation)| Change::Quarantine(block, generation)),
            (block.clone(), generation.clone())
                .prop_map(|(block, generation)| Change::Withdraw(block, generation)),
            (block, generation)
                .prop_map(|(block, generation)| Change::VouchAgain(block, generation)),
        ]
    }

    proptest! {
        #[test]
        fn fingerprints_and_sums_equal_those_of_the_set(
            changes in prop::collection::vec(change(), 0..60),
        ) {
            let mut inventory = Inventory::new();
            let mut model: BTreeMap<ReplicaKey, Replica> = BTreeMap::new();
            let mut withdrawn: BTreeSet<ReplicaKey> = BTreeSet::new();
            for change in changes {
                match change {
                    Change::Insert(block, generation, length, good) => {
                        let key = ReplicaKey::new(block, generation);
                        let state =
                            if good { ReplicaState::Final } else { ReplicaState::Quarantined };
                        let replaced = inventory.insert(key, replica(length, state));
                        prop_assert_eq!(replaced, model.insert(key, replica(length, state)));
                        withdrawn.remove(&key);
                    }
                    Change::Remove(block, generation) => {
                        let key = ReplicaKey::new(block, generation);
                        prop_assert_eq!(inventory.remove(key), model.remove(&key));
                        withdrawn.remove(&key);
                    }
                    Change::Quarantine(block, generation) => {
                        let key = ReplicaKey::new(block, generation);
                        let held = model.get_mut(&key);
                        prop_assert_eq!(
                            inventory.set_state(key, ReplicaState::Quarantined),
                            held.is_some()
                        );
                        if let Some(held) = held {
                            held.state = ReplicaState::Quarantined;
                        }
                        withdrawn.remove(&key);
                    }
                    Change::Withdraw(block, generation) => {
                        let key = ReplicaKey::new(block, generation);
                        let may = model.get(&key).is_some_and(Replica::is_good);
                        prop_assert_eq!(inventory.withdraw(key), may && withdrawn.insert(key));
                    }
                    Change::VouchAgain(block, generation) => {
                        let key = ReplicaKey::new(block, generation);
                        prop_assert_eq!(inventory.restore_withdrawn(key), withdrawn.remove(&key));
                    }
                }
            }
            prop_assert_eq!(inventory.withdrawn_count(), withdrawn.len() as u64);
            let good =
                model.iter().filter(|(key, held)| held.is_good() && !withdrawn.contains(key));
            let ids: BTreeSet<ReplicaId> = good.map(|(key, held)| held.id(*key)).collect();
            prop_assert_eq!(inventory.root(), sum(ids.iter()));
            prop_assert_eq!(inventory.len(), model.len() as u64);
            prop_assert_eq!(
                inventory.quarantined_count(),
                model.values().filter(|held| !held.is_good()).count() as u64
            );
            for volume in [VolumeIndex(0), VolumeIndex(1)] {
                let bytes: u64 =
                    model.values().filter(|it| it.volume == volume).map(|it| it.length).sum();
                prop_assert_eq!(inventory.stored_bytes(volume), bytes);
            }
            let asked: Vec<u32> = (0..REPORT_BUCKETS).collect();
            let listed = inventory.list_buckets(&asked);
            let hashes: BTreeMap<u32, Fingerprint> = inventory.buckets().collect();
            for (bucket, entries) in listed {
                let expected: Vec<ReplicaId> =
                    ids.iter().filter(|id| bucket_of(id.block) == bucket).copied().collect();
                prop_assert_eq!(&entries, &expected);
                let hash = hashes.get(&bucket).copied().unwrap_or_default();
                prop_assert_eq!(hash, sum(entries.iter()));
            }
        }
    }
}
