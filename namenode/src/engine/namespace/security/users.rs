//! Users, their groups and the hashes of their access keys.
//!
//! Files, snapshots, ACLs and lifecycle rules refer to users by name, so a deleted user's name stays reserved. While
//! Kerberos is allowed, a user needs no record, and gets one with the first change.

use doldam_proto::account::check_account;
use doldam_proto::security::{NAMENODE_USER, short_id};
use doldam_proto::wire::{
    AddKey, KeyRecord, RevokeKey, SetPrincipals, SetUser, UserRecord, UserUsage,
};

use super::{check_hash, invalid, refuse};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{owners, security, tokens};

pub(super) const KEYS_MAX: usize = 32;
/// Maximum number of groups per user. Every change that a user makes is journaled with the user's groups.
const GROUPS_MAX: usize = 256;
const PRINCIPALS_MAX: usize = 32;

pub(super) fn find(
    txn: &Transaction<'_>,
    name: &str,
    create: bool,
) -> Result<UserRecord, NamespaceError> {
    check_account(name).map_err(|bad| invalid("user", bad.to_string()))?;
    match security::user(&txn.set, name)? {
        Some(user) => Ok(user),
        // Slashes in a user name are replaced to name the user's trash, so two such users could share one trash.
        None if name.contains('/') || matches!(name, "." | "..") => {
            Err(invalid("user", "the name must be usable as a directory name"))
        }
        None if name == NAMENODE_USER => Err(invalid("user", format!("{name} is reserved"))),
        None if security::is_user_deleted(&txn.set, name)? => Err(refuse(
            format!("user {name}"),
            "this user was deleted; to give the name and its files to a new user, run `doldam admin user create` \
             with --reuse-name",
        )),
        // Tokens outlast `deny kerberos`, and must stay revocable.
        None if create
            || security::allows_kerberos(&txn.set)?
            || tokens::count(&txn.set, name)? > 0
            || tokens::proxy_count(&txn.set, name)? > 0 =>
        {
            Ok(UserRecord { name: name.to_owned(), ..UserRecord::default() })
        }
        None => Err(refuse(format!("user {name}"), "no such user; see `doldam admin user ls`")),
    }
}

pub(super) fn set(txn: &mut Transaction<'_>, command: &SetUser) -> Result<(), NamespaceError> {
    let mut user = find(txn, &command.name, command.create)?;
    let object = format!("user {}", user.name);
    let is_self = txn.caller().is_some_and(|caller| caller.user == user.name);
    if is_self && (command.disabled == Some(true) || command.superuser == Some(false)) {
        return Err(refuse(object, "only another superuser can disable or demote a superuser"));
    }
    user.superuser = command.superuser.unwrap_or(user.superuser);
    user.disabled = command.disabled.unwrap_or(user.disabled);
    // A disabled user cannot log out, so a session must not become valid again.
    if user.disabled {
        for key in &mut user.keys {
            key.sessions.clear();
        }
        delete_tokens(txn, &user.name)?;
    }
    for group in command.add_groups.iter().chain(&command.remove_groups) {
        check_account(group).map_err(|bad| invalid("group", bad.to_string()))?;
    }
    if let Some(group) = command.remove_groups.iter().find(|it| !user.groups.contains(it)) {
        return Err(refuse(object, format!("not a member of the group {group}")));
    }
    user.groups.retain(|group| !command.remove_groups.contains(group));
    user.groups.extend_from_slice(&command.add_groups);
    user.groups.sort_unstable();
    user.groups.dedup();
    if user.groups.len() > GROUPS_MAX {
        return Err(refuse(object, format!("a user can be in at most {GROUPS_MAX} groups")));
    }
    security::put_user(&mut txn.set, &user);
    Ok(())
}

