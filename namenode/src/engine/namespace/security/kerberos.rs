//! Applies the changes to the Kerberos settings, proxy rules and stored tokens.
//!
//! The leader has validated settings and rules. Doing that here would make a replay depend on the regex library.

#[cfg(test)]
mod tests;

use doldam_proto::wire::kerberos_command::Change;
use doldam_proto::wire::{
    AddToken, KerberosCommand, ProxyRule, SecurityRecord, TokenChange, TokenRecord,
    UsedAuthenticator,
};

use super::{invalid, refuse, users};
use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{authenticators, format, security, tokens};
use crate::engine::tables::{StoreError, Tables};

/// One command deletes all tokens of a user, so this and the next limit bound its size.
const TOKENS_PER_USER_MAX: u64 = 20_000;
/// A proxy user may be able to name any number of owners.
const TOKENS_PER_PROXY_MAX: u64 = 100_000;
const TOKENS_MAX: u64 = 1_000_000;
const AUTHENTICATORS_PER_USER_MAX: u64 = 200_000;
const AUTHENTICATORS_MAX: u64 = 2_000_000;
/// If clocks go back this far, they were wrong before. Waiting for them to catch up would lock all users out.
const CLOCK_CORRECTION_MS: u64 = 3_600_000;
const PROXIES_MAX: usize = 256;
/// The field that the error for a replayed authenticator names.
pub(crate) const AUTHENTICATOR: &str = "authenticator";
pub(crate) const NOT_ALLOWED: &str = "this cluster does not accept Kerberos logins; ask an administrator to run \
                                      `doldam admin security allow kerberos`";
pub(crate) const UNKNOWN_TOKEN: &str =
    "the token has expired, was cancelled, or is not a delegation token of this cluster";

pub(super) fn apply(
    txn: &mut Transaction<'_>,
    record: &mut SecurityRecord,
    command: &KerberosCommand,
) -> Result<(), NamespaceError> {
    match command.change.as_ref().ok_or_else(|| invalid("change", "is missing"))? {
        Change::Allow(settings) => {
            if record.secrets.as_ref().is_none_or(|it| !it.allows_hadoop_tokens) {
                let why = "it needs tokens; run `doldam admin security allow hadoop-tokens` first";
                return Err(refuse("Kerberos", why));
            }
            security::set_kerberos(&mut txn.set, record, Some(settings));
        }
        Change::Deny(_) => deny(txn, record)?,
        Change::SetProxy(rule) => set_proxy(txn, rule)?,
        Change::DeleteProxy(user) => {
            if !security::delete_proxy(&mut txn.set, user)? {
                return Err(refuse(
                    format!("user {user}"),
                    "no such proxy user; see `doldam admin proxy ls`",
                ));
            }
        }
        Change::SetPrincipals(command) => users::set_principals(txn, command)?,
        Change::AddToken(_) | Change::RenewToken(_) if record.kerberos.is_empty() => {
            return Err(refuse("token", NOT_ALLOWED));
        }
        Change::AddToken(command) => add_token(txn, command)?,
        Change::RenewToken(command) => renew_token(txn, command)?,
        Change::CancelToken(TokenChange { owner, id }) => {
            if let Some(token) = tokens::get(&txn.set, owner, id)? {
                tokens::delete(&mut txn.set, &token)?;
            }
        }
        Change::Expire(max) => expire(txn, *max as usize)?,
    }
    Ok(())
}

/// Keeps the settings, so that allowing Kerberos again does not admit more principals than before.
pub(super) fn deny(
    txn: &mut Transaction<'_>,
    record: &mut SecurityRecord,
) -> Result<(), NamespaceError> {
    if !txn.follows(Rules::SafeDefaults) {
        security::set_kerberos(&mut txn.set, record, None);
    } else if !record.kerberos.is_empty() {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
        record.kerberos.clear();
    }
    Ok(())
}

fn set_proxy(txn: &mut Transaction<'_>, rule: &ProxyRule) -> Result<(), NamespaceError> {
    users::find(txn, &rule.user, true)?;
    security::put_proxy(&mut txn.set, rule);
    if security::proxies(&txn.set)?.len() > PROXIES_MAX {
        let why = format!("a cluster can have at most {PROXIES_MAX} proxy users; delete one first");
        return Err(refuse(format!("user {}", rule.user), why));
    }
    Ok(())
}

