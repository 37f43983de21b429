//! Test helpers for a block store without a datanode: they write, abandon, resume and recover a block, and simulate a
//! crash at every step.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::block::BlockBytes;
use doldam_proto::convert::datanode::{BlockStart, FinishOrder, RecoverOrder};
use doldam_proto::digest::BlockTree;
use doldam_proto::id::{BlockId, Generation};
use doldam_runtime::disk::unreliable::{Bytes, Fault, Names, UnreliableDisk};
use tempfile::TempDir;

use super::{healthy_disk, open_store, store_over, temp_dir, tree_of};
use crate::blocks::StoreError;
use crate::blocks::format::layout::Layout;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::store::BlockStore;
use crate::blocks::write::lease_recovery::{Recovered, RecoveredCopy};
use crate::blocks::write::partial::PartialReplica;
use crate::blocks::write::takeover::Start;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;

const MIB: u64 = 1 << 20;

pub(crate) fn key(generation: u64) -> ReplicaKey {
    ReplicaKey::new(0x1ab, generation)
}

pub(crate) struct Fixture {
    pub(crate) dir: TempDir,
    pub(crate) disk: UnreliableDisk,
    pub(crate) store: Arc<BlockStore>,
}

pub(crate) fn fixture() -> Fixture {
    let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
    let store = open_store(disk.handle(), &[dir.path()]);
    Fixture { dir, disk, store }
}

/// Simulates a restart by reopening the store from its data directory.
pub(crate) fn restarted(Fixture { dir, store, .. }: Fixture) -> Fixture {
    drop(store); // Releases the lock on the data directory.
    let disk = UnreliableDisk::untracked();
    let store = open_store(disk.handle(), &[dir.path()]);
    Fixture { dir, disk, store }
}

pub(crate) fn start(content: &[u8]) -> Start {
    let value = tree_of(0, content).1.chaining_value;
    Start { file_offset: 0, length: content.len() as u64, value, length_max: MIB }
}

/// Starts a block, writes `content`, and returns the unfinalized replica.
pub(crate) fn writer(store: &Arc<BlockStore>, key: ReplicaKey, content: &[u8]) -> PartialReplica {
    let mut partial = store.begin_write(key, 0, MIB).unwrap();
    partial.write(0, content).unwrap();
    partial.advance(&tree_of(0, content).0, 0).unwrap();
    partial
}

pub(crate) fn take_over(
    store: &Arc<BlockStore>,
    key: ReplicaKey,
    content: &[u8],
) -> Result<(PartialReplica, BlockTree), StoreError> {
    store.take_over(store.map.begin_take_over(key)?, start(content))
}

/// Resumes a block after its first `there` bytes, writes the rest of `content`, and finalizes the replica.
pub(crate) fn append(store: &Arc<BlockStore>, key: ReplicaKey, content: &[u8], there: usize) {
    let (mut partial, _) = take_over(store, key, &content[..there]).unwrap();
    partial.write(there as u64, &content[there..]).unwrap();
    let (tree, digest) = tree_of(0, content);
    partial.advance(&tree, there as u64).unwrap();
    partial.publish(&tree, &digest, true).unwrap();
}

pub(crate) fn read(store: &BlockStore, key: ReplicaKey, length: usize) -> Vec<u8> {
    let readable = store.replicas.open_to_read(key, length as u64).unwrap();
    let mut content = vec![0; length];
    readable.data().read_exact_at(&mut content, 0).unwrap();
    let groups = readable.proof(length as u64, 0..groups_of(length as u64)).unwrap();
    let value = tree_of(0, &content).0.groups().iter().flat_map(|it| it.0).collect::<Vec<u8>>();
    assert_eq!(&groups[..], &value[..], "the proof is for what is read");
    content
}

pub(crate) fn events(store: &BlockStore) -> Vec<(ReplicaKey, ReplicaEvent)> {
    store.reports.take(Duration::ZERO, 100).events
}

