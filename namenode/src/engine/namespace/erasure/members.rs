//! Finds the block records of a stripe.

use doldam_proto::erasure::{Layout, Scheme};
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::limits::FILE_BLOCKS_MAX;
use doldam_proto::wire::{BlockRecord, StripeRecord};

use crate::engine::namespace::write::truncated_blocks::position;
use crate::engine::records::{block_owners, blocks, damaged};
use crate::engine::tables::{StoreError, Table, Tables};

/// The index of the first parity block in a stripe's hidden inode. Blocks of the file keep their index, which is lower.
pub(crate) const PARITY_INDEX: u32 = 2 * FILE_BLOCKS_MAX;
/// The index of the first piece in a stripe's hidden inode.
pub(crate) const PIECE_INDEX: u32 = 3 * FILE_BLOCKS_MAX;

/// A block's record, with the inode and the index under which it is stored.
#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) inode: InodeId,
    pub(crate) index: u32,
    pub(crate) record: BlockRecord,
}

pub(super) fn find(tables: &dyn Tables, id: u64) -> Result<Option<Stored>, StoreError> {
    let Some((inode, index)) = block_owners::get(tables, BlockId(id))? else { return Ok(None) };
    Ok(blocks::get(tables, inode, index)?.map(|record| Stored { inode, index, record }))
}

/// The records of a stripe's blocks.
pub(crate) struct Members {
    id: InodeId,
    pub(crate) scheme: Scheme,
    pub(crate) layout: Layout,
    /// The data members and then the parity blocks. One that an adopted stripe does not know has the id 0.
    pub(crate) stored: Vec<Stored>,
    pub(crate) split_blocks: Vec<Stored>,
}

impl Members {
    /// Reads the blocks of the stripe `id`.
    pub(crate) fn of(
        tables: &dyn Tables,
        id: InodeId,
        stripe: &StripeRecord,
    ) -> Result<Self, StoreError> {
        let wrong = |what: &str| damaged(Table::Stripes, format!("{stripe:?} {what}"));
        let read = |ids: &[u64]| {
            let block = |block: &u64| {
                if *block == 0 && stripe.adopted_id != 0 {
                    return Ok(Stored { inode: id, index: 0, record: BlockRecord::default() });
                }
                find(tables, *block)?.ok_or_else(|| wrong("has lost a member"))
            };
            ids.iter().map(block).collect::<Result<Vec<_>, StoreError>>()
        };
        let stored = read(&stripe.blocks)?;
        let shape =
            Scheme::from_wire(stripe.scheme).zip(stored.first()).and_then(|(scheme, first)| {
                let count = stored.len().checked_sub(scheme.parity_blocks())?;
                let block_bytes = first.record.length;
                let offset = block_bytes.checked_mul(position(first.index).into())?;
                let of_blocks = || Layout::of_blocks(offset, count, block_bytes, false);
                let layout = stripe.layout.map_or_else(of_blocks, Layout::from);
                (layout.fits(scheme) && layout.data_blocks() == count).then_some((scheme, layout))
            });
        let (scheme, layout) = shape.ok_or_else(|| wrong("does not match its scheme"))?;
        Ok(Self { id, scheme, layout, stored, split_blocks: read(&stripe.split_blocks)? })
    }

    pub(crate) fn data(&self) -> &[Stored] {
        &self.stored[..self.layout.data_blocks()]
    }

    pub(crate) fn parity(&self) -> &[Stored] {
        &self.stored[self.layout.data_blocks()..]
    }

    /// Returns the members and split blocks that have a record.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Stored> {
        self.stored.iter().chain(&self.split_blocks).filter(|it| it.record.block_id != 0)
    }

    /// Returns the blocks that the stripe holds for a file, also those that have left it.
    pub(crate) fn held(&self) -> &[Stored] {
        if self.layout.is_split { &self.split_blocks } else { self.data() }
    }

    /// Returns the held blocks that are still in a file or in a snapshot.
    pub(crate) fn in_files(&self) -> impl Iterator<Item = &Stored> {
        self.held().iter().filter(|it| it.inode != self.id)
    }

    /// Returns the bytes of parity for which a held block is charged. It is never 0.
    pub(crate) fn parity_share(&self, block: &BlockRecord) -> u64 {
        let parity = self.layout.parity_length() * self.scheme.parity_blocks() as u64;
        let share = u128::from(parity) * u128::from(block.length) / u128::from(self.layout.length);
        (share as u64).max(1)
    }
}
