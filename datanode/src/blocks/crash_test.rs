//! Injects a fault at every disk operation of the block store: a crash with each kind of data loss, an I/O error, or a
//! full disk.
//!
//! Each scenario runs once to count its disk operations, and then once per operation with the fault injected there. The
//! store is then restarted on the remaining files, and every durability guarantee given so far must hold.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::Seams;
use doldam_runtime::disk::Disk;
use doldam_runtime::disk::unreliable::{EIO, ENOSPC, Fault, UnreliableDisk};
use tempfile::TempDir;

use self::direct_test::DIRECT_WRITE;
use self::space_test::{DISCARDED_APPEND, FREEING_WHEN_FULL, FREEING_WHEN_TIGHT};
use super::StoreError;
use super::format::layout::{FileKind, Layout, ReplicaName};
use super::format::scrub_file::{load_position, save_position};
use super::opening::Refused;
use super::startup::scan;
use super::store::BlockStore;
use super::write::clone::CloneRequest;
use super::write::takeover::Start;
use crate::blocks::storage::Storage;
use crate::engine::receive::ExpectedReplica;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::engine::scrub_plan::ScrubPosition;
use crate::engine::startup_plan::Place;
use crate::server::build_store;
use crate::testing::cluster::key;
use crate::testing::encrypted::encrypted;
use crate::testing::open::LOSSES;
use crate::testing::{
    bytes, healthy_disk, open_directories, open_layouts, reclaim_all, temp_dir, tree_of,
    try_store_block,
};

/// A block that is synced and acknowledged before the scenario starts.
const HELD: u64 = 1;
/// A block that is acknowledged, but not synced, before the scenario starts.
const UNSYNCED: u64 = 2;
/// A block that starts in quarantine. Its bytes are intact, so that the test can recognize them.
const BAD: u64 = 3;
/// A block that does not exist when the scenario starts.
const NEW: u64 = 4;
/// An acknowledged block in a pack.
const PACKED: u64 = 1010;
/// A block small enough for a pack, which does not exist when the scenario starts.
const NEW_SMALL: u64 = 1011;
/// A full block of two 64 KiB groups, which does not exist when the scenario starts.
const FULL: u64 = 2001;
/// A clone of `FULL`, with the same bytes.
const FULL_TWIN: u64 = 2002;
/// A clone of `HELD`, with the same bytes.
const HELD_TWIN: u64 = 2003;
/// The size of a pack, which its third batch reaches.
const PACK_BYTES: u64 = 8 << 10;

/// The guarantees that must still hold after the fault.
#[derive(Clone)]
struct Guarantees {
    /// Blocks that must be intact after any crash, including a power failure.
    durable: BTreeSet<u64>,
    /// Blocks that must be intact if only the process crashed.
    volatile: BTreeSet<u64>,
    /// Blocks that must still be in the inventory, either healthy or quarantined.
    kept: BTreeSet<u64>,
    /// The disk, so that a scenario can change its free space.
    disk: UnreliableDisk,
    /// The minimum number of completed passes in the block scanner's saved position.
    scrub_passes: u64,
}

struct Scenario {
    /// Runs the operations under test, and adds or removes guarantees according to their results.
    run: fn(&Arc<BlockStore>, &mut Guarantees),
}

const SYNCED_WRITE: Scenario = Scenario {
    run: |store, promises| {
        if write(store, NEW, true).is_ok() {
            promises.durable.insert(NEW);
        }
    },
};

const UNSYNCED_WRITE: Scenario = Scenario {
    run: |store, promises| {
        if write(store, NEW, false).is_ok() {
            promises.volatile.insert(NEW);
        }
    },
};

const REPLACEMENT: Scenario = Scenario {
    run: |store, promises| {
        if write(store, BAD, true).is_ok() {
            promises.durable.insert(BAD);
        }
    },
};

/// Re-replication that is interrupted once and resumed, for both a new block and a quarantined one.
const REPAIR_COPY: Scenario = Scenario {
    run: |store, promises| {
        for block in [NEW, BAD] {
            if copy_in_two_parts(store, block).is_ok() {
                promises.durable.insert(block);
            }
        }
    },
};

