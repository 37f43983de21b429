//! Tests of user quotas. After each command, `World` also recomputes every user's usage.

use doldam_proto::wire::{AppendCommand, Caller, CensusCommand, SetXattrCommand};
use proptest::prelude::*;

use super::*;
use crate::engine::namespace::access::tests::{caller, chmod, chown};
use crate::engine::namespace::snapshot::diff_test::{self, Op, any_path, step};
use crate::engine::namespace::snapshot::tests::{delete_snapshot, snapshot};
use crate::engine::namespace::testing::world::{
    BLOCK, World, append_command, complete, create, create_command, delete, mkdir, trash,
};
use crate::engine::namespace::tree::entry::tests::symlink;

fn census(max_items: u32) -> Change {
    Change::Census(CensusCommand { max_items })
}

fn xattr(path: &str, bytes: usize) -> Change {
    let path = path.to_owned();
    let name = "user.a".to_owned();
    let value = vec![1; bytes].into();
    Change::SetXattr(SetXattrCommand { path, name, value, ..Default::default() })
}

fn usage(world: &World, user: &str) -> (u64, u64) {
    let usage = owners::get(&world.tables, user).unwrap();
    (usage.names, usage.space)
}

/// Returns a world in which Ann makes the requests, owns `/d`, and has these quotas.
fn world(names: u64, space: u64) -> World {
    let mut world = World::new();
    world.caller = Some(caller("ann", &[]));
    world.mkdir("/d");
    world.own(census(1000)).unwrap();
    let quota = SetUserQuotaCommand {
        user: "ann".to_owned(),
        names_quota: Some(names),
        space_quota: Some(space),
    };
    world.own(Change::SetUserQuota(quota)).unwrap();
    world
}

fn is_exceeded<T: std::fmt::Debug>(result: Result<T, FsError>) -> bool {
    match result {
        Err(
            FsError::SpaceQuotaExceeded { path, .. } | FsError::NamesQuotaExceeded { path, .. },
        ) => path == "user ann",
        other => panic!("{other:?}"),
    }
}

/// Returns the space of one full block of a test file.
fn block_space() -> u64 {
    BLOCK * u64::from(create_command("/f").replication)
}

#[test]
fn the_trash_counts_until_it_is_emptied_and_a_write_then_waits_for_the_collection() {
    let mut world = world(0, block_space());
    world.write_file("/d/f", &[BLOCK]);
    world.request(1, trash("/d/f", false)).unwrap();
    assert!(is_exceeded(world.request(1, create("/d/g"))));
    world.request(1, delete("/.trash/ann", true)).unwrap();
    let mut waited = 0;
    while let Err(refusal) = world.request(1, create("/d/g")) {
        assert!(matches!(refusal, FsError::Unavailable { .. }), "{refusal}");
        waited += world.collect(1).0.items;
    }
    assert!(waited > 1);
}

#[test]
fn deleted_and_truncated_blocks_count_while_a_snapshot_keeps_them() {
    let mut world = world(0, 3 * block_space());
    let inode = world.write_file("/d/f", &[BLOCK, BLOCK]).inode_id;
    world.write_file("/d/g", &[BLOCK - 2000]);
    world.request(1, snapshot("/d", "s")).unwrap();
    let cut = AppendCommand { truncate: true, truncate_to: BLOCK, ..append_command("/d/f", 0, 0) };
    for change in [Change::Append(cut), complete(inode, BLOCK, Vec::new()), delete("/d/g", false)] {
        world.request(1, change).unwrap();
    }
    world.collect_all(10);
    assert!(is_exceeded(world.request(1, xattr("/d", 8000))));
    world.request(1, delete_snapshot("/d", "s")).unwrap();
    world.collect_all(10);
    assert_eq!(usage(&world, "ann"), (2, block_space()));
}

#[test]
fn snapshots_and_the_attributes_that_they_keep_count() {
    let mut world = world(3, 2500);
    world.request(1, xattr("/d", 1000)).unwrap();
    for (name, bytes, fits) in [("a", 1001, true), ("b", 1002, false)] {
        world.request(1, snapshot("/d", name)).unwrap();
        assert_eq!(world.request(1, xattr("/d", bytes)).is_ok(), fits);
    }
    assert!(is_exceeded(world.request(1, snapshot("/d", "c"))));
    assert!(is_exceeded(world.request(1, mkdir("/e", false))));
}

