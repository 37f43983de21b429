//! Which blocks snapshots show of a file: it may have grown since they were made, or been cut.

use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire::FileRecord;

use super::copy_on_write::block_of;
use super::snapshot_view::SnapshotView;
use crate::engine::namespace::write::truncated_blocks::{index_for_readers, position};
use crate::engine::records::{CONTINUE, blocks, history, inodes};
use crate::engine::tables::{StoreError, Table, Tables};

/// Whether the snapshot `snapshot` of `root` shows what a file had at `index` then.
pub(crate) fn shows(
    tables: &dyn Tables,
    (root, snapshot): (InodeId, u64),
    (id, index): (InodeId, u32),
) -> Result<bool, StoreError> {
    let then = inodes::get(&SnapshotView::new(tables, root, snapshot), id)?;
    let Some(file) = then.and_then(|inode| inode.file) else { return Ok(false) };
    let position = position(index);
    Ok(position < file.block_count && index_for_readers(&file, position) == index)
}

/// What all snapshots show of a file that has no name any more.
pub(in crate::engine) struct Versions {
    id: InodeId,
    kept: Vec<(InodeId, u64, FileRecord)>,
}

impl Versions {
    /// Those of the file `id`; none of what only has blocks that were cut off others.
    pub(in crate::engine) fn of(tables: &dyn Tables, id: InodeId) -> Result<Self, StoreError> {
        let mut kept = Vec::new();
        let key = id.0.to_be_bytes();
        history::scan_of(tables, Table::Inodes, &key, &mut |root, snapshot, record| {
            let inode = record.value.map(inodes::decode_value).transpose()?;
            let file = inode.and_then(|inode| inode.file);
            kept.extend(file.map(|file| (root, snapshot, file)));
            CONTINUE
        })?;
        Ok(Self { id, kept })
    }

    pub(in crate::engine) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Whether one of them has the block that the file has at `index` now.
    pub(in crate::engine) fn have(
        &self,
        tables: &dyn Tables,
        index: u32,
        block: BlockId,
    ) -> Result<bool, StoreError> {
        let position = position(index);
        for (root, snapshot, file) in &self.kept {
            if position >= file.block_count {
                continue;
            }
            let at = index_for_readers(file, position);
            let key = blocks::key(self.id, at);
            let has_it = match history::find(tables, Table::Blocks, &key, *root, *snapshot)? {
                Some((_, then)) => block_of(&then)? == Some(block),
                None => at == index,
            };
            if has_it {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
