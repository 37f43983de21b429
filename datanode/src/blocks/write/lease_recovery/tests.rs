//! Tests of recovering and finalizing blocks on the namenode's command. They also crash every operation on an open
//! block at each step, with each kind of data loss.

use doldam_proto::id::Generation;
use doldam_runtime::disk::unreliable::{self, Bytes, EIO, Names, UnreliableDisk};

use super::*;
use crate::engine::replica::ReplicaState;
use crate::testing::open::{
    Fixture, Stop, crash_at_every_step, events, finish, fixture, key, read, recover, recover_from,
    recover_order, restarted, take_over, writer,
};
use crate::testing::{Operation, bytes, open_reserving_store, open_store, store_block, tree_of};

const GROUP: usize = GROUP_BYTES as usize;

#[test]
fn a_block_is_recovered_and_its_prefix_finalized_across_restarts() {
    for length in [1, GROUP - 1, GROUP, GROUP + 1, 3 * GROUP] {
        let content = bytes(length);
        for restarts in 0..3 {
            let mut fixture = fixture();
            drop(writer(&fixture.store, key(2), &content));
            if restarts > 0 {
                fixture = restarted(fixture);
            }
            let found = recover(&fixture.store, 5).unwrap();
            let tree = tree_of(0, &content).0;
            assert_eq!((found.written_under, found.length), (key(2), length as u64));
            assert_eq!(found.groups, tree.groups());
            let first = tree_of(0, &content[..length.min(GROUP)]).1;
            assert_eq!(found.first_root, first.root_value);
            if restarts > 1 {
                fixture = restarted(fixture);
            }
            // Older generation stamps are rejected, even after a restart.
            let late = fixture.store.map.begin_take_over(key(4)).err().unwrap();
            assert!(matches!(late, StoreError::OtherGeneration { .. }), "{late}");
            assert_eq!(recover(&fixture.store, 5).unwrap().groups, tree.groups());

            let kept = &content[..length - length / 3];
            finish(&fixture.store, 5, kept).unwrap();
            let events = events(&fixture.store);
            let (length, value) = (kept.len() as u64, tree_of(0, kept).1.chaining_value);
            let stored = (key(5), ReplicaEvent::Stored { length, value });
            assert_eq!(events.last(), Some(&stored));
            fixture.store.replicas.verify(key(5), None).unwrap();
            let replica = fixture.store.map.lock().inventory.get(key(5)).unwrap();
            assert_eq!((replica.length, replica.state), (length, ReplicaState::Final));
            // A repeated recovery reports the finalized length.
            assert_eq!(recover(&fixture.store, 5).unwrap().length, length);
        }
    }
}

#[test]
fn a_disk_at_its_reserve_finalizes_a_recovered_block() {
    const RESERVE: u64 = 10 << 20;
    let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
    let store = open_reserving_store(disk.handle(), dir.path(), RESERVE);
    let content = bytes(GROUP + 5);
    drop(writer(&store, key(2), &content));
    disk.limit_space(RESERVE - 1);
    assert!(store.disks.volumes()[0].reserve(1).is_none());
    recover(&store, 3).unwrap();
    finish(&store, 3, &content).unwrap();
    store.replicas.verify(key(3), None).unwrap();
}

#[test]
fn a_replica_opened_for_append_is_recovered_and_finalized_unchanged() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = bytes(GROUP + 5);
    store_block(store, key(1), &content, true);
    let found = recover(store, 3).unwrap();
    assert_eq!((found.written_under, found.length), (key(1), content.len() as u64));
    finish(store, 3, &content).unwrap();
    store.replicas.verify(key(3), None).unwrap();
    store.replicas.verify(key(1), None).unwrap();
    let nothing = store.map.begin_recovery(ReplicaKey::new(9, 2)).unwrap();
    assert_eq!(store.recover(&nothing, recover_order(2)).unwrap().copy, None);
}

