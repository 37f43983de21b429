//! Looks up stripes and their members.

use std::sync::Arc;

use doldam_proto::digest::ChainingValue;
use doldam_proto::erasure::{Scheme, parity_length};
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId};
use doldam_proto::path::FsPath;
use doldam_proto::wire::{FileRecord, StripeState};

use super::place::{self, Place};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::erasure::saved_bytes;
use crate::engine::namespace::erasure::stripe::{Stored, members};
use crate::engine::namespace::write::truncated_blocks::position;
use crate::engine::records::{inodes, stripes, totals};
use crate::engine::tables::{StoreError, Tables};

/// Consecutive full blocks of a file, and their parity blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stripe {
    /// The id of the stripe and of its hidden inode.
    pub id: InodeId,
    /// The scheme under which the stripe was made.
    pub scheme: Scheme,
    /// How far its conversion has come.
    pub state: StripeState,
    /// Whether a member has left its file, or the file must be replicated again.
    pub must_dissolve: bool,
    /// Until the stripe is sealed: the datanode that computes its parity.
    pub encoder: NodeId,
    /// The data blocks in file order, and then the parity blocks.
    pub members: Vec<Member>,
}

/// A block of a stripe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The block id.
    pub id: BlockId,
    /// The generation stamp.
    pub generation: Generation,
    /// The length in bytes.
    pub length: u64,
    /// The block's hash; zeros for a parity block that is not committed.
    pub chaining_value: ChainingValue,
    /// The block's index in its file; 0 for a parity block.
    pub index: u32,
    /// Whether the block is in no file: it is a parity block, or its file has released it.
    pub is_hidden: bool,
    /// The number of replicas that the block needs.
    pub wanted: u32,
    /// The datanodes that are believed to have a good replica.
    pub good: Vec<NodeId>,
}

impl Stripe {
    /// Returns the number of data blocks, which is also the number of members that determine all others.
    pub fn data_blocks(&self) -> usize {
        self.members.len() - self.scheme.parity_blocks()
    }

    /// Returns the length of each data block.
    pub fn block_bytes(&self) -> u64 {
        self.members[0].length
    }

    /// Whether the parity was checked, so that lost members can be rebuilt from it.
    pub fn is_protected(&self) -> bool {
        matches!(self.state, StripeState::Sealed | StripeState::Dissolving)
    }

    /// Returns the position of a member.
    pub fn position(&self, block: BlockId) -> Option<usize> {
        self.members.iter().position(|member| member.id == block)
    }
}

/// Returns the stripe `id` as it is now, even if `tables` show a snapshot.
///
/// # Errors
/// If the store fails.
pub fn stripe(tables: &dyn Tables, id: InodeId) -> Result<Option<Arc<Stripe>>, StoreError> {
    let tables = tables.current().unwrap_or(tables);
    let Some(record) = stripes::get(tables, id)? else { return Ok(None) };
    let (scheme, stored) = members(tables, &record)?;
    let data_blocks = stored.len() - scheme.parity_blocks();
    let parity_length = parity_length(data_blocks, stored[0].record.length);
    let member = |(at, Stored { inode, index, record }): (usize, Stored)| Member {
        id: BlockId(record.block_id),
        generation: Generation(record.generation),
        length: if at < data_blocks { record.length } else { parity_length },
        chaining_value: ChainingValue::from_slice(&record.chaining_value)
            .unwrap_or(ChainingValue([0; 32])),
        index: if at < data_blocks { position(index) } else { 0 },
        is_hidden: inode == id,
        wanted: record.wanted,
        good: record.replicas.iter().filter(|_| record.committed).copied().map(NodeId).collect(),
    };
    Ok(Some(Arc::new(Stripe {
        id,
        scheme,
        state: record.state(),
        must_dissolve: record.must_dissolve,
        encoder: NodeId(record.encoder),
        members: stored.into_iter().enumerate().map(member).collect(),
    })))
}

/// Returns how many bytes of a file are in sealed stripes, and how much space that saves.
pub(crate) fn coded_bytes_of(file: &FileRecord) -> (u64, u64) {
    (file.coded_bytes, saved_bytes(file).cast_signed().max(0).cast_unsigned())
}

/// Like [`coded_bytes_of`], for everything at or below `path`.
pub(crate) fn coded_bytes(
    tables: &dyn Tables,
    path: &FsPath,
) -> Result<(u64, u64), NamespaceError> {
    let place = place::find(tables, path)?;
    let (tables, inode): (&dyn Tables, InodeId) = match &place {
        Place::Now(inode) => (tables, *inode),
        Place::Then(past, inode) => (past, *inode),
        Place::Snapshots(_) => return Ok((0, 0)),
    };
    if let Some(file) = &inodes::require(tables, inode)?.file {
        return Ok(coded_bytes_of(file));
    }
    let below = totals::require(tables, inode)?.below.unwrap_or_default();
    Ok((below.coded_bytes, below.saved_bytes.cast_signed().max(0).cast_unsigned()))
}
