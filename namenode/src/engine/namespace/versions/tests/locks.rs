//! Tests of object locks.

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::object::HEADERS_XATTR;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::versioning_command::Change as VersioningChange;
use doldam_proto::wire::{
    AppendCommand, Conditions, DefaultRetention, EnableLocks, EntryCommand, EntryRelink,
    ForgetRequestsCommand, ObjectLock, RemoveXattrCommand, Retention, SetReplicationCommand,
    SetRetention, SetXattrCommand, SnapshotLock, entry_command,
};

use super::{
    DAY_MS, bucket, delete_version, enable, on_version, path_of, put, put_locked, shown,
    versioning, why,
};
use crate::engine::namespace::access::tests::chown;
use crate::engine::namespace::object::tests::remove;
use crate::engine::namespace::past::testing::{chmod, user};
use crate::engine::namespace::testing::world::{World, append_command, delete, rename, trash};

fn with_default(retention: Option<DefaultRetention>) -> Change {
    versioning(VersioningChange::Locks(EnableLocks { retention }))
}

fn locked_bucket() -> World {
    let mut world = bucket();
    world.request(1, with_default(None)).unwrap();
    world
}

fn retention(world: &World, is_compliance: bool, days: u64) -> Option<Retention> {
    let period = Some(SnapshotLock { since: None, until_ms: world.time_ms() + days * DAY_MS });
    (days > 0).then_some(Retention { is_compliance, period })
}

fn put_for_a_day(world: &mut World, key: &str, is_compliance: bool) -> u64 {
    let lock = ObjectLock { retention: retention(world, is_compliance, 1), is_held: None };
    put_locked(world, key, 5, Some(lock)).unwrap()
}

fn bypassing(key: &str, id: u64) -> Change {
    on_version(key, id, true, VersionChange::Delete(Conditions::default()))
}

fn run_for(world: &mut World, passed_ms: u64) {
    let forget = ForgetRequestsCommand { max_items: 1, passed_ms, ..Default::default() };
    world.own(Change::ForgetRequests(forget)).unwrap();
}

#[test]
fn no_command_of_a_superuser_changes_a_locked_version() {
    let mut world = locked_bucket();
    let id = put_for_a_day(&mut world, "d/k", true);
    let blocks = world.blocks("/b/d/k");
    let (path, name) = (|| "/b/d/k".to_owned(), || HEADERS_XATTR.to_owned());
    let relink = EntryRelink { from: path(), ..EntryRelink::default() };
    let relink = Some(entry_command::Change::Relink(relink));
    world
        .request(1, Change::Entry(EntryCommand { path: "/x".to_owned(), change: relink }))
        .unwrap();
    for change in [
        bypassing("d/k", id),
        rename("/b/d/k", "/b/d/l", false),
        rename("/b/d/k", "/k", false),
        Change::Append(append_command("/b/d/k", blocks[0].0, 1)),
        Change::Append(AppendCommand { truncate: true, ..append_command("/b/d/k", 0, 0) }),
        Change::SetReplication(SetReplicationCommand {
            path: path(),
            replication: 1,
            needs_replicas: false,
        }),
        Change::SetXattr(SetXattrCommand {
            path: path(),
            name: name(),
            value: Bytes::from_static(b"a: c"),
            mode: 0,
        }),
        Change::RemoveXattr(RemoveXattrCommand { path: path(), name: name() }),
    ] {
        assert!(why(&mut world, change).contains("compliance mode until"));
    }
    for change in [rename("/b/d", "/b/e", false), rename("/b/d", "/d", false), enable(false)] {
        assert!(why(&mut world, change).contains("object locks"));
    }
    assert_eq!(shown(&world), "d/k5");

    for change in
        [remove("d/k"), delete("/b/d/k", false), delete("/b/d", true), trash("/b/d", true)]
    {
        world.request(1, change).unwrap();
        world.collect_all(5);
        assert_eq!(world.blocks(&path_of("d/k", id)), blocks);
        assert!(why(&mut world, bypassing("d/k", id)).contains("compliance"));
        assert!(why(&mut world, delete("/b", true)).contains("versions"));
        assert!(world.request(1, delete(&path_of("d/k", id), false)).is_err());
        let marker =
            super::listed(&world).iter().find(|it| it.is_delete_marker).unwrap().version_id;
        world.request(1, delete_version("d/k", marker)).unwrap();
    }
    put(&mut world, "d/k", 6);
    assert_eq!(shown(&world), "d/k6 d/k5");
}

