//! Read-only queries of the namespace, for clients, the repair planner, block reports and `fsck`.
//!
//! Every function reads a bounded part of the state. Results that may be large are paginated.

mod attributes;
mod block_paths;
mod blocks;
mod deferred;
pub(crate) mod diff;
mod directories;
mod held;
pub(crate) mod history;
mod keys;
mod lease_holders;
mod nodes;
mod objects;
mod open_blocks;
pub(super) mod place;
mod progress;
mod snapshot_size;
mod snapshots;
mod stripes;
mod totals;
mod trash;
pub(crate) mod undo;
mod uploads;
mod version_list;
pub(super) mod version_path;
mod walk;
mod writes;

pub(crate) use attributes::page_attributes;
pub(crate) use block_paths::paths_of_blocks;
pub use blocks::{
    Block, ReplicaVerdict, block, blocks_after, debts, file_blocks, file_blocks_below, next_block,
    seen_block, standing,
};
pub use deferred::DeferredBlock;
pub(crate) use deferred::deferred_block;
pub(crate) use directories::{
    DirectoryDetails, acl, directory_details, entries_after, list_with_details, snapshottable,
};
pub(crate) use held::locate_held;
pub(crate) use keys::keys;
pub use lease_holders::{has_lease, lease_holders};
pub use nodes::{
    Decision, Node, blocks_of_node, bucket, bucket_sums, node, node_by_uuid, nodes, replica_sum,
};
pub(crate) use objects::{bucket_info, explain_missing, has_uploads, locate_part, object, parts};
pub use open_blocks::{
    LeasedFile, OpenBlock, changed_blocks, leased_file, open_blocks_of, released_leases,
};
pub(crate) use progress::block_progress;
pub(crate) use snapshot_size::describe_snapshot;
pub use stripes::{Member, Stripe, stripe};
pub(crate) use stripes::{coded_bytes, coded_bytes_of};
pub(crate) use totals::is_in_safe_mode;
pub use totals::{Totals, cluster_id, totals, totals_are_kept};
pub use trash::{Deleted, TrashPage, trash_page};
pub(crate) use trash::{original_paths, trash_page_of};
pub(crate) use uploads::{uploads, uploads_below};
pub(crate) use version_list::versions;
pub use walk::{WalkCursor, WalkSlice, Walker, walk, walk_after};
pub use writes::{
    BlockState, Floor, Recovering, Tail, WriteView, WritingBlock, block_state, in_recovery,
    open_block, recovering, tail, unfinished_write, writer_of_path, writing_block,
};
pub(crate) use writes::{
    LeaseCursor, abandoned_blocks_on, holds_spare, is_writing_to, leased_after, leased_page,
    open_blocks_on, unheard_replica,
};

use doldam_proto::FsError;
use doldam_proto::digest::FileDigest;
use doldam_proto::file::{DirectoryPolicy, FileKind, FileStatus};
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::limits::{LIST_ENTRIES_MAX, LOCATE_BLOCKS_MAX, NAME_BYTES_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::wire::{Caller, InodeRecord, TotalsRecord};

use self::place::{Past, Place};
use super::NamespaceError;
use super::access::moment::shown;
use super::access::permissions_of;
use super::access::visibility::Viewer;
use super::attributes::census;
use super::attributes::usage::CycleGuard;
pub(crate) use super::attributes::xattr::any_has_user_xattr;
pub use super::attributes::xattr::xattrs;
pub use super::block_map::restore_guard::ReservedIdRanges;
pub(crate) use super::resolve::check_inodes;
use super::resolve::{self, AncestorPath};
pub use super::retry_cache::was_applied;
pub(crate) use super::snapshot::HAS_SNAPSHOTS;
use super::tree::link;
pub use crate::engine::records::fingerprints::ReplicaSum;
use crate::engine::records::{
    BREAK, CONTINUE, children, damaged, inodes, meta, totals as totals_records,
};
use crate::engine::tables::{StoreError, Table, Tables};

/// Parses and validates a path from a client.
///
/// # Errors
/// `InvalidPath`, which quotes a shortened form of the text.
pub fn parse_path(text: &str) -> Result<FsPath, FsError> {
    resolve::parse(text)
}

/// Returns the status of the file or directory at `path`.
///
/// # Errors
/// `NotFound`, `NotADirectory` if an ancestor is a file, or if the store fails.
pub fn stat(tables: &dyn Tables, path: &FsPath) -> Result<FileStatus, NamespaceError> {
    stat_as(tables, Viewer::default(), path)
}

/// Like [`stat`], but withholds what `caller` may not learn.
///
/// # Errors
/// As [`stat`].
pub fn stat_for(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
) -> Result<FileStatus, NamespaceError> {
    stat_as(tables, viewer(tables, caller)?, path)
}

fn viewer<'a>(tables: &dyn Tables, caller: &'a Caller) -> Result<Viewer<'a>, StoreError> {
    let viewer = Viewer::of(caller);
    Ok(Viewer {
        census_done: viewer.caller.is_some() && census::is_done(&meta::counters(tables)?),
        ..viewer
    })
}

