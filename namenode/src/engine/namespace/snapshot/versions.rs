//! Determines which blocks of a file its snapshots contain. The file may have grown or been truncated since they were
//! created.

use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire::FileRecord;

use super::copy_on_write::block_of;
use super::snapshot_view::SnapshotView;
use crate::engine::namespace::write::truncated_blocks::{index_for_readers, position};
use crate::engine::records::{CONTINUE, blocks, history, inodes};
use crate::engine::tables::{StoreError, Table, Tables};

/// Whether the snapshot `snapshot` of `root` contains the block at `index` of the file `id`.
pub(crate) fn shows(
    tables: &dyn Tables,
    root: InodeId,
    snapshot: u64,
    place: (InodeId, u32),
) -> Result<bool, StoreError> {
    let (id, index) = place;
    let then = inodes::get(&SnapshotView::new(tables, root, snapshot), id)?;
    let Some(file) = then.and_then(|inode| inode.file) else { return Ok(false) };
    let position = position(index);
    Ok(position < file.block_count && index_for_readers(&file, position) == index)
}

/// The versions of an unlinked file that snapshots contain.
pub(in crate::engine) struct Versions {
    id: InodeId,
    kept: Vec<(InodeId, u64, FileRecord)>,
}

impl Versions {
    /// Reads the saved versions of the file `id`. An inode that only holds truncated blocks of another file has none.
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

    /// Whether any of the versions contains `block`, which is currently at `index` in the file.
    pub(in crate::engine) fn have(
        &self,
        tables: &dyn Tables,
        index: u32,
        block: BlockId,
    ) -> Result<bool, StoreError> {
        self.have_more_than(0, tables, index, block)
    }

    /// Like [`have`](Self::have), but only for versions with more than `length` bytes.
    pub(super) fn have_more_than(
        &self,
        length: u64,
        tables: &dyn Tables,
        index: u32,
        block: BlockId,
    ) -> Result<bool, StoreError> {
        let position = position(index);
        for (root, snapshot, file) in &self.kept {
            if position >= file.block_count || file.length <= length {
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