#[test]
fn recovery_reports_the_copy_that_has_the_visible_or_the_synced_bytes() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = content();
    let torn = [&content[..GROUP + 5], &[0; 50]].concat();
    // After a power failure, the newer open block has fewer valid bytes than the older replica.
    store_block(store, key(1), &content, true);
    drop(writer(store, key(2), &torn));
    let told = |generation, shown, floor| {
        let found = recover_from(store, generation, shown, floor).unwrap();
        let copy = found.copy.unwrap();
        (copy.length, copy.written_under, found.has_shown, found.has_floor)
    };
    let (long, short) = (content.len() as u64, torn.len() as u64);
    assert_eq!(told(3, None, None), (short, key(2), false, false), "the newest");
    assert_eq!(told(4, Some(&content), None), (long, key(1), true, false));
    assert_eq!(told(5, Some(&torn), Some(&content)), (short, key(2), true, false));
    let start = &content[..GROUP + 7];
    assert_eq!(told(6, Some(start), Some(&content[..9])), (long, key(1), true, true));
    let [lost, other] = [[&content[..], &[1]].concat(), bytes(4 * GROUP)];
    assert_eq!(told(7, Some(&lost), Some(start)), (long, key(1), false, true));
    assert_eq!(told(8, Some(&lost), Some(&other)), (short, key(2), false, false));
    // The open block now has the generation stamp of the last recovery command, whichever copy was reported. So older
    // writers are rejected.
    let late = store.map.begin_take_over(key(7)).err().unwrap();
    assert!(matches!(late, StoreError::OtherGeneration { found: Generation(8), .. }), "{late}");
    assert!(restarted(fixture).store.map.begin_take_over(key(7)).is_err());
}

#[test]
fn a_replica_damaged_by_a_power_failure_is_quarantined_during_recovery() {
    let Fixture { dir, store, .. } = fixture();
    let content = bytes(2 * GROUP);
    store_block(&store, key(1), &content, false);
    // Simulate a power failure in which the sidecar reached the disk but the data did not.
    let data = dir.path().join("blocks/2b/00000000000001ab_1_131072.data");
    std::fs::write(data, vec![0; 2 * GROUP]).unwrap();
    let failed = recover_from(&store, 2, Some(&content), None).unwrap_err();
    assert!(matches!(failed, StoreError::Damaged { .. }), "{failed}");
    let found = recover_from(&store, 3, Some(&content), None).unwrap();
    assert_eq!((found.copy, found.has_shown), (None, false), "it is in quarantine now");
}

#[test]
fn recovery_fails_instead_of_reporting_no_replica_while_a_volume_is_unresponsive() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = content();
    assert_eq!(recover_from(store, 2, Some(&content), None).unwrap().copy, None);
    drop(writer(store, key(3), &content));
    store.disks.volumes()[0].mark_unresponsive(std::time::Duration::from_secs(1));
    let more = [&content[..], &[1]].concat();
    for shown in [&content, &more] {
        let failed = recover_from(store, 4, Some(shown), None).unwrap_err();
        assert!(matches!(failed, StoreError::Disk { .. }), "{failed}");
    }
    let other = ReplicaKey::new(9, 2);
    let failed = store.recover(&store.map.begin_recovery(other).unwrap(), recover_order(2));
    assert!(matches!(failed, Err(StoreError::DirectoryFailed { .. })), "{failed:?}");
}

#[test]
fn recovery_fails_instead_of_reporting_no_replica_if_the_block_failed_to_load() {
    let fixture = fixture();
    drop(writer(&fixture.store, key(1), &content()));
    let Fixture { dir, store, .. } = fixture;
    drop(store);
    let disk = UnreliableDisk::untracked();
    disk.fail(Operation::Open, "writing/", 5);
    let store = open_store(disk.handle(), &[dir.path()]);
    assert_eq!(store.map.lock().held(key(1)), []);
    let failed = recover_from(&store, 2, Some(&content()), None).unwrap_err();
    assert!(matches!(failed, StoreError::Disk { .. }), "{failed}");
}

#[test]
fn a_block_that_does_not_match_the_command_is_kept_and_not_finalized() {
    let fixture = fixture();
    let store = &fixture.store;
    let content = bytes(GROUP + 5);
    drop(writer(store, key(1), &content));
    recover(store, 3).unwrap();
    assert!(matches!(finish(store, 3, &[1; 50]), Err(StoreError::OtherBytes { .. })));
    assert!(matches!(finish(store, 3, &bytes(GROUP + 6)), Err(StoreError::NotFound { .. })));
    assert_eq!(recover(store, 3).unwrap().length, content.len() as u64);
    finish(store, 3, &content).unwrap();
}

fn content() -> Vec<u8> {
    bytes(2 * GROUP + 100)
}