fn stat_as(
    tables: &dyn Tables,
    viewer: Viewer<'_>,
    path: &FsPath,
) -> Result<FileStatus, NamespaceError> {
    let text = path.as_str().to_owned();
    Ok(match place::find(tables, path)? {
        Place::Now(inode) => full_status(tables, viewer, text, inode)?,
        Place::Then(past, inode) => snapshot_status(&past, viewer, text, inode)?,
        Place::Snapshots(inode) => status_of(text, inode, &inodes::require(tables, inode)?)?,
    })
}

/// Returns the status of the file or directory at `path`, or `None` if it does not exist.
///
/// # Errors
/// If the store fails.
pub fn stat_if_exists(
    tables: &dyn Tables,
    path: &FsPath,
) -> Result<Option<FileStatus>, StoreError> {
    if_exists(stat(tables, path))
}

/// Whether `path` is in the view of a past moment.
pub(crate) fn is_in_moment(tables: &dyn Tables, path: &FsPath) -> Result<bool, NamespaceError> {
    Ok(path.has_snapshot() && place::enter(tables, path)?.is_some_and(|at| at.past.is_moment()))
}

/// Converts the error for a path that does not exist to `None`.
pub(crate) fn if_exists(
    found: Result<FileStatus, NamespaceError>,
) -> Result<Option<FileStatus>, StoreError> {
    match found {
        Ok(status) => Ok(Some(status)),
        Err(NamespaceError::Refused(_)) => Ok(None),
        Err(NamespaceError::Store(error)) => Err(error),
    }
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListPage {
    /// The inode of the listed directory.
    pub inode: InodeId,
    /// The entries, sorted bytewise by name. Their `path` fields hold only the name.
    pub entries: Vec<FileStatus>,
    /// Whether more entries follow this page.
    pub more: bool,
}

/// Lists the directory at `path` after the name `start_after`, or from the start if that is empty. Returns at most
/// `max_entries`; 0 means the protocol's limit.
///
/// # Errors
/// As [`stat`]. Also `NotADirectory` if `path` is a file, and `InvalidArgument` if `start_after` is longer than a name
/// may be.
pub fn list(
    tables: &dyn Tables,
    path: &FsPath,
    start_after: &str,
    max_entries: u32,
) -> Result<ListPage, NamespaceError> {
    Ok(list_as(tables, Viewer::default(), path, start_after, max_entries)?.0)
}

/// Like [`list`], but withholds what `caller` may not learn about the entries.
///
/// # Errors
/// As [`list`].
pub fn list_for(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    start_after: &str,
    max_entries: u32,
) -> Result<ListPage, NamespaceError> {
    Ok(list_as(tables, viewer(tables, caller)?, path, start_after, max_entries)?.0)
}

/// Outside snapshots, also returns the totals of the page's directories.
fn list_as(
    tables: &dyn Tables,
    viewer: Viewer<'_>,
    path: &FsPath,
    start_after: &str,
    max_entries: u32,
) -> Result<(ListPage, Vec<TotalsRecord>), NamespaceError> {
    if start_after.len() > NAME_BYTES_MAX {
        let why = format!("{} bytes exceed the maximum name length", start_after.len());
        return Err(FsError::InvalidArgument { field: "start_after".to_owned(), why }.into());
    }
    let max = bounded(max_entries, LIST_ENTRIES_MAX);
    let place = place::find(tables, path)?;
    let (tables, inode): (&dyn Tables, InodeId) = match &place {
        Place::Now(inode) => (tables, *inode),
        Place::Then(past, inode) => (past, *inode),
        Place::Snapshots(inode) => {
            return Ok((snapshots::list(tables, viewer, *inode, start_after, max)?, Vec::new()));
        }
    };
    if inodes::require(tables, inode)?.file.is_some() {
        return Err(FsError::NotADirectory { path: path.as_str().to_owned() }.into());
    }
    let (names, more) = child_names(tables, inode, start_after, max)?;
    let (entries, totals) = match &place {
        Place::Then(past, _) => {
            let status = |(name, child)| snapshot_status(past, viewer, name, child);
            (names.into_iter().map(status).collect::<Result<Vec<_>, StoreError>>()?, Vec::new())
        }
        Place::Now(_) | Place::Snapshots(_) => full_statuses(tables, viewer, names)?,
    };
    Ok((ListPage { inode, entries, more }, totals))
}

/// A file and some of its blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    /// The file's status.
    pub status: FileStatus,
    /// The block that contains the requested offset, and the following ones. Of a block being written, only the flushed
    /// part is included. Empty if the offset is at or beyond the end of the file.
    pub blocks: Vec<Block>,
    /// How often the file has lost bytes that were visible to readers.
    pub cuts: u32,
}

