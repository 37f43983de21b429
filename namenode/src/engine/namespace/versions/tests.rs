//! Tests of S3 versions. The `World` checks the invariants after each command.

mod edits;
mod locks;
mod model;
mod permissions;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::limits::PATH_DEPTH_MAX;
use doldam_proto::object::VersionPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::versioning_command::Change as VersioningChange;
use doldam_proto::wire::{
    AgeHistoryCommand, BucketSettings, Conditions, ExpireFile, Lifecycle, LifecycleRule,
    ListHistoryRequest, ListKeysRequest, ObjectLock, ObjectStatus, SetPolicyCommand,
    VersionCommand, VersioningCommand,
};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object::tests::{command, fill, remove, start};
use crate::engine::namespace::past::testing::{AGE, at, user};
use crate::engine::namespace::testing::world::{
    World, append_command, create, created, delete, flush, path, rename, trash,
};
use crate::engine::namespace::view;

const DAY_MS: u64 = 86_400_000;

fn versioning(change: VersioningChange) -> Change {
    command("", ObjectChange::Versioning(VersioningCommand { change: Some(change) }))
}

fn enable(is_enabled: bool) -> Change {
    versioning(VersioningChange::IsEnabled(is_enabled))
}

/// Returns a world with history and the bucket `/b`, which has versioning.
fn bucket() -> World {
    let mut world = World::with_history();
    world.mkdir("/b");
    world.request(1, enable(true)).unwrap();
    world
}

fn on_version(key: &str, id: u64, bypasses_governance: bool, change: VersionChange) -> Change {
    let version = VersionCommand { id: Some(id), bypasses_governance, change: Some(change) };
    command(key, ObjectChange::Version(version))
}

fn delete_version(key: &str, id: u64) -> Change {
    on_version(key, id, false, VersionChange::Delete(Conditions::default()))
}

fn path_of(key: &str, id: u64) -> String {
    VersionPath { bucket: "/b", id, moment: "", key }.to_string()
}

/// Uploads an object, and returns its version id.
fn put_locked(
    world: &mut World,
    key: &str,
    length: u64,
    lock: Option<ObjectLock>,
) -> Result<u64, FsError> {
    let inode = created(world.request(1, start(key, None, &Bytes::new()))?).inode_id;
    let mut complete = fill(world, inode, 0, &[length]);
    complete.object.as_mut().unwrap().attributes.as_mut().unwrap().lock = lock.map(Box::new);
    let Some(Kind::Complete(completed)) = world.request(1, Change::Complete(complete))?.kind else {
        panic!("not the outcome of a completion")
    };
    Ok(completed.version_id)
}

fn put(world: &mut World, key: &str, length: u64) -> u64 {
    put_locked(world, key, length, None).unwrap()
}

/// Lists the bucket as the world's caller, in pages of `max_entries`.
fn pages(
    world: &World,
    prefix: &str,
    delimiter: &str,
    max_entries: u32,
) -> Result<Vec<ObjectStatus>, NamespaceError> {
    let delimiter = delimiter.to_owned();
    let mut request = ListKeysRequest { delimiter, max_entries, ..ListKeysRequest::default() };
    let (caller, mut all) = (world.caller.clone().unwrap(), Vec::new());
    loop {
        let (page, _) = view::versions(&world.tables, &caller, &path("/b"), prefix, &request)?;
        assert!(page.entries.len() <= max_entries as usize);
        all.extend(page.entries);
        let Some(last) = all.last().filter(|_| page.more) else { return Ok(all) };
        (request.start_after, request.after_version) = (last.key.clone(), Some(last.version_id));
    }
}

fn listed(world: &World) -> Vec<ObjectStatus> {
    pages(world, "", "", 1000).unwrap()
}

/// Describes each version by its key and its length, or a dash for a delete marker.
fn shown(world: &World) -> String {
    let text = |it: &ObjectStatus| {
        if it.is_delete_marker {
            format!("{}-", it.key)
        } else {
            format!("{}{}", it.key, it.length)
        }
    };
    listed(world).iter().map(text).collect::<Vec<_>>().join(" ")
}

/// Returns why `change` is not allowed.
fn why(world: &mut World, change: Change) -> String {
    match world.request(1, change.clone()) {
        Err(FsError::NotAllowed { why, .. }) => why,
        other => panic!("{change:?}: {other:?}"),
    }
}

