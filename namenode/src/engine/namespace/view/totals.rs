//! Cluster-wide values that take a single read: the cluster id and the counters.

use doldam_proto::id::ClusterId;

use crate::engine::records::meta;
use crate::engine::tables::{StoreError, Tables};

/// Cluster-wide counts, which every command keeps up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// The number of visible files. Files below a deleted directory count until they are garbage collected.
    pub files: u64,
    /// The number of directories, including the root.
    pub directories: u64,
    /// The number of committed blocks, including those awaiting garbage collection.
    pub blocks: u64,
    /// The number of committed blocks that list fewer good replicas than wanted, whether or not their datanodes are
    /// live.
    pub under_replicated: u64,
    /// The number of committed blocks with a replica that is known to be bad.
    pub corrupt: u64,
    /// The number of unlinked files and directories awaiting garbage collection.
    pub garbage: u64,
}

/// Returns the cluster id, or `None` if the namespace is not formatted yet.
///
/// # Errors
/// If the store fails.
pub fn cluster_id(tables: &dyn Tables) -> Result<Option<ClusterId>, StoreError> {
    meta::cluster_id(tables)
}

/// Returns the cluster-wide counts.
///
/// # Errors
/// If the store fails, or holds no namespace yet.
pub fn totals(tables: &dyn Tables) -> Result<Totals, StoreError> {
    let counters = meta::counters(tables)?;
    Ok(Totals {
        files: counters.files,
        directories: counters.directories,
        blocks: counters.blocks,
        under_replicated: counters.under_replicated,
        corrupt: counters.corrupt,
        garbage: counters.garbage_tail.saturating_sub(counters.garbage_head),
    })
}

/// Whether the directories' content summaries are maintained. If not, a migration must compute them
/// before any other command runs.
///
/// # Errors
/// If the store fails, or holds no namespace yet.
pub fn totals_are_kept(tables: &dyn Tables) -> Result<bool, StoreError> {
    Ok(meta::counters(tables)?.totals_kept)
}

/// Whether the cluster is in safe mode, in which clients cannot change the namespace.
pub(crate) fn is_in_safe_mode(tables: &dyn Tables) -> Result<bool, StoreError> {
    Ok(meta::counters(tables)?.safe_mode)
}
