//! The details of files and directories that a status does not have: ACLs, the number of entries, and which directories
//! are snapshottable.

use std::collections::BTreeSet;

use doldam_proto::acl::Acl;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::{Caller, TotalsRecord};

use super::place::{self, Place};
use super::{ListPage, Viewer, list_as, parse_path, path_of, stat_for, viewer};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::moment::shown;
use crate::engine::namespace::attributes::acl::acl_of;
use crate::engine::records::{BREAK, CONTINUE, children, inodes, meta, snapshots, totals};
use crate::engine::tables::{StoreError, Tables};

/// The maximum number of names that one call counts in directories that have no stored count.
const COUNTED_MAX: u64 = 50_000;

/// Returns the ACL of the file or directory at `path`.
pub(crate) fn acl(tables: &dyn Tables, path: &FsPath) -> Result<Acl, NamespaceError> {
    Ok(acl_of(&match place::find(tables, path)? {
        Place::Now(inode) | Place::Snapshots(inode) => inodes::require(tables, inode)?,
        Place::Then(past, inode) => {
            shown(&past, inode, &inodes::require(&past, inode)?)?.into_owned()
        }
    })?)
}

/// What Hadoop's status of a directory has beyond Doldam's.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DirectoryDetails {
    /// The number of entries. `None` if it is unknown, or the caller may not list the directory.
    pub(crate) entries: Option<u64>,
    pub(crate) is_snapshottable: bool,
}

/// Returns a full page of the directory at `path`, as [`list_for`](super::list_for) does, and each entry's details.
pub(crate) fn list_with_details(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    after: &str,
) -> Result<(ListPage, Vec<DirectoryDetails>), NamespaceError> {
    let (page, known) = list_as(tables, viewer(tables, caller)?, path, after, 0)?;
    let details = directory_details(tables, caller, path, &page.entries, known)?;
    Ok((page, details))
}

/// Returns the details for each of `statuses`, which are those of `path` or of its entries. Files have none. `known`
/// has the totals of the directories among them, or is empty.
pub(crate) fn directory_details<'s>(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    statuses: impl IntoIterator<Item = &'s FileStatus>,
    known: Vec<TotalsRecord>,
) -> Result<Vec<DirectoryDetails>, NamespaceError> {
    let place = path.has_snapshot().then(|| place::find(tables, path)).transpose()?;
    let (viewer, mut budget) = (Viewer::of(caller), COUNTED_MAX);
    let mut known = known.into_iter();
    let details = |status: &FileStatus| {
        let tables: &dyn Tables = match &place {
            _ if !status.is_dir() => return Ok(DirectoryDetails::default()),
            Some(Place::Snapshots(_)) => return Ok(DirectoryDetails::default()),
            Some(Place::Then(past, _)) => past,
            Some(Place::Now(_)) | None => tables,
        };
        let totals = known.next().map_or_else(|| totals::require(tables, status.inode), Ok)?;
        let below = totals.below.unwrap_or_default();
        let may_list = status.below.is_some()
            || viewer.may(&inodes::require(tables, status.inode)?, &[Access::Read]);
        let entries = match totals.entries {
            _ if !may_list || tables.is_moment() => None,
            None if below.directories == 0 => Some(below.files),
            None => {
                let count = count_after(tables, status.inode, "", budget)?;
                budget -= count;
                (budget > 0).then_some(count)
            }
            stored => stored,
        };
        let is_snapshottable = place.is_none() && (totals.snapshottable || totals.snapshots > 0);
        Ok(DirectoryDetails { entries, is_snapshottable })
    };
    statuses.into_iter().map(details).collect()
}

/// Counts the entries of the directory at `path` after the name `after`, up to `max`.
pub(crate) fn entries_after(
    tables: &dyn Tables,
    path: &FsPath,
    after: &str,
    max: u64,
) -> Result<u64, NamespaceError> {
    Ok(match place::find(tables, path)? {
        Place::Now(inode) => count_after(tables, inode, after, max)?,
        Place::Then(past, inode) => count_after(&past, inode, after, max)?,
        Place::Snapshots(_) => 0,
    })
}

fn count_after(
    tables: &dyn Tables,
    directory: InodeId,
    after: &str,
    max: u64,
) -> Result<u64, StoreError> {
    let mut count = 0;
    children::scan(tables, directory, after, &mut |_, _| {
        count = max.min(count + 1);
        if count == max { BREAK } else { CONTINUE }
    })?;
    Ok(count)
}

/// Returns the status and the number of snapshots of the directories that have snapshots or were made snapshottable,
/// and that `caller` owns. A superuser gets all. Returns `None` if there are more than `max` in the cluster.
pub(crate) fn snapshottable(
    tables: &dyn Tables,
    caller: &Caller,
    max: usize,
) -> Result<Option<Vec<(FileStatus, u32)>>, NamespaceError> {
    let (mut directories, mut last) = (BTreeSet::new(), InodeId(0));
    meta::scan_snapshottable(tables, &mut |id| {
        directories.insert(id);
        if directories.len() > max { BREAK } else { CONTINUE }
    })?;
    while directories.len() <= max {
        let Some(next) = snapshots::next_directory(tables, last)? else { break };
        directories.insert(next);
        last = next;
    }
    if directories.len() > max {
        return Ok(None);
    }
    let mut found = Vec::new();
    for id in directories {
        if (caller.superuser || inodes::require(tables, id)?.owner == caller.user)
            && let Some(path) = path_of(tables, id)?
        {
            found.push((
                stat_for(tables, caller, &parse_path(&path)?)?,
                totals::require(tables, id)?.snapshots,
            ));
        }
    }
    found.sort_by(|(left, _), (right, _)| left.path.cmp(&right.path));
    Ok(Some(found))
}