pub(super) fn set_principals(
    txn: &mut Transaction<'_>,
    command: &SetPrincipals,
) -> Result<(), NamespaceError> {
    let mut user = find(txn, &command.user, false)?;
    let object = format!("user {}", user.name);
    if let Some(principal) = command.remove.iter().find(|it| !user.principals.contains(it)) {
        let why = format!("the principal {principal} is not listed; see `doldam admin user ls`");
        return Err(refuse(object, why));
    }
    user.principals.retain(|principal| !command.remove.contains(principal));
    user.principals.extend_from_slice(&command.add);
    user.principals.sort_unstable();
    user.principals.dedup();
    if user.principals.len() > PRINCIPALS_MAX {
        return Err(refuse(object, format!("a user can list at most {PRINCIPALS_MAX} principals")));
    }
    security::put_user(&mut txn.set, &user);
    Ok(())
}

/// Also deletes the tokens that `name` has obtained for others, which the thief of a proxy user's keytab would keep.
fn delete_tokens(txn: &mut Transaction<'_>, name: &str) -> Result<(), NamespaceError> {
    for list in [tokens::of_owner, tokens::of_proxy] {
        for token in list(&txn.set, name)? {
            tokens::delete(&mut txn.set, &token)?;
        }
    }
    Ok(())
}

pub(super) fn delete(txn: &mut Transaction<'_>, name: &str) -> Result<(), NamespaceError> {
    check_account(name).map_err(|bad| invalid("user", bad.to_string()))?;
    if security::is_user_deleted(&txn.set, name)? {
        return Ok(());
    }
    find(txn, name, false)?;
    let object = format!("user {name}");
    if name == "admin" {
        let why = "recovery needs this user; another superuser can disable it instead";
        return Err(refuse(object, why));
    }
    if txn.caller().is_some_and(|caller| caller.user == name) {
        return Err(refuse(object, "users cannot delete themselves; ask another superuser"));
    }
    let usage = UserUsage { names_quota: 0, space_quota: 0, ..owners::get(&txn.set, name)? };
    owners::put(&mut txn.set, &usage);
    security::delete_user(&mut txn.set, name);
    security::delete_proxy(&mut txn.set, name)?;
    delete_tokens(txn, name)
}

pub(super) fn release_name(txn: &mut Transaction<'_>, name: &str) -> Result<(), NamespaceError> {
    check_account(name).map_err(|bad| invalid("user", bad.to_string()))?;
    if security::is_user_deleted(&txn.set, name)? {
        security::release_user_name(&mut txn.set, name);
    }
    Ok(())
}

pub(super) fn add_key(txn: &mut Transaction<'_>, command: &AddKey) -> Result<(), NamespaceError> {
    check_hash(&command.hash)?;
    let (mut user, now_ms) = (find(txn, &command.user, true)?, txn.time_ms);
    let object = format!("user {}", user.name);
    if user.disabled {
        return Err(refuse(object, "the user is disabled; run `doldam admin user enable` first"));
    }
    // Expired keys stay until the limit is reached, so that the error for using one can say that it expired.
    if user.keys.len() >= KEYS_MAX {
        user.keys.retain(|key| key.expires_ms == 0 || key.expires_ms > now_ms);
    }
    if user.keys.len() >= KEYS_MAX {
        let why = format!("a user can have at most {KEYS_MAX} access keys; revoke one first");
        return Err(refuse(object, why));
    }
    let expires_ms =
        if command.lifetime_ms == 0 { 0 } else { now_ms.saturating_add(command.lifetime_ms) };
    user.keys.push(KeyRecord {
        hash: command.hash.clone(),
        created_ms: now_ms,
        expires_ms,
        sessions: Vec::new(),
    });
    security::put_user(&mut txn.set, &user);
    Ok(())
}

pub(super) fn revoke_key(
    txn: &mut Transaction<'_>,
    command: &RevokeKey,
) -> Result<(), NamespaceError> {
    let mut user = find(txn, &command.user, false)?;
    if command.id.is_empty() {
        delete_tokens(txn, &user.name)?;
    }
    let before = user.keys.len();
    user.keys.retain(|key| !command.id.is_empty() && short_id(&key.hash) != command.id);
    if user.keys.len() == before && !command.id.is_empty() {
        // The error omits the id, in case the user passed the secret key by mistake.
        let why = "no access key has this id; see `doldam admin key ls`";
        return Err(refuse(format!("user {}", user.name), why));
    }
    security::put_user(&mut txn.set, &user);
    Ok(())
}