/// Returns the blocks of the file at `path` from the byte `offset` on. Returns at most `max_blocks`; 0 means the
/// protocol's limit.
///
/// # Errors
/// As [`stat`]. Also `IsADirectory`, and `FileChanged` if `expected_inode` is not 0 and another inode is at `path`.
pub fn locate(
    tables: &dyn Tables,
    path: &FsPath,
    offset: u64,
    max_blocks: u32,
    expected_inode: InodeId,
) -> Result<Located, NamespaceError> {
    let place = place::find(tables, path)?;
    let (tables, inode): (&dyn Tables, InodeId) = match &place {
        Place::Now(inode) | Place::Snapshots(inode) => (tables, *inode),
        Place::Then(past, inode) => (past, *inode),
    };
    let record = inodes::require(tables, inode)?;
    let text = || path.as_str().to_owned();
    if expected_inode.0 != 0 && expected_inode != inode {
        return Err(FsError::FileChanged { path: text() }.into());
    }
    let Some(file) = &record.file else {
        return Err(FsError::IsADirectory { path: text() }.into());
    };
    link::refuse(path.as_str(), &record)?;
    let mut status = status_in(tables, text(), inode, &record)?;
    status.being_written &= matches!(place, Place::Now(_));
    if offset >= file.length {
        return Ok(Located { status, blocks: Vec::new(), cuts: file.cuts });
    }
    let first = offset.checked_div(file.block_bytes).and_then(|index| u32::try_from(index).ok());
    let first = first.ok_or_else(|| {
        damaged(Table::Inodes, format!("inode {inode} has blocks of {} bytes", file.block_bytes))
    })?;
    let max = bounded(max_blocks, LOCATE_BLOCKS_MAX);
    let blocks = blocks::seen_blocks(tables, inode, &record, file, first, max)?;
    Ok(Located { status, blocks, cuts: file.cuts })
}

