//! The records of a secured cluster, in the `Meta` table. A cluster without security has none.
//!
//! The key `security` holds the `SecurityRecord`. `security/user/NAME` holds a `UserRecord`, and
//! `security/server/KEY_ID` a `ServerRecord`. `security/deleted/NAME` reserves a deleted user's name, and holds a
//! `UserRecord` with only that name.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::wire::{SecurityRecord, ServerRecord, ServerRole, UserRecord};
use prost::Message;

use super::{BREAK, CONTINUE, decode, encode};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const SECURITY: &[u8] = b"security";
const USER: &[u8] = b"security/user/";
const DELETED: &[u8] = b"security/deleted/";
const SERVER: &[u8] = b"security/server/";

fn read<M: Message + Default>(tables: &dyn Tables, key: &[u8]) -> Result<Option<M>, StoreError> {
    tables.get(Table::Meta, key)?.map(|value| decode(Table::Meta, value)).transpose()
}

fn read_after<M: Message + Default>(
    tables: &dyn Tables,
    prefix: &[u8],
    after: &[u8],
    max: usize,
) -> Result<Vec<M>, StoreError> {
    let (from, mut found) = ([prefix, after].concat(), Vec::new());
    super::scan(tables, Table::Meta, prefix, Bound::Excluded(&from), &mut |_, value| {
        found.push(decode(Table::Meta, Bytes::copy_from_slice(value))?);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

pub(crate) fn get(tables: &dyn Tables) -> Result<Option<SecurityRecord>, StoreError> {
    read(tables, SECURITY)
}

pub(crate) fn put(set: &mut WriteSet<'_>, record: &SecurityRecord) {
    set.put(Table::Meta, SECURITY, encode(record));
}

pub(crate) fn user(tables: &dyn Tables, name: &str) -> Result<Option<UserRecord>, StoreError> {
    read(tables, &[USER, name.as_bytes()].concat())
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