pub(crate) fn recover_order(generation: u64) -> RecoverOrder {
    RecoverOrder {
        block: BlockId(0x1ab),
        generation: Generation(generation),
        file_offset: 0,
        block_bytes: BlockBytes::new(MIB).unwrap(),
        shown: None,
        floor: None,
    }
}

pub(crate) fn recover(store: &Arc<BlockStore>, generation: u64) -> Option<RecoveredCopy> {
    recover_from(store, generation, None, None).unwrap().copy
}

/// Runs a lease recovery command. It looks for a local copy that starts with `shown` (the bytes visible to readers) or,
/// failing that, with `floor` (the bytes that were synced).
pub(crate) fn recover_from(
    store: &Arc<BlockStore>,
    generation: u64,
    shown: Option<&[u8]>,
    floor: Option<&[u8]>,
) -> Result<Recovered, StoreError> {
    let take = store.map.begin_recovery(key(generation)).unwrap();
    let start = |content: &[u8]| BlockStart {
        length: content.len() as u64,
        chaining_value: tree_of(0, content).1.chaining_value,
    };
    let (shown, floor) = (shown.map(start), floor.map(start));
    store.recover(&take, RecoverOrder { shown, floor, ..recover_order(generation) })
}

pub(crate) fn finish_order(generation: u64, content: &[u8]) -> FinishOrder {
    FinishOrder {
        block: BlockId(0x1ab),
        generation: Generation(generation),
        file_offset: 0,
        length: content.len() as u64,
        chaining_value: tree_of(0, content).1.chaining_value,
        from_newer: false,
    }
}

pub(crate) fn finish(
    store: &Arc<BlockStore>,
    generation: u64,
    content: &[u8],
) -> Result<(), StoreError> {
    store.finish(store.map.begin_take_over(key(generation))?, finish_order(generation, content))
}

/// The ways in which a crash can lose unsynced directory entries and file contents.
pub(crate) const LOSSES: [(Names, Bytes); 6] = [
    (Names::Kept, Bytes::Kept), // Nothing is lost, as after `kill -9`.
    (Names::Kept, Bytes::Synced),
    (Names::Kept, Bytes::Zeroed),
    (Names::Synced, Bytes::Kept),
    (Names::Synced, Bytes::Synced),
    (Names::Synced, Bytes::Zeroed),
];

/// A simulated crash: the disk operation at which it occurred, and the kind of data loss.
#[derive(Clone, Copy)]
pub(crate) struct Stop {
    step: u64,
    lost: (Names, Bytes),
}

impl Stop {
    /// Returns whether only the process crashed, so that no unsynced data was lost.
    pub(crate) fn is_process_crash(&self) -> bool {
        self.lost == LOSSES[0]
    }
}

impl std::fmt::Display for Stop {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { step, lost: (names, bytes) } = self;
        write!(formatter, "at change {step}, names {names:?}, bytes {bytes:?}")
    }
}

/// Simulates a crash at each disk change that `work` makes, with each kind of data loss, and then reopens the store for
/// `check`. `work` returns the guarantees that it had received before the crash.
pub(crate) fn crash_at_every_step<T>(
    setup: impl Fn(&Arc<BlockStore>),
    work: impl Fn(&Arc<BlockStore>) -> T,
    check: impl Fn(&Arc<BlockStore>, T, Stop),
) {
    for lost in LOSSES {
        for step in 0.. {
            let dir = temp_dir();
            let disk = UnreliableDisk::over(dir.path()).unwrap();
            let layout = Layout::with_two_shards(dir.path().to_owned());
            let store = store_over(Arc::new(disk.clone()), [layout.clone()], 0, 0);
            setup(&store);
            disk.plan(Fault::Crash { at: step });
            let promised = work(&store);
            let has_stopped = disk.has_crashed();
            drop(store); // Releases the lock on the data directory.
            disk.lose_power(lost.0, lost.1).unwrap();
            let store = store_over(healthy_disk(), [layout], 0, 0);
            check(&store, promised, Stop { step, lost });
            if !has_stopped {
                assert!(step >= 3, "{step} steps");
                break;
            }
        }
    }
}
