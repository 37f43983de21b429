//! The clients that have a lease, because they write or lock a file.

use doldam_proto::id::ClientId;

use crate::engine::namespace::write::lease_recovery::NAMENODE;
use crate::engine::records::{BREAK, leases, locks};
use crate::engine::tables::{StoreError, Tables};

/// Returns up to `max` clients that hold a lease, in id order, starting after `after` if given. The namenode, which
/// holds the leases of files in recovery, is not included.
///
/// # Errors
/// If the store fails.
pub fn lease_holders(
    tables: &dyn Tables,
    after: Option<ClientId>,
    max: usize,
) -> Result<Vec<ClientId>, StoreError> {
    let mut found = Vec::new();
    let mut last = after.unwrap_or(NAMENODE);
    while found.len() < max {
        let next = [leases::next_client(tables, Some(last))?, locks::next_client(tables, last)?];
        let Some(client) = next.into_iter().flatten().min() else { break };
        found.push(client);
        last = client;
    }
    Ok(found)
}

/// Whether `client` writes or locks any file.
///
/// # Errors
/// If the store fails.
pub fn has_lease(tables: &dyn Tables, client: ClientId) -> Result<bool, StoreError> {
    let mut any = false;
    leases::scan(tables, client, &mut |_| {
        any = true;
        BREAK
    })?;
    Ok(any || locks::any_of(tables, client)?.is_some())
}
