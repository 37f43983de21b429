//! Tests of objects, their directories and multipart uploads. The `World` checks the invariants after each command.

mod buckets;
mod permissions;
mod uploads;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::object::{no_such_upload, replaced_part};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AbandonCommand, AbortUpload, Caller, CompleteCommand, Conditions, ContentTag, CreateCommand,
    CreatePart, CreateUpload, DeleteBucket, ExpireLeaseCommand, ExpireUploads, ObjectAttributes,
    ObjectCommand, ObjectEnd, ObjectName, ObjectStart, Outcome, PutMarker, SetPolicyCommand,
    SetSafeModeCommand, UploadOutcome,
};

use crate::engine::namespace::access::tests::{caller, chmod};
use crate::engine::namespace::snapshot::tests::snapshot;
use crate::engine::namespace::testing::world::{
    BLOCK, World, append_command, appended, client_id, commit, commit_of, complete, create_command,
    created, delete, flush, mkdir, path,
};
use crate::engine::namespace::view;

const MD5: [u8; 16] = [0xab; 16];
const ETAG: &str = "abababababababababababababababab";

pub(crate) fn bucket() -> World {
    let mut world = World::new();
    world.mkdir("/b");
    world
}

pub(crate) fn command(key: &str, change: ObjectChange) -> Change {
    let name = Some(ObjectName { bucket: "/b".to_owned(), key: key.to_owned() });
    Change::Object(Box::new(ObjectCommand { name, change: Some(change) }))
}

pub(crate) fn marker(key: &str) -> Change {
    command(key, ObjectChange::PutMarker(PutMarker { permissions: 0o755, ..PutMarker::default() }))
}

pub(crate) fn remove(key: &str) -> Change {
    command(key, ObjectChange::Delete(Conditions::default()))
}

fn if_match(etag: &str) -> Conditions {
    Conditions { if_match: vec![etag.to_owned()], ..Conditions::default() }
}

pub(crate) fn start(key: &str, conditions: Option<Conditions>, upload_id: &Bytes) -> Change {
    Change::Create(CreateCommand {
        overwrite: true,
        parents: true,
        shared: true,
        allocate_first: false,
        first_targets: Vec::new(),
        object: Some(Box::new(ObjectStart {
            bucket: "/b".to_owned(),
            conditions,
            upload_id: upload_id.clone(),
            end: None,
        })),
        ..create_command(&format!("/b/{key}"))
    })
}

/// Writes blocks with these `lengths` from the index `first` on, and returns the command that completes the write.
pub(crate) fn fill(
    world: &mut World,
    inode_id: u64,
    first: u32,
    lengths: &[u64],
) -> CompleteCommand {
    let block = |(index, length): (u32, &u64)| {
        commit(world.allocate(1, inode_id, index).block_id, index, *length, &[1, 2])
    };
    let commits = (first..).zip(lengths).map(block).collect();
    let attributes =
        ObjectAttributes { headers: Bytes::from_static(b"a: b\n"), ..ObjectAttributes::default() };
    let tag = ContentTag { md5: MD5.to_vec().into(), ..ContentTag::default() };
    let object = Some(Box::new(ObjectEnd {
        tag: Some(tag),
        attributes: Some(attributes),
        adopted_parts: Vec::new(),
    }));
    CompleteCommand {
        inode_id,
        length: u64::from(first) * BLOCK + lengths.iter().sum::<u64>(),
        commits,
        object,
        update: None,
    }
}

fn begin(world: &mut World, key: &str, conditions: Option<Conditions>) -> Change {
    let inode = created(world.request(1, start(key, conditions, &Bytes::new())).unwrap()).inode_id;
    Change::Complete(fill(world, inode, 0, &[5]))
}

pub(crate) fn put(world: &mut World, key: &str) {
    let finish = begin(world, key, None);
    world.request(1, finish).unwrap();
}

fn etag(world: &World, at: &str) -> String {
    view::object(&world.tables, &path(at), false, false).unwrap().0.status.unwrap().etag
}

