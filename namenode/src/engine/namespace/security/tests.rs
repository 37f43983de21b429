//! Tests of enrollment, access keys, and the rules for authenticated callers.

use bytes::Bytes;
use doldam_proto::security::short_id;
use doldam_proto::wire::command::Change as Command;
use doldam_proto::wire::{
    AddJoinToken, AddKey, Caller, EnrollServer, MasterKeyRecord, MkdirCommand, Outcome, RevokeKey,
    Secrets, ServerRecord, ServerReport, ServerRole, SetUser,
};

use super::logins::REVOCATIONS_MAX;
use super::users::KEYS_MAX;
use super::*;
use crate::engine::namespace::testing::world::{World, create, delete, rename, trash};

pub(super) fn change(world: &mut World, change: Change) -> Result<Outcome, FsError> {
    world.own(Command::Security(SecurityCommand { change: Some(change) }))
}

pub(super) fn secured() -> World {
    let (mut world, secrets) = (World::new(), Some(Secrets::default()));
    change(&mut world, Change::Enable(EnableSecurity { secrets, ..EnableSecurity::default() }))
        .unwrap();
    world
}

fn hash(byte: u8) -> Bytes {
    vec![byte; 32].into()
}

fn invite(world: &mut World, token: u8, uses: u32, lifetime_ms: u64) {
    let role = ServerRole::Datanode.into();
    change(
        world,
        Change::AddJoinToken(AddJoinToken { hash: hash(token), role, lifetime_ms, uses }),
    )
    .unwrap();
}

fn enroll(world: &mut World, key: u8, node: u8, token: u8) -> Result<Outcome, FsError> {
    change(world, Change::Enroll(enrollment(key, node, token)))
}

fn enrollment(key: u8, node: u8, token: u8) -> EnrollServer {
    let (role, address) = (ServerRole::Datanode.into(), format!("10.0.0.{node}:9000"));
    let server = Some(ServerRecord { key_id: hash(key), role, address, ..ServerRecord::default() });
    let node_uuid = vec![node; 16].into();
    EnrollServer { server, join_token_hash: hash(token), node_uuid, replaces: false }
}

/// Runs a request of the authenticated `user`, from the client with this number.
fn run_as(world: &mut World, user: &str, client: u8, change: Command) -> Result<Outcome, FsError> {
    let caller = Caller {
        user: user.to_owned(),
        superuser: user == "root",
        authenticated: true,
        ..Caller::default()
    };
    let mut command = world.command(client, change);
    command.caller = Some(caller);
    world.run(command)
}

fn mkdir(world: &mut World, user: &str, path: &str, bits: u32) {
    let command = MkdirCommand {
        path: path.to_owned(),
        parents: false,
        permissions: Some(bits),
        masked_bits: 0,
    };
    run_as(world, user, user.as_bytes()[0], Command::Mkdir(command)).unwrap();
}

#[track_caller]
pub(super) fn assert_refused(result: Result<Outcome, FsError>, reason: &str) {
    let text = result.unwrap_err().to_string();
    assert!(text.contains(reason), "{text}");
}

#[test]
fn an_open_cluster_has_no_users() {
    let user = SetUser { name: "ann".to_owned(), create: true, ..SetUser::default() };
    assert_refused(change(&mut World::new(), Change::SetUser(user)), "not secured");
}

#[test]
fn a_join_token_is_limited_in_uses_and_time_but_a_retry_is_free() {
    let mut world = secured();
    invite(&mut world, 1, 1, 1000);
    enroll(&mut world, 10, 1, 1).unwrap();
    enroll(&mut world, 10, 1, 1).unwrap();
    assert_refused(enroll(&mut world, 11, 2, 1), "used up");
    invite(&mut world, 2, 5, 1);
    assert_refused(enroll(&mut world, 11, 2, 2), "expired");
}

#[test]
fn a_datanode_keeps_its_id_and_has_one_key_until_that_is_revoked() {
    let mut world = secured();
    invite(&mut world, 1, 5, 1000);
    enroll(&mut world, 10, 3, 1).unwrap();
    assert_refused(enroll(&mut world, 11, 3, 1), "already enrolled with another key");
    change(&mut world, Change::RevokeServer(hash(10))).unwrap();
    assert_refused(enroll(&mut world, 10, 3, 1), "revoked");
    enroll(&mut world, 11, 3, 1).unwrap();
    assert_eq!(security::server(&world.tables, &hash(11)).unwrap().unwrap().node_id, 3);
}

