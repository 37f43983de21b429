//! Tests of who may see and change noncurrent versions.

use doldam_proto::FsError;

use super::{bucket, delete_version, listed, pages, path_of, put, shown};
use crate::engine::namespace::access::tests::chown;
use crate::engine::namespace::object::tests::remove;
use crate::engine::namespace::past::testing::{chmod, user};
use crate::engine::namespace::testing::world::{World, delete, rename};

/// Returns a bucket that all may write, in which Ann has two versions of `d/k`, and the id of the first.
fn shared(mode_of_directory: u32) -> (World, u64) {
    let mut world = bucket();
    world.request(1, chmod("/b", 0o777)).unwrap();
    world.caller = Some(user("ann"));
    world.mkdir("/b/d");
    world.request(1, chmod("/b/d", mode_of_directory)).unwrap();
    let first = put(&mut world, "d/k", 1);
    put(&mut world, "d/k", 2);
    (world, first)
}

#[test]
fn the_versions_of_a_private_directory_stay_private_when_it_is_gone() {
    let (mut world, first) = shared(0o700);
    world.request(1, delete("/b/d", true)).unwrap();
    world.collect_all(5);
    let marker = listed(&world)[0].version_id;
    assert!(world.may_read("ann", &path_of("d/k", first)));

    world.caller = Some(user("bob"));
    assert_eq!(pages(&world, "", "/", 5).unwrap(), []);
    world.mkdir("/b/d");
    assert!(!world.may_read("bob", &path_of("d/k", first)));
    assert_eq!(shown(&world), "d/0");
    for id in [first, marker] {
        let refused = world.request(1, delete_version("d/k", id));
        assert!(matches!(refused, Err(FsError::AccessDenied { .. })), "{refused:?}");
    }
    world.request(1, delete("/b/d", false)).unwrap();

    world.caller = Some(user("ann"));
    world.request(1, delete_version("d/k", marker)).unwrap();
    assert_eq!(world.stat("/b/d/k").length, 2);
    assert!(world.may_read("ann", "/b/d/k") && !world.may_read("bob", "/b/d/k"));
}

#[test]
fn deleting_a_version_never_exposes_an_older_one() {
    let (mut world, _) = shared(0o700);
    world.request(1, rename("/b/d", "/b/e", false)).unwrap();
    world.request(1, chmod("/b/e", 0o755)).unwrap();
    world.caller = Some(user("bob"));
    let own = put(&mut world, "d/k", 3);
    world.request(1, delete_version("d/k", own)).unwrap();
    assert!(!world.exists("/b/d/k"));
    world.caller = Some(user("ann"));
    let derived = listed(&world)[0].version_id;
    world.caller = Some(user("bob"));
    assert!(world.request(1, delete_version("d/k", derived)).is_err());
    assert_eq!(shown(&world), "e/k2");
}

#[test]
fn closing_a_directory_takes_effect_and_opening_one_reveals_nothing() {
    for (then, now, may_read) in
        [(0o755, 0o755, true), (0o755, 0o700, false), (0o700, 0o755, false)]
    {
        let (mut world, first) = shared(then);
        world.request(1, chmod("/b/d", now)).unwrap();
        assert_eq!(world.may_read("bob", &path_of("d/k", first)), may_read, "{then:o} {now:o}");
    }
}

#[test]
fn deleting_needs_the_permission_to_write_the_directory_then_and_now() {
    for (then, now, may_delete) in
        [(0o777, 0o777, true), (0o777, 0o755, false), (0o755, 0o777, false)]
    {
        let (mut world, first) = shared(then);
        world.request(1, chmod("/b/d", now)).unwrap();
        world.caller = Some(user("bob"));
        assert_eq!(world.request(1, delete_version("d/k", first)).is_ok(), may_delete);
        assert_eq!(world.request(1, remove("d/missing")).is_ok(), now == 0o777);
    }
    let (mut world, _) = shared(0o755);
    assert!(world.request(1, super::enable(false)).is_err());
    world.caller = Some(user("root"));
    world.request(1, chown("/b", "ann", "")).unwrap();
    world.caller = Some(user("ann"));
    world.request(1, super::enable(false)).unwrap();
}

#[test]
fn deleting_a_closed_directory_does_not_reopen_its_older_versions() {
    let (mut world, first) = shared(0o755);
    world.request(1, chmod("/b/d", 0o700)).unwrap();
    world.request(1, delete("/b/d", true)).unwrap();
    world.collect_all(5);
    world.caller = Some(user("bob"));
    assert!(!world.may_read("bob", &path_of("d/k", first)));
    assert_eq!(shown(&world), "");
}

#[test]
fn a_listing_needs_only_to_enter_the_directories_above_its_prefix() {
    let (mut world, _) = shared(0o711);
    put(&mut world, "d/e/k", 1);
    put(&mut world, "d/e/k", 2);
    world.caller = Some(user("bob"));
    assert_eq!(pages(&world, "d/e/", "", 5).unwrap().len(), 2);
}