fn upload_outcome(outcome: Result<Outcome, FsError>) -> UploadOutcome {
    let Some(Kind::Upload(upload)) = outcome.unwrap().kind else {
        panic!("not the outcome of an upload")
    };
    upload
}

fn upload(world: &mut World, key: &str) -> Bytes {
    let create = CreateUpload { replication: 2, block_bytes: BLOCK, ..CreateUpload::default() };
    upload_outcome(world.request(1, command(key, ObjectChange::CreateUpload(create)))).upload_id
}

fn create_part(id: &Bytes, number: u32, length: u64) -> Change {
    command(
        "d/k",
        ObjectChange::CreatePart(CreatePart {
            upload_id: id.clone(),
            number,
            length,
            ..CreatePart::default()
        }),
    )
}

/// Uploads a part of `d/k`, and returns its inode and its first block.
fn part(world: &mut World, id: &Bytes, number: u32, lengths: &[u64]) -> (u64, u32) {
    let UploadOutcome { inode_id, first_block, .. } =
        upload_outcome(world.request(1, create_part(id, number, lengths.iter().sum())));
    let finish = fill(world, inode_id, first_block, lengths);
    world.request(1, Change::Complete(finish)).unwrap();
    (inode_id, first_block)
}

/// Begins to complete the upload of `d/k`, and returns the command that adopts `parts`.
fn completion(world: &mut World, id: &Bytes, parts: &[u64], length: u64) -> Change {
    let inode = created(world.request(1, start("d/k", None, id)).unwrap()).inode_id;
    let mut finish = CompleteCommand { length, ..fill(world, inode, 0, &[]) };
    finish.object.as_mut().unwrap().adopted_parts = parts.to_vec();
    Change::Complete(finish)
}

fn assert_nothing_left(mut world: World) {
    world.own(delete("/b", true)).unwrap();
    world.collect_all(2);
    world.assert_empty();
}

#[test]
fn of_two_writers_with_the_same_condition_only_the_first_to_finish_wins() {
    let mut world = bucket();
    let none = Conditions { if_none_match: vec!["*".to_owned()], ..Conditions::default() };
    let [first, second] = [(); 2].map(|()| begin(&mut world, "k", Some(none.clone())));
    world.request(1, second).unwrap();
    assert_eq!(world.request(1, first), Err(FsError::AlreadyExists { path: "/b/k".to_owned() }));

    let [first, second] = [(); 2].map(|()| begin(&mut world, "k", Some(if_match(ETAG))));
    world.write_over("/b/k", &[7], true);
    assert_eq!(world.request(1, first), Err(FsError::FileChanged { path: "/b/k".to_owned() }));
    let stale = command("k", ObjectChange::Delete(if_match(ETAG)));
    assert_eq!(world.request(1, stale), Err(FsError::FileChanged { path: "/b/k".to_owned() }));
    world.request(1, remove("k")).unwrap();
    assert_eq!(world.request(1, second), Err(FsError::NotFound { path: "/b/k".to_owned() }));
}

#[test]
fn an_etag_ends_with_the_bytes_that_it_describes_but_stays_in_a_snapshot() {
    let mut world = bucket();
    put(&mut world, "k");
    world.own(snapshot("/b", "s")).unwrap();
    let block = view::locate(&world.tables, &path("/b/k"), 0, 0, doldam_proto::id::InodeId(0))
        .unwrap()
        .blocks[0]
        .id
        .0;
    let open =
        appended(world.request(1, Change::Append(append_command("/b/k", block, 1))).unwrap());
    let refused = world.request(2, start("k", Some(if_match(ETAG)), &Bytes::new()));
    assert_eq!(
        refused,
        Err(FsError::FileChanged { path: "/b/k".to_owned() }),
        "an open file may have more bytes"
    );
    let mut longer = commit_of(open.generation, block, 0, 9, &[1, 2]);
    longer.root_value = vec![9; 32].into();
    world.request(1, complete(open.status.unwrap().inode_id, 9, vec![longer])).unwrap();
    assert!(etag(&world, "/b/k").ends_with("-1"));
    assert_eq!(etag(&world, "/b/.snapshot/s/k"), ETAG);
}