fn copy_in_two_parts(store: &Arc<BlockStore>, block: u64) -> Result<(), StoreError> {
    let (content, group) = (content(block), GROUP_BYTES as usize);
    let (tree, digest) = tree_of(0, &content);
    let length = content.len() as u64;
    let (mut broken, _) = store.begin_copy(key(block), length, true)?;
    broken.write(0, &content[..group])?;
    broken.advance(&tree_of(0, &content[..group]).0, 0)?;
    // The transfer is interrupted in the middle of the next frame.
    broken.write(group as u64, &content[group..group + 9])?;
    drop(broken);
    let (mut copy, here) = store.begin_copy(key(block), length, true)?;
    let here = here.len() * group;
    copy.write(here as u64, &content[here..])?;
    copy.advance(&tree, here as u64)?;
    copy.publish(&tree, &digest, true).map(|_durable| ())
}

const DROP: Scenario = Scenario {
    run: |store, promises| {
        promises.take_back(HELD);
        // A deletion that reports failure must leave the replica intact, unless the failure was a crash.
        if let Err(failure) = store.replicas.drop_replica(key(HELD))
            && !has_crashed(store)
        {
            assert!(!failure.is_full(), "a full disk can be emptied");
            promises.durable.insert(HELD);
        }
    },
};

const BAD_DROP: Scenario = Scenario {
    run: |store, promises| {
        promises.take_back(BAD);
        _ = store.replicas.drop_bad_replica(key(BAD));
    },
};

const QUARANTINE: Scenario = Scenario {
    run: |store, promises| {
        promises.take_back(HELD);
        promises.kept.insert(HELD);
        store.replicas.quarantine(key(HELD), "a test");
    },
};

const LATE_SYNC: Scenario = Scenario {
    run: |store, promises| {
        store.deferred_syncs.sync_all_deferred();
        let held = store.map.lock().inventory.get(key(UNSYNCED));
        if held.is_some_and(|held| held.state == ReplicaState::Final) {
            promises.durable.insert(UNSYNCED);
        }
    },
};

const PACKED_WRITE: Scenario = Scenario {
    run: |store, promises| {
        if write(store, NEW_SMALL, true).is_ok() {
            promises.durable.insert(NEW_SMALL);
        }
        let (held, (tree, digest)) = (NEW_SMALL + 1, tree_of(0, &content(NEW_SMALL + 1)));
        let Ok(mut partial) = store.begin_write(key(held), 0, 1 << 20) else { return };
        if partial.hold(&content(held)) && partial.publish(&tree, &digest, true).is_ok() {
            promises.durable.insert(held);
        }
    },
};

const PACKED_DROP: Scenario = Scenario {
    run: |store, promises| {
        promises.take_back(PACKED);
        if store.replicas.drop_replica(key(PACKED)).is_err() && !has_crashed(store) {
            promises.durable.insert(PACKED);
        }
    },
};

const PACKED_QUARANTINE: Scenario = Scenario {
    run: |store, promises| {
        promises.take_back(PACKED);
        promises.kept.insert(PACKED);
        store.replicas.quarantine(key(PACKED), "a test");
        if write(store, PACKED, true).is_ok() {
            promises.durable.insert(PACKED);
        }
    },
};

/// An append to a packed block. The writer then abandons the block.
const PACKED_APPEND: Scenario = Scenario {
    run: |store, promises| {
        append_to(store, PACKED);
        allow_quarantine(store, promises, &[PACKED]);
    },
};

/// A replica whose disk returns a read error is quarantined, even if the error does not recur.
fn allow_quarantine(store: &BlockStore, promises: &mut Guarantees, blocks: &[u64]) {
    for block in blocks {
        if matches!(store.map.find(key(*block)), Err(StoreError::Quarantined { .. })) {
            promises.take_back(*block);
            promises.kept.insert(*block);
        }
    }
}

