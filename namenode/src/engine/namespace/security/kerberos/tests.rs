//! Tests of stored tokens, the replay cache, and the revocations of Kerberos logins.

use doldam_proto::FsError;
use doldam_proto::wire::security_command::Change as SecurityChange;
use doldam_proto::wire::{
    self, KerberosSettings, MasterKeyRecord, Outcome, RevokeKey, Secrets, SetUser,
    UsedAuthenticator,
};

use super::*;
use crate::engine::invariant;
use crate::engine::namespace::security::logins::{proxy_id, user_id};
use crate::engine::namespace::security::tests::{assert_refused, change, secured};
use crate::engine::namespace::testing::world::World;
use crate::engine::tables::{self, Changes, Table};

fn wrapped(change: Change) -> SecurityChange {
    SecurityChange::Kerberos(Box::new(KerberosCommand { change: Some(change) }))
}

fn command(change: Change) -> wire::Command {
    let security = wire::SecurityCommand { change: Some(wrapped(change)) };
    wire::Command { change: Some(wire::command::Change::Security(security)), ..Default::default() }
}

fn at(world: &mut World, time_ms: u64, change: Change) -> Result<Outcome, FsError> {
    world.run(wire::Command { time_ms, ..command(change) })
}

fn secrets(version: u64, allows_hadoop_tokens: bool) -> SecurityChange {
    let credential_key = Some(MasterKeyRecord::default());
    SecurityChange::ReplaceSecrets(Secrets {
        version,
        credential_key,
        allows_hadoop_tokens,
        ..Secrets::default()
    })
}

fn allow() -> Change {
    Change::Allow(KerberosSettings { token_renew_interval_ms: 100, ..Default::default() })
}

fn kerberized() -> World {
    let mut world = secured();
    change(&mut world, secrets(1, true)).unwrap();
    at(&mut world, 0, allow()).unwrap();
    world
}

fn token(owner: &str, id: u8) -> TokenRecord {
    TokenRecord {
        owner: owner.into(),
        id: vec![id; 6].into(),
        expires_ms: 100,
        max_ms: 250,
        ..Default::default()
    }
}

fn add(owner: &str, id: u8) -> Change {
    Change::AddToken(AddToken { token: Some(token(owner, id)), authenticator: None })
}

fn add_by(real_user: &str, owner: &str, id: u8) -> Change {
    let token = Some(TokenRecord { real_user: real_user.into(), ..token(owner, id) });
    Change::AddToken(AddToken { token, authenticator: None })
}

fn first_of(owner: &str) -> TokenChange {
    TokenChange { owner: owner.into(), id: vec![1; 6].into() }
}

fn owners(world: &World) -> Vec<String> {
    tokens::all(&world.tables).unwrap().into_iter().map(|it| it.owner).collect()
}

fn revoked(world: &World) -> Vec<Vec<u8>> {
    let record = security::get(&world.tables).unwrap().unwrap();
    record.login_revocations.iter().map(|it| it.access_key.to_vec()).collect()
}

#[test]
fn kerberos_needs_hadoop_tokens_and_tokens_need_kerberos() {
    assert_refused(at(&mut secured(), 0, allow()), "allow hadoop-tokens");
    let mut world = kerberized();
    assert_refused(change(&mut world, secrets(2, false)), "deny kerberos");
    at(&mut world, 0, Change::Deny(true)).unwrap();
    assert_eq!(revoked(&world), [[0_u8; 0]]);
    assert_refused(at(&mut world, 0, add("ann", 1)), "allow kerberos");
    change(&mut world, secrets(2, false)).unwrap();
}

#[test]
fn a_denial_keeps_the_settings_except_in_an_older_journal() {
    for (level, keeps) in [(Rules::Applications, false), (Rules::SafeDefaults, true)] {
        let mut world = kerberized();
        world.run(wire::Command { level: level as u32, ..command(Change::Deny(true)) }).unwrap();
        assert!(!security::allows_kerberos(&world.tables).unwrap());
        assert_eq!(security::last_kerberos(&world.tables).unwrap().is_some(), keeps);
        assert_eq!(format::version(&world.tables).unwrap(), if keeps { 5 } else { 4 });
    }
}

#[test]
fn a_renewal_never_shortens_revives_or_exceeds_the_maximum() {
    let mut world = kerberized();
    at(&mut world, 0, add("ann", 1)).unwrap();
    assert_refused(at(&mut world, 100, Change::RenewToken(first_of("ann"))), "expired");
    for (time_ms, expected) in [(99, 199), (50, 199), (198, 250)] {
        at(&mut world, time_ms, Change::RenewToken(first_of("ann"))).unwrap();
        assert_eq!(tokens::all(&world.tables).unwrap()[0].expires_ms, expected);
    }
    at(&mut world, 0, Change::CancelToken(first_of("ann"))).unwrap();
    assert_refused(at(&mut world, 0, Change::RenewToken(first_of("ann"))), "cancelled");
    assert_eq!(revoked(&world), [] as [Vec<u8>; 0]);
}

#[test]
fn only_expired_tokens_are_deleted_and_in_batches() {
    let mut world = kerberized();
    for owner in ["ann", "bob", "eve"] {
        at(&mut world, 0, add(owner, 1)).unwrap();
    }
    at(&mut world, 50, Change::RenewToken(first_of("ann"))).unwrap();
    for (time_ms, left) in [(99, 3), (100, 2), (100, 1), (100, 1)] {
        at(&mut world, time_ms, Change::Expire(1)).unwrap();
        assert_eq!(owners(&world).len(), left);
    }
    assert_eq!(owners(&world), ["ann"]);
}