#[test]
fn a_bucket_with_versions_stays_where_it_is_and_none_nests() {
    let mut world = bucket();
    let id = put(&mut world, "d/k", 1);
    world.request(1, remove("d/k")).unwrap();
    assert_eq!(view::list(&world.tables, &path("/b"), "", 0).unwrap().entries, []);
    assert!(why(&mut world, delete("/b", true)).contains("delete all its versions"));
    let root = world.caller.take();
    assert!(why(&mut world, trash("/b", true)).contains("cannot be moved"));
    world.caller = root;
    assert!(why(&mut world, rename("/b", "/c", false)).contains("cannot be moved"));

    let enable_at = |bucket: &str| {
        let Change::Object(mut command) = enable(true) else { unreachable!() };
        bucket.clone_into(&mut command.name.as_mut().unwrap().bucket);
        Change::Object(command)
    };
    for directory in ["/b/inner", "/a/b", "/user/ann"] {
        world.mkdir(directory);
    }
    world.request(1, enable_at("/a/b")).unwrap();
    assert!(why(&mut world, enable_at("/b/inner")).contains("above or below"));
    assert!(why(&mut world, enable_at("/a")).contains("above or below"));
    assert!(why(&mut world, enable_at("/user/ann")).contains("trash"));
    for change in [delete("/a", true), rename("/a", "/b/a", false)] {
        assert!(why(&mut world, change).contains("contains a bucket"));
    }

    for id in [id, listed(&world)[0].version_id] {
        world.request(1, delete_version("d/k", id)).unwrap();
    }
    world.request(1, delete("/b", true)).unwrap();
}

#[test]
fn a_version_keeps_its_bytes_but_an_empty_or_partial_file_can_grow() {
    let mut world = bucket();
    world.write_file("/b/full", &[5]);
    world.write_file("/b/.full.doldam-part", &[5]);
    world.write_file("/b/empty", &[]);
    let append = Change::Append(append_command("/b/full", world.blocks("/b/full")[0].0, 1));
    assert!(why(&mut world, append).contains("replace it instead"));
    world.resize("/b/empty", 3);
    world.resize("/b/.full.doldam-part", 7);
    world.request(1, rename("/b/.full.doldam-part", "/b/full", true)).unwrap();
    assert_eq!(shown(&world), "empty3 full7 full5");
}

#[test]
fn the_writer_of_a_deleted_file_loses_its_lease() {
    let mut world = bucket();
    let inode = created(world.request(1, create("/b/k")).unwrap()).inode_id;
    world.request(1, flush(inode, 0, None)).unwrap();
    world.request(2, delete("/b/k", false)).unwrap();
    assert_eq!(world.request(1, flush(inode, 0, None)), Err(FsError::LeaseLost { inode }));
    assert_eq!(shown(&world), "k- k0");
}

#[test]
fn a_missing_key_tells_of_its_delete_marker() {
    let mut world = bucket();
    put(&mut world, "k", 1);
    world.request(1, remove("k")).unwrap();
    let marker = path_of("k", listed(&world)[0].version_id);
    let error = |text: &str| {
        let error = view::object(&world.tables, &path(text), false, false).unwrap_err();
        match view::explain_missing(&world.tables, &user("root"), &path("/b"), &path(text), error) {
            NamespaceError::Refused(refusal) => refusal,
            NamespaceError::Store(error) => panic!("{error}"),
        }
    };
    assert_eq!(error("/b/k"), FsError::NotFound { path: marker.clone() });
    assert!(matches!(error(&marker), FsError::NotAllowed { cause: Some(Cause::DeleteMarker), .. }));
    assert_eq!(error("/b/other"), FsError::NotFound { path: "/b/other".to_owned() });
    assert_eq!(
        world.request(1, delete_version("k", 2)),
        Err(FsError::NotFound { path: path_of("k", 2) })
    );
}

#[test]
fn versions_count_towards_a_quota_which_never_prevents_a_deletion() {
    let mut world = bucket();
    let quota =
        SetPolicyCommand { path: "/b".to_owned(), names_quota: Some(2), ..Default::default() };
    world.request(1, Change::SetPolicy(quota)).unwrap();
    let first = put(&mut world, "k", 1);
    put(&mut world, "k", 2);
    let is_full = |error| matches!(error, FsError::NamesQuotaExceeded { .. });
    assert!(is_full(put_locked(&mut world, "k", 3, None).unwrap_err()));
    world.request(1, remove("k")).unwrap();
    assert!(is_full(world.request(1, remove("k")).unwrap_err()));
    world.request(1, delete_version("k", first)).unwrap();
    assert_eq!(shown(&world), "k- k2");
}

