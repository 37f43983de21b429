//! Crashes and failures while a block is written with direct I/O and preallocation.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use doldam_runtime::config::ByteSize;
use doldam_runtime::disk::direct::{ALIGNMENT, padding};
use doldam_runtime::disk::unreliable::{Bytes, Names};

use doldam_runtime::disk::OpenMode;
use doldam_runtime::encryption::{DATA_HEADER_BYTES, EncryptedFile};

use super::*;
use crate::blocks::write::partial::PartialReplica;
use crate::testing::healthy_disk;

const GROUP: usize = GROUP_BYTES as usize;
/// The maximum block length. It is far more than the test writes, so that leaked preallocated space is noticed.
const LENGTH_MAX: u64 = 4 << 20;

fn write_direct(
    partial: &mut PartialReplica,
    offset: usize,
    bytes: &[u8],
) -> Result<(), StoreError> {
    let mut memory = vec![0; bytes.len() + ALIGNMENT];
    let start = padding(&memory, 0);
    let aligned = &mut memory[start..start + bytes.len()];
    aligned.copy_from_slice(bytes);
    let (one, two) = aligned.split_at_mut(ALIGNMENT);
    partial.write_bulk(offset as u64, &mut [one, two], true)
}

/// Writes block [`FULL`] without finalizing it: the first 64 KiB through the page cache, and the second with direct
/// I/O.
fn write_mixed(store: &Arc<BlockStore>) -> Result<PartialReplica, StoreError> {
    let content = content(FULL);
    let mut partial = store.begin_write(key(FULL), 0, LENGTH_MAX)?;
    partial.write(0, &content[..GROUP])?;
    partial.advance(&tree_of(0, &content[..GROUP]).0, 0)?;
    write_direct(&mut partial, GROUP, &content[GROUP..])?;
    partial.advance(&tree_of(0, &content).0, GROUP_BYTES)?;
    Ok(partial)
}

pub(super) const DIRECT_WRITE: Scenario = Scenario {
    run: |store, promises| {
        let (tree, digest) = tree_of(0, &content(FULL));
        if write_mixed(store).and_then(|partial| partial.publish(&tree, &digest, true)).is_ok() {
            promises.durable.insert(FULL);
        }
    },
};

fn allocated_bytes(path: &Path) -> u64 {
    std::fs::metadata(path).unwrap().blocks() * 512
}

#[test]
fn a_power_failure_leaves_no_zeros_before_a_direct_write() {
    let world = world(1);
    let partial = write_mixed(&world.store).unwrap();
    let path = partial.file().path();
    world.disk.lose_power(Names::Kept, Bytes::Direct).unwrap();
    let disk = healthy_disk();
    let file = disk.open(&path, OpenMode::Read).unwrap();
    let file = match partial.volume.encryption.key() {
        Some(key) => Box::new(EncryptedFile::open(file, key, DATA_HEADER_BYTES).unwrap()),
        None => file,
    };
    let mut found = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut found, 0).unwrap();
    assert!(found == content(FULL));
}

#[test]
fn no_crash_leaves_preallocated_space_after_a_start() {
    let (_, count) = operations_of(&DIRECT_WRITE, 1);
    let mut most_before_start = 0;
    for at in 0..=count {
        let mut world = world(1);
        world.disk.plan(Fault::Crash { at });
        (DIRECT_WRITE.run)(&world.store, &mut world.promises);
        drop(world.store);
        let most = || files(world.root.path()).iter().map(|path| allocated_bytes(path)).max();
        most_before_start = most_before_start.max(most().unwrap());
        let _store = restart(world.root.path());
        assert!(most().unwrap() < LENGTH_MAX / 2, "crash at {at} of {count}");
    }
    assert!(most_before_start >= LENGTH_MAX / 2, "nothing was preallocated");
}

#[test]
fn a_writer_that_leaves_frees_its_preallocated_space() {
    let world = world(1);
    let partial = write_mixed(&world.store).unwrap();
    let path = partial.file().path();
    assert!(allocated_bytes(&path) >= LENGTH_MAX / 2);
    drop(partial);
    assert!(allocated_bytes(&path) < LENGTH_MAX / 2);
}

#[tokio::test(start_paused = true)]
async fn a_paced_frame_reports_its_wait_for_another_writer_once() {
    let (world, wait) = (world(1), Duration::from_millis(50));
    let partial = world.store.begin_write(key(FULL), 0, LENGTH_MAX).unwrap();
    let volume = Arc::clone(&partial.volume);
    let turn = volume.pacer.turn.lock().await;
    let other_writer = async move {
        tokio::time::sleep(wait).await;
        drop(turn);
    };
    let writing = partial.write_paced(0, content(FULL), false, ByteSize(1));
    let (written, ()) = tokio::join!(writing, other_writer);
    let (mut partial, _) = written.unwrap();
    assert_eq!(partial.take_pacing_delay(), wait);
    assert!(partial.take_pacing_delay().is_zero());
}

crate::testing::encrypted::also_encrypted! {
    a_power_failure_leaves_no_zeros_before_a_direct_write,
    no_crash_leaves_preallocated_space_after_a_start,
    a_writer_that_leaves_frees_its_preallocated_space,
}