fn sign_in(owner: &str, attempt: u8, expires_ms: u64) -> Change {
    Change::AddToken(AddToken {
        token: Some(TokenRecord { is_sign_in: true, ..token(owner, attempt) }),
        authenticator: Some(UsedAuthenticator {
            hash: "hash".into(),
            expires_ms,
            attempt: vec![attempt; 16].into(),
        }),
    })
}

#[test]
fn an_authenticator_serves_one_attempt_even_if_the_clock_goes_back() {
    const EXPIRY_MS: u64 = 2 * CLOCK_CORRECTION_MS;
    let mut world = kerberized();
    for _ in 0..2 {
        at(&mut world, 0, sign_in("ann", 1, EXPIRY_MS)).unwrap();
    }
    assert_refused(at(&mut world, 0, add("ann", 1)), "same id");
    for (time_ms, reason) in [(EXPIRY_MS - 1, "already used"), (EXPIRY_MS, "older than")] {
        assert!(has_expired(&world.tables, EXPIRY_MS).unwrap());
        at(&mut world, time_ms, Change::Expire(9)).unwrap();
        assert_refused(at(&mut world, 0, sign_in("ann", 2, EXPIRY_MS)), reason);
    }
    assert!(!has_expired(&world.tables, EXPIRY_MS).unwrap());
    for expires_ms in [EXPIRY_MS + 1, CLOCK_CORRECTION_MS] {
        at(&mut world, 0, sign_in("ann", 2, expires_ms)).unwrap();
    }
}

#[test]
fn ending_the_access_of_a_user_without_a_record_deletes_tokens_and_reaches_datanodes() {
    for (ending, may_return) in [
        (
            SecurityChange::SetUser(SetUser {
                name: "ann".into(),
                disabled: Some(true),
                ..SetUser::default()
            }),
            false,
        ),
        (SecurityChange::DeleteUser("ann".into()), false),
        (SecurityChange::RevokeKey(RevokeKey { user: "ann".into(), id: String::new() }), true),
    ] {
        let mut world = kerberized();
        for (owner, id) in [("ann", 1), ("ann", 2), ("anna", 1)] {
            at(&mut world, 0, add(owner, id)).unwrap();
        }
        at(&mut world, 0, add_by("ann", "bob", 1)).unwrap();
        at(&mut world, 0, add_by("anna", "eve", 1)).unwrap();
        change(&mut world, ending).unwrap();
        assert_eq!(owners(&world), ["anna", "eve"]);
        assert_eq!(at(&mut world, 0, add_by("ann", "bob", 2)).is_ok(), may_return);
        assert_eq!(revoked(&world), [user_id("ann"), proxy_id("ann")]);
        assert_eq!(at(&mut world, 0, add("ann", 3)).is_ok(), may_return);
    }
}

#[test]
fn only_a_narrower_proxy_rule_ends_logins_and_a_deleted_user_loses_the_rule() {
    let mut world = kerberized();
    for (users, count) in [("ann", 0), ("ann bob", 0), ("bob", 1), ("*", 1), ("bob", 2)] {
        let users = users.split(' ').map(str::to_owned).collect();
        at(
            &mut world,
            0,
            Change::SetProxy(ProxyRule { user: "hive".into(), users, ..Default::default() }),
        )
        .unwrap();
        assert_eq!(revoked(&world), vec![proxy_id("hive"); count]);
    }
    change(&mut world, SecurityChange::DeleteUser("hive".into())).unwrap();
    assert_refused(at(&mut world, 0, Change::DeleteProxy("hive".into())), "no such proxy user");
}

fn set_count(world: &mut World, key: &str, count: u64) {
    let mut changes = Changes::new();
    let value = tables::Change::Put(count.to_be_bytes().to_vec().into());
    changes.insert(Table::Meta, format!("security/{key}").as_bytes(), value);
    world.tables.apply_changes(changes);
}

fn accepts(world: &World, change: Change) -> bool {
    crate::engine::namespace::apply(&world.tables, &command(change)).unwrap().outcome.is_ok()
}

#[test]
fn one_proxy_user_cannot_use_up_the_tokens_of_the_cluster() {
    for (count, expected) in [(99_999, true), (100_000, false)] {
        let mut world = kerberized();
        at(&mut world, 0, add_by("hive", "ann", 1)).unwrap();
        set_count(&mut world, "token-proxy-count/hive", count);
        assert_eq!(invariant::check(&world.tables).len(), 1);
        set_count(&mut world, "token-proxy-count/", count);
        let is_accepted = |proxy| accepts(&world, add_by(proxy, "bob", 1));
        assert_eq!(["hive", "trino", ""].map(is_accepted), [expected, true, true]);
    }
}

#[test]
fn the_counts_limit_sign_ins_and_a_wrong_count_violates_an_invariant() {
    for (key, count, expected) in [
        ("token-count/ann", 19_999_u64, [true, true]),
        ("token-count/ann", 20_000, [false, true]),
        ("token-count/", 1_000_000, [false, false]),
        ("authenticator-count/ann", 200_000, [false, true]),
        ("authenticator-count/", 2_000_000, [false, false]),
    ] {
        let mut world = kerberized();
        at(&mut world, 0, sign_in("ann", 1, 50)).unwrap();
        set_count(&mut world, key, count);
        let is_accepted = |owner| accepts(&world, sign_in(owner, 2, 60));
        assert_eq!(["ann", "bob"].map(is_accepted), expected, "{key}");
        assert_eq!(invariant::check(&world.tables).len(), 1);
    }
}