#[test]
fn a_datanode_loses_its_former_key_only_together_with_getting_the_new_one() {
    let mut world = secured();
    invite(&mut world, 1, 3, 1000);
    enroll(&mut world, 10, 3, 1).unwrap();
    enroll(&mut world, 20, 4, 1).unwrap();
    let replace = |key| Change::Enroll(EnrollServer { replaces: true, ..enrollment(key, 3, 1) });
    change(&mut world, replace(11)).unwrap();
    assert_refused(change(&mut world, replace(12)), "used up");
    let is_revoked = |key| security::server(&world.tables, &hash(key)).unwrap().unwrap().revoked;
    assert_eq!([10, 11, 20].map(is_revoked), [true, false, false]);
}

#[test]
fn only_an_unrevoked_gateway_that_enrolls_again_by_itself_is_forgotten() {
    for (role, reenrolls, is_revoked, remains) in [
        (ServerRole::Gateway, true, false, false),
        (ServerRole::Gateway, true, true, true),
        (ServerRole::Gateway, false, false, true),
        (ServerRole::Namenode, true, false, true),
    ] {
        let mut world = secured();
        let report = Some(ServerReport { reenrolls, ..ServerReport::default() });
        let server = Some(ServerRecord {
            key_id: hash(1),
            role: role.into(),
            report,
            ..ServerRecord::default()
        });
        change(&mut world, Change::Enroll(EnrollServer { server, ..EnrollServer::default() }))
            .unwrap();
        if is_revoked {
            change(&mut world, Change::RevokeServer(hash(1))).unwrap();
        }
        change(&mut world, Change::ForgetGateway(hash(1))).unwrap();
        assert_eq!(security::server(&world.tables, &hash(1)).unwrap().is_some(), remains);
    }
}

#[test]
fn a_user_has_a_limited_number_of_keys_and_expired_ones_do_not_count() {
    let mut world = secured();
    let mut add = |byte, lifetime_ms| {
        change(
            &mut world,
            Change::AddKey(AddKey { user: "ann".to_owned(), hash: hash(byte), lifetime_ms }),
        )
    };
    add(0, 1).unwrap();
    for byte in 1..=KEYS_MAX as u8 {
        add(byte, 0).unwrap();
    }
    assert_refused(add(99, 0), "revoke one first");
}

#[test]
fn of_two_concurrent_rotations_only_one_applies() {
    let mut world = secured();
    let next = || Change::ReplaceSecrets(Secrets { version: 1, ..Secrets::default() });
    change(&mut world, next()).unwrap();
    assert_refused(change(&mut world, next()), "in progress");
}

#[test]
fn a_recursive_delete_needs_the_rights_for_everything_that_it_removes() {
    let mut world = secured();
    mkdir(&mut world, "root", "/shared", 0o777);
    for (top, bits) in [("/shared/closed", 0o755), ("/shared/sticky", 0o1777)] {
        mkdir(&mut world, "ann", top, 0o777);
        mkdir(&mut world, "bob", &format!("{top}/bob"), bits);
        mkdir(&mut world, "bob", &format!("{top}/bob/data"), 0o777);
        for attempt in [delete(top, true), trash(top, true)] {
            assert_refused(run_as(&mut world, "ann", b'a', attempt), &format!("{top}/bob"));
        }
        run_as(&mut world, "bob", b'b', delete(&format!("{top}/bob/data"), false)).unwrap();
        run_as(&mut world, "ann", b'a', delete(top, true)).unwrap();
    }
}

#[test]
fn the_trash_cannot_be_used_to_bypass_permissions() {
    let mut world = secured();
    mkdir(&mut world, "root", "/shared", 0o777);
    for (user, path) in [
        ("ann", "/shared/x"),
        ("ann", "/shared/a"),
        ("bob", "/shared/a/b"),
        ("bob", "/shared/a/b/c"),
    ] {
        mkdir(&mut world, user, path, if user == "ann" { 0o777 } else { 0o755 });
    }
    run_as(&mut world, "ann", b'a', trash("/shared/x", true)).unwrap();
    assert_refused(
        run_as(&mut world, "ann", b'a', rename("/shared/a", "/.trash/ann/a", false)),
        "entries in the trash",
    );
    assert_refused(run_as(&mut world, "ann", b'a', trash("/shared/a", true)), "/shared/a/b");
    assert_refused(run_as(&mut world, "ann", b'a', create("/.trash/bob")), "entries in the trash");
}

