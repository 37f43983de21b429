//! Applies the changes to a secured cluster's users, servers and secrets.
//!
//! Before the leader proposes a change, it has checked the caller, and has generated and encrypted every secret in it.

pub(crate) mod kerberos;
pub(crate) mod logins;
mod servers;
mod sessions;
#[cfg(test)]
mod tests;
mod users;

use doldam_proto::FsError;
use doldam_proto::wire::disk_encryption::Stage;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::security_command::Change;
use doldam_proto::wire::{DiskEncryption, Done, EnableSecurity, SecurityCommand, SecurityRecord};

use super::NamespaceError;
use super::transaction::Transaction;
use crate::engine::records::{format, security};

pub(super) fn apply(
    txn: &mut Transaction<'_>,
    command: &SecurityCommand,
) -> Result<Kind, NamespaceError> {
    let change = command.change.as_ref().ok_or_else(|| invalid("change", "is missing"))?;
    let before = security::get(&txn.set)?;
    if before.is_none() && !matches!(change, Change::Enable(_)) {
        return Err(refuse("cluster", "it is not secured"));
    }
    let mut record = before.clone().unwrap_or_default();
    let logins = logins::Before::read(txn, &record, change)?;
    match change {
        Change::Enable(command) => enable(txn, &mut record, command)?,
        Change::Require(_) => record.required = true,
        Change::SetUser(command) => users::set(txn, command)?,
        Change::DeleteUser(name) => users::delete(txn, name)?,
        Change::ReleaseUserName(name) => users::release_name(txn, name)?,
        Change::AddKey(command) => users::add_key(txn, command)?,
        Change::RevokeKey(command) => users::revoke_key(txn, command)?,
        Change::SetSession(command) => sessions::set(txn, command)?,
        Change::AddJoinToken(command) => servers::add_join_token(txn, &mut record, command)?,
        Change::RevokeJoinTokens(_) => record.join_tokens.clear(),
        Change::Enroll(command) => servers::enroll(txn, &mut record, command)?,
        Change::UpdateServer(server) => servers::update(txn, &mut record, server)?,
        Change::RevokeServer(key_id) => servers::revoke(txn, &mut record, key_id)?,
        Change::ForgetGateway(key_id) => servers::forget(txn, key_id)?,
        Change::Kerberos(command) => kerberos::apply(txn, &mut record, command)?,
        Change::Disks(added) => add_disk_encryption(txn, &mut record, added)?,
        Change::ReplaceSecrets(secrets) => {
            if Some(secrets.version) != record.secrets.as_ref().map(|it| it.version + 1) {
                let why = "another change of the cluster's keys is in progress".to_owned();
                return Err(FsError::Unavailable { why }.into());
            }
            if !secrets.allows_hadoop_tokens && !record.kerberos.is_empty() {
                let why = "Kerberos needs them; run `doldam admin security deny kerberos` first";
                return Err(refuse("Hadoop tokens", why));
            }
            record.secrets = Some(secrets.clone());
        }
    }
    logins.revoke_ended(txn, &mut record)?;
    if before.as_ref() != Some(&record) {
        security::put(&mut txn.set, &record);
    }
    Ok(Kind::Done(Done {}))
}

fn enable(
    txn: &mut Transaction<'_>,
    record: &mut SecurityRecord,
    command: &EnableSecurity,
) -> Result<(), NamespaceError> {
    for server in security::servers(&txn.set)? {
        security::delete_server(&mut txn.set, &server.key_id);
    }
    for mut user in security::users(&txn.set, "", usize::MAX)? {
        user.keys.clear();
        security::put_user(&mut txn.set, &user);
    }
    record.required |= command.required;
    record.secrets.clone_from(&command.secrets);
    record.join_tokens.clear();
    kerberos::deny(txn, record)?;
    command.users.iter().try_for_each(|user| users::set(txn, user))?;
    command.first_key.iter().try_for_each(|key| users::add_key(txn, key))
}

/// Nothing ever removes a recovery key, not even a reset of the cluster's security.
fn add_disk_encryption(
    txn: &mut Transaction<'_>,
    record: &mut SecurityRecord,
    added: &DiskEncryption,
) -> Result<(), NamespaceError> {
    let disks = record.disks.get_or_insert_default();
    for key in &added.recovery_keys {
        if disks.recovery_keys.iter().all(|known| known.id != key.id) {
            disks.recovery_keys.push(key.clone());
        }
    }
    disks.rotation = disks.rotation.max(added.rotation);
    if added.stage() != Stage::Optional {
        disks.stage = added.stage;
    }
    Ok(format::raise(&mut txn.set, format::SAFE_DEFAULTS)?)
}

fn refuse(object: impl Into<String>, why: impl Into<String>) -> NamespaceError {
    FsError::NotAllowed { path: object.into(), why: why.into(), cause: None }.into()
}

fn invalid(field: &str, why: impl Into<String>) -> NamespaceError {
    FsError::InvalidArgument { field: field.to_owned(), why: why.into() }.into()
}

fn check_hash(hash: &[u8]) -> Result<(), NamespaceError> {
    if hash.len() == 32 { Ok(()) } else { Err(invalid("hash", "must have 32 bytes")) }
}
