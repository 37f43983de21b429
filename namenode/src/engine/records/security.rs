//! The records of a secured cluster, in the `Meta` table. A cluster without security has none.
//!
//! The key `security` holds the `SecurityRecord`. `security/user/NAME` holds a `UserRecord`, and
//! `security/server/KEY_ID` a `ServerRecord`. `security/deleted/NAME` reserves a deleted user's name, and holds a
//! `UserRecord` with only that name. `security/kerberos` holds the `KerberosSettings`, and `security/proxy/NAME` a
//! `ProxyRule`.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::NodeId;
use doldam_proto::wire::{
    KerberosSettings, ProxyRule, SecurityRecord, ServerRecord, ServerRole, UserRecord,
};
use prost::Message;

use super::{BREAK, CONTINUE, damaged, decode, encode};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const SECURITY: &[u8] = b"security";
const USER: &[u8] = b"security/user/";
const DELETED: &[u8] = b"security/deleted/";
const SERVER: &[u8] = b"security/server/";
const KERBEROS: &[u8] = b"security/kerberos";
const PROXY: &[u8] = b"security/proxy/";

pub(super) fn read<M: Message + Default>(
    tables: &dyn Tables,
    key: &[u8],
) -> Result<Option<M>, StoreError> {
    tables.get(Table::Meta, key)?.map(|value| decode(Table::Meta, value)).transpose()
}

