//! Records which logins of Hadoop clients a change has ended, so that datanodes can refuse them.
//!
//! Nothing is recorded unless Hadoop tokens are allowed, which needs the feature level that stores these records.
//! Kerberos logins are revoked per user. A cancelled token is not recorded, because YARN cancels one after every job.

use bytes::Bytes;
use doldam_proto::security::derived_key::KEY_ID_BYTES;
use doldam_proto::wire::kerberos_command::Change as KerberosChange;
use doldam_proto::wire::security_command::Change;
use doldam_proto::wire::{LoginRevocation, SecurityRecord};

use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::security;
use crate::engine::tables::StoreError;

/// Beyond this number, one revocation of all logins replaces the list. Clients with a valid token then log in again.
pub(super) const REVOCATIONS_MAX: usize = 1024;
/// A login lasts at most twice the longest `block_token_lifetime`.
const KEEP_MS: u64 = 25 * 3_600_000;

/// What allowed logins before a change.
pub(super) struct Before<'a> {
    credential_key: Option<u32>,
    /// The user whom the change concerns, and the ids of that user's usable keys.
    user: Option<(&'a str, Vec<Bytes>)>,
    /// The ids of the Kerberos logins that the change ends.
    of_kerberos: Vec<Bytes>,
}

/// Returns the id under which the Kerberos logins and stored tokens of `user` are revoked.
pub(crate) fn user_id(user: &str) -> [u8; KEY_ID_BYTES] {
    id_of(b"kerberos user ", user)
}

/// Returns the id under which the logins of `real_user` for other users are revoked.
pub(crate) fn proxy_id(real_user: &str) -> [u8; KEY_ID_BYTES] {
    id_of(b"proxy user ", real_user)
}

fn id_of(kind: &[u8], name: &str) -> [u8; KEY_ID_BYTES] {
    let hash = blake3::Hasher::new().update(kind).update(name.as_bytes()).finalize();
    std::array::from_fn(|index| hash.as_bytes()[index])
}

/// Returns the ids of the Kerberos logins that `change` ends. An empty id stands for all logins.
#[expect(clippy::wildcard_enum_match_arm, reason = "`Before::read` names every change")]
fn ended_of_kerberos(txn: &Transaction<'_>, change: &Change) -> Result<Vec<Bytes>, StoreError> {
    let of_proxy = |name: &str| Bytes::copy_from_slice(&proxy_id(name));
    let of_user = |name: &str| vec![Bytes::copy_from_slice(&user_id(name)), of_proxy(name)];
    let loses = |old: &[String], new: &[String]| {
        !new.iter().any(|it| it == "*") && old.iter().any(|it| !new.contains(it))
    };
    Ok(match change {
        Change::SetUser(it) if it.disabled == Some(true) => of_user(&it.name),
        Change::RevokeKey(it) if it.id.is_empty() => of_user(&it.user),
        Change::DeleteUser(name) => of_user(name),
        Change::Kerberos(command) => match &command.change {
            Some(KerberosChange::Deny(_)) => vec![Bytes::new()],
            Some(KerberosChange::Allow(new))
                if loses(&security::kerberos(&txn.set)?.realms, &new.realms) =>
            {
                vec![Bytes::new()]
            }
            Some(KerberosChange::SetPrincipals(it)) if !it.remove.is_empty() => of_user(&it.user),
            Some(KerberosChange::DeleteProxy(name)) => vec![of_proxy(name)],
            Some(KerberosChange::SetProxy(new)) => {
                let old = security::proxy(&txn.set, &new.user)?.unwrap_or_default();
                let is_narrower = loses(&old.hosts, &new.hosts)
                    || loses(&old.groups, &new.groups)
                    || loses(&old.users, &new.users);
                Vec::from_iter(is_narrower.then(|| of_proxy(&new.user)))
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    })
}

/// Returns the id of the credential key, if Hadoop tokens are allowed.
fn credential_key(record: &SecurityRecord) -> Option<u32> {
    let secrets = record.secrets.as_ref().filter(|it| it.allows_hadoop_tokens)?;
    Some(secrets.credential_key.as_ref()?.id)
}

fn usable_keys(txn: &Transaction<'_>, user: &str) -> Result<Vec<Bytes>, StoreError> {
    let keys = security::user(&txn.set, user)?.filter(|it| !it.disabled).map(|it| it.keys);
    Ok(keys.into_iter().flatten().map(|key| key.hash.slice(..KEY_ID_BYTES)).collect())
}

impl<'a> Before<'a> {
    pub(super) fn read(
        txn: &Transaction<'_>,
        record: &SecurityRecord,
        change: &'a Change,
    ) -> Result<Self, StoreError> {
        let user = match change {
            Change::SetUser(command) => Some(command.name.as_str()),
            Change::RevokeKey(command) => Some(command.user.as_str()),
            Change::DeleteUser(name) => Some(name.as_str()),
            Change::Enable(_)
            | Change::ReleaseUserName(_)
            | Change::Require(_)
            | Change::AddKey(_)
            | Change::SetSession(_)
            | Change::AddJoinToken(_)
            | Change::RevokeJoinTokens(_)
            | Change::Enroll(_)
            | Change::UpdateServer(_)
            | Change::RevokeServer(_)
            | Change::ForgetGateway(_)
            | Change::Kerberos(_)
            | Change::Disks(_)
            | Change::ReplaceSecrets(_) => None,
        };
        let user = user.map(|name| usable_keys(txn, name).map(|keys| (name, keys))).transpose()?;
        let of_kerberos =
            if record.kerberos.is_empty() { Vec::new() } else { ended_of_kerberos(txn, change)? };
        Ok(Self { credential_key: credential_key(record), user, of_kerberos })
    }

    /// Adds a revocation for each access key that is no longer usable, or one for all if no earlier token is.
    pub(super) fn revoke_ended(
        self,
        txn: &Transaction<'_>,
        record: &mut SecurityRecord,
    ) -> Result<(), StoreError> {
        let mut ended = match self.user {
            _ if self.credential_key.is_none() => return Ok(()),
            _ if self.credential_key != credential_key(record) => vec![Bytes::new()],
            Some((user, mut keys)) => {
                let usable = usable_keys(txn, user)?;
                keys.retain(|key| !usable.contains(key));
                keys
            }
            None => Vec::new(),
        };
        ended.extend(self.of_kerberos);
        if ended.is_empty() {
            return Ok(());
        }
        let (list, time_ms) = (&mut record.login_revocations, txn.time_ms);
        let serial = list.last().map_or(0, |last| last.serial) + 1;
        list.retain(|it| it.time_ms.saturating_add(KEEP_MS) > time_ms);
        if list.len() + ended.len() > REVOCATIONS_MAX {
            (*list, ended) = (Vec::new(), vec![Bytes::new()]);
        }
        list.extend(ended.into_iter().map(|access_key| LoginRevocation {
            serial,
            access_key,
            time_ms,
        }));
        Ok(())
    }
}
