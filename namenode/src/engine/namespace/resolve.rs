//! Resolves paths to inodes, and inodes to paths.
//!
//! Resolving a path reads only one `Children` entry per component. If an entry is missing, it also checks whether the
//! parent is a file. Building a path reads one inode per component.

use doldam_proto::FsError;
use doldam_proto::error::PARTIAL_PATH;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::limits::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::wire::{ExpectedInodes, InodeRecord};

use super::{NamespaceError, versions};
use crate::engine::records::{children, inodes};
use crate::engine::tables::{StoreError, Tables};

/// Maximum number of characters of an invalid path that an error repeats.
const SHOWN_CHARS_MAX: usize = 80;

/// The location of an existing or new directory entry: `name` in the directory `parent`.
#[derive(Debug, Clone)]
pub(super) struct Place<'p> {
    pub(super) parent: InodeId,
    pub(super) name: &'p str,
}

/// Parses and validates a path.
pub(super) fn parse(text: &str) -> Result<FsPath, FsError> {
    FsPath::parse(text).map_err(|error| {
        let mut path: String = text.chars().take(SHOWN_CHARS_MAX).collect();
        if path.len() < text.len() {
            path.push('…');
        }
        FsError::InvalidPath { path, why: error.to_string() }
    })
}

/// Returns the inode at `path`.
pub(super) fn lookup(tables: &dyn Tables, path: &FsPath) -> Result<InodeId, NamespaceError> {
    descend(tables, path, path.components())
}

/// Returns the inode at `path`, or `None` if the path does not exist or an ancestor is a file.
pub(super) fn lookup_if_exists(
    tables: &dyn Tables,
    path: &FsPath,
) -> Result<Option<InodeId>, StoreError> {
    let mut inode = ROOT_INODE;
    for name in path.components() {
        match children::get(tables, inode, name)? {
            Some(child) => inode = child,
            None => return Ok(None),
        }
    }
    Ok(Some(inode))
}

/// Fails with `FileChanged` unless `path` and its parent are the `expected` inodes.
pub(crate) fn check_inodes(
    tables: &dyn Tables,
    path: &FsPath,
    expected: Option<ExpectedInodes>,
) -> Result<(), NamespaceError> {
    let Some(ExpectedInodes { parent_id, inode_id }) = expected else { return Ok(()) };
    let parent = path.parent();
    for (path, id) in [(parent.as_ref().unwrap_or(path), parent_id), (path, inode_id)] {
        if id != 0 && lookup_if_exists(tables, path)? != Some(InodeId(id)) {
            return Err(FsError::FileChanged { path: path.to_string() }.into());
        }
    }
    Ok(())
}

/// Returns the parent directory and last component of `path`, or `None` for the root. The parent must exist.
pub(super) fn place<'p>(
    tables: &dyn Tables,
    path: &'p FsPath,
) -> Result<Option<Place<'p>>, NamespaceError> {
    let mut names = path.components();
    let Some(name) = names.next_back() else { return Ok(None) };
    let parent = descend(tables, path, names)?;
    if inodes::require(tables, parent)?.file.is_some() {
        return Err(not_a_directory(path, path.components().count() - 1).into());
    }
    Ok(Some(Place { parent, name }))
}

/// Resolves `names`, the leading components of `path`, from the root.
fn descend<'p>(
    tables: &dyn Tables,
    path: &FsPath,
    names: impl Iterator<Item = &'p str>,
) -> Result<InodeId, NamespaceError> {
    let mut inode = ROOT_INODE;
    for (depth, name) in names.enumerate() {
        match children::get(tables, inode, name)? {
            Some(child) => inode = child,
            None if inodes::require(tables, inode)?.file.is_some() => {
                return Err(not_a_directory(path, depth).into());
            }
            None => return Err(not_found(path).into()),
        }
    }
    Ok(inode)
}

pub(super) fn not_found(path: &FsPath) -> FsError {
    FsError::NotFound { path: path.as_str().to_owned() }
}

pub(super) fn already_exists(path: &FsPath) -> FsError {
    FsError::AlreadyExists { path: path.as_str().to_owned() }
}

/// Returns the error for a `path` whose first `depth` components name a file.
pub(super) fn not_a_directory(path: &FsPath, depth: usize) -> FsError {
    let text = path.as_str();
    let end = text.match_indices('/').nth(depth).map_or(text.len(), |(at, _)| at);
    FsError::NotADirectory { path: text[..end].to_owned() }
}

/// The result of following an inode's parents towards the root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AncestorPath {
    /// The inode is reachable from the root under this path.
    Path(String),
    /// The inode or an ancestor was unlinked. Holds the path from the unlinked inode down.
    Unlinked(String),
    /// The path exceeds the length or depth limit, because an ancestor was moved. Holds its last components.
    BeyondLimits(String),
}

impl AncestorPath {
    /// Returns the path for an error message. An incomplete path starts with an ellipsis.
    pub(super) fn display_path(self) -> String {
        match self {
            Self::Path(path) => path,
            Self::Unlinked(names) | Self::BeyondLimits(names) => format!("{PARTIAL_PATH}{names}"),
        }
    }
}

/// Builds an inode's path by following its parents. Reads at most as many inodes as a path may have components.
pub(super) fn ascend(
    tables: &dyn Tables,
    id: InodeId,
    record: &InodeRecord,
) -> Result<AncestorPath, StoreError> {
    if id == ROOT_INODE {
        return Ok(AncestorPath::Path("/".to_owned()));
    }
    let mut names = vec![versions::shown_name(record)];
    let mut path_bytes = names[0].len() + 1;
    let mut parent = InodeId(record.parent_id);
    while parent != ROOT_INODE && parent.0 != 0 {
        let record = inodes::require(tables, parent)?;
        path_bytes += record.name.len() + 1;
        if names.len() == PATH_DEPTH_MAX || path_bytes > PATH_BYTES_MAX {
            return Ok(AncestorPath::BeyondLimits(joined(&names)));
        }
        parent = InodeId(record.parent_id);
        names.push(record.name);
    }
    let path = joined(&names);
    Ok(if parent == ROOT_INODE { AncestorPath::Path(path) } else { AncestorPath::Unlinked(path) })
}

/// Joins `names`, which are ordered from the leaf to the root, into a path.
fn joined(names: &[String]) -> String {
    let mut path = String::with_capacity(names.iter().map(|name| name.len() + 1).sum());
    for name in names.iter().rev() {
        path.push('/');
        path.push_str(name);
    }
    path
}