/// Checks that the block still starts with `content` and can be resumed, wherever the crash happened.
fn still_has(store: &Arc<BlockStore>, content: &[u8], stop: Stop) {
    store.deferred_syncs.sync_all_deferred();
    let length = content.len();
    // Check reads only after a process crash. After a power failure, a file may keep its name but lose its data.
    // Another copy then has the data, and the reader detects the bad one by its hash.
    if stop.is_process_crash() {
        let held = store.map.lock().held(key(9));
        assert!(held.iter().any(|it| it.length >= length as u64), "{stop}: {held:?}");
        assert!(read(store, key(9), length) == content, "{stop}");
    }
    let taken = take_over(store, key(9), content);
    let (partial, _) = taken.unwrap_or_else(|cause| panic!("{stop}: {cause}"));
    let (tree, digest) = tree_of(0, content);
    partial.publish(&tree, &digest, true).unwrap();
    store.replicas.verify(key(9), None).unwrap();
    assert!(read(store, key(9), length) == content, "{stop}");
}

/// Creates an open block with `content`, syncs it, and abandons it.
fn leave_synced(store: &Arc<BlockStore>, key: ReplicaKey, content: &[u8]) {
    let partial = writer(store, key, content);
    partial.file().sync().unwrap();
}

#[test]
fn synced_bytes_survive_a_crash_at_every_step_of_publishing() {
    let content = content();
    for sync in [false, true] {
        let setup = |store: &Arc<BlockStore>| {
            leave_synced(store, key(1), &content);
            drop(take_over(store, key(2), &content).unwrap());
        };
        let work = |store: &Arc<BlockStore>| {
            let Ok((partial, _)) = take_over(store, key(3), &content) else { return };
            let (tree, digest) = tree_of(0, &content);
            _ = partial.publish(&tree, &digest, sync);
        };
        crash_at_every_step(setup, work, |store, (), stop| still_has(store, &content, stop));
    }
}

#[test]
fn bytes_survive_a_crash_at_every_step_of_a_sync_and_a_loss_of_power_once_it_is_done() {
    let content = content();
    let setup = |store: &Arc<BlockStore>| drop(writer(store, key(1), &content));
    let work = |store: &Arc<BlockStore>| {
        let Ok((mut partial, _)) = take_over(store, key(2), &content) else { return false };
        let synced = partial.file().sync().is_ok();
        if partial.write(content.len() as u64, b"more").is_ok() {
            _ = partial.file().sync();
        }
        synced
    };
    crash_at_every_step(setup, work, |store, synced, stop| {
        if synced || stop.is_process_crash() {
            still_has(store, &content, stop);
        }
    });
}

/// After a failed sync, a file still reads correctly, but a power failure loses its data even if a later sync succeeds.
#[test]
fn a_block_left_open_by_a_failed_sync_is_made_durable_after_a_restart() {
    let (dir, content) = (tempfile::tempdir().unwrap(), content());
    let disk = UnreliableDisk::over(dir.path()).unwrap();
    let start = |disk: UnreliableDisk| open_store(Arc::new(disk), &[dir.path()]);
    let store = start(disk.clone());
    let partial = writer(&store, key(1), &content);
    disk.plan(unreliable::Fault::Once { at: 0, errno: EIO });
    partial.file().sync().unwrap_err();
    drop(partial);
    drop(store);
    let store = start(disk.clone());
    finish(&store, 2, &content).unwrap();
    drop(store);
    disk.lose_power(Names::Synced, Bytes::Synced).unwrap();
    let store = start(UnreliableDisk::over(dir.path()).unwrap());
    store.replicas.verify(key(2), None).unwrap();
}

/// A durable block that is resumed must stay durable, even if its writer requests no sync. The old generation is
/// deleted once the new one is committed, which can happen before the deferred sync.
#[test]
fn durable_bytes_stay_durable_when_published_without_a_sync() {
    for was_whole in [false, true] {
        let (dir, content) = (tempfile::tempdir().unwrap(), content());
        let disk = UnreliableDisk::over(dir.path()).unwrap();
        let start = |disk: &UnreliableDisk| open_store(Arc::new(disk.clone()), &[dir.path()]);
        let store = start(&disk);
        if was_whole {
            store_block(&store, key(1), &content, true);
        } else {
            leave_synced(&store, key(1), &content);
        }
        drop(store);
        let store = start(&disk);
        let (partial, tree) = take_over(&store, key(2), &content).unwrap();
        partial.publish(&tree, &tree.digest().unwrap(), false).unwrap();
        assert_eq!(store.replicas.drop_replica(key(1)).unwrap(), was_whole);
        drop(store);
        disk.lose_power(Names::Kept, Bytes::Synced).unwrap();
        let store = start(&UnreliableDisk::over(dir.path()).unwrap());
        store.replicas.verify(key(2), None).unwrap();
    }
}