fn append_to(store: &Arc<BlockStore>, block: u64) {
    let (there, newer) = (content(block), ReplicaKey::new(block, 2));
    let (value, length) = (tree_of(0, &there).1.chaining_value, there.len() as u64);
    let start = Start { file_offset: 0, length, value, length_max: 1 << 20 };
    let Ok(take) = store.map.begin_take_over(newer) else { return };
    let Ok((mut partial, _)) = store.take_over(take, start) else { return };
    let whole = [there, b"appended".to_vec()].concat();
    if partial.write(length, b"appended").is_ok() {
        _ = partial.advance(&tree_of(0, &whole).0, length);
    }
}

/// The life of a pack: it fills up, loses a replica, and is compacted and deleted.
const PACKED_AGAIN: Scenario = Scenario {
    run: |store, promises| {
        let blocks = NEW_SMALL..NEW_SMALL + 3;
        promises.durable.extend(blocks.filter(|block| write(store, *block, true).is_ok()));
        promises.take_back(NEW_SMALL);
        _ = store.replicas.drop_replica(key(NEW_SMALL));
        reclaim_all(store);
        allow_quarantine(store, promises, &[PACKED, NEW_SMALL + 1, NEW_SMALL + 2]);
    },
};

/// Clones a full block by hard link and then deletes the original. Also clones a partial block, which requires a copy.
const TWINS: Scenario = Scenario {
    run: |store, promises| {
        if write(store, FULL, true).is_ok() {
            promises.durable.insert(FULL);
        }
        for (original, twin) in [(FULL, FULL_TWIN), (HELD, HELD_TWIN)] {
            if clone_replica(store, original, twin).is_ok() {
                promises.durable.insert(twin);
            }
        }
        if promises.durable.remove(&FULL)
            && store.replicas.drop_replica(key(FULL)).is_err()
            && !has_crashed(store)
        {
            promises.durable.insert(FULL);
        }
        allow_quarantine(store, promises, &[FULL, HELD]);
    },
};

fn clone_replica(store: &Arc<BlockStore>, original: u64, twin: u64) -> Result<(), StoreError> {
    let bytes = content(original);
    let twin = CloneRequest {
        key: key(twin),
        original: key(original),
        file_offset: 0,
        length: bytes.len() as u64,
        value: tree_of(0, &bytes).1.chaining_value,
        block_bytes: 2 * GROUP_BYTES,
    };
    store.clone_replica(&twin, true, &AtomicU64::new(0)).map(drop)
}

const SCRUB_SAVE: Scenario = Scenario {
    run: |store, promises| {
        for passes in 1..=2 {
            let position = ScrubPosition { passes, ..Default::default() };
            if save_position(store.disks.volumes()[0], &position).is_ok() {
                promises.scrub_passes = passes;
            }
        }
    },
};

/// Returns whether the simulated crash has happened, after which every disk operation fails.
fn has_crashed(store: &BlockStore) -> bool {
    let other = store.disks.volumes()[store.disks.volumes().len() - 1].as_ref();
    other.disk().list(other.layout().root()).is_err_and(|cause| cause.raw_os_error().is_none())
}

impl Guarantees {
    fn take_back(&mut self, block: u64) {
        self.durable.remove(&block);
        self.volatile.remove(&block);
        self.kept.remove(&block);
    }
}

/// A store with one or two data directories. The first is on a disk that can fail, and holds a replica in each state.
struct World {
    root: TempDir,
    disk: UnreliableDisk,
    store: Arc<BlockStore>,
    promises: Guarantees,
}

fn content(block: u64) -> Vec<u8> {
    if let FULL | FULL_TWIN = block {
        return bytes(2 * GROUP_BYTES as usize);
    }
    let block = if block == HELD_TWIN { HELD } else { block };
    // Blocks with ids from `PACKED` on are small enough for a pack.
    bytes(if block < PACKED { 70_000 } else { 0 } + block as usize)
}

fn write(store: &Arc<BlockStore>, block: u64, sync: bool) -> Result<(), StoreError> {
    try_store_block(store, key(block), &content(block), sync)
}