/// Returns the current path of `inode`. Returns `None` if the inode is unknown, unlinked, not visible yet, or below a
/// directory that was moved so deep that its path exceeds the limits.
///
/// # Errors
/// If the store fails.
pub fn path_of(tables: &dyn Tables, inode: InodeId) -> Result<Option<String>, StoreError> {
    let Some(record) = inodes::get(tables, inode)? else { return Ok(None) };
    let write = record.file.as_ref().and_then(|file| file.pending.as_ref());
    if write.is_some_and(|write| !write.visible) {
        return Ok(None);
    }
    Ok(match resolve::ascend(tables, inode, &record)? {
        AncestorPath::Path(path) => Some(path),
        AncestorPath::Unlinked(_) | AncestorPath::BeyondLimits(_) => None,
    })
}

/// Whether `directory` is `ancestor`, or lies below it.
pub(crate) fn is_within(
    tables: &dyn Tables,
    directory: InodeId,
    ancestor: InodeId,
) -> Result<bool, StoreError> {
    let mut at = directory;
    let mut way = CycleGuard::default();
    while at != ancestor {
        way.pass(at)?;
        let Some(totals) = totals_records::get(tables, at)? else { return Ok(false) };
        at = InodeId(totals.parent_id);
    }
    Ok(true)
}

/// Returns an inode's full status, which for a directory includes its content summary and policy.
fn full_status(
    tables: &dyn Tables,
    viewer: Viewer<'_>,
    path: String,
    inode: InodeId,
) -> Result<FileStatus, StoreError> {
    let record = inodes::require(tables, inode)?;
    let mut status = status_in(tables, path, inode, &record)?;
    if !status.is_dir() {
        return Ok(viewer.of_file(tables, inode, &record)?.redact(status, &record));
    }
    let totals = totals_records::require(tables, inode)?;
    add_totals(viewer, &mut status, viewer.may_browse(&record), &totals);
    Ok(status)
}

/// Returns the full status of several inodes, and the totals of the directories among them. Reads them in batches.
fn full_statuses(
    tables: &dyn Tables,
    viewer: Viewer<'_>,
    names: Vec<(String, InodeId)>,
) -> Result<(Vec<FileStatus>, Vec<TotalsRecord>), StoreError> {
    let ids: Vec<InodeId> = names.iter().map(|(_, id)| *id).collect();
    let mut statuses = Vec::with_capacity(names.len());
    let (mut names, mut directories, mut may_browse) = (names.into_iter(), Vec::new(), Vec::new());
    inodes::visit_all(tables, &ids, |record| {
        let (name, id) = names.next().expect("each id has a name");
        let status = status_in(tables, name, id, record)?;
        if status.is_dir() {
            directories.push(id);
            may_browse.push(viewer.may_browse(record));
            statuses.push(status);
        } else {
            statuses.push(viewer.of_file(tables, id, record)?.redact(status, record));
        }
        Ok(())
    })?;
    let totals = totals_records::require_all(tables, &directories)?;
    let listed = statuses.iter_mut().filter(|status| status.is_dir());
    for ((status, may_browse), totals) in listed.zip(may_browse).zip(&totals) {
        add_totals(viewer, status, may_browse, totals);
    }
    Ok((statuses, totals))
}

fn add_totals(
    viewer: Viewer<'_>,
    status: &mut FileStatus,
    may_browse: bool,
    totals: &TotalsRecord,
) {
    let below = totals.below.unwrap_or_default();
    let is_seen = may_browse && viewer.sees_all_of(&below);
    status.below = is_seen.then(|| below.into());
    status.policy = totals.policy.unwrap_or_default().into();
    status.changed_below = is_seen.then_some(totals.changed);
}

/// Returns the status of an inode in a snapshot or at a past moment, where no file is reported as being written.
fn snapshot_status(
    past: &Past<'_>,
    viewer: Viewer<'_>,
    path: String,
    inode: InodeId,
) -> Result<FileStatus, StoreError> {
    let Past::Snapshot(past) = past else {
        let status = full_status(past, viewer, path, inode)?;
        return Ok(FileStatus { being_written: false, below: None, changed_below: None, ..status });
    };
    let status =
        full_status(past, Viewer { census_done: past.census_done, ..viewer }, path, inode)?;
    let changed_below = status.changed_below.filter(|_| past.changes_are_noted());
    Ok(FileStatus { being_written: false, changed_below, ..status })
}