#[test]
fn a_recursive_delete_inspects_a_limited_number_of_entries() {
    let mut world = secured();
    mkdir(&mut world, "root", "/shared", 0o777);
    mkdir(&mut world, "ann", "/shared/big", 0o755);
    for number in 0..60 {
        mkdir(&mut world, "ann", &format!("/shared/big/{number}"), 0o755);
    }
    assert_refused(run_as(&mut world, "ann", b'a', delete("/shared/big", true)), "ask a superuser");
    run_as(&mut world, "root", b'r', delete("/shared/big", true)).unwrap();
}

#[test]
fn logins_are_revoked_with_their_key_their_user_or_the_credential_key() {
    let mut world = secured();
    let mut version = 0;
    let mut replace = |world: &mut World, id, allows_hadoop_tokens| {
        version += 1;
        let credential_key = Some(MasterKeyRecord { id, ..MasterKeyRecord::default() });
        let secrets =
            Secrets { version, credential_key, allows_hadoop_tokens, ..Secrets::default() };
        change(world, Change::ReplaceSecrets(secrets)).unwrap();
    };
    let add = |world: &mut World, key| {
        let command = AddKey { user: "ann".to_owned(), hash: hash(key), lifetime_ms: 0 };
        change(world, Change::AddKey(command)).unwrap();
    };
    let revoke = |world: &mut World, key| {
        let command = RevokeKey { user: "ann".to_owned(), id: short_id(&hash(key)) };
        change(world, Change::RevokeKey(command)).unwrap();
    };
    let disable = |world: &mut World, disabled| {
        let command = SetUser { name: "ann".to_owned(), disabled, ..SetUser::default() };
        change(world, Change::SetUser(command)).unwrap();
    };
    let revoked = |world: &World| -> Vec<(u64, Option<u8>)> {
        let list = security::get(&world.tables).unwrap().unwrap().login_revocations;
        list.iter().map(|it| (it.serial, it.access_key.first().copied())).collect()
    };

    (1..=4).for_each(|key| add(&mut world, key));
    revoke(&mut world, 1);
    replace(&mut world, 1, true);
    replace(&mut world, 1, true);
    disable(&mut world, None);
    assert_eq!(revoked(&world), []);

    revoke(&mut world, 2);
    disable(&mut world, Some(true));
    disable(&mut world, Some(false));
    replace(&mut world, 2, true);
    replace(&mut world, 2, false);
    assert_eq!(revoked(&world), [(1, Some(2)), (2, Some(3)), (2, Some(4)), (3, None), (4, None)]);

    replace(&mut world, 2, true);
    let rounds = REVOCATIONS_MAX - 4;
    for _ in 0..rounds {
        add(&mut world, 9);
        revoke(&mut world, 9);
    }
    assert_eq!(revoked(&world), [(4 + rounds as u64, None)]);
}

#[test]
fn a_deleted_user_loses_all_rights_and_the_name_stays_reserved() {
    let mut world = secured();
    let credential_key = Some(MasterKeyRecord::default());
    let secrets =
        Secrets { version: 1, credential_key, allows_hadoop_tokens: true, ..Secrets::default() };
    change(&mut world, Change::ReplaceSecrets(secrets)).unwrap();
    let add_key = |user: &str| {
        Change::AddKey(AddKey { user: user.to_owned(), hash: hash(1), lifetime_ms: 0 })
    };
    let remove = |user: &str| Change::DeleteUser(user.to_owned());
    let ann = SetUser { name: "ann".to_owned(), create: true, ..SetUser::default() };
    change(&mut world, Change::SetUser(SetUser { superuser: Some(true), ..ann.clone() })).unwrap();
    for user in ["admin", "ann", "root"] {
        change(&mut world, add_key(user)).unwrap();
    }
    assert_refused(change(&mut world, remove("bob")), "no such user");
    assert_refused(change(&mut world, remove("admin")), "recovery needs");
    let own = Command::Security(SecurityCommand { change: Some(remove("root")) });
    assert_refused(run_as(&mut world, "root", 1, own), "themselves");

    for _repeat in 0..2 {
        change(&mut world, remove("ann")).unwrap();
    }
    assert_eq!(security::users(&world.tables, "", 9).unwrap().len(), 2);
    assert_eq!(security::get(&world.tables).unwrap().unwrap().login_revocations.len(), 1);
    assert_refused(change(&mut world, add_key("ann")), "--reuse-name");
    assert_refused(change(&mut world, Change::SetUser(ann.clone())), "--reuse-name");

    change(&mut world, Change::ReleaseUserName("ann".to_owned())).unwrap();
    change(&mut world, Change::SetUser(ann)).unwrap();
    let successor = security::user(&world.tables, "ann").unwrap().unwrap();
    assert!(successor.keys.is_empty() && !successor.superuser);
}