/// Returns the data directories below `root`: `one`, and also `two` if it exists.
fn dirs(root: &Path) -> Vec<PathBuf> {
    let [one, two] = ["one", "two"].map(|name| root.join(name));
    if two.exists() { vec![one, two] } else { vec![one] }
}

fn layouts(root: &Path) -> Vec<Layout> {
    dirs(root).into_iter().map(Layout::with_two_shards).collect()
}

/// Opens the store as datanode start-up does, but on a single thread.
fn start(disk: Arc<dyn Disk>, root: &Path) -> Result<Arc<BlockStore>, Refused> {
    let (volumes, _) = open_layouts(&Seams { disk, ..Seams::system() }, layouts(root), 0, true)?;
    let mut found = Vec::new();
    let storages: Vec<_> = volumes.iter().map(Storage::of).collect();
    for storage in &storages {
        let volume = &storage.volume;
        storage.packs.configure(PACK_BYTES, 7);
        if !volume.has_failed() {
            match scan(storage) {
                Ok(scan) => found.push(scan),
                Err(cause) => {
                    volume
                        .give_up(&super::volume::DirectoryError::io("listing its replicas")(cause));
                }
            }
        }
    }
    Ok(build_store(storages, found))
}

fn restart(root: &Path) -> Arc<BlockStore> {
    start(healthy_disk(), root).expect("a start needs no help")
}

fn world(directories: usize) -> World {
    let root = temp_dir();
    ["one", "two"][..directories].iter().for_each(|name| {
        std::fs::create_dir(root.path().join(name)).unwrap();
    });
    let disk = UnreliableDisk::over(root.path()).unwrap();
    let store = start(Arc::new(disk.clone()), root.path()).unwrap();
    write(&store, HELD, true).unwrap();
    write(&store, UNSYNCED, false).unwrap();
    write(&store, BAD, true).unwrap();
    store.replicas.quarantine(key(BAD), "a test");
    write(&store, PACKED, true).unwrap();
    assert!(store.map.find(key(PACKED)).unwrap().packed.is_some());
    disk.strike_below(&dirs(root.path())[0]);
    let promises = Guarantees {
        durable: [HELD, PACKED].into(),
        volatile: [UNSYNCED].into(),
        kept: [BAD].into(),
        disk: disk.clone(),
        scrub_passes: 0,
    };
    World { root, disk, store, promises }
}

/// Runs a scenario without faults. Returns its number of disk operations, and how many of them modify the disk.
fn operations_of(scenario: &Scenario, directories: usize) -> (u64, u64) {
    let mut world = world(directories);
    let before = (world.disk.operations(), world.disk.changes());
    (scenario.run)(&world.store, &mut world.promises);
    (world.disk.operations() - before.0, world.disk.changes() - before.1)
}

fn assert_whole(store: &Arc<BlockStore>, block: u64, when: &str) {
    let content = content(block);
    let value = tree_of(0, &content).1.chaining_value;
    let expected = ExpectedReplica { length: content.len() as u64, value };
    if let Err(failure) = store.replicas.verify(key(block), Some(expected)) {
        panic!("{when}: {failure}");
    }
}

fn replicas(store: &BlockStore) -> BTreeMap<ReplicaKey, Replica> {
    let (mut found, mut after) = (BTreeMap::new(), None);
    while let Some((key, replica)) = store.map.lock().inventory.next_after(after) {
        found.insert(key, replica);
        after = Some(key);
    }
    found
}

/// Returns all replica files in all data directories, including unfinished, quarantined and deleted ones.
fn files(root: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for dir in layouts(root).iter().flat_map(Layout::directories) {
        for entry in std::fs::read_dir(dir).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.is_file() {
                found.insert(path);
            }
        }
    }
    found
}

