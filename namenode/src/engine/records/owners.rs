//! Each user's quotas and usage, in the `Meta` table. The key `usage/NAME` holds a `UserUsage`.

use std::ops::Bound;

use doldam_proto::wire::UserUsage;

use super::{BREAK, CONTINUE, decode, encode};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

const PREFIX: &[u8] = b"usage/";

fn key(user: &str) -> Vec<u8> {
    [PREFIX, user.as_bytes()].concat()
}

fn unused(user: &str) -> UserUsage {
    UserUsage { user: user.to_owned(), ..UserUsage::default() }
}

pub(crate) fn get(tables: &dyn Tables, user: &str) -> Result<UserUsage, StoreError> {
    tables
        .get(Table::Meta, &key(user))?
        .map_or_else(|| Ok(unused(user)), |value| decode(Table::Meta, value))
}

/// Stores `usage`. A user without usage and quotas has no record.
pub(crate) fn put(set: &mut WriteSet<'_>, usage: &UserUsage) {
    if [usage.names, usage.space, usage.names_quota, usage.space_quota] == [0; 4] {
        set.delete(Table::Meta, &key(&usage.user));
    } else {
        set.put(Table::Meta, &key(&usage.user), encode(usage));
    }
}

/// Returns the records of up to `max` users whose names sort after `after`.
pub(crate) fn after(
    tables: &dyn Tables,
    after: &str,
    max: usize,
) -> Result<Vec<UserUsage>, StoreError> {
    let mut found = Vec::new();
    super::scan(tables, Table::Meta, PREFIX, Bound::Excluded(&key(after)), &mut |_, value| {
        found.push(decode(Table::Meta, value)?);
        if found.len() == max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}