fn add_token(txn: &mut Transaction<'_>, command: &AddToken) -> Result<(), NamespaceError> {
    let token = command.token.as_ref().ok_or_else(|| invalid("token", "is missing"))?;
    let object = format!("user {}", token.owner);
    let proxy = Some(&token.real_user).filter(|it| !it.is_empty());
    // Either user may have been disabled or deleted since the leader checked the login.
    for name in proxy.into_iter().chain([&token.owner]) {
        if users::find(txn, name, true)?.disabled {
            return Err(refuse(format!("user {name}"), "the user is disabled"));
        }
    }
    if let Some(used) = &command.authenticator {
        use_authenticator(txn, used, proxy.unwrap_or(&token.owner))?;
    }
    if let Some(stored) = tokens::get(&txn.set, &token.owner, &token.id)? {
        if is_same_sign_in(&stored, token) {
            return Ok(());
        }
        return Err(refuse(object, "another token has the same id; log in again"));
    }
    let of_proxy = proxy.map_or(Ok(0), |name| tokens::proxy_count(&txn.set, name))?;
    for (name, count, max, scope) in [
        (&token.owner, tokens::count(&txn.set, &token.owner)?, TOKENS_PER_USER_MAX, "user"),
        (&token.real_user, of_proxy, TOKENS_PER_PROXY_MAX, "proxy user"),
        (&token.owner, tokens::count(&txn.set, tokens::ALL)?, TOKENS_MAX, "cluster"),
    ] {
        if count >= max {
            let why = format!(
                "a {scope} can have at most {max} delegation tokens and sign-ins; cancel some, or wait until they \
                 expire"
            );
            return Err(refuse(format!("user {name}"), why));
        }
    }
    Ok(tokens::insert(&mut txn.set, token)?)
}

/// Returns whether a sign-in that asks for the record `wanted` may share `stored`.
pub(crate) fn is_same_sign_in(stored: &TokenRecord, wanted: &TokenRecord) -> bool {
    stored.is_sign_in
        && *stored
            == TokenRecord { issued_ms: stored.issued_ms, salt: stored.salt, ..wanted.clone() }
}

fn renew_token(txn: &mut Transaction<'_>, command: &TokenChange) -> Result<(), NamespaceError> {
    let token = tokens::get(&txn.set, &command.owner, &command.id)?;
    let token = token.filter(|it| it.expires_ms > txn.time_ms);
    let mut token = token.ok_or_else(|| invalid("token", UNKNOWN_TOKEN))?;
    tokens::delete(&mut txn.set, &token)?;
    let interval_ms = security::kerberos(&txn.set)?.token_renew_interval_ms;
    // An earlier renewal's promise holds even if this leader's clock is behind.
    token.expires_ms =
        txn.time_ms.saturating_add(interval_ms).max(token.expires_ms).min(token.max_ms);
    Ok(tokens::insert(&mut txn.set, &token)?)
}

/// Adds an authenticator of `user` to the replay cache, unless another attempt may have used it.
fn use_authenticator(
    txn: &mut Transaction<'_>,
    used: &UsedAuthenticator,
    user: &str,
) -> Result<(), NamespaceError> {
    if used.attempt.len() != authenticators::ATTEMPT_BYTES {
        return Err(invalid("attempt", "must have 16 bytes"));
    }
    if let Some(attempt) = authenticators::attempt(&txn.set, used)? {
        let why =
            "the SPNEGO token was already used, so this request is a replay; send a new token";
        return if used.attempt == attempt[..] { Ok(()) } else { Err(invalid(AUTHENTICATOR, why)) };
    }
    let age_ms = authenticators::forgotten_ms(&txn.set)?.checked_sub(used.expires_ms);
    if age_ms.is_some_and(|it| it < CLOCK_CORRECTION_MS) {
        let why = "the SPNEGO token is older than the replay cache; check the namenodes' clocks";
        return Err(invalid(AUTHENTICATOR, why));
    }
    if authenticators::count(&txn.set, user)? >= AUTHENTICATORS_PER_USER_MAX
        || authenticators::count(&txn.set, tokens::ALL)? >= AUTHENTICATORS_MAX
    {
        let why = "too many sign-ins in ten minutes; reuse the cookie, or a delegation token";
        return Err(refuse(format!("user {user}"), why));
    }
    Ok(authenticators::insert(&mut txn.set, used, user)?)
}

/// Returns whether there are expired tokens or authenticators to delete.
pub(crate) fn has_expired(tables: &dyn Tables, now_ms: u64) -> Result<bool, StoreError> {
    Ok(!tokens::expired(tables, now_ms, 1)?.is_empty()
        || !authenticators::expired(tables, now_ms, 1)?.is_empty())
}

fn expire(txn: &mut Transaction<'_>, max: usize) -> Result<(), StoreError> {
    for (used, user) in authenticators::expired(&txn.set, txn.time_ms, max)? {
        authenticators::forget(&mut txn.set, &used, &user)?;
    }
    let expired = tokens::expired(&txn.set, txn.time_ms, max)?;
    expired.iter().try_for_each(|token| tokens::delete(&mut txn.set, token))
}