/// Resumes a durable block at the offset `there`, syncs it and finalizes it. Injects a crash at every step.
fn check_going_on(setup: impl Fn(&Arc<BlockStore>), there: usize) {
    let content = content();
    let whole = [&content[..there], &[5; 100]].concat();
    let work = |store: &Arc<BlockStore>| {
        let taken = take_over(store, key(2), &content[..there]);
        let Ok((mut partial, _)) = taken else { return there };
        if partial.write(there as u64, &whole[there..]).is_err() {
            return there;
        }
        let (tree, digest) = tree_of(0, &whole);
        if partial.advance(&tree, there as u64).is_err() {
            return there;
        }
        let synced = partial.file().sync().is_ok();
        let published = partial.publish(&tree, &digest, true).is_ok();
        if synced || published { whole.len() } else { there }
    };
    crash_at_every_step(setup, work, |store, promised, stop| {
        if store.map.find(key(1)).is_ok() {
            store.replicas.verify(key(1), None).unwrap();
        }
        still_has(store, &whole[..promised], stop);
    });
}

#[test]
fn bytes_survive_a_crash_at_every_step_of_truncating_and_resuming_an_open_block() {
    check_going_on(|store| leave_synced(store, key(1), &content()), GROUP + 7);
}

#[test]
fn bytes_survive_a_crash_at_every_step_of_an_append() {
    check_going_on(|store| store_block(store, key(1), &content(), true), content().len());
}

#[test]
fn bytes_survive_a_crash_at_every_step_of_a_truncation() {
    check_going_on(|store| store_block(store, key(1), &content(), true), GROUP + 7);
}

#[test]
fn bytes_survive_a_crash_at_every_step_of_recovering_and_finishing() {
    let content = content();
    let kept = &content[..GROUP + 5];
    for was_cut in [false, true] {
        let setup = |store: &Arc<BlockStore>| {
            if was_cut {
                // The open block shares its data file with a longer replica, so truncating it requires a copy.
                let longer = [&content[..], &[1; 9]].concat();
                store_block(store, key(1), &longer, true);
                take_over(store, key(2), &content).unwrap().0.file().sync().unwrap();
            } else {
                leave_synced(store, key(2), &content);
            }
        };
        let work = |store: &Arc<BlockStore>| {
            let Ok(take) = store.map.begin_recovery(key(3)) else { return false };
            let recovered = store.recover(&take, recover_order(3));
            drop(take);
            recovered.is_ok() && finish(store, 3, kept).is_ok()
        };
        crash_at_every_step(setup, work, |store, finished, stop| {
            store.deferred_syncs.sync_all_deferred();
            assert!(!finished || store.map.find(key(3)).is_ok(), "{stop}: it was finished");
            // The namenode repeats its commands, which must have the same result as without the crash.
            let found = recover(store, 3).unwrap();
            assert!(found.length >= kept.len() as u64, "{stop}");
            assert!(found.written_under.generation >= key(2).generation, "{stop}");
            if store.map.find(key(3)).is_err() {
                finish(store, 3, kept).unwrap_or_else(|cause| panic!("{stop}: {cause}"));
            }
            store.replicas.verify(key(3), None).unwrap();
            assert!(read(store, key(3), kept.len()) == kept, "{stop}");
        });
    }
}

crate::testing::encrypted::also_encrypted! {
    a_disk_at_its_reserve_finalizes_a_recovered_block,
    a_replica_opened_for_append_is_recovered_and_finalized_unchanged,
    recovery_reports_the_copy_that_has_the_visible_or_the_synced_bytes,
    a_replica_damaged_by_a_power_failure_is_quarantined_during_recovery,
    recovery_fails_instead_of_reporting_no_replica_while_a_volume_is_unresponsive,
    recovery_fails_instead_of_reporting_no_replica_if_the_block_failed_to_load,
    a_block_that_does_not_match_the_command_is_kept_and_not_finalized,
    a_block_left_open_by_a_failed_sync_is_made_durable_after_a_restart,
    durable_bytes_stay_durable_when_published_without_a_sync,
    ; slow:
    a_block_is_recovered_and_its_prefix_finalized_across_restarts,
    synced_bytes_survive_a_crash_at_every_step_of_publishing,
    bytes_survive_a_crash_at_every_step_of_a_sync_and_a_loss_of_power_once_it_is_done,
    bytes_survive_a_crash_at_every_step_of_truncating_and_resuming_an_open_block,
    bytes_survive_a_crash_at_every_step_of_an_append,
    bytes_survive_a_crash_at_every_step_of_a_truncation,
    bytes_survive_a_crash_at_every_step_of_recovering_and_finishing,
}
