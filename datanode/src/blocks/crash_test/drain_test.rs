//! Faults at every step of draining a data directory, on either disk.

use super::*;

/// Returns a world whose durable replicas are all in its first directory.
fn filled() -> World {
    let world = world(2);
    world.store.disks.volumes()[1].set_draining(true).unwrap();
    move_from(&world.store, 1);
    world.store.disks.volumes()[1].set_draining(false).unwrap();
    world.disk.strike_below(world.root.path());
    world
}

fn move_from(store: &Arc<BlockStore>, index: u16) {
    let held: Vec<_> = replicas(store).into_iter().filter(|(_, it)| it.volume.0 == index).collect();
    _ = store.replicas.relocate(&held);
}

fn drain(world: &World) {
    if world.store.disks.begin_drain(&dirs(world.root.path())[0]).is_ok() {
        move_from(&world.store, 0);
        // The deletions reach the source's disk as early as they can.
        let source = world.store.disks.volumes()[0];
        for dir in source.layout().directories() {
            _ = source.disk().sync_dir(&dir);
        }
    }
}

/// Drains without faults. Returns the number of disk operations, and how many of them modify a disk.
fn count() -> (u64, u64) {
    let world = filled();
    let places = || [HELD, PACKED].map(|block| world.store.map.find(key(block)).unwrap().volume.0);
    let before = (world.disk.operations(), world.disk.changes(), places());
    drain(&world);
    assert_eq!((before.2, places()), ([0, 0], [1, 1]));
    (world.disk.operations() - before.0, world.disk.changes() - before.1)
}

#[test]
fn a_power_failure_at_any_step_of_a_drain_loses_no_replica() {
    for at in 0..=count().1 {
        for (names, bytes) in LOSSES {
            let world = filled();
            world.disk.plan(Fault::Crash { at });
            drain(&world);
            drop(world.store);
            world.disk.lose_power(names, bytes).unwrap();
            check_after_start(
                world.root.path(),
                &world.promises,
                false,
                &format!("crash at {at}, {names:?}, {bytes:?}"),
            );
        }
    }
}

#[test]
fn a_failing_or_full_target_loses_no_replica() {
    for at in 0..count().0 {
        for fault in [Fault::Once { at, errno: EIO }, Fault::From { at, errno: ENOSPC }] {
            let (world, when) = (filled(), format!("{fault:?}"));
            world.disk.strike_below(&dirs(world.root.path())[1]);
            world.disk.plan(fault);
            drain(&world);
            world.disk.heal();
            world
                .promises
                .durable
                .iter()
                .for_each(|block| assert_whole(&world.store, *block, &when));
            drop(world.store);
            check_after_start(world.root.path(), &world.promises, true, &when);
        }
    }
}

crate::testing::encrypted::also_encrypted! {
    ; slow:
    a_power_failure_at_any_step_of_a_drain_loses_no_replica,
    a_failing_or_full_target_loses_no_replica,
}
