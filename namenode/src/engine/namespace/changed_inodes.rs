//! The inodes that a command has changed, each with its record before and after.
//!
//! Versions, history, content summaries, erasure coding and user quotas all derive their changes from these records.
//! Decoding them takes longer than most of those steps, so the steps share them.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::InodeRecord;

use super::transaction::Transaction;
use crate::engine::records::inodes;
use crate::engine::tables::{Change, StoreError, Table};

pub(crate) struct ChangedInode {
    pub(super) id: InodeId,
    /// `None` if the command created the inode.
    pub(super) before: Option<Arc<InodeRecord>>,
    /// `None` if the command removed the inode. Whoever modifies it must call [`store`](Self::store).
    pub(super) after: Option<Arc<InodeRecord>>,
    /// The value of `after` in the write set.
    encoded: Option<Bytes>,
}

impl ChangedInode {
    /// Writes `after` back.
    pub(super) fn store(&mut self, txn: &mut Transaction<'_>) {
        let Some(after) = &self.after else { return };
        inodes::put(&mut txn.set, self.id, after);
        let stored = txn.set.changes().get(Table::Inodes, &self.id.0.to_be_bytes());
        self.encoded = stored.and_then(Change::value).cloned();
    }
}

/// The changed inodes of one transaction, in id order.
#[derive(Default)]
pub(crate) struct ChangedInodes(Vec<ChangedInode>);

impl ChangedInodes {
    /// Returns the inodes that `txn` has changed so far. Decodes only what has changed since the last call.
    pub(super) fn of(&mut self, txn: &Transaction<'_>) -> Result<&mut [ChangedInode], StoreError> {
        let changes = txn.set.changes().range(Table::Inodes, Bound::Unbounded);
        // A write set never loses a key, so the known inodes are a subsequence of these.
        for (index, (key, change)) in changes.enumerate() {
            let id = inodes::id_of(key)?;
            if self.0.get(index).is_none_or(|known| known.id != id) {
                let before =
                    if txn.is_new(id) { None } else { inodes::get_shared(txn.set.base(), id)? };
                self.0.insert(index, ChangedInode { id, before, after: None, encoded: None });
            }
            let known = &mut self.0[index];
            if known.encoded.as_ref() != change.value() {
                known.encoded = change.value().cloned();
                known.after =
                    change.value().map(|value| inodes::decode_shared(id, value)).transpose()?;
            }
        }
        Ok(&mut self.0)
    }
}