#[test]
fn implicit_directories_end_with_their_last_key_or_write() {
    let mut world = bucket();
    assert_eq!(world.request(1, remove("")), Err(FsError::NotFound { path: "/b".to_owned() }));
    put(&mut world, "d/e/f/k");
    world.own(snapshot("/b", "s")).unwrap();
    let writing = created(world.request(2, start("d/e/w", None, &Bytes::new())).unwrap()).inode_id;
    assert!(
        world.request(1, remove("d/e/f")).is_err() && world.request(1, remove("d/e/f/")).is_err()
    );
    world.request(1, remove("d/e/f/k")).unwrap();
    assert!(!world.exists("/b/d/e/f") && world.exists("/b/d/e"));
    assert!(
        world.request(2, flush(writing, 0, None)).is_err(),
        "an object appears only as a whole"
    );
    world.request(2, Change::Abandon(AbandonCommand { inode_id: writing })).unwrap();
    assert!(!world.exists("/b/d") && world.exists("/b"));

    world.request(3, start("x/y/w", None, &Bytes::new())).unwrap();
    world
        .own(Change::ExpireLease(ExpireLeaseCommand { client_id: client_id(3).to_bytes() }))
        .unwrap();
    world.collect_all(1);
    assert!(!world.exists("/b/x"));
    assert_eq!(world.shown("/b/.snapshot/s/d/e/f/k").len(), 1);
    assert!(matches!(
        world.request(1, command("", ObjectChange::DeleteBucket(DeleteBucket {}))),
        Err(FsError::NotAllowed { .. })
    ));
}

#[test]
fn a_directory_that_a_user_wants_outlives_its_last_key() {
    let quota = SetPolicyCommand {
        path: "/b/d".to_owned(),
        names_quota: Some(9),
        ..SetPolicyCommand::default()
    };
    for wish in
        [chmod("/b/d", 0o700), marker("d/"), snapshot("/b/d", "s"), Change::SetPolicy(quota)]
    {
        let mut world = bucket();
        put(&mut world, "d/k");
        world.request(1, wish.clone()).unwrap();
        world.request(1, remove("d/k")).unwrap();
        assert!(world.exists("/b/d"), "{wish:?}");
    }
    let mut world = bucket();
    world.request(1, marker("d/e/")).unwrap();
    put(&mut world, "d/e/k");
    world.request(1, remove("d/e/")).unwrap();
    assert!(world.exists("/b/d/e/k"));
    world.request(1, remove("d/e/k")).unwrap();
    assert!(!world.exists("/b/d"));

    let writing = created(world.request(1, start("d/w", None, &Bytes::new())).unwrap()).inode_id;
    world.own(Change::SetSafeMode(SetSafeModeCommand { on: true })).unwrap();
    world.request(1, Change::Abandon(AbandonCommand { inode_id: writing })).unwrap();
    assert!(world.exists("/b/d"), "safe mode keeps the namespace as it is");
}

