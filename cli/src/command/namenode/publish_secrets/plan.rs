//! Decides what the Secrets should contain, without I/O.
//!
//! Publishers can differ in their cluster keys and addresses. Both are only added to, so that they reach agreement.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use doldam_client::security::Encryption;
use doldam_proto::id::ClusterId;
use doldam_proto::security::{AccessKey, JoinToken, ServerRole, short_id};
use doldam_proto::wire::{JoinTokenStatus, KeyringRecord};
use doldam_runtime::security::{Credentials, secret_file};

/// A token is replaced after half of its lifetime or its uses, so it still works while mounted copies are refreshed.
pub(super) const TOKEN_LIFETIME: Duration = Duration::from_hours(24);
pub(super) const TOKEN_USES: u32 = 1000;

pub(super) const CLUSTER_KEY: &str = "cluster.key";
const CLUSTER_ID: &str = "cluster-id";
pub(super) const CREDENTIALS: &str = "admin.credentials";
const CA: &str = "ca.crt";
const TOKEN: &str = "token";
const DISK_KEY: &str = "disk.key";

/// Entries of a Secret. No value is empty.
pub(super) type Data = BTreeMap<String, Vec<u8>>;

/// What one publisher knows about its cluster.
pub(super) struct ClusterState {
    pub(super) cluster: ClusterId,
    /// The leader's wall clock.
    pub(super) now_ms: u64,
    pub(super) namenodes: Vec<String>,
    pub(super) roots: Vec<Bytes>,
    /// The pin of the newest CA.
    pub(super) pin: [u8; 32],
    pub(super) keyring: KeyringRecord,
    /// The ids of the administrator's valid keys.
    pub(super) admin_keys: Vec<String>,
    pub(super) is_admin_disabled: bool,
    pub(super) tokens: Vec<JoinTokenStatus>,
    pub(super) encryption: Encryption,
}

/// Refuses a Secret in which an update could replace something that is not from `cluster`.
pub(super) fn check_owner(stored: &Data, cluster: ClusterId) -> Result<(), String> {
    let id = text(stored, CLUSTER_ID).and_then(ClusterId::from_hex);
    let credentials = parse::<Credentials>(stored, CREDENTIALS).map(|it| it.cluster);
    let owners = [
        (CLUSTER_ID, id),
        (CREDENTIALS, credentials),
        (TOKEN, parse::<JoinToken>(stored, TOKEN).map(|it| it.cluster)),
        (CA, id.or(credentials)),
        // A key file names no cluster, but an update keeps all of its keys.
        (CLUSTER_KEY, keyring(stored).map(|_| cluster)),
    ];
    for (key, owner) in owners {
        match owner {
            Some(owner) if owner != cluster => {
                return Err(format!("belongs to cluster {owner}, not {cluster}"));
            }
            None if stored.contains_key(key) => return Err(format!("has an unrecognized `{key}`")),
            _ => {}
        }
    }
    Ok(())
}

impl ClusterState {
    /// Returns whether `key` is a valid key of the administrator.
    pub(super) fn accepts(&self, key: &AccessKey) -> bool {
        self.admin_keys.contains(&key.id())
    }

    /// Returns the key in the administrator's Secret, if it is valid.
    pub(super) fn published_key(&self, stored: &Data) -> Option<AccessKey> {
        parse::<Credentials>(stored, CREDENTIALS).map(|it| it.key).filter(|key| self.accepts(key))
    }

    /// Returns the stored token, or else the publisher's `own`, unless both are due for replacement.
    pub(super) fn usable_token(
        &self,
        role: ServerRole,
        stored: &Data,
        own: Option<&JoinToken>,
    ) -> Option<JoinToken> {
        let needed_ms = self.now_ms + TOKEN_LIFETIME.as_millis() as u64 / 2;
        parse::<JoinToken>(stored, TOKEN).into_iter().chain(own.cloned()).find(|token| {
            let id = short_id(token.secret.hash().as_bytes());
            let known = self.tokens.iter().find(|it| it.id == id);
            token.role == role
                && token.pin == self.pin
                && known.is_some_and(|it| it.expires_ms > needed_ms && it.uses > TOKEN_USES / 2)
        })
    }

    /// Returns the entries to set in a token's Secret.
    pub(super) fn token_changes(&self, stored: &Data, token: &JoinToken) -> Data {
        self.changes(stored, vec![(TOKEN, token.expose().into_bytes())])
    }

    /// Returns the entries to set in the Secret of the machine key. It gets the `new` one only if it has none.
    pub(super) fn disk_key_changes(&self, stored: &Data, new: String) -> Data {
        let key = stored.get(DISK_KEY).cloned().unwrap_or(new.into_bytes());
        self.changes(stored, vec![(DISK_KEY, key)])
    }

    /// Returns the entries to set in the administrator's Secret. Without a `key`, its credentials are left alone.
    pub(super) fn admin_changes(&self, stored: &Data, key: Option<&AccessKey>) -> Data {
        let keys = merged(keyring(stored).unwrap_or_default().keys, &self.keyring.keys);
        let mut wanted = vec![(CLUSTER_KEY, secret_file::encode(&KeyringRecord { keys }))];
        if let Some(key) = key {
            let known = parse::<Credentials>(stored, CREDENTIALS).filter(|it| it.key == *key);
            let credentials = Credentials {
                cluster: self.cluster,
                namenodes: merged(known.map_or_default(|it| it.namenodes), &self.namenodes),
                key: key.clone(),
                roots: self.roots.clone(),
            };
            wanted.push((CREDENTIALS, credentials.expose().into_bytes()));
            wanted.push((CA, credentials.roots_pem().into_bytes()));
        }
        self.changes(stored, wanted)
    }

