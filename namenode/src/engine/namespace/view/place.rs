//! Resolves a path that may refer to the current namespace, to a snapshot or a past moment, to a `.snapshot`
//! directory, or to an S3 version.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::path::{FsPath, SNAPSHOT_DIR};

use super::version_path::Version;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::past::clock;
use crate::engine::namespace::past::moment_view::MomentView;
use crate::engine::namespace::resolve::{lookup, not_a_directory, not_found};
use crate::engine::namespace::snapshot::snapshot_view::SnapshotView;
use crate::engine::records::{children, inodes, snapshots};
use crate::engine::tables::{StoreError, Table, Tables, Visit};

/// The target of a resolved path.
pub(in crate::engine::namespace) enum Place<'t> {
    /// An inode in the current state.
    Now(InodeId),
    /// An inode in a snapshot, or at a past moment.
    Then(Past<'t>, InodeId),
    /// The virtual `.snapshot` directory of this directory.
    Snapshots(InodeId),
}

/// An earlier state of the tables.
pub(in crate::engine::namespace) enum Past<'t> {
    Snapshot(SnapshotView<'t>),
    Moment(MomentView<'t>),
}

impl Past<'_> {
    fn tables(&self) -> &dyn Tables {
        match self {
            Self::Snapshot(view) => view,
            Self::Moment(view) => view,
        }
    }
}

impl Tables for Past<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.tables().get(table, key)
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.tables().scan_prefix(table, prefix, from, visit)
    }

    fn current(&self) -> Option<&dyn Tables> {
        self.tables().current()
    }

    fn is_moment(&self) -> bool {
        self.tables().is_moment()
    }
}

/// Resolves `path`. A real entry named `.snapshot`, created before that name was reserved, takes precedence.
pub(in crate::engine::namespace) fn find<'t>(
    tables: &'t dyn Tables,
    path: &FsPath,
) -> Result<Place<'t>, NamespaceError> {
    if !path.has_snapshot() {
        return Ok(Place::Now(lookup(tables, path)?));
    }
    if let Some(version) = Version::of(tables, path)? {
        return version.place(tables, path);
    }
    if let Some(Entered { past, directory, depth }) = enter(tables, path)? {
        let mut inode = directory;
        if past.is_moment() {
            inodes::get(&past, inode)?.ok_or_else(|| not_found(path))?;
            for name in path.components().take(depth - 2) {
                inode = children::get(&past, inode, name)?.ok_or_else(|| not_found(path))?;
            }
        }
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

/// The snapshot or the moment that a path refers to.
pub(in crate::engine::namespace) struct Entered<'t> {
    pub(in crate::engine::namespace) past: Past<'t>,
    /// The directory that the snapshot was taken of. For a moment it is the root, because the names before `.snapshot`
    /// are also resolved as of that moment.
    pub(in crate::engine::namespace) directory: InodeId,
    /// The number of path components up to and including the snapshot's name.
    pub(in crate::engine::namespace) depth: usize,
}

/// Returns the snapshot or the moment that `path` is in, if any. A snapshot takes precedence.
pub(in crate::engine::namespace) fn enter<'t>(
    tables: &'t dyn Tables,
    path: &FsPath,
) -> Result<Option<Entered<'t>>, NamespaceError> {
    if Version::of(tables, path)?.is_some() {
        return Ok(None);
    }
    let mut directory = Some(ROOT_INODE);
    let mut names = path.components().enumerate();
    while let Some((_, name)) = names.next() {
        let child = directory.map(|id| children::get(tables, id, name)).transpose()?.flatten();
        if child.is_some() || name != SNAPSHOT_DIR {
            directory = child;
            continue;
        }
        let Some((last, snapshot)) = names.next() else { break };
        let depth = last + 1;
        if let Some(directory) = directory
            && let Some(record) = snapshots::get(tables, directory, snapshot)?
        {
            let past = Past::Snapshot(SnapshotView::of(tables, directory, &record));
            return Ok(Some(Entered { past, directory, depth }));
        }
        let moment = |stamp| Past::Moment(MomentView::new(tables, stamp));
        let past = clock::stamp_of_name(tables, snapshot)?.map(moment);
        return Ok(past.map(|past| Entered { past, directory: ROOT_INODE, depth }));
    }
    Ok(None)
}