#[test]
fn retention_ends_only_when_both_clocks_say_so() {
    for is_wall_first in [false, true] {
        let mut world = locked_bucket();
        let id = put_for_a_day(&mut world, "k", true);
        for is_wall in [is_wall_first, !is_wall_first] {
            assert!(why(&mut world, delete_version("k", id)).contains("is locked"));
            if is_wall {
                world.set_time_ms(world.time_ms() + DAY_MS);
            } else {
                run_for(&mut world, DAY_MS);
            }
        }
        world.request(1, delete_version("k", id)).unwrap();
    }
}

#[test]
fn retention_can_be_extended_but_only_a_bypass_of_governance_weakens_it() {
    let mut world = locked_bucket();
    for is_compliance in [false, true] {
        let id = put_for_a_day(&mut world, "k", is_compliance);
        let mut set = |is_compliance, days, bypasses| {
            let new = SetRetention { retention: retention(&world, is_compliance, days) };
            world
                .request(1, on_version("k", id, bypasses, VersionChange::SetRetention(new)))
                .is_ok()
        };
        assert!(set(is_compliance, 3, false));
        for (mode, days) in [(is_compliance, 2), (is_compliance, 0), (!is_compliance, 4)] {
            assert!(!set(mode, days, false));
        }
        assert_eq!(set(is_compliance, 2, true), !is_compliance);
        assert_eq!(set(is_compliance, 401, false), !is_compliance);
    }
}

#[test]
fn only_the_owner_of_the_bucket_bypasses_governance_and_changes_holds() {
    let mut world = locked_bucket();
    world.request(1, chown("/b", "ann", "")).unwrap();
    world.request(1, chmod("/b", 0o777)).unwrap();
    world.caller = Some(user("bob"));
    let id = put_for_a_day(&mut world, "k", false);
    let hold = |is_held| on_version("k", id, false, VersionChange::SetHold(is_held));
    assert!(why(&mut world, bypassing("k", id)).contains("only its owner"));
    assert!(why(&mut world, hold(true)).contains("only its owner"));
    let Change::Object(mut in_own_directory) =
        bypassing("k", put_for_a_day(&mut world, "own/k", false))
    else {
        unreachable!()
    };
    "/b/own".clone_into(&mut in_own_directory.name.as_mut().unwrap().bucket);
    assert!(why(&mut world, Change::Object(in_own_directory)).contains("another bucket"));
    let held = ObjectLock { retention: None, is_held: Some(true) };
    assert!(matches!(put_locked(&mut world, "l", 1, Some(held)), Err(FsError::NotAllowed { .. })));
    world.caller = Some(user("ann"));
    world.request(1, hold(true)).unwrap();
    assert!(why(&mut world, bypassing("k", id)).contains("legal hold"));
    world.request(1, hold(false)).unwrap();
    assert!(why(&mut world, delete_version("k", id)).contains("governance"));
    world.request(1, bypassing("k", id)).unwrap();

    let long = with_default(Some(DefaultRetention { is_compliance: true, days: 0, years: 7 }));
    assert!(matches!(world.request(1, long.clone()), Err(FsError::SuperuserOnly { .. })));
    world.caller = Some(user("root"));
    world.request(1, long).unwrap();
    let lock = ObjectLock { retention: retention(&world, true, 2000), is_held: None };
    put_locked(&mut world, "l", 1, Some(lock)).unwrap();
}

#[test]
fn the_default_retention_covers_files_that_are_written_or_moved_in() {
    let mut world = bucket();
    let lock = ObjectLock { retention: retention(&world, false, 1), is_held: None };
    let refused = put_locked(&mut world, "k", 1, Some(lock));
    assert!(matches!(refused, Err(FsError::InvalidArgument { .. })), "{refused:?}");
    let default = DefaultRetention { is_compliance: false, days: 1, years: 0 };
    world.request(1, with_default(Some(default))).unwrap();
    put(&mut world, "uploaded", 1);
    world.write_file("/b/filled", &[]);
    world.resize("/b/filled", 3);
    for (from, to) in [("/outside", "/b/moved"), ("/b/.resumed.doldam-part", "/b/resumed")] {
        world.write_file(from, &[5]);
        world.request(1, rename(from, to, false)).unwrap();
    }
    assert_eq!(shown(&world), "filled3 moved5 resumed5 uploaded1");
    for version in super::listed(&world) {
        assert!(
            why(&mut world, delete_version(&version.key, version.version_id))
                .contains("governance")
        );
    }
}
