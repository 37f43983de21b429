//! Tests of reserving and releasing disk space, and of the free space that a data directory always keeps.

use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::disk::Space;

use super::*;
use crate::blocks::format::layout::Layout;
use crate::engine::replica::VolumeIndex;
use crate::testing::cluster::key;
use crate::testing::{UnreliableDisk, bytes, open_store, try_store_block};

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 10 * MIB;

struct Fixture {
    _dir: tempfile::TempDir,
    disk: UnreliableDisk,
    volume: Arc<Volume>,
}

fn with_room(bytes: u64) -> Fixture {
    let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
    disk.limit_space(bytes);
    let layout = Layout::new(dir.path().to_owned());
    let (volume, _) = Volume::open(disk.handle(), layout, VolumeIndex(0), RESERVE).unwrap();
    Fixture { _dir: dir, disk, volume: Arc::new(volume) }
}

#[test]
fn a_disk_at_its_reserve_rejects_blocks_until_space_is_freed() {
    let Fixture { disk, volume, _dir } = with_room(RESERVE + 8 * MIB);
    assert_eq!(volume.space().available, 8 * MIB);
    assert!(volume.reserve(8 * MIB).is_none(), "no room for the sidecar");
    drop(volume.reserve(7 * MIB).unwrap());
    disk.limit_space(RESERVE - 1);
    assert!(volume.reserve(1).is_none());
    assert_eq!(volume.seen_space().available, 0);
    disk.limit_space(RESERVE + 8 * MIB);
    assert!(volume.reserve(7 * MIB).is_some());
}

#[test]
fn reserved_space_is_unavailable_to_others_until_it_is_used_or_released() {
    let Fixture { volume, _dir, .. } = with_room(RESERVE + 100 * MIB);
    let mut first = volume.reserve(60 * MIB).unwrap();
    assert!(volume.reserve(60 * MIB).is_none());
    first.used(20 * MIB); // This frees 20 MiB, because the simulated disk ignores written bytes.
    assert_eq!(volume.seen_space().available, 60 * MIB - sidecar_bytes(60 * MIB));
    drop(first);
    assert_eq!(volume.seen_space().available, 100 * MIB);
}

#[test]
fn concurrent_reservations_never_use_the_disk_reserve() {
    let Fixture { volume, _dir, .. } = with_room(RESERVE + 64 * MIB);
    let promised: Vec<Reservation> = std::thread::scope(|scope| {
        let writer = || {
            let mut all = Vec::new();
            while let Some(reservation) = volume.reserve(MIB) {
                all.push(reservation);
            }
            all
        };
        let writers: Vec<_> = (0..8).map(|_| scope.spawn(writer)).collect();
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    assert_eq!(promised.len(), 63, "of 64 MiB the sidecars take some");
    drop(promised);
    assert_eq!(volume.seen_space().available, 64 * MIB);
}

#[test]
fn a_disk_without_free_inodes_is_full_but_lets_open_blocks_finish() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
    disk.limit_space(1 << 30);
    let store = open_store(disk.handle(), &[dir.path()]);
    let mut open = store.disks.volumes()[0].reserve(MIB).unwrap();
    disk.set_free_inodes(1000);
    assert_eq!(store.disks.volumes()[0].space().available, 0);
    let refusal = try_store_block(&store, key(1), &bytes(10), true).unwrap_err();
    assert!(refusal.is_full() && refusal.to_string().contains("no free inodes"), "{refusal}");
    assert!(open.extend(MIB));
    disk.set_free_inodes(2000);
    try_store_block(&store, key(1), &bytes(10), true).unwrap();
}

#[test]
fn directories_on_one_file_system_share_its_space() {
    let disk = UnreliableDisk::untracked();
    disk.limit_space(100 * MIB);
    disk.set_file_system_id(1);
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let store = open_store(disk.handle(), &[dirs[0].path(), dirs[1].path()]);
    let [first, second] = store.disks.volumes()[..] else { panic!("two directories") };
    let half = Space { total: 1 << 39, available: 50 * MIB };
    assert_eq!(
        [store.disks.reported_space(first), store.disks.reported_space(second)],
        [half, half]
    );

    first.mark_unresponsive(Duration::from_secs(30));
    assert_eq!(store.disks.reported_space(second), Space { total: 1 << 40, available: 100 * MIB });
}

#[test]
fn a_block_of_unknown_length_is_accepted_as_far_as_it_fits() {
    let fixture = crate::testing::open::fixture();
    fixture.disk.limit_space(MIB);
    let content = bytes(300_000);
    let mut partial = fixture.store.begin_write(key(1), 0, 128 * MIB).unwrap();
    partial.write(0, &content).unwrap();
    assert!(partial.write(300_000, &bytes(MIB as usize)).unwrap_err().is_full());
}
