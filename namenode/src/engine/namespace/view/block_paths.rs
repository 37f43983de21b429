//! Finds a path for a block, so that reports can name it: that of its file, of its unfinished upload, or of a version
//! in a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::limits::PATH_DEPTH_MAX;
use doldam_proto::path::SNAPSHOT_DIR;

use super::{path_of, unfinished_write};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::snapshot::copy_on_write::block_of;
use crate::engine::namespace::snapshot::snapshot_view::SnapshotView;
use crate::engine::namespace::snapshot::versions::shows;
use crate::engine::records::{
    BREAK, CONTINUE, block_owners, blocks, children, history, inodes, snapshots,
};
use crate::engine::tables::{StoreError, Table, Tables};

/// The most saved block records that are searched for the files from which blocks were truncated.
const SAVED_BLOCKS_MAX: usize = 100_000;
/// The most snapshots that one call examines.
const SNAPSHOTS_MAX: usize = 10_000;

/// A block, with a file and the index at which that file has or had it.
type Position = (BlockId, (InodeId, u32));

/// Returns a path for each of `blocks`. It omits those that are being deleted, or that a bounded search does not find.
pub(crate) fn paths_of_blocks(
    tables: &dyn Tables,
    blocks: impl IntoIterator<Item = BlockId>,
) -> Result<BTreeMap<BlockId, String>, NamespaceError> {
    let mut paths = BTreeMap::new();
    let mut unnamed = BTreeSet::new();
    let mut budget = SNAPSHOTS_MAX;
    for block in blocks {
        let Some((mut inode, mut index)) = block_owners::get(tables, block)? else { continue };
        // A block of a stripe's hidden inode is named after the file that it protects.
        let stripe = super::stripe(tables, inode)?;
        let shown = stripe.as_ref().and_then(|it| it.in_files().next()).map_or(block, |it| it.id);
        if shown != block {
            (inode, index) = block_owners::get(tables, shown)?.unwrap_or((inode, index));
        }
        let mut path = path_of(tables, inode)?;
        if path.is_none() {
            path = in_snapshot(
                tables,
                (shown, (inode, index)),
                &roots_that_saved(tables, inode)?,
                &mut budget,
            )?;
        }
        match path.or(unfinished_write(tables, inode)?.map(|write| write.path)) {
            Some(path) => drop(paths.insert(block, path)),
            None => drop(unnamed.insert(block)),
        }
    }
    let (mut former, mut scanned) = (Vec::new(), 0);
    if !unnamed.is_empty() {
        history::scan_table(
            tables,
            Table::Blocks,
            Bound::Unbounded,
            &mut |(_, key, root, _), record| {
                if let Some(block) = block_of(&record)?.filter(|block| unnamed.remove(block)) {
                    former.push(((block, blocks::parse_key(key)?), root));
                }
                scanned += 1;
                if scanned == SAVED_BLOCKS_MAX || unnamed.is_empty() { BREAK } else { CONTINUE }
            },
        )?;
    }
    for (position, root) in former {
        paths.extend(
            in_snapshot(tables, position, &[root].into(), &mut budget)?
                .map(|path| (position.0, path)),
        );
    }
    Ok(paths)
}

/// Returns the directories whose snapshots have saved a version of `inode` or of one of its ancestors.
fn roots_that_saved(
    tables: &dyn Tables,
    mut inode: InodeId,
) -> Result<BTreeSet<InodeId>, StoreError> {
    let mut roots = BTreeSet::new();
    for _ in 0..PATH_DEPTH_MAX {
        history::scan_of(tables, Table::Inodes, &inode.0.to_be_bytes(), &mut |root, _, _| {
            roots.insert(root);
            CONTINUE
        })?;
        let Some(record) = inodes::get(tables, inode)? else { break };
        inode = InodeId(record.parent_id);
    }
    Ok(roots)
}

/// Returns the file's path in a snapshot of one of `roots` that has the block.
fn in_snapshot(
    tables: &dyn Tables,
    position: Position,
    roots: &BTreeSet<InodeId>,
    budget: &mut usize,
) -> Result<Option<String>, StoreError> {
    let (block, (inode, index)) = position;
    let mut found = None;
    for &root in roots {
        let Some(directory) = path_of(tables, root)?.filter(|_| found.is_none()) else { continue };
        snapshots::scan(tables, root, "", &mut |name, record| {
            let past = SnapshotView::of(tables, root, &record);
            if blocks::get(&past, inode, index)?.is_some_and(|it| it.block_id == block.0)
                && shows(tables, root, record.id, (inode, index))?
            {
                let directory = directory.trim_end_matches('/');
                found = path_below(&past, root, inode)?
                    .map(|rest| format!("{directory}/{SNAPSHOT_DIR}/{name}{rest}"));
            }
            *budget = budget.saturating_sub(1);
            if found.is_some() || *budget == 0 { BREAK } else { CONTINUE }
        })?;
    }
    Ok(found)
}

/// Returns the path of `inode` from `root` on, if it is in that tree.
fn path_below(
    tables: &dyn Tables,
    root: InodeId,
    mut inode: InodeId,
) -> Result<Option<String>, StoreError> {
    let mut path = String::new();
    for _ in 0..PATH_DEPTH_MAX {
        let Some(record) = inodes::get(tables, inode)? else { break };
        let parent = InodeId(record.parent_id);
        if children::get(tables, parent, &record.name)? != Some(inode) {
            break;
        }
        (path, inode) = (format!("/{}{path}", record.name), parent);
        if inode == root {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