pub(super) fn read_after<M: Message + Default>(
    tables: &dyn Tables,
    prefix: &[u8],
    after: &[u8],
    max: usize,
) -> Result<Vec<M>, StoreError> {
    let (from, mut found) = ([prefix, after].concat(), Vec::new());
    super::scan(tables, Table::Meta, prefix, Bound::Excluded(&from), &mut |_, value| {
        found.push(decode(Table::Meta, value)?);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

pub(crate) fn get(tables: &dyn Tables) -> Result<Option<SecurityRecord>, StoreError> {
    read(tables, SECURITY)
}

/// Returns whether `key` is that of any record of this module.
pub(crate) fn is_record(table: Table, key: &[u8]) -> bool {
    let others: [&[u8]; 2] = [b"security/token", b"security/authenticator"];
    table == Table::Meta
        && key.starts_with(SECURITY)
        && !others.iter().any(|prefix| key.starts_with(prefix))
}

/// Decodes a record of `table` if it is the `SecurityRecord`.
pub(crate) fn recognize(
    table: Table,
    key: &[u8],
    value: Bytes,
) -> Result<Option<SecurityRecord>, StoreError> {
    (table == Table::Meta && key == SECURITY).then(|| decode(Table::Meta, value)).transpose()
}

pub(crate) fn put(set: &mut WriteSet<'_>, record: &SecurityRecord) {
    set.put(Table::Meta, SECURITY, encode(record));
}

pub(crate) fn user(tables: &dyn Tables, name: &str) -> Result<Option<UserRecord>, StoreError> {
    read(tables, &[USER, name.as_bytes()].concat())
}

/// Returns a user's record, or an empty one if there is none, as for most Kerberos users. Returns `None` if the user
/// was deleted.
pub(crate) fn account(tables: &dyn Tables, name: &str) -> Result<Option<UserRecord>, StoreError> {
    Ok(match user(tables, name)? {
        None if !is_user_deleted(tables, name)? => {
            Some(UserRecord { name: name.to_owned(), ..UserRecord::default() })
        }
        found => found,
    })
}

/// Returns a disabled or deleted user whose name equals `name`, apart from the case of its letters.
pub(crate) fn locked_namesake(
    tables: &dyn Tables,
    name: &str,
) -> Result<Option<UserRecord>, StoreError> {
    let disabled = namesakes(tables, USER, name)?.into_iter().find(|user| user.disabled);
    if disabled.is_some() { Ok(disabled) } else { Ok(namesakes(tables, DELETED, name)?.pop()) }
}

/// Returns the records below `prefix` whose names equal `name` in any case. It extends, letter by letter, only those
/// spellings with which a key starts, so it usually ends after a few lookups.
fn namesakes(
    tables: &dyn Tables,
    prefix: &[u8],
    name: &str,
) -> Result<Vec<UserRecord>, StoreError> {
    let mut starts = vec![prefix.to_vec()];
    for letter in name.chars() {
        let forms: BTreeSet<String> =
            [letter.to_string(), letter.to_lowercase().collect(), letter.to_uppercase().collect()]
                .into();
        for start in std::mem::take(&mut starts) {
            for form in &forms {
                let longer = [&start[..], form.as_bytes()].concat();
                let mut is_used = false;
                super::scan(
                    tables,
                    Table::Meta,
                    &longer,
                    Bound::Included(&longer),
                    &mut |_, _| {
                        is_used = true;
                        BREAK
                    },
                )?;
                starts.extend(is_used.then_some(longer));
            }
        }
        if starts.is_empty() {
            break;
        }
    }
    starts.iter().filter_map(|key| read(tables, key).transpose()).collect()
}

/// Returns the user if one with this name can exist. Unless Kerberos is allowed, that needs a record.
pub(crate) fn possible_user(
    tables: &dyn Tables,
    name: &str,
) -> Result<Option<UserRecord>, StoreError> {
    if allows_kerberos(tables)? { account(tables, name) } else { user(tables, name) }
}

pub(crate) fn put_user(set: &mut WriteSet<'_>, user: &UserRecord) {
    set.put(Table::Meta, &[USER, user.name.as_bytes()].concat(), encode(user));
}

pub(crate) fn delete_user(set: &mut WriteSet<'_>, name: &str) {
    set.delete(Table::Meta, &[USER, name.as_bytes()].concat());
    let record = UserRecord { name: name.to_owned(), ..UserRecord::default() };
    set.put(Table::Meta, &[DELETED, name.as_bytes()].concat(), encode(&record));
}

pub(crate) fn is_user_deleted(tables: &dyn Tables, name: &str) -> Result<bool, StoreError> {
    Ok(tables.get(Table::Meta, &[DELETED, name.as_bytes()].concat())?.is_some())
}

pub(crate) fn release_user_name(set: &mut WriteSet<'_>, name: &str) {
    set.delete(Table::Meta, &[DELETED, name.as_bytes()].concat());
}

/// Returns up to `max` users whose names sort after `after`.
pub(crate) fn users(
    tables: &dyn Tables,
    after: &str,
    max: usize,
) -> Result<Vec<UserRecord>, StoreError> {
    read_after(tables, USER, after.as_bytes(), max)
}

pub(crate) fn server(
    tables: &dyn Tables,
    key_id: &[u8],
) -> Result<Option<ServerRecord>, StoreError> {
    read(tables, &[SERVER, key_id].concat())
}

pub(crate) fn put_server(set: &mut WriteSet<'_>, server: &ServerRecord) {
    set.put(Table::Meta, &[SERVER, &server.key_id].concat(), encode(server));
}

/// Returns whether deleting the record neither locks its server out nor ends a revocation.
pub(crate) fn is_forgettable(server: &ServerRecord) -> bool {
    server.role() == ServerRole::Gateway
        && !server.revoked
        && server.report.as_ref().is_some_and(|it| it.reenrolls)
}

pub(crate) fn delete_server(set: &mut WriteSet<'_>, key_id: &[u8]) {
    set.delete(Table::Meta, &[SERVER, key_id].concat());
}

/// Returns all enrolled servers. Enrollment limits their number.
pub(crate) fn servers(tables: &dyn Tables) -> Result<Vec<ServerRecord>, StoreError> {
    read_after(tables, SERVER, &[], usize::MAX)
}

pub(crate) fn allows_kerberos(tables: &dyn Tables) -> Result<bool, StoreError> {
    Ok(get(tables)?.is_some_and(|record| !record.kerberos.is_empty()))
}

/// Returns the ids of the keys of the datanode `node` that are not revoked.
pub(crate) fn keys_of_datanode(
    tables: &dyn Tables,
    node: NodeId,
) -> Result<Vec<Bytes>, StoreError> {
    let mut found = servers(tables)?;
    found.retain(|it| it.role() == ServerRole::Datanode && it.node_id == node.0 && !it.revoked);
    Ok(found.into_iter().map(|server| server.key_id).collect())
}

/// Returns the latest Kerberos settings, even if Kerberos has been denied since.
pub(crate) fn last_kerberos(tables: &dyn Tables) -> Result<Option<KerberosSettings>, StoreError> {
    read(tables, KERBEROS)
}

/// Returns the settings of a cluster that allows Kerberos.
pub(crate) fn kerberos(tables: &dyn Tables) -> Result<KerberosSettings, StoreError> {
    last_kerberos(tables)?.ok_or_else(|| damaged(Table::Meta, "the Kerberos settings are missing"))
}

pub(crate) fn settings_hash(settings: &KerberosSettings) -> Bytes {
    blake3::hash(&encode(settings)).as_bytes().to_vec().into()
}

/// Allows or denies Kerberos. The caller must store `record`.
pub(crate) fn set_kerberos(
    set: &mut WriteSet<'_>,
    record: &mut SecurityRecord,
    settings: Option<&KerberosSettings>,
) {
    match settings {
        Some(settings) => set.put(Table::Meta, KERBEROS, encode(settings)),
        None if record.kerberos.is_empty() => {}
        None => set.delete(Table::Meta, KERBEROS),
    }
    record.kerberos = settings.map_or_default(settings_hash);
}

pub(crate) fn proxy(tables: &dyn Tables, user: &str) -> Result<Option<ProxyRule>, StoreError> {
    read(tables, &[PROXY, user.as_bytes()].concat())
}

pub(crate) fn put_proxy(set: &mut WriteSet<'_>, rule: &ProxyRule) {
    set.put(Table::Meta, &[PROXY, rule.user.as_bytes()].concat(), encode(rule));
}

/// Returns whether there was a rule to delete.
pub(crate) fn delete_proxy(set: &mut WriteSet<'_>, user: &str) -> Result<bool, StoreError> {
    let exists = proxy(set, user)?.is_some();
    if exists {
        set.delete(Table::Meta, &[PROXY, user.as_bytes()].concat());
    }
    Ok(exists)
}

pub(crate) fn proxies(tables: &dyn Tables) -> Result<Vec<ProxyRule>, StoreError> {
    read_after(tables, PROXY, &[], usize::MAX)
}