/// Returns the default replication factor and block size for a new file at `path`. Each comes from the nearest existing
/// ancestor that sets it.
///
/// # Errors
/// If the store fails.
pub fn inherited_policy(tables: &dyn Tables, path: &FsPath) -> Result<DirectoryPolicy, StoreError> {
    let mut found = DirectoryPolicy::default();
    let mut inode = ROOT_INODE;
    let mut names = path.components();
    while let Some(totals) = totals_records::get(tables, inode)? {
        let here = DirectoryPolicy::from(totals.policy.unwrap_or_default());
        found.replication = here.replication.or(found.replication);
        found.block_bytes = here.block_bytes.or(found.block_bytes);
        let Some(name) = names.next() else { break };
        let Some(child) = children::get(tables, inode, name)? else { break };
        inode = child;
    }
    Ok(found)
}

/// Like [`status_of`], for `tables` that may show a past moment.
fn status_in(
    tables: &dyn Tables,
    path: String,
    inode: InodeId,
    record: &InodeRecord,
) -> Result<FileStatus, StoreError> {
    status_of(path, inode, &*shown(tables, inode, record)?)
}

/// Returns the status of a visible file, or that of a directory without its content summary and policy.
pub(super) fn status_of(
    path: String,
    inode: InodeId,
    record: &InodeRecord,
) -> Result<FileStatus, StoreError> {
    let mut status = FileStatus {
        path,
        inode,
        kind: FileKind::Directory,
        length: 0,
        replication: 0,
        block_bytes: 0,
        modified_ms: record.modified_ms,
        created_ms: record.created_ms,
        digest: None,
        durability: None,
        being_written: false,
        owner: record.owner.clone(),
        group: record.group.clone(),
        permissions: permissions_of(record),
        accessed_ms: record.accessed_ms,
        below: None,
        policy: DirectoryPolicy::default(),
        changed_below: None,
        link_target: link::is_link(record).then(|| record.link_target.clone()),
        first_inode: None,
    };
    if let Some(file) = &record.file {
        let digest = FileDigest::from_slice(&file.digest).ok_or_else(|| {
            damaged(Table::Inodes, format!("the digest of file {inode} is not 32 bytes long"))
        })?;
        status.kind = FileKind::File;
        status.length = file.length;
        status.replication = file.replication;
        status.block_bytes = file.block_bytes;
        status.digest = Some(digest);
        status.durability = Some(file.durability().into());
        status.being_written = file.pending.is_some();
        status.first_inode = (file.first_inode_id != 0).then_some(InodeId(file.first_inode_id));
    }
    Ok(status)
}

/// Whether the inode itself has not been unlinked: it is the root or has a parent.
fn is_linked(inode: InodeId, record: &InodeRecord) -> bool {
    record.parent_id != 0 || inode == ROOT_INODE
}

/// Caps the requested count at `limit`. A request for 0 gets the limit.
fn bounded(asked: u32, limit: u32) -> usize {
    (if asked == 0 { limit } else { asked.min(limit) }) as usize
}

/// Returns the first `max` entries of a directory after the name `after`, and whether more follow.
fn child_names(
    tables: &dyn Tables,
    directory: InodeId,
    after: &str,
    max: usize,
) -> Result<(Vec<(String, InodeId)>, bool), StoreError> {
    let mut names = Vec::new();
    let mut more = false;
    children::scan(tables, directory, after, &mut |name, child| {
        if names.len() == max {
            more = true;
            return BREAK;
        }
        names.push((name.to_owned(), child));
        CONTINUE
    })?;
    Ok((names, more))
}

#[cfg(test)]
mod tests;
