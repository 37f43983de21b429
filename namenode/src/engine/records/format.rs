//! The format version of the metadata, which keeps a release from opening records that it does not know.
//!
//! The store and its backups have the version [`BASELINE`] until a command writes the first record of a newer kind.
//! That command also [raises](raise) the version. [`of_record`] lists every kind, and the invariants require that no
//! record is newer than the version. The test `stored_fields` of `doldam-proto` does the same for new fields.

use super::exactly;
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

/// The oldest version that this release writes.
pub(crate) const BASELINE: u32 = 4;
/// The version that adds history, S3 versions, patches, locks, encryption at rest, the records `clock`, `history` and
/// `self_formatted`, and the commands of feature level 14 that keep data private.
pub(crate) const SAFE_DEFAULTS: u32 = 5;
/// The newest version that this release reads.
pub(crate) const NEWEST: u32 = SAFE_DEFAULTS;
/// The key in `Meta` that holds a version above the baseline, as a u32.
pub(crate) const KEY: &[u8] = b"format";

/// Returns the version that the `value` of [`KEY`] stands for.
pub(crate) fn decode(value: Option<&[u8]>) -> Result<u32, StoreError> {
    value.map_or(Ok(BASELINE), |value| exactly(Table::Meta, value).map(u32::from_be_bytes))
}

/// Returns the format version of `tables`.
pub(crate) fn version(tables: &dyn Tables) -> Result<u32, StoreError> {
    decode(tables.get(Table::Meta, KEY)?.as_deref())
}

/// Makes the releases that cannot read the version `needed` refuse the metadata.
pub(crate) fn raise(set: &mut WriteSet<'_>, needed: u32) -> Result<(), StoreError> {
    if version(set)? < needed {
        set.put(Table::Meta, KEY, needed.to_be_bytes().to_vec());
    }
    Ok(())
}

/// Returns the version that the record with this key needs, or `None` if its kind is unknown. A new table or kind gets
/// a new version, never the baseline.
pub(crate) fn of_record(table: Table, key: &[u8]) -> Option<u32> {
    match table {
        Table::Meta => of_meta(key),
        Table::Past | Table::PastOf | Table::PastQueue | Table::Versions | Table::Locks => {
            Some(SAFE_DEFAULTS)
        }
        Table::Stripes => matches!(key.first(), Some(0..=3)).then_some(BASELINE),
        Table::Xattrs => match key.get(size_of::<u64>()..)?.strip_prefix(b"system.") {
            None | Some(b"lifecycle" | b"s3.cors" | b"s3.parts" | b"s3.public") => Some(BASELINE),
            Some(_) => None,
        },
        Table::Inodes
        | Table::Children
        | Table::Pending
        | Table::Leases
        | Table::Blocks
        | Table::BlockOwners
        | Table::Replicas
        | Table::Fingerprints
        | Table::Nodes
        | Table::NodeUuids
        | Table::Garbage
        | Table::Requests
        | Table::Misreplicated
        | Table::Totals
        | Table::Snapshots
        | Table::History
        | Table::HistoryOf
        | Table::SnapshotRefs => Some(BASELINE),
    }
}

fn of_meta(key: &[u8]) -> Option<u32> {
    let mut names = key.split(|byte| *byte == b'/');
    match (names.next()?, names.next()) {
        (KEY | b"clock" | b"eras" | b"history" | b"self_formatted", None)
        | (b"schedule", Some(_)) => Some(SAFE_DEFAULTS),
        (
            b"cluster_id" | b"counters" | b"domains" | b"forgotten_to" | b"indexed_to" | b"links"
            | b"membership" | b"security" | b"skipped_blocks" | b"term" | b"trash_ms"
            | b"upload_ms",
            None,
        )
        | (
            b"backlog" | b"crowded" | b"due" | b"hold" | b"lifecycle" | b"parked"
            | b"snapshottable" | b"upload" | b"upload_key" | b"usage",
            Some(_),
        )
        | (
            b"security",
            Some(
                b"authenticator"
                | b"authenticator-count"
                | b"authenticator-forgotten"
                | b"deleted"
                | b"kerberos"
                | b"proxy"
                | b"server"
                | b"token"
                | b"token-count"
                | b"token-expiry"
                | b"token-proxy-count"
                | b"user",
            ),
        ) => Some(BASELINE),
        _ => None,
    }
}
