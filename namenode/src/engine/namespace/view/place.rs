//! Where a path leads: to something that is there now, into a snapshot, or to the list of them.

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::{FsPath, SNAPSHOT_DIR};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{lookup, not_a_directory, not_found};
use crate::engine::namespace::snapshot::snapshot_view::SnapshotView;
use crate::engine::records::{children, inodes, snapshots};
use crate::engine::tables::{StoreError, Tables};

/// What is at a path.
pub(in crate::engine::namespace) enum Place<'t> {
    /// An inode, as it is now.
    Now(InodeId),
    /// An inode, as a snapshot sees it.
    Then(SnapshotView<'t>, InodeId),
    /// The snapshots of a directory.
    Snapshots(InodeId),
}

/// Finds what is at `path`. A name that somebody gave before there were snapshots is found first.
pub(in crate::engine::namespace) fn find<'t>(
    tables: &'t dyn Tables,
    path: &FsPath,
) -> Result<Place<'t>, NamespaceError> {
    if !path.has_snapshot() {
        return Ok(Place::Now(lookup(tables, path)?));
    }
    if let Some(Entered { past, directory, depth }) = enter(tables, path)? {
        let mut inode = directory;
        for (depth, name) in path.components().enumerate().skip(depth) {
            inode = match children::get(&past, inode, name)? {
                Some(child) => child,
                None if inodes::require(&past, inode)?.file.is_some() => {
                    return Err(not_a_directory(path, depth).into());
                }
                None => return Err(not_found(path).into()),
            };
        }
        return Ok(Place::Then(past, inode));
    }
    match (lookup(tables, path), path.parent()) {
        (Err(NamespaceError::Refused(FsError::NotFound { .. })), Some(above))
            if path.name() == Some(SNAPSHOT_DIR) =>
        {
            Ok(Place::Snapshots(lookup(tables, &above)?))
        }
        (found, _) => Ok(Place::Now(found?)),
    }
}

/// A snapshot that a path leads into.
pub(in crate::engine::namespace) struct Entered<'t> {
    pub(in crate::engine::namespace) past: SnapshotView<'t>,
    /// Whose snapshot it is.
    pub(in crate::engine::namespace) directory: InodeId,
    /// How many components of the path lead to it, its name included.
    pub(in crate::engine::namespace) depth: usize,
}

/// The snapshot that `path` leads into, if it does.
pub(in crate::engine::namespace) fn enter<'t>(
    tables: &'t dyn Tables,
    path: &FsPath,
) -> Result<Option<Entered<'t>>, StoreError> {
    let mut directory = ROOT_INODE;
    let mut names = path.components().enumerate();
    while let Some((_, name)) = names.next() {
        if let Some(child) = children::get(tables, directory, name)? {
            directory = child;
            continue;
        }
        let Some((last, snapshot)) = names.next().filter(|_| name == SNAPSHOT_DIR) else { break };
        let Some(record) = snapshots::get(tables, directory, snapshot)? else { break };
        let past = SnapshotView::of(tables, directory, &record);
        return Ok(Some(Entered { past, directory, depth: last + 1 }));
    }
    Ok(None)
}
