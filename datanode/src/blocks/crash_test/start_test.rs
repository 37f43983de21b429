//! Tests of crashes while a datanode starts or formats its data directories.

use doldam_runtime::disk::unreliable::flip_bit;

use super::*;

/// Crashes at every step of a start-up that has to clean up every kind of leftover file.
#[test]
fn the_next_startup_recovers_from_a_crash_at_any_step_of_startup() {
    let leftovers = |world: &World| {
        let layout = layouts(world.root.path()).remove(0);
        let copy = |from: PathBuf, to: PathBuf| std::fs::copy(from, to).unwrap();
        let held = ReplicaName::whole(key(HELD), content(HELD).len() as u64);
        let source = |kind| layout.file(Place::Blocks, &held, kind);
        let leave = |place, block, kind| {
            let name = ReplicaName::whole(key(block), held.length.unwrap());
            copy(source(kind), layout.file(place, &name, kind));
        };
        leave(Place::Trash, 64 + 1, FileKind::Data);
        leave(Place::Blocks, 64 + 1, FileKind::Side);
        leave(Place::Blocks, 64 + 2, FileKind::Data);
        leave(Place::Writing, 64 + 2, FileKind::Side);
        leave(Place::Writing, 64 + 3, FileKind::Side);
        leave(Place::Blocks, 64 + 4, FileKind::Data);
        leave(Place::Quarantine, 64 + 4, FileKind::Side);
    };
    let run = |world: &World, fault: Option<Fault>| {
        let disk = UnreliableDisk::over(world.root.path()).unwrap();
        if let Some(fault) = fault {
            disk.plan(fault);
        }
        drop(start(Arc::new(disk.clone()), world.root.path()));
        disk
    };
    let prepared = || {
        let mut world = world(1);
        leftovers(&world);
        world.promises.kept.insert(64 + 4);
        world.store = restart_elsewhere();
        world
    };
    let count = run(&prepared(), None).changes();
    assert!(count >= 8, "{count}");
    for at in 0..count {
        for (names, bytes) in [LOSSES[0], LOSSES[4]] {
            let world = prepared();
            run(&world, Some(Fault::Crash { at })).lose_power(names, bytes).unwrap();
            let when = format!("crash at {at} of {count} of a start, {names:?}");
            check_after_start(world.root.path(), &world.promises, true, &when);
        }
    }
}

/// Fails each operation of a deferred sync, restarts the process without losing the page cache, and then cuts the
/// power. Data that the failed sync left only in the page cache must not be treated as durable.
#[test]
fn a_replica_finalized_after_a_failed_sync_and_a_restart_survives_a_power_failure() {
    let (count, _) = operations_of(&LATE_SYNC, 1);
    for at in 0..count {
        let World { root, disk, store, mut promises } = world(1);
        disk.plan(Fault::Once { at, errno: EIO });
        store.deferred_syncs.sync_all_deferred();
        disk.heal();
        drop(store);
        let store = start(Arc::new(disk.clone()), root.path()).unwrap();
        store.deferred_syncs.sync_all_deferred();
        let when = format!("error at {at} of {count} of a late sync");
        let held = store.map.find(key(UNSYNCED)).unwrap();
        assert_eq!(held.state, ReplicaState::Final, "{when}");
        promises.durable.insert(UNSYNCED);
        drop(store);
        let (names, bytes) = LOSSES[4];
        disk.lose_power(names, bytes).unwrap();
        check_after_start(root.path(), &promises, false, &when);
    }
}

/// The same for a pack, whose failed batch the next start finds in the page cache.
#[test]
fn a_record_that_is_served_after_a_failed_sync_and_a_start_survives_a_loss_of_power() {
    let (count, _) = operations_of(&PACKED_WRITE, 1);
    for at in 0..count {
        let World { root, disk, store, mut promises } = world(1);
        disk.plan(Fault::From { at, errno: EIO });
        (PACKED_WRITE.run)(&store, &mut promises);
        disk.heal();
        drop(store);
        let store = start(Arc::new(disk.clone()), root.path()).unwrap();
        promises
            .durable
            .extend((NEW_SMALL..NEW_SMALL + 2).filter(|it| store.map.is_synced(key(*it))));
        drop(store);
        let (names, bytes) = LOSSES[4];
        disk.lose_power(names, bytes).unwrap();
        check_after_start(root.path(), &promises, false, &format!("errors from {at} of {count}"));
    }
}

