//! Resolves a path that may refer to the current namespace, to a snapshot's contents, or to a `.snapshot` directory.

use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::{FsPath, SNAPSHOT_DIR};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{lookup, not_a_directory, not_found};
use crate::engine::namespace::snapshot::snapshot_view::SnapshotView;
use crate::engine::records::{children, inodes, snapshots};
use crate::engine::tables::{StoreError, Tables};

/// The target of a resolved path.
pub(in crate::engine::namespace) enum Place<'t> {
    /// An inode in the current state.
    Now(InodeId),
    /// An inode in a snapshot.
    Then(SnapshotView<'t>, InodeId),
    /// The virtual `.snapshot` directory of this directory.
    Snapshots(InodeId),
}

/// Resolves `path`. A real entry named `.snapshot`, created before that name was reserved, takes precedence.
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

/// The snapshot that a path refers to.
pub(in crate::engine::namespace) struct Entered<'t> {
    pub(in crate::engine::namespace) past: SnapshotView<'t>,
    /// The directory that the snapshot was taken of.
    pub(in crate::engine::namespace) directory: InodeId,
    /// The number of path components up to and including the snapshot's name.
    pub(in crate::engine::namespace) depth: usize,
}

/// Returns the snapshot that `path` is in, if any.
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
