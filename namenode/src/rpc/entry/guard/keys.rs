//! Checks access keys, and the keys that are derived from them, against this namenode's copy of the metadata.
//!
//! A stored token takes the place of an access key whose secret no one has: keys are derived from its record's hash.

use std::sync::Arc;

use doldam_proto::account::NOBODY;
use doldam_proto::error::Cause;
use doldam_proto::error::status::unauthenticated;
use doldam_proto::security::derived_key::Claim;
use doldam_proto::security::{AccessKey, Secret};
use doldam_proto::wire::{Caller, KeyRecord, TokenRecord, UserRecord};
use prost::Message;

use super::kerberos::admit_token;
use super::{Refusal, by_state};
use crate::callers::{Derivation, KerberosUser, PresentedKey, Proof, User};
use crate::engine::namespace::access::ANONYMOUS;
use crate::engine::records::{security, tokens};
use crate::rpc::Gate;
use crate::security::authority;

/// A genuine key. It may have expired, and its user may be disabled.
pub(in crate::rpc) struct KnownKey {
    user: UserRecord,
    stored: KeyRecord,
    derivation: Option<Derivation>,
    /// When the session expires, if the caller presented the secret of one.
    session_expires_ms: Option<u64>,
    token: Option<Box<StoredToken>>,
}

struct StoredToken {
    record: TokenRecord,
    login: KerberosUser,
    /// Why the login that created the token would now be refused.
    refusal: Option<String>,
}

impl KnownKey {
    fn new(user: UserRecord, stored: KeyRecord) -> Self {
        Self { user, stored, derivation: None, session_expires_ms: None, token: None }
    }

    /// Looks up an access key, a session, a derived key or a login key. Returns `None` if it is none of these.
    pub(in crate::rpc) fn find(gate: &Gate, key: &AccessKey) -> Result<Option<Self>, Refusal> {
        let user = read_user(gate, &key.user)?;
        let hash = key.secret.hash();
        if let Some(stored) = user.keys.iter().find(|stored| hash == stored.hash[..]).cloned() {
            return Ok(Some(Self::new(user, stored)));
        }
        let session = user.keys.iter().find_map(|stored| {
            let session = stored.sessions.iter().find(|session| hash == session.hash[..])?;
            Some((stored.clone(), session.expires_ms))
        });
        if let Some((stored, expires_ms)) = session {
            return Ok(Some(Self {
                session_expires_ms: Some(expires_ms),
                ..Self::new(user, stored)
            }));
        }
        let claim = Claim::of(key);
        let Some((signer, mut known)) = Self::derive_for(gate, user, &claim)? else {
            return Ok(None);
        };
        if claim.sign(&signer, &known.stored.hash) == *key {
            return Ok(Some(known));
        }
        match &mut known.token {
            Some(token) if login_key(&signer, &token.record) == *key => {
                token.login.proof =
                    if token.record.is_session { Proof::Session } else { Proof::LoginKey };
                token.login.signer = Some(signer.hash());
                Ok(Some(Self { derivation: None, ..known }))
            }
            _ => Ok(None),
        }
    }

    /// Returns the access key or stored token `id` of `user`. The caller must check that its peer has proved it.
    pub(in crate::rpc) fn with_id(
        gate: &Gate,
        user: &str,
        id: &[u8],
    ) -> Result<Option<Self>, Refusal> {
        Self::of_user(gate, read_user(gate, user)?, id)
    }

    fn of_user(gate: &Gate, user: UserRecord, id: &[u8]) -> Result<Option<Self>, Refusal> {
        match user.keys.iter().find(|stored| stored.hash.starts_with(id)).cloned() {
            Some(stored) => Ok(Some(Self::new(user, stored))),
            None => Self::of_token(gate, &user.name, id),
        }
    }

