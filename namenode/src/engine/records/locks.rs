//! The `Locks` table: advisory locks on files.
//!
//! | key | value |
//! |---|---|
//! | 0, inode u64, client 16 bytes | `LockRecord` |
//! | 1, client 16 bytes, inode u64 | nothing |
//! | 2, user (UTF-8) | the number of that user's ranges, u64 |
//! | 3, identity u64 | the inode that bears it, u64, if that has another id |

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::wire::LockRecord;

use super::{BREAK, Flow, decode, encode, exactly, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const BY_INODE: u8 = 0;
const BY_CLIENT: u8 = 1;
const BY_USER: u8 = 2;
pub(crate) const BEARERS: u8 = 3;

fn key(inode: InodeId, client: ClientId) -> Vec<u8> {
    [&[BY_INODE][..], &inode.0.to_be_bytes(), &client.0].concat()
}

/// Returns the key that lists `inode` among the files that `client` has locked.
pub(crate) fn client_key(client: ClientId, inode: InodeId) -> Vec<u8> {
    [&[BY_CLIENT][..], &client.0, &inode.0.to_be_bytes()].concat()
}

/// Returns the key that counts the ranges of `user`.
pub(crate) fn user_key(user: &str) -> Vec<u8> {
    [&[BY_USER], user.as_bytes()].concat()
}

fn bearer_key(identity: InodeId) -> Vec<u8> {
    [&[BEARERS][..], &identity.0.to_be_bytes()].concat()
}

/// Returns the inode that is locked as `identity`. It differs only for an edited S3 version.
pub(crate) fn bearer(tables: &dyn Tables, identity: InodeId) -> Result<InodeId, StoreError> {
    let value = tables.get(Table::Locks, &bearer_key(identity))?;
    value.map_or(Ok(identity), |value| super::inodes::id_of(&value))
}

pub(crate) fn put_bearer(set: &mut WriteSet<'_>, identity: InodeId, bearer: InodeId) {
    if bearer == identity {
        set.delete(Table::Locks, &bearer_key(identity));
    } else {
        set.put(Table::Locks, &bearer_key(identity), bearer.0.to_be_bytes().to_vec());
    }
}

/// Returns the locks of `client` on `inode`.
pub(crate) fn get(
    tables: &dyn Tables,
    inode: InodeId,
    client: ClientId,
) -> Result<Option<LockRecord>, StoreError> {
    tables.get(Table::Locks, &key(inode, client))?.map(|it| decode(Table::Locks, it)).transpose()
}

/// Returns the number of ranges that `user` has locked.
pub(crate) fn count(tables: &dyn Tables, user: &str) -> Result<u64, StoreError> {
    let value = tables.get(Table::Locks, &user_key(user))?;
    value.map_or(Ok(0), |value| exactly(Table::Locks, &value).map(u64::from_be_bytes))
}

fn recount(
    set: &mut WriteSet<'_>,
    record: &LockRecord,
    change: fn(u64, u64) -> u64,
) -> Result<(), StoreError> {
    match change(count(set, &record.user)?, record.ranges.len() as u64) {
        0 => set.delete(Table::Locks, &user_key(&record.user)),
        count => set.put(Table::Locks, &user_key(&record.user), count.to_be_bytes().to_vec()),
    }
    Ok(())
}

/// Replaces the locks of `client` on `inode`. A record without ranges removes them.
pub(crate) fn put(
    set: &mut WriteSet<'_>,
    inode: InodeId,
    client: ClientId,
    record: &LockRecord,
) -> Result<(), StoreError> {
    if let Some(old) = get(set, inode, client)? {
        recount(set, &old, u64::saturating_sub)?;
    }
    if record.ranges.is_empty() {
        set.delete(Table::Locks, &key(inode, client));
        set.delete(Table::Locks, &client_key(client, inode));
        return Ok(());
    }
    set.put(Table::Locks, &key(inode, client), encode(record));
    set.put(Table::Locks, &client_key(client, inode), Bytes::new());
    recount(set, record, u64::saturating_add)
}

/// Visits the locks on `inode`, or else on all files.
pub(crate) fn scan(
    tables: &dyn Tables,
    inode: Option<InodeId>,
    visit: &mut dyn FnMut(InodeId, ClientId, LockRecord) -> Flow,
) -> Result<(), StoreError> {
    let from = key(inode.unwrap_or_default(), ClientId([0; 16]));
    super::scan(tables, Table::Locks, &[BY_INODE], Bound::Included(&from), &mut |key, value| {
        let (found, client) = split(Table::Locks, key)?;
        let found = InodeId(u64::from_be_bytes(found));
        if inode.is_some_and(|inode| inode != found) {
            return BREAK;
        }
        let record = decode(Table::Locks, value)?;
        visit(found, ClientId(exactly(Table::Locks, client)?), record)
    })
}

fn first_from(tables: &dyn Tables, from: &[u8]) -> Result<Option<(ClientId, InodeId)>, StoreError> {
    let mut found = None;
    super::scan(tables, Table::Locks, &[BY_CLIENT], Bound::Excluded(from), &mut |key, _| {
        let (client, inode) = split(Table::Locks, key)?;
        let inode = InodeId(u64::from_be_bytes(exactly(Table::Locks, inode)?));
        found = Some((ClientId(client), inode));
        BREAK
    })?;
    Ok(found)
}

/// Returns one of the files that `client` has locked.
pub(crate) fn any_of(tables: &dyn Tables, client: ClientId) -> Result<Option<InodeId>, StoreError> {
    let found = first_from(tables, &client_key(client, InodeId(0)))?;
    Ok(found.filter(|(holder, _)| *holder == client).map(|(_, inode)| inode))
}

/// Returns the first client after `after` that holds a lock.
pub(crate) fn next_client(
    tables: &dyn Tables,
    after: ClientId,
) -> Result<Option<ClientId>, StoreError> {
    Ok(first_from(tables, &client_key(after, InodeId(u64::MAX)))?.map(|(client, _)| client))
}