#[test]
fn an_object_adopts_the_blocks_of_its_parts_within_the_quota_that_they_fill() {
    let mut world = bucket();
    world.mkdir("/b/d");
    let (names_quota, space_quota) = (Some(2), Some(2 * (6 * BLOCK + 5)));
    world
        .own(Change::SetPolicy(SetPolicyCommand {
            path: "/b".to_owned(),
            names_quota,
            space_quota,
            ..SetPolicyCommand::default()
        }))
        .unwrap();
    let id = upload(&mut world, "d/k");
    world.own(snapshot("/b", "s")).unwrap();
    let (replaced, _) = part(&mut world, &id, 2, &[BLOCK, BLOCK]);
    let parts = [(2, &[BLOCK, BLOCK][..]), (3, &[5]), (1, &[BLOCK, BLOCK])]
        .map(|(number, lengths)| part(&mut world, &id, number, lengths));
    assert_eq!(parts.map(|(_, first_block)| first_block), [2, 4, 0]);
    assert_eq!(world.stat("/b").below.unwrap().space, 2 * (4 * BLOCK + 5));
    assert_eq!(
        view::list(&world.tables, &path("/b"), "", 0).unwrap().entries.len(),
        1,
        "parts are invisible"
    );

    let (inodes, length) = (parts.map(|(inode, _)| inode), 4 * BLOCK + 5);
    let stale = completion(&mut world, &id, &[replaced, inodes[1], inodes[2]], length);
    assert_eq!(world.request(1, stale.clone()), Err(replaced_part()));
    let incomplete = completion(&mut world, &id, &inodes[1..], length);
    assert!(
        matches!(world.request(1, stale), Err(FsError::LeaseLost { .. })),
        "only one completion runs"
    );
    assert!(matches!(world.request(1, incomplete), Err(FsError::InvalidArgument { .. })));
    let whole = completion(&mut world, &id, &inodes, length);
    world.request(1, whole).unwrap();
    world.collect_all(1);
    assert_eq!((world.shown("/b/d/k").len(), world.on_disk.len()), (5, 10));
    assert_eq!(world.stat("/b").below.unwrap().space, 2 * length);
    assert_eq!(world.request(1, create_part(&id, 1, 1)), Err(no_such_upload()));
}

#[test]
fn every_end_of_an_upload_frees_its_parts() {
    let expire = |passed_ms| {
        let change = Some(ObjectChange::ExpireUploads(ExpireUploads { passed_ms, keep_ms: 10 }));
        Change::Object(Box::new(ObjectCommand { name: None, change }))
    };
    for way in 0..3 {
        let mut world = bucket();
        let id = upload(&mut world, "d/k");
        part(&mut world, &id, 2, &[BLOCK]);
        let late = upload_outcome(world.request(1, create_part(&id, 1, BLOCK))).inode_id;
        let finish = fill(&mut world, late, 0, &[BLOCK]);
        world.own(expire(9)).unwrap();
        assert_eq!(world.on_disk.len(), 4);
        match way {
            0 => world.request(
                1,
                command("d/k", ObjectChange::AbortUpload(AbortUpload { upload_id: id.clone() })),
            ),
            1 => world.own(expire(1)),
            _ => world.request(1, command("", ObjectChange::DeleteBucket(DeleteBucket {}))),
        }
        .unwrap();
        assert!(world.request(1, Change::Complete(finish)).is_err(), "{way}");
        world.request(1, Change::Abandon(AbandonCommand { inode_id: late })).unwrap();
        world.collect_all(1);
        assert!(world.on_disk.is_empty(), "{way}");
        world.own(expire(10)).unwrap();
        assert!(!view::has_uploads(&world.tables).unwrap());
        world.mkdir("/b");
        assert_nothing_left(world);
    }
}

#[test]
fn an_upload_belongs_to_its_owner_and_needs_the_right_to_write_its_key() {
    let user = |name| Some(Caller { authenticated: true, ..caller(name, &[]) });
    let mut world = World::new();
    world.caller = user("lead");
    world.mkdir("/b");
    world.caller = user("ann");
    let create = ObjectChange::CreateUpload(CreateUpload {
        replication: 2,
        block_bytes: BLOCK,
        ..CreateUpload::default()
    });
    assert!(matches!(world.request(1, command("d/k", create)), Err(FsError::AccessDenied { .. })));
    world.own(chmod("/b", 0o777)).unwrap();
    let id = upload(&mut world, "d/k");
    let (inode, _) = part(&mut world, &id, 1, &[5]);

    let abort = command("d/k", ObjectChange::AbortUpload(AbortUpload { upload_id: id.clone() }));
    world.caller = user("bob");
    for change in [create_part(&id, 1, 1), start("d/k", None, &id), abort.clone()] {
        assert_eq!(world.request(1, change), Err(no_such_upload()));
    }
    let locate = |name| {
        view::locate_part(
            &world.tables,
            &user(name).unwrap(),
            doldam_proto::id::InodeId(inode),
            0,
            0,
        )
        .is_ok()
    };
    assert!(locate("ann") && !locate("bob") && !locate("lead"));
    world.caller = user("lead");
    world.request(1, abort).unwrap();
}