    pub(super) fn of_token(gate: &Gate, owner: &str, id: &[u8]) -> Result<Option<Self>, Refusal> {
        let record = gate.role.peek(|tables| tokens::get(tables, owner, id));
        let Some(record) = record.ok_or(Refusal::NoState)? else { return Ok(None) };
        let admitted = admit_token(gate, &record).ok_or(Refusal::NoState)?;
        let refusal = admitted.as_ref().err().map(ToString::to_string);
        let admitted = admitted.unwrap_or_default();
        let login = KerberosUser {
            principal: record.principal.clone(),
            real_user: Some(record.real_user.clone()).filter(|name| !name.is_empty()),
            proxy_groups: admitted.proxy_groups,
            proof: Proof::Token,
            signer: None,
        };
        let stored = KeyRecord {
            hash: hash_of(&record).to_vec().into(),
            expires_ms: record.expires_ms,
            ..KeyRecord::default()
        };
        let user = UserRecord { name: owner.to_owned(), ..admitted.user };
        let token = Some(Box::new(StoredToken { record, login, refusal }));
        Ok(Some(Self { token, ..Self::new(user, stored) }))
    }

    /// Computes the derived key that `claim` describes. The caller must check that its peer has that key.
    pub(in crate::rpc) fn derive(
        gate: &Gate,
        claim: &Claim,
    ) -> Result<Option<(AccessKey, Self)>, Refusal> {
        let found = Self::derive_for(gate, read_user(gate, &claim.user)?, claim)?;
        Ok(found.map(|(signer, known)| (claim.sign(&signer, &known.stored.hash), known)))
    }

    /// Returns the credential key, and what is known about the derived key that `claim` describes.
    fn derive_for(
        gate: &Gate,
        user: UserRecord,
        claim: &Claim,
    ) -> Result<Option<(Secret, Self)>, Refusal> {
        let Some(mut known) = Self::of_user(gate, user, &claim.key_id)? else { return Ok(None) };
        let record = gate.role.peek(security::get).ok_or(Refusal::NoState)?.unwrap_or_default();
        known.derivation = Some(match &known.token {
            None => Derivation::new(&record, claim.key_id, claim.expires_ms),
            Some(token) => Derivation {
                expires_ms: claim.expires_ms.min(token.record.max_ms),
                token_id: Some(claim.key_id),
                ..Derivation::of_kerberos(&record, &claim.user, token.login.real_user.as_deref())
            },
        });
        let secrets = record.secrets.unwrap_or_default();
        let signer = authority::credential_key(&gate.role.security.keyring, &secrets);
        Ok(signer.map_err(|_| Refusal::NoState)?.map(|signer| (signer, known)))
    }

    /// Returns the sign-in, if the caller presented the login key of one.
    pub(in crate::rpc) fn sign_in(&self) -> Option<&TokenRecord> {
        self.token
            .as_ref()
            .filter(|token| token.login.proof != Proof::Token)
            .map(|token| &token.record)
    }

    pub(in crate::rpc) fn presented(&self) -> PresentedKey {
        let hash = blake3::Hash::from_slice(&self.stored.hash).expect("a stored hash has 32 bytes");
        PresentedKey {
            user: self.user.name.clone(),
            hash,
            derivation: self.derivation,
            is_session: self.session_expires_ms.is_some() || self.sign_in().is_some(),
            kerberos: self.token.as_ref().map(|token| Arc::new(token.login.clone())),
        }
    }

    /// Returns the key's user, unless the key has expired or the user may not log in.
    pub(in crate::rpc) fn admit(self, gate: &Gate) -> Result<User, Refusal> {
        let now_ms = gate.role.security.seams.clock.wall_ms();
        let name = &self.user.name;
        if (1..=now_ms).contains(&self.stored.expires_ms) {
            let (kind, cause) = match &self.token {
                Some(token) if token.record.is_sign_in => {
                    ("Kerberos login", Some(Cause::KerberosLoginEnded))
                }
                Some(_) => ("token", None),
                None => ("access key", None),
            };
            let why = format!("the {kind} of {name} has expired");
            return Err(Refusal::ByState(unauthenticated(&why, cause)));
        }
        if self.derivation.is_some_and(|derivation| derivation.expires_ms <= now_ms) {
            return Err(by_state(&format!("the token of {name} has expired")));
        }
        if self.session_expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms) {
            return Err(by_state(&format!("the session of {name} has expired")));
        }
        if let Some(why) = self.token.and_then(|token| token.refusal) {
            return Err(by_state(&why));
        }
        let key_expires_ms =
            self.derivation.map_or(self.stored.expires_ms, |derivation| derivation.expires_ms);
        Ok(User { key_expires_ms, has_token: self.derivation.is_some(), ..admit_user(self.user)? })
    }
}

