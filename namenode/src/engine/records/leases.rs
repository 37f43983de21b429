//! The `Leases` table: the files that each client is writing.
//!
//! Key: client id (16 bytes), inode id (8 bytes). No value. Expiry times are not stored: the leader tracks them on its
//! monotonic clock, and treats all leases as renewed when it starts.

use std::ops::Bound;

use doldam_proto::id::{ClientId, InodeId};

use super::{BREAK, Flow, exactly, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const CLIENT_BYTES: usize = 16;
const KEY_BYTES: usize = CLIENT_BYTES + size_of::<u64>();

fn key(client: ClientId, inode: InodeId) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..CLIENT_BYTES].copy_from_slice(&client.0);
    key[CLIENT_BYTES..].copy_from_slice(&inode.0.to_be_bytes());
    key
}

/// Decodes the client id and inode id in a key.
pub(crate) fn parse_key(key: &[u8]) -> Result<(ClientId, InodeId), StoreError> {
    let (client, inode) = split(Table::Leases, key)?;
    Ok((ClientId(client), InodeId(u64::from_be_bytes(exactly(Table::Leases, inode)?))))
}

/// Records that `client` holds the lease on `inode`.
pub(crate) fn put(set: &mut WriteSet<'_>, client: ClientId, inode: InodeId) {
    set.put(Table::Leases, &key(client, inode), bytes::Bytes::new());
}

/// Removes the lease of `client` on `inode`.
pub(crate) fn delete(set: &mut WriteSet<'_>, client: ClientId, inode: InodeId) {
    set.delete(Table::Leases, &key(client, inode));
}

/// Visits the files that `client` is writing, in inode id order.
pub(crate) fn scan(
    tables: &dyn Tables,
    client: ClientId,
    visit: &mut dyn FnMut(InodeId) -> Flow,
) -> Result<(), StoreError> {
    scan_at(tables, client, &client.0, visit)
}

/// Visits the files that `client` is writing, in inode id order from `first`.
pub(crate) fn scan_from(
    tables: &dyn Tables,
    client: ClientId,
    first: u64,
    visit: &mut dyn FnMut(InodeId) -> Flow,
) -> Result<(), StoreError> {
    scan_at(tables, client, &key(client, InodeId(first)), visit)
}

fn scan_at(
    tables: &dyn Tables,
    client: ClientId,
    from: &[u8],
    visit: &mut dyn FnMut(InodeId) -> Flow,
) -> Result<(), StoreError> {
    let from = Bound::Included(from);
    super::scan(tables, Table::Leases, &client.0, from, &mut |inode, _| {
        visit(InodeId(u64::from_be_bytes(exactly(Table::Leases, inode)?)))
    })
}

/// Returns the first client after `after` that holds a lease.
pub(crate) fn next_client(
    tables: &dyn Tables,
    after: Option<ClientId>,
) -> Result<Option<ClientId>, StoreError> {
    let last_of_client = after.map(|client| key(client, InodeId(u64::MAX)));
    let from = last_of_client.as_ref().map_or(Bound::Unbounded, |key| Bound::Excluded(&key[..]));
    let mut found = None;
    super::scan(tables, Table::Leases, &[], from, &mut |key, _| {
        let (client, _) = split(Table::Leases, key)?;
        found = Some(ClientId(client));
        BREAK
    })?;
    Ok(found)
}

/// Visits the leases after that of `client` on `inode`.
pub(crate) fn scan_after(
    tables: &dyn Tables,
    client: ClientId,
    inode: InodeId,
    visit: &mut dyn FnMut(ClientId, InodeId) -> Flow,
) -> Result<(), StoreError> {
    super::scan(tables, Table::Leases, &[], Bound::Excluded(&key(client, inode)), &mut |key, _| {
        let (client, inode) = parse_key(key)?;
        visit(client, inode)
    })
}

/// Visits every lease.
pub(crate) fn scan_all(
    tables: &dyn Tables,
    visit: &mut dyn FnMut(ClientId, InodeId) -> Flow,
) -> Result<(), StoreError> {
    super::scan(tables, Table::Leases, &[], Bound::Unbounded, &mut |key, _| {
        let (client, inode) = parse_key(key)?;
        visit(client, inode)
    })
}