/// Checks that every file belongs to a replica in the inventory or to a known open block, and that none of these lacks
/// its files.
fn assert_accounted(store: &BlockStore, root: &Path, when: &str) {
    let mut left = files(root);
    for (key, replica) in replicas(store).into_iter().filter(|(_, it)| it.packed.is_none()) {
        let name = ReplicaName::whole(key, replica.length);
        let layout = store.disks.volume(replica.volume).layout();
        let mut take = |place, kind| left.remove(&layout.file(place, &name, kind));
        if replica.is_good() {
            let whole = take(Place::Blocks, FileKind::Data)
                && take(Place::Blocks, FileKind::side_of(replica.state));
            assert!(whole, "{when}: {key} has no files");
        } else {
            let kinds = [FileKind::Data, FileKind::Side, FileKind::UnsyncedSide];
            let kept = kinds.map(|kind| take(Place::Quarantine, kind) || take(Place::Blocks, kind));
            assert!(kept.contains(&true), "{when}: nothing is left of the bad {key}");
        }
    }
    let state = store.map.lock();
    for (key, file) in state.open.without_writer() {
        assert!(left.remove(&file.path()), "{when}: nothing is left of the open {key}");
        let hashes = ReplicaName::copy(ReplicaKey { generation: file.written_under(), ..key });
        left.remove(&file.volume.layout().file(Place::Writing, &hashes, FileKind::Hashes));
    }
    drop(state);
    assert_eq!(left, BTreeSet::new(), "{when}: files that belong to nothing");
}

/// Restarts the store on the remaining files and checks the durability guarantees in `promises`. It does so twice,
/// because start-up itself must not break any.
fn check_after_start(root: &Path, promises: &Guarantees, process_only: bool, when: &str) {
    let mut before = None;
    for _ in 0..2 {
        let store = restart(root);
        assert!(load_position(store.disks.volumes()[0]).passes >= promises.scrub_passes, "{when}");
        store.deferred_syncs.sync_all_deferred(); // This verifies the replicas that were never synced.
        promises.durable.iter().for_each(|block| assert_whole(&store, *block, when));
        if process_only {
            promises.volatile.iter().for_each(|block| assert_whole(&store, *block, when));
        }
        let found = replicas(&store);
        for (key, replica) in &found {
            if replica.is_good() {
                assert_whole(&store, key.block.0, when);
            }
        }
        for block in &promises.kept {
            assert!(found.contains_key(&key(*block)), "{when}: block {block} was forgotten");
        }
        assert_accounted(&store, root, when);
        assert_open_is_not_less(&store, promises, when);
        // Every start moves the last batch of the open pack.
        let found: Vec<_> = found.iter().map(|(key, it)| (*key, it.length, it.state)).collect();
        if let Some(before) = before.replace(found.clone()) {
            assert_eq!(found, before, "{when}: a second start finds something else");
        }
    }
}

/// Checks that if an append to a durable replica left an open block, that block still starts with all of the replica's
/// bytes.
fn assert_open_is_not_less(store: &BlockStore, promises: &Guarantees, when: &str) {
    let state = store.map.lock();
    for (key, file) in state.open.without_writer() {
        if promises.durable.contains(&key.block.0) {
            let mut found = vec![0; content(key.block.0).len()];
            file.data().read_exact_at(&mut found, 0).unwrap();
            assert!(found == content(key.block.0), "{when}: {key} is less than what it was");
        }
    }
}

fn crash_everywhere(scenario: &Scenario) {
    let (_, count) = operations_of(scenario, 1);
    assert!(count >= 2, "it does nothing to the disk");
    for at in 0..=count {
        for (names, bytes) in LOSSES {
            let mut world = world(1);
            world.disk.plan(Fault::Crash { at });
            (scenario.run)(&world.store, &mut world.promises);
            assert_eq!(world.disk.has_crashed(), at < count);
            drop(world.store);
            world.disk.lose_power(names, bytes).unwrap();
            let process_only = (names, bytes) == LOSSES[0];
            let when = format!("crash at {at} of {count}, names {names:?}, bytes {bytes:?}");
            check_after_start(world.root.path(), &world.promises, process_only, &when);
        }
    }
}