/// Returns the record of the user `name`, or one without keys.
fn read_user(gate: &Gate, name: &str) -> Result<UserRecord, Refusal> {
    let user = gate.role.peek(|tables| security::user(tables, name)).ok_or(Refusal::NoState)?;
    Ok(user.unwrap_or_else(|| UserRecord { name: name.to_owned(), ..UserRecord::default() }))
}

/// Hashes the fields of `token` that never change. Like the hash of an access key, the result starts with the id.
fn hash_of(token: &TokenRecord) -> [u8; 32] {
    let fixed = TokenRecord { expires_ms: 0, ..token.clone() };
    let hash = blake3::derive_key("doldam stored token 1", &fixed.encode_to_vec());
    std::array::from_fn(|index| *token.id.get(index).unwrap_or(&hash[index]))
}

fn claim_of(token: &TokenRecord, hash: &[u8; 32]) -> Claim {
    Claim::new(token.owner.clone(), std::array::from_fn(|index| hash[index]), token.max_ms)
}

/// Returns the derived key of a stored token.
pub(in crate::rpc) fn token_key(credential_key: &Secret, token: &TokenRecord) -> AccessKey {
    let hash = hash_of(token);
    claim_of(token, &hash).sign(credential_key, &hash)
}

/// Returns the key of a sign-in that counts as a Kerberos login.
pub(in crate::rpc) fn login_key(credential_key: &Secret, token: &TokenRecord) -> AccessKey {
    let hash = hash_of(token);
    let signer = Secret(blake3::derive_key("doldam login key 1", &credential_key.0));
    claim_of(token, &hash).sign(&signer, &hash)
}

/// Returns the refusal of a key that is not [known](KnownKey). The key of a deleted token still states a plausible
/// expiry, which the random bytes of an access key rarely do.
pub(super) fn unknown(gate: &Gate, key: &AccessKey) -> Refusal {
    const PLAUSIBLE_MS: u64 = 366 * 24 * 3_600_000;
    let now_ms = gate.role.security.seams.clock.wall_ms();
    let expires_ms = Claim::of(key).expires_ms;
    let may_be_stored = expires_ms.abs_diff(now_ms) <= PLAUSIBLE_MS
        && gate.role.peek(security::allows_kerberos) == Some(true);
    if !may_be_stored {
        return by_state("the access key is unknown or was revoked");
    }
    let why = if expires_ms <= now_ms {
        "the Kerberos login or token has expired; log in again"
    } else {
        "the Kerberos login or token is unknown or was revoked; it may have been cancelled, or not renewed in time"
    };
    Refusal::ByState(unauthenticated(why, Some(Cause::KerberosLoginEnded)))
}

/// Returns `user` as an authenticated user, unless that user is disabled.
pub(super) fn admit_user(user: UserRecord) -> Result<User, Refusal> {
    let UserRecord { name, groups, superuser, disabled, .. } = user;
    if disabled {
        return Err(by_state(&format!("the user {name} is disabled")));
    }
    let caller = Caller { user: name, groups, superuser, authenticated: true };
    Ok(User { caller, key_expires_ms: 0, has_token: false })
}

/// Returns the key with which gateways read public buckets. It derives from no access key.
pub(in crate::rpc) fn anonymous_key(credential_key: &Secret, expires_ms: u64) -> AccessKey {
    Claim::new(NOBODY.to_owned(), [0; _], expires_ms).sign(credential_key, &[0; 32])
}

/// Returns the anonymous user if `key` is a current [`anonymous_key`].
pub(super) fn anonymous(gate: &Gate, key: &AccessKey) -> Result<Option<User>, Refusal> {
    let key_expires_ms = Claim::of(key).expires_ms;
    if key.user != NOBODY || key_expires_ms <= gate.role.security.seams.clock.wall_ms() {
        return Ok(None);
    }
    let record = gate.role.peek(security::get).ok_or(Refusal::NoState)?.unwrap_or_default();
    let signer =
        authority::credential_key(&gate.role.security.keyring, &record.secrets.unwrap_or_default());
    let is_genuine = signer
        .map_err(|_| Refusal::NoState)?
        .is_some_and(|signer| anonymous_key(&signer, key_expires_ms) == *key);
    let caller = Caller { user: ANONYMOUS.to_owned(), authenticated: true, ..Caller::default() };
    Ok(is_genuine.then_some(User { caller, key_expires_ms, has_token: true }))
}
