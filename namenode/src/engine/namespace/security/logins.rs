//! Records which logins of Hadoop clients a change has ended, so that datanodes can refuse them.
//!
//! Nothing is recorded unless Hadoop tokens are allowed, which needs the feature level that stores these records.

use bytes::Bytes;
use doldam_proto::security::derived_key::KEY_ID_BYTES;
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
            | Change::ReplaceSecrets(_) => None,
        };
        let user = user.map(|name| usable_keys(txn, name).map(|keys| (name, keys))).transpose()?;
        Ok(Self { credential_key: credential_key(record), user })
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
