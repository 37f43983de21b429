//! Delegation tokens and HTTP sign-ins, in the `Meta` table.
//!
//! | Key after `security/` | Value |
//! |---|---|
//! | `token/`, owner, `:`, id | `TokenRecord` |
//! | `token-expiry/`, expiry u64, owner, `:`, id | nothing |
//! | `token-count/`, owner | the number of tokens, u64; without an owner, that of all tokens |
//! | `token-proxy-count/`, real user | the same for the tokens that a proxy user has obtained for others |

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::wire::TokenRecord;

use super::security::{read, read_after};
use super::{BREAK, CONTINUE, damaged, decode, encode, exactly, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const TOKEN: &[u8] = b"security/token/";
const EXPIRY: &[u8] = b"security/token-expiry/";
const COUNT: &[u8] = b"security/token-count/";
const PROXY_COUNT: &[u8] = b"security/token-proxy-count/";
/// Stands for all owners in [`count`].
pub(crate) const ALL: &str = "";

fn key(prefix: &[u8], owner: &str, id: &[u8]) -> Vec<u8> {
    [prefix, owner.as_bytes(), b":", id].concat()
}

fn expiry_key(token: &TokenRecord) -> Vec<u8> {
    key(&[EXPIRY, &token.expires_ms.to_be_bytes()].concat(), &token.owner, &token.id)
}

pub(crate) fn get(
    tables: &dyn Tables,
    owner: &str,
    id: &[u8],
) -> Result<Option<TokenRecord>, StoreError> {
    read(tables, &key(TOKEN, owner, id))
}

pub(crate) fn of_owner(tables: &dyn Tables, owner: &str) -> Result<Vec<TokenRecord>, StoreError> {
    read_after(tables, &key(TOKEN, owner, &[]), &[], usize::MAX)
}

/// Returns the tokens that `real_user` has obtained for others. If there are any, this reads all tokens.
pub(crate) fn of_proxy(
    tables: &dyn Tables,
    real_user: &str,
) -> Result<Vec<TokenRecord>, StoreError> {
    let mut found = Vec::new();
    if proxy_count(tables, real_user)? > 0 {
        super::scan(tables, Table::Meta, TOKEN, Bound::Excluded(TOKEN), &mut |_, value| {
            let token: TokenRecord = decode(Table::Meta, value)?;
            if token.real_user == real_user {
                found.push(token);
            }
            CONTINUE
        })?;
    }
    Ok(found)
}

pub(crate) fn all(tables: &dyn Tables) -> Result<Vec<TokenRecord>, StoreError> {
    read_after(tables, TOKEN, &[], usize::MAX)
}

pub(crate) fn count(tables: &dyn Tables, owner: &str) -> Result<u64, StoreError> {
    number(tables, &[COUNT, owner.as_bytes()].concat())
}

pub(crate) fn proxy_count(tables: &dyn Tables, real_user: &str) -> Result<u64, StoreError> {
    number(tables, &[PROXY_COUNT, real_user.as_bytes()].concat())
}

/// Returns the number under `key`, or 0.
pub(super) fn number(tables: &dyn Tables, key: &[u8]) -> Result<u64, StoreError> {
    let value = tables.get(Table::Meta, key)?;
    value.map_or(Ok(0), |value| exactly(Table::Meta, &value).map(u64::from_be_bytes))
}

/// Stores a token that does not exist yet.
pub(crate) fn insert(set: &mut WriteSet<'_>, token: &TokenRecord) -> Result<(), StoreError> {
    set.put(Table::Meta, &key(TOKEN, &token.owner, &token.id), encode(token));
    set.put(Table::Meta, &expiry_key(token), Bytes::new());
    count_token(set, token, 1)
}

/// Deletes a token that is stored exactly like this.
pub(crate) fn delete(set: &mut WriteSet<'_>, token: &TokenRecord) -> Result<(), StoreError> {
    set.delete(Table::Meta, &key(TOKEN, &token.owner, &token.id));
    set.delete(Table::Meta, &expiry_key(token));
    count_token(set, token, -1)
}

fn count_token(set: &mut WriteSet<'_>, token: &TokenRecord, step: i64) -> Result<(), StoreError> {
    if !token.real_user.is_empty() {
        add_to_counts(set, PROXY_COUNT, &token.real_user, step)?;
    }
    add_to_counts(set, COUNT, &token.owner, step)
}

pub(super) fn add_to_counts(
    set: &mut WriteSet<'_>,
    prefix: &[u8],
    owner: &str,
    step: i64,
) -> Result<(), StoreError> {
    for owner in [owner, ALL] {
        let key = [prefix, owner.as_bytes()].concat();
        match number(set, &key)?.checked_add_signed(step) {
            None => return Err(damaged(Table::Meta, "a token or an authenticator is not counted")),
            Some(0) => set.delete(Table::Meta, &key),
            Some(sum) => set.put(Table::Meta, &key, Bytes::copy_from_slice(&sum.to_be_bytes())),
        }
    }
    Ok(())
}

/// Returns the expiry and the rest of up to `max` keys below `prefix` that have expired at `now_ms`.
pub(super) fn due(
    tables: &dyn Tables,
    prefix: &[u8],
    now_ms: u64,
    max: usize,
) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
    let mut found = Vec::new();
    super::scan(tables, Table::Meta, prefix, Bound::Excluded(prefix), &mut |key, _| {
        let (expiry, rest) = split(Table::Meta, key)?;
        let expires_ms = u64::from_be_bytes(expiry);
        if expires_ms > now_ms || found.len() == max {
            return BREAK;
        }
        found.push((expires_ms, rest.to_vec()));
        CONTINUE
    })?;
    Ok(found)
}

/// Returns up to `max` tokens that have expired at `now_ms`.
pub(crate) fn expired(
    tables: &dyn Tables,
    now_ms: u64,
    max: usize,
) -> Result<Vec<TokenRecord>, StoreError> {
    let mut found = Vec::new();
    for (expires_ms, name) in due(tables, EXPIRY, now_ms, max)? {
        let token = read::<TokenRecord>(tables, &[TOKEN, &name].concat())?;
        let token = token.filter(|it| it.expires_ms == expires_ms);
        found.push(token.ok_or_else(|| damaged(Table::Meta, "an expiry has no token"))?);
    }
    Ok(found)
}