#[test]
fn a_crash_in_the_deferred_sync_of_replicas_found_at_startup_loses_no_durable_data() {
    let run = |fault: Option<Fault>| {
        let World { root, disk, store, promises } = world(1);
        drop(store);
        let store = start(Arc::new(disk.clone()), root.path()).unwrap();
        let before = disk.changes();
        if let Some(fault) = fault {
            disk.plan(fault);
        }
        store.deferred_syncs.sync_all_deferred();
        let count = disk.changes() - before;
        (root, disk, promises, count)
    };
    let (.., count) = run(None);
    assert!(count >= 10, "{count}");
    for at in 0..count {
        for (names, bytes) in LOSSES {
            let (root, disk, promises, _) = run(Some(Fault::Crash { at }));
            disk.lose_power(names, bytes).unwrap();
            let process_only = (names, bytes) == LOSSES[0];
            let when = format!("crash at {at} of {count}, names {names:?}, bytes {bytes:?}");
            check_after_start(root.path(), &promises, process_only, &when);
        }
    }
}

/// Returns a store in an unrelated temporary directory. Assigning it to `World::store` drops the original store, which
/// releases its directory locks.
fn restart_elsewhere() -> Arc<BlockStore> {
    let root = tempfile::tempdir().unwrap();
    restart(root.path())
}

#[test]
fn data_directories_open_after_a_crash_at_any_step_of_formatting() {
    let adopt = |fault: Option<Fault>| {
        let root = temp_dir();
        let disk = UnreliableDisk::over(root.path()).unwrap();
        if let Some(fault) = fault {
            disk.plan(fault);
        }
        let seams = Seams { disk: Arc::new(disk.clone()), ..Seams::system() };
        let adopted = open_directories(&seams, &dirs(root.path()), 0).map(|(_, identity)| identity);
        (root, disk, adopted.ok())
    };
    let count = adopt(None).1.changes();
    for at in 0..=count {
        for (names, bytes) in [LOSSES[0], LOSSES[4]] {
            let (root, disk, adopted) = adopt(Some(Fault::Crash { at }));
            assert_eq!(adopted.is_some(), at == count);
            disk.lose_power(names, bytes).unwrap();
            let seams = Seams { disk: healthy_disk(), ..Seams::system() };
            let again = open_directories(&seams, &dirs(root.path()), 0);
            let (volumes, identity) = again.unwrap_or_else(|(path, cause)| {
                panic!("crash at {at}, {names:?} {bytes:?}: {}: {cause}", path.display())
            });
            assert!(adopted.is_none_or(|before| before == identity), "another node: {at}");
            assert!(volumes.iter().all(|volume| scan(&Storage::of(volume)).is_ok()));
        }
    }
}

#[test]
fn a_crash_anywhere_in_a_start_keeps_the_bytes_of_a_record_with_a_damaged_header() {
    let run = |fault: Option<Fault>| {
        let World { root, store, .. } = world(1);
        let layout = store.disks.volumes()[0].layout().clone();
        drop(store);
        let pack = std::fs::read_dir(layout.packs()).unwrap().next().unwrap().unwrap().path();
        flip_bit(&pack, 79, 0).unwrap();
        let disk = UnreliableDisk::over(root.path()).unwrap();
        if let Some(fault) = fault {
            disk.plan(fault);
        }
        if let Ok(store) = start(Arc::new(disk.clone()), root.path()) {
            reclaim_all(&store);
        }
        (root, disk, layout)
    };
    for at in 0..=run(None).1.changes() {
        for (names, bytes) in LOSSES {
            let (root, disk, layout) = run(Some(Fault::Crash { at }));
            disk.lose_power(names, bytes).unwrap();
            reclaim_all(&restart(root.path()));
            let mut saved = std::fs::read_dir(layout.damaged()).unwrap();
            let is_saved = saved.any(|file| {
                std::fs::read(file.unwrap().path()).unwrap().ends_with(&content(PACKED))
            });
            assert!(is_saved, "crash at {at}, names {names:?}, bytes {bytes:?}");
        }
    }
}

crate::testing::encrypted::also_encrypted! {
    a_replica_finalized_after_a_failed_sync_and_a_restart_survives_a_power_failure,
    data_directories_open_after_a_crash_at_any_step_of_formatting,
    ; slow:
    the_next_startup_recovers_from_a_crash_at_any_step_of_startup,
    a_record_that_is_served_after_a_failed_sync_and_a_start_survives_a_loss_of_power,
    a_crash_in_the_deferred_sync_of_replicas_found_at_startup_loses_no_durable_data,
}