#[test]
fn a_full_quota_does_not_block_other_users_or_a_change_of_owner() {
    let mut world = world(2, 1);
    world.request(1, chmod("/d", 0o777)).unwrap();
    world.request(1, snapshot("/d", "s")).unwrap();
    world.caller = Some(caller("bob", &[]));
    world.write_file("/d/f", &[BLOCK]);
    assert_eq!(usage(&world, "bob"), (1, block_space()));
    world.caller = Some(caller("sue", &[]));
    world.request(1, chown("/d/f", "ann", "")).unwrap();
    assert_eq!((usage(&world, "ann").0, usage(&world, "bob")), (3, (0, 0)));
}

#[test]
fn a_concat_moves_blocks_between_owners() {
    let mut world = diff_test::world();
    world.caller = Some(caller("sue", &[]));
    world.request(1, chown("/d/a/b/g", "ann", "")).unwrap();
    world.own(census(1000)).unwrap();
    diff_test::join(&mut world);
    world.request(1, delete_snapshot("/d", "s")).unwrap();
    world.collect_all(10);
    assert_eq!(usage(&world, "ann"), (1, 14 * block_space() / BLOCK));
    assert_eq!(usage(&world, "sue"), (0, 0));
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => diff_test::op(),
        1 => (1..4_u32).prop_map(|items| Op::Ask(census(items))),
        1 => (any_path(), 0..9_usize).prop_map(|(path, bytes)| Op::Ask(xattr(&path, bytes))),
        1 => (any_path(), "[xy]", "[xy]").prop_map(|(path, owner, group)| Op::Ask(chown(&path, &owner, &group))),
        1 => (any_path(), 0..0o1000_u32).prop_map(|(path, mode)| Op::Ask(chmod(&path, mode))),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(doldam_test_support::cases(64)))]
    #[test]
    fn the_usage_stays_right_while_the_census_runs(ops in prop::collection::vec(("[xy]", op()), 1..80)) {
        let mut world = World::new();
        for (user, op) in ops {
            world.caller = Some(Caller { superuser: true, ..caller(&user, &["x"]) });
            step(&mut world, op);
        }
        world.own(census(1000)).unwrap();
    }
}

#[test]
fn the_target_of_a_link_counts_until_it_is_collected() {
    let mut world = world(0, 5);
    world.request(1, symlink("four", "/d/a", false)).unwrap();
    assert_eq!(usage(&world, "ann").1, 4);
    assert!(is_exceeded(world.request(1, symlink("four", "/d/b", false))));
    world.own(chown("/d/a", "bob", "")).unwrap();
    assert_eq!(usage(&world, "bob"), (1, 4));
    world.request(1, delete("/d/a", false)).unwrap();
    world.collect_all(10);
    assert_eq!(usage(&world, "bob"), (0, 0));
}

const MIRRORED: &str = "mirror-0000000a-00000001-5";

fn as_superuser(world: &mut World, change: Change) {
    let user = world.caller.replace(caller("sue", &[]));
    world.request(1, change).unwrap();
    world.caller = user;
}

#[test]
fn what_only_a_mirrors_snapshots_keep_counts_for_no_user() {
    for has_own_snapshot in [false, true] {
        let mut world = world(0, 0);
        let empty = usage(&world, "ann");
        world.mkdir("/d/sub");
        world.write_file("/d/sub/f", &[BLOCK]);
        if has_own_snapshot {
            world.request(1, snapshot("/d", "own")).unwrap();
        }
        as_superuser(&mut world, snapshot("/d", MIRRORED));
        world.request(1, delete("/d/sub", true)).unwrap();
        world.collect_all(2);
        if has_own_snapshot {
            assert!(usage(&world, "ann").1 >= block_space());
        } else {
            assert_eq!(usage(&world, "ann"), empty);
        }
    }
}

#[test]
fn an_owner_cannot_create_or_delete_a_mirrors_snapshot() {
    let mut world = world(0, 0);
    let is_refused = |result| matches!(result, Err(FsError::SuperuserOnly { .. }));
    assert!(is_refused(world.request(1, snapshot("/d", MIRRORED))));
    as_superuser(&mut world, snapshot("/d", MIRRORED));
    assert!(is_refused(world.request(1, delete_snapshot("/d", MIRRORED))));
    world.request(1, snapshot("/d", "mirror-1")).unwrap();
    as_superuser(&mut world, delete_snapshot("/d", MIRRORED));
}

#[test]
fn only_a_superusers_request_can_ignore_quotas() {
    let mut world = world(1, 0);
    for (user, is_allowed) in [("ann", false), ("sue", true)] {
        world.caller = Some(Caller { user: "ann".to_owned(), ..caller(user, &[]) });
        let mut command = world.command(1, mkdir("/d/x", false));
        command.request.as_mut().unwrap().ignores_quotas = true;
        assert_eq!(world.run(command).is_ok(), is_allowed);
    }
}
