//! Checks Kerberos logins against this namenode's copy of the metadata.

use std::sync::Arc;

use doldam_kerberos::{Protection, Sasl};
use doldam_proto::wire::kerberos_refusal::Cause;
use doldam_proto::wire::{Caller, SecurityRecord, TokenRecord};

use super::keys::admit_user;
use super::{KnownKey, Refusal, by_state, certain};
use crate::callers::{Derivation, KerberosUser, PresentedKey, Proof};
use crate::engine::namespace::security::kerberos::NOT_ALLOWED;
use crate::engine::records::security;
use crate::engine::tables::Tables;
use crate::rpc::Gate;
use crate::security::authority;
use crate::security::kerberos::policy::{Admitted, Denial, Policy, protections};

/// What a namenode offers to a Hadoop client that wants to log in.
pub(in crate::rpc) struct Offer {
    /// The protection levels, strongest first. They also apply to tokens.
    pub(in crate::rpc) protections: Vec<Protection>,
    /// The service and the host in this namenode's principal, if it accepts Kerberos logins.
    pub(in crate::rpc) service: Option<(String, String)>,
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Login(_, why) => by_state(&why),
            Denial::Proxy(error) => Self::ByState(error.into()),
            Denial::Store(_) => Self::NoState,
        }
    }
}

/// Runs `decide` with the current policy. Returns `None` if this namenode cannot read its metadata.
fn with_policy<T>(
    gate: &Gate,
    decide: impl FnOnce(&dyn Tables, &SecurityRecord, Arc<Policy>) -> Result<T, Denial>,
) -> Option<Result<T, Denial>> {
    gate.role.peek(|tables| {
        let record = security::get(tables)?.unwrap_or_default();
        let policy = gate.role.security.kerberos.policy_of(tables, &record)?;
        match policy.map(|policy| decide(tables, &record, policy)) {
            None => Ok(Err(Denial::Login(Cause::Other, NOT_ALLOWED.to_owned()))),
            Some(Err(Denial::Store(error))) => Err(error),
            Some(decided) => Ok(decided),
        }
    })
}

pub(in crate::rpc) fn offer(gate: &Gate) -> Offer {
    let kerberos = &gate.role.security.kerberos;
    match gate.role.peek(|tables| kerberos.policy(tables)).flatten() {
        Some(policy) => {
            Offer { protections: protections(&policy.settings), service: kerberos.service() }
        }
        None => Offer { protections: vec![Protection::Privacy], service: None },
    }
}

/// Checks the ticket with which a login over Hadoop RPC begins. Returns the login and its next challenge.
pub(in crate::rpc) async fn accept_rpc(
    gate: &Gate,
    token: &[u8],
    peer: &str,
) -> Result<(Sasl, Vec<u8>), Refusal> {
    let policy = with_policy(gate, |_, _, policy| Ok(policy)).ok_or(Refusal::NoState)??;
    let kerberos = &gate.role.security.kerberos;
    let offered = protections(&policy.settings);
    kerberos.accept(&policy, peer, |acceptor| acceptor.sasl(token, &offered)).await.map_err(
        |denial| {
            kerberos.note(&denial, peer);
            match denial {
                Denial::Login(Cause::Realm, why) => by_state(&why),
                other => certain(&other.to_string()),
            }
        },
    )
}

/// Returns the user as whom a client at `peer` acts, after it has proved that it is `principal`. The caller must also
/// pass the key to [`check_proxy`](crate::callers::Callers::check_proxy).
pub(in crate::rpc) fn admit_ticket(
    gate: &Gate,
    principal: &str,
    do_as: Option<&str>,
    peer: &str,
) -> Result<(Caller, PresentedKey), Refusal> {
    let decided = with_policy(gate, |tables, record, policy| {
        let admitted = policy.admit(tables, principal, do_as, Some(peer))?;
        let derivation =
            Derivation::of_kerberos(record, &admitted.user.name, admitted.real_user.as_deref());
        Ok((admitted, derivation, record.secrets.clone().unwrap_or_default()))
    });
    let (Admitted { user, real_user, proxy_groups }, derivation, secrets) = decided
        .ok_or(Refusal::NoState)?
        .inspect_err(|denial| gate.role.security.kerberos.note(denial, peer))?;
    let signer = authority::credential_key(&gate.role.security.keyring, &secrets);
    let kerberos = KerberosUser {
        principal: principal.to_owned(),
        real_user,
        proxy_groups,
        proof: Proof::Ticket,
        signer: signer.map_err(|_| Refusal::NoState)?.map(|signer| signer.hash()),
    };
    let key = PresentedKey {
        user: user.name.clone(),
        derivation: Some(derivation),
        ..PresentedKey::of_ticket(kerberos)
    };
    Ok((admit_user(user)?.caller, key))
}

/// Repeats the checks of the login that created `token`. Returns `None` if this namenode cannot read its metadata.
pub(super) fn admit_token(gate: &Gate, token: &TokenRecord) -> Option<Result<Admitted, Denial>> {
    let real_user = Some(token.real_user.as_str()).filter(|name| !name.is_empty());
    with_policy(gate, |tables, _, policy| {
        let do_as = real_user.map(|_| token.owner.as_str());
        let peer = token.is_sign_in.then_some(token.host.as_str());
        let admitted = policy.admit(tables, &token.principal, do_as, peer)?;
        if admitted.user.name != token.owner || admitted.real_user.as_deref() != real_user {
            let why = format!("{} now maps to another user; log in again", token.principal);
            return Err(Denial::Login(Cause::Other, why));
        }
        Ok(admitted)
    })
}

/// Returns the current expiry of a stored token, if it can still be used.
pub(in crate::rpc) fn valid_until(
    gate: &Gate,
    user: &str,
    token_id: &[u8],
) -> Result<u64, Refusal> {
    let known = KnownKey::of_token(gate, user, token_id)?;
    let known = known.ok_or_else(|| by_state("the token has expired or was cancelled"))?;
    Ok(known.admit(gate)?.key_expires_ms)
}