#[test]
fn history_keeps_a_deleted_version_and_restores_a_noncurrent_one_by_a_copy() {
    let mut world = bucket();
    let first = put(&mut world, "d/k", 1);
    let (stamp, blocks) = (world.past().stamp, world.blocks("/b/d/k"));
    put(&mut world, "d/k", 2);
    assert_eq!(world.restore(&at(stamp, "/b/d/k"), "/b/d/other"), Ok(false));
    world.request(1, delete_version("d/k", first)).unwrap();
    world.collect_all(5);
    let request = ListHistoryRequest { path: "/b/d/k".to_owned(), ..ListHistoryRequest::default() };
    let rows = view::history::list(&world.tables, &user("bob"), &request).unwrap().entries;
    assert_eq!(rows.iter().map(|row| &*row.path).collect::<Vec<_>>(), ["/b/d/k"; 2]);
    assert!(rows.iter().all(|row| world.blocks(&row.version) == blocks), "{rows:?}");
    assert_eq!(world.tree(&at(world.past().stamp - 1, "/b")).len(), 2);
}

#[test]
fn rules_expire_old_noncurrent_versions_and_then_the_lone_marker() {
    let mut world = bucket();
    for length in 1..=4 {
        put(&mut world, "k", length);
    }
    put(&mut world, "other", 1);
    put(&mut world, "other", 2);
    let sweep = |world: &mut World, newer_noncurrent, passed_ms| {
        let rule = LifecycleRule {
            id: "rule".to_owned(),
            prefix: "k".to_owned(),
            noncurrent_after_ms: DAY_MS,
            newer_noncurrent,
            removes_delete_markers: Some(true),
            ..LifecycleRule::default()
        };
        let lifecycle = Some(Lifecycle { rules: vec![rule], ..Lifecycle::default() });
        let settings = BucketSettings { lifecycle, ..BucketSettings::default() };
        world.request(1, command("", ObjectChange::Configure(settings))).unwrap();
        world.set_time_ms(world.time_ms() + passed_ms);
        for ObjectStatus { key, version_id, .. } in listed(world) {
            let expire = VersionChange::Expire(ExpireFile {});
            _ = world.request(1, on_version(&key, version_id, false, expire));
        }
        shown(world).replace(" other2 other1", "")
    };
    assert_eq!(sweep(&mut world, 0, DAY_MS / 2), "k4 k3 k2 k1");
    assert_eq!(sweep(&mut world, 2, DAY_MS), "k4 k3 k2");
    world.request(1, remove("k")).unwrap();
    assert_eq!(sweep(&mut world, 0, 0), "k- k4");
    assert_eq!(sweep(&mut world, 0, DAY_MS), "k-");
    assert_eq!(sweep(&mut world, 0, 0), "other2 other1");
}

#[test]
fn a_renamed_directory_gives_no_key_two_null_versions() {
    let mut world = World::with_history();
    world.mkdir("/b");
    put(&mut world, "out/k", 1);
    put(&mut world, "new/k", 2);
    world.request(1, enable(true)).unwrap();
    world.request(1, delete("/b/out", true)).unwrap();
    world.request(1, rename("/b/new", "/b/out", false)).unwrap();
    world.collect_all(5);
    assert_eq!(shown(&world), "out/k2 out/k- out/k1");
    for version in pages(&world, "", "", 1).unwrap().into_iter().filter(|it| it.is_noncurrent) {
        world.request(1, delete_version("out/k", version.version_id)).unwrap();
    }
    assert_eq!(shown(&world), "out/k2");
}

#[test]
fn a_suspended_bucket_keeps_its_versions_out_of_the_trash() {
    let mut world = bucket();
    put(&mut world, "k", 1);
    put(&mut world, "d/k", 2);
    world.request(1, enable(false)).unwrap();
    for top in ["/b/k", "/b/d"] {
        world.request(1, trash(top, true)).unwrap();
    }
    world.collect_all(5);
    assert_eq!(shown(&world), "d/k- d/k2 k- k1");
}

#[test]
fn a_purge_learns_of_versions_that_have_no_rows() {
    let mut world = bucket();
    world.age(AgeHistoryCommand { is_off: true, ..AGE });
    let first = put(&mut world, "d/k", 1);
    put(&mut world, "d/k", 2);
    for (top, is_above) in
        [("/", true), ("/b/d", true), ("/b/d/k", true), ("/b/c", false), ("/c", false)]
    {
        let request =
            ListHistoryRequest { path: top.to_owned(), follows_moves: true, ..Default::default() };
        let rows = view::history::list(&world.tables, &user("root"), &request).unwrap().entries;
        assert_eq!(rows.iter().any(|row| row.now_at == path_of("d/k", first)), is_above, "{top}");
    }
}

#[test]
fn a_key_is_refused_if_its_versions_would_have_no_path() {
    let key = |directories| "a/".repeat(directories) + "f";
    let mut world = bucket();
    let refused = put_locked(&mut world, &key(PATH_DEPTH_MAX - 3), 1, None);
    assert!(matches!(refused, Err(FsError::InvalidPath { .. })), "{refused:?}");
    let id = put(&mut world, &key(PATH_DEPTH_MAX - 4), 1);
    assert!(world.exists(&path_of(&key(PATH_DEPTH_MAX - 4), id)));
}