/// Injects a one-time error and then a permanent error at each operation. The guarantees must hold both while the store
/// keeps running and after a restart.
fn fail_everywhere(scenario: &Scenario, errno: i32) {
    let (count, _) = operations_of(scenario, 2);
    for at in 0..count {
        for fault in [Fault::Once { at, errno }, Fault::From { at, errno }] {
            let mut world = world(2);
            let when = format!("{fault:?} of {count}");
            world.disk.plan(fault);
            (scenario.run)(&world.store, &mut world.promises);
            world.disk.heal();
            check_going_on(&world, errno, &when);
            drop(world.store);
            check_after_start(world.root.path(), &world.promises, true, &when);
        }
    }
}

fn check_going_on(world: &World, errno: i32, when: &str) {
    let (store, promises) = (&world.store, &world.promises);
    for block in promises.durable.iter().chain(&promises.volatile) {
        assert_whole(store, *block, when);
    }
    let failed: Vec<bool> =
        store.disks.volumes().iter().map(|volume| volume.has_failed()).collect();
    assert!(!failed[1] && (errno != ENOSPC || !failed[0]), "{when}: {failed:?}");
    // The datanode still accepts new blocks, using the other data directory if necessary.
    let next = key(77);
    try_store_block(store, next, &content(77), true)
        .unwrap_or_else(|cause| panic!("{when}: {cause}"));
    let taken = store.map.lock().inventory.get(next).unwrap();
    assert_eq!(usize::from(taken.volume.0), usize::from(failed[0]), "{when}");
    store.replicas.drop_replica(next).unwrap();
}

macro_rules! everywhere {
    ($($name:ident: $scenario:ident;)*) => {
        mod crash {
            $(#[test] fn $name() { super::crash_everywhere(&super::$scenario); })*
        }
        mod io_error {
            $(#[test] fn $name() { super::fail_everywhere(&super::$scenario, super::EIO); })*
        }
        mod encrypted {
            $(#[test] #[ignore = "slow; `.ci/full long` runs it"] fn $name() {
                super::encrypted(|| super::crash_everywhere(&super::$scenario));
                super::encrypted(|| super::fail_everywhere(&super::$scenario, super::EIO));
            })*
        }
        mod full_disk {
            $(#[test] fn $name() { super::fail_everywhere(&super::$scenario, super::ENOSPC); })*
        }
    };
}

everywhere! {
    anywhere_in_a_synced_write_keeps_every_promise: SYNCED_WRITE;
    anywhere_in_a_direct_write_keeps_every_promise: DIRECT_WRITE;
    anywhere_in_an_unsynced_write_keeps_every_promise: UNSYNCED_WRITE;
    anywhere_in_the_replacement_of_a_bad_replica_keeps_every_promise: REPLACEMENT;
    anywhere_in_a_repair_copy_keeps_every_promise: REPAIR_COPY;
    anywhere_in_a_drop_keeps_every_promise: DROP;
    anywhere_in_the_drop_of_a_bad_replica_keeps_every_promise: BAD_DROP;
    anywhere_in_a_quarantine_keeps_every_promise: QUARANTINE;
    anywhere_in_a_late_sync_keeps_every_promise: LATE_SYNC;
    anywhere_in_a_packed_write_keeps_every_promise: PACKED_WRITE;
    anywhere_in_the_drop_of_a_packed_replica_keeps_every_promise: PACKED_DROP;
    anywhere_in_the_quarantine_of_a_packed_replica_keeps_every_promise: PACKED_QUARANTINE;
    anywhere_in_an_append_to_a_packed_replica_keeps_every_promise: PACKED_APPEND;
    anywhere_in_the_life_of_a_pack_keeps_every_promise: PACKED_AGAIN;
    anywhere_in_freeing_space_at_the_reserve_keeps_every_promise: FREEING_WHEN_TIGHT;
    anywhere_in_freeing_space_on_a_full_disk_keeps_every_promise: FREEING_WHEN_FULL;
    anywhere_in_discarding_an_append_keeps_every_promise: DISCARDED_APPEND;
    anywhere_in_the_making_of_twins_keeps_every_promise: TWINS;
    anywhere_in_saving_the_place_of_the_scrubber_keeps_every_promise: SCRUB_SAVE;
}

mod direct_test;
mod drain_test;
mod space_test;
mod start_test;
