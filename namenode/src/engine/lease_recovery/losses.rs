//! Counts the flushed bytes that lease recovery could not keep.
//!
//! Most losses are known when the file is closed. But if recovery stopped waiting for a datanode that may have
//! [deferred flushes](crate::engine::deferred_flush), the loss shows only when that datanode returns with a longer
//! replica. The block's record names such *unheard* datanodes, so this also works after a restart.

use std::collections::BTreeMap;

use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_runtime::limit::Limit;

use crate::engine::namespace::view;
use crate::engine::tables::{StoreError, Tables};

/// The maximum number of late losses that are remembered. One that is forgotten can only be counted twice.
const REMEMBERED_MAX: Limit = Limit::new("namenode.recovery_late_losses", 10_000);

/// Flushed bytes that a file has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    /// The file's inode id.
    pub inode: InodeId,
    /// The block that had the bytes.
    pub block: BlockId,
    /// The number of bytes.
    pub bytes: u64,
    /// The datanode that returned with the bytes after the file was closed. Its last bytes may not have been flushed.
    pub found_on: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) files: u64,
    pub(super) bytes: u64,
    pub(super) unlogged: Vec<Loss>,
    /// The longest late replica of each recovery, by block and generation stamp. Datanodes repeat their reports, and
    /// several may have the same bytes.
    counted_to: BTreeMap<(BlockId, u64), u64>,
}

impl Losses {
    /// Counts a loss that is known when the file is closed.
    pub(super) fn add(&mut self, loss: Loss) {
        self.files += 1;
        self.bytes += loss.bytes;
        self.unlogged.push(loss);
    }

    /// Counts the bytes of a reported replica that a recovery has discarded without hearing from its datanode.
    pub(super) fn check(
        &mut self,
        node: NodeId,
        replica: &ReplicaId,
        tables: &dyn Tables,
    ) -> Result<(), StoreError> {
        let Some((inode, unheard)) = view::unheard_replica(tables, node, replica)? else {
            return Ok(());
        };
        let key = (replica.block, unheard.generation);
        let counted = self.counted_to.get(&key).copied();
        let bytes = replica.length.saturating_sub(counted.unwrap_or(unheard.kept));
        if bytes == 0 {
            return Ok(());
        }
        if counted.is_none() && self.counted_to.len() >= REMEMBERED_MAX.get() {
            self.counted_to.pop_first();
        }
        self.counted_to.insert(key, replica.length);
        self.files += u64::from(counted.is_none());
        self.bytes += bytes;
        self.unlogged.push(Loss { inode, block: replica.block, bytes, found_on: Some(node) });
        Ok(())
    }
}