    fn changes(&self, stored: &Data, mut wanted: Vec<(&str, Vec<u8>)>) -> Data {
        wanted.push((CLUSTER_ID, self.cluster.to_string().into_bytes()));
        wanted.retain(|(key, value)| stored.get(*key) != Some(value));
        wanted.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }
}

fn merged<T: Clone + PartialEq>(mut stored: Vec<T>, own: &[T]) -> Vec<T> {
    for item in own {
        if !stored.contains(item) {
            stored.push(item.clone());
        }
    }
    stored
}

fn text<'a>(stored: &'a Data, key: &str) -> Option<&'a str> {
    str::from_utf8(stored.get(key)?).ok().map(str::trim)
}

fn parse<T: FromStr>(stored: &Data, key: &str) -> Option<T> {
    text(stored, key)?.parse().ok()
}

fn keyring(stored: &Data) -> Option<KeyringRecord> {
    secret_file::decode(stored.get(CLUSTER_KEY)?)
}

#[cfg(test)]
mod tests {
    use doldam_proto::security::Secret;
    use doldam_proto::wire::ClusterKey;

    use super::*;

    const OURS: ClusterId = ClusterId([1; 16]);
    const HOUR_MS: u64 = 3_600_000;

    fn token() -> JoinToken {
        JoinToken {
            cluster: OURS,
            pin: [2; 32],
            role: ServerRole::Datanode,
            secret: Secret([3; 32]),
        }
    }

    fn state(cluster_keys: &[u64]) -> ClusterState {
        let keys =
            cluster_keys.iter().map(|id| ClusterKey { id: *id, secret: Bytes::new() }).collect();
        let id = short_id(token().secret.hash().as_bytes());
        ClusterState {
            cluster: OURS,
            now_ms: 0,
            namenodes: Vec::new(),
            roots: Vec::new(),
            pin: [2; 32],
            keyring: KeyringRecord { keys },
            admin_keys: Vec::new(),
            is_admin_disabled: false,
            tokens: vec![JoinTokenStatus { id, expires_ms: 24 * HOUR_MS, uses: 1000 }],
            encryption: Encryption::Optional,
        }
    }

    #[test]
    fn a_token_is_replaced_before_it_stops_working() {
        let stored = state(&[]).token_changes(&Data::new(), &token());
        let is_kept = |change: fn(&mut ClusterState)| {
            let mut state = state(&[]);
            change(&mut state);
            state.usable_token(ServerRole::Datanode, &stored, None).is_some()
        };
        assert!(is_kept(|it| it.now_ms = 11 * HOUR_MS));
        assert!(!is_kept(|it| it.now_ms = 12 * HOUR_MS));
        assert!(!is_kept(|it| it.tokens[0].uses = 500));
        assert!(!is_kept(|it| it.tokens.clear()));
        assert!(!is_kept(|it| it.pin = [9; 32]));
        assert!(state(&[]).usable_token(ServerRole::Gateway, &stored, None).is_none());
        assert!(state(&[]).token_changes(&stored, &token()).is_empty());
        let retried = state(&[]).usable_token(ServerRole::Datanode, &Data::new(), Some(&token()));
        assert_eq!(retried, Some(token()));
    }

    #[test]
    fn a_published_cluster_key_is_never_removed() {
        let stored = state(&[1, 2]).admin_changes(&Data::new(), None);
        assert!(state(&[1]).admin_changes(&stored, None).is_empty());
        assert!(state(&[2, 1]).admin_changes(&stored, None).is_empty());
        let after_reset = keyring(&state(&[3]).admin_changes(&stored, None)).unwrap();
        assert!(after_reset.keys.iter().map(|key| key.id).eq([1, 2, 3]));
    }

    #[test]
    fn a_published_machine_key_is_never_replaced() {
        let stored = state(&[]).disk_key_changes(&Data::new(), "first".to_owned());
        assert_eq!(stored[DISK_KEY], b"first");
        assert!(state(&[]).disk_key_changes(&stored, "second".to_owned()).is_empty());
    }

    #[test]
    fn foreign_and_unrecognized_entries_are_refused() {
        let check = |key: &str, value: String, cluster| {
            check_owner(&Data::from([(key.to_owned(), value.into_bytes())]), cluster)
        };
        for (key, value) in [(CLUSTER_ID, OURS.to_string()), (TOKEN, token().expose())] {
            check(key, value.clone(), OURS).unwrap();
            assert!(check(key, value, ClusterId([9; 16])).unwrap_err().starts_with("belongs to"));
        }
        for key in [CLUSTER_ID, CLUSTER_KEY, CREDENTIALS, CA, TOKEN] {
            assert_eq!(
                check(key, "password".to_owned(), OURS),
                Err(format!("has an unrecognized `{key}`"))
            );
        }
        check("note", "anything".to_owned(), OURS).unwrap();
    }
}
