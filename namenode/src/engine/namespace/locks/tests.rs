//! Tests conflicts, permissions, limits and the end of locks.

use doldam_proto::wire::{ExpireLeaseCommand, LockFence, SetSafeModeCommand};

use super::*;
use crate::engine::namespace::past::testing::{chmod, user};
use crate::engine::namespace::testing::world::{World, client_id, delete, mkdir};
use crate::engine::namespace::view;

fn range(first: u64, last: u64, exclusive: bool) -> LockRange {
    LockRange { first, last, exclusive }
}

fn lock(world: &mut World, client: u8, inode_id: u64, ranges: &[LockRange]) -> Result<(), FsError> {
    let command = SetLocksCommand { inode_id, ranges: ranges.to_vec(), ..Default::default() };
    world.request(client, Change::SetLocks(command)).map(drop)
}

#[test]
fn only_overlapping_ranges_conflict_also_in_safe_mode_and_after_a_deletion() {
    let mut world = World::new();
    let file = world.write_file("/f", &[5]).inode_id;
    lock(&mut world, 1, file, &[range(0, 9, false), range(20, 29, true)]).unwrap();
    world.request(1, delete("/f", false)).unwrap();
    world.collect_all(10);
    world.request(1, Change::SetSafeMode(SetSafeModeCommand { on: true })).unwrap();
    for (wanted, is_free) in [
        (range(0, 19, false), true),
        (range(9, 9, true), false),
        (range(10, 19, true), true),
        (range(29, 40, false), false),
    ] {
        assert_eq!(lock(&mut world, 2, file, &[wanted]).is_ok(), is_free, "{wanted:?}");
    }
    assert_eq!(view::lease_holders(&world.tables, None, 9).unwrap(), [1, 2].map(client_id));
    for client in [1, 2] {
        lock(&mut world, client, file, &[]).unwrap();
    }
    world.assert_empty();
}

#[test]
fn a_long_range_conflicts_also_if_shorter_ones_follow_its_start() {
    let mut world = World::new();
    let file = world.write_file("/f", &[5]).inode_id;
    lock(&mut world, 1, file, &[range(50, 50, false)]).unwrap();
    for is_exclusive in [true, false] {
        let wanted = [range(60, 61, true), range(0, 99, is_exclusive), range(5, 6, true)];
        assert_eq!(lock(&mut world, 2, file, &wanted).is_err(), is_exclusive);
    }
}

#[test]
fn an_expired_holder_learns_of_it_and_its_fenced_requests_fail() {
    let mut world = World::new();
    let inode_id = world.write_file("/f", &[5]).inode_id;
    lock(&mut world, 1, inode_id, &[range(0, 0, true)]).unwrap();
    let client_id = client_id(1).to_bytes();
    let fence = LockFence { inode_id, client_id: client_id.clone() };
    let fenced = |world: &mut World, path| {
        let mut command = world.command(2, mkdir(path, false));
        command.request.as_mut().unwrap().fence = Some(Box::new(fence.clone()));
        world.run(command).map(drop)
    };
    fenced(&mut world, "/a").unwrap();
    world.own(Change::ExpireLease(ExpireLeaseCommand { client_id })).unwrap();
    let lost = Err(FsError::LeaseLost { inode: inode_id });
    assert_eq!(fenced(&mut world, "/b"), lost);
    let release = SetLocksCommand { inode_id, is_held: true, ..Default::default() };
    assert_eq!(world.request(1, Change::SetLocks(release)).map(drop), lost);
    lock(&mut world, 3, inode_id, &[range(0, 0, true)]).unwrap();
}

#[test]
fn a_user_cannot_lock_what_they_cannot_open() {
    let mut world = World::with_history();
    world.mkdir("/d");
    let file = world.write_file("/d/f", &[5]).inode_id;
    for (directory, mode, is_allowed) in
        [(0o755, 0o600, false), (0o700, 0o666, false), (0o711, 0o604, true), (0o711, 0o602, true)]
    {
        world.caller = Some(user("root"));
        world.request(1, chmod("/d", directory)).unwrap();
        world.request(1, chmod("/d/f", mode)).unwrap();
        world.caller = Some(user("ann"));
        assert_eq!(lock(&mut world, 2, file, &[range(0, 0, true)]).is_ok(), is_allowed, "{mode:o}");
    }
    assert!(lock(&mut world, 2, file + 1, &[range(0, 0, true)]).is_err(), "a future file");
}

#[test]
fn the_ranges_of_a_file_and_of_a_user_are_limited() {
    let mut world = World::new();
    let file = world.write_file("/f", &[5]).inode_id;
    let ranges = vec![range(0, 0, false); FILE_LOCK_RANGES_MAX + 1];
    assert!(matches!(lock(&mut world, 1, file, &ranges), Err(FsError::InvalidArgument { .. })));
    let fitting = (USER_LOCK_RANGES_MAX / FILE_LOCK_RANGES_MAX as u64) as u8;
    let command =
        SetLocksCommand { inode_id: file, ranges: ranges[1..].to_vec(), ..Default::default() };
    for client in 1..=fitting + 1 {
        let command = world.command(client, Change::SetLocks(command.clone()));
        let applied = crate::engine::namespace::apply(&world.tables, &command).unwrap();
        assert_eq!(applied.outcome.is_ok(), client <= fitting);
        world.tables.apply_changes(applied.changes);
    }
}
