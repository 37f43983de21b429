//! Reports the state of history, and lists its rows in the order of the changes.

use std::collections::BTreeMap;

use doldam_proto::FsError;
use doldam_proto::error::PARTIAL_PATH;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::limits::PATH_DEPTH_MAX;
use doldam_proto::object::VersionPath;
use doldam_proto::path::{FsPath, SNAPSHOT_DIR, moment_name};
use doldam_proto::trash::original_path;
use doldam_proto::wire::{
    Caller, CountersRecord, HistoryEntry, HistoryStatusResponse, ListHistoryRequest,
    ListHistoryResponse, PastCause, PastRecord, RowId,
};

use super::{parse_path, path_of};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::past::clock::{Timeline, micros, shown};
use crate::engine::namespace::past::ending;
use crate::engine::namespace::versions::{id_of, is_hidden, place_of};
use crate::engine::records::past::{self, Position, Queue};
use crate::engine::records::{inodes, meta};
use crate::engine::tables::{StoreError, Tables};

/// The number of rows that one page examines.
const ROWS_PER_PAGE: usize = 256;

/// Returns the state of history, with the stamp of the time `at_ms`.
pub(crate) fn status(
    tables: &dyn Tables,
    at_ms: Option<u64>,
) -> Result<HistoryStatusResponse, NamespaceError> {
    let Some(timeline) = Timeline::of(tables)? else { return Ok(HistoryStatusResponse::default()) };
    let stamp = at_ms.map(|time| timeline.stamp_at(micros(time))).transpose()?.flatten();
    let CountersRecord { garbage_head, garbage_tail, .. } = meta::counters(tables)?;
    Ok(HistoryStatusResponse {
        garbage_head,
        garbage_tail,
        counters: Some(timeline.counters),
        keep_ms: 0,
        earliest: shown(timeline.wall_us(timeline.counters.earliest)),
        complete_from_ms: timeline.wall_us(timeline.complete_from()).div_ceil(1000),
        walking_since: past::oldest(tables, Queue::Walks)?.map_or(0, |walk| walk.stamp),
        stamp: stamp.unwrap_or(0),
    })
}

/// Returns a page of the rows at and below a path. It omits the names that `caller` may not see, then or now.
pub(crate) fn list(
    tables: &dyn Tables,
    caller: &Caller,
    request: &ListHistoryRequest,
) -> Result<ListHistoryResponse, NamespaceError> {
    let top = parse_path(&request.path)?;
    access::check(tables, caller, Protocol::Native, Operation::Stat, &top)?;
    let timeline = Timeline::of(tables)?.ok_or_else(FsError::history_is_off)?;
    let after = if request.from.is_empty() {
        Position { stamp: request.since.saturating_add(1), ..Position::default() }
    } else {
        Position::parse(&request.from).map_err(|_| FsError::InvalidArgument {
            field: "from".to_owned(),
            why: "is not from an earlier page".to_owned(),
        })?
    };
    let mut positions = past::queued(tables, Queue::ShortLived, after, ROWS_PER_PAGE)?;
    positions.extend(past::queued(tables, Queue::Lasting, after, ROWS_PER_PAGE)?);
    positions.sort_unstable();
    positions.truncate(ROWS_PER_PAGE);
    let next = positions.get(ROWS_PER_PAGE - 1).map_or_default(|last| last.to_bytes());
    let (mut paths, mut entries) = (PastPaths::new(tables), Vec::new());
    let follows_moves = request.follows_moves && caller.superuser;
    if follows_moves && request.from.is_empty() {
        // S3 versions outlast their rows, and a purge must report them.
        let versions = super::version_list::any_below(tables, &top, ROWS_PER_PAGE)?.into_iter();
        entries.extend(versions.map(|now_at| HistoryEntry { now_at, ..HistoryEntry::default() }));
    }
    for at in positions {
        let row = past::require(tables, at)?;
        if request.user.as_ref().is_some_and(|user| *user != row.user) {
            continue;
        }
        let directory = paths.of(InodeId(row.directory_id), row.stamp - 1)?;
        if is_hidden(&row.name) {
            entries.extend(of_version(tables, caller, request, &timeline, &directory, &top, row)?);
            continue;
        }
        let is_match = is_wanted(request, &top, &directory, &row.name)
            || (follows_moves && paths.is_related(&top, &directory, &row)?);
        if is_match && may_list(tables, caller, &directory, row.stamp - 1)? {
            let now_at = if follows_moves { paths.remainder(&top, &row)? } else { None };
            entries.push(entry(&timeline, &directory, row, now_at.unwrap_or_default()));
        }
    }
    Ok(ListHistoryResponse { entries, next: next.into() })
}

/// Describes the row of a noncurrent S3 version in `bucket` under its key. Only a purge needs those of delete markers,
/// and of versions that became current again.
fn of_version(
    tables: &dyn Tables,
    caller: &Caller,
    request: &ListHistoryRequest,
    timeline: &Timeline,
    bucket: &str,
    top: &FsPath,
    row: PastRecord,
) -> Result<Option<HistoryEntry>, StoreError> {
    let record = inodes::get(tables, InodeId(row.inode_id))?.unwrap_or_default();
    let at = place_of(&record);
    let key = at.map_or("", |at| &at.key);
    let path = format!("{bucket}/{key}");
    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    let check_directory = || {
        access::check(tables, caller, Protocol::Hadoop, Operation::List, &parse_path(directory)?)
    };
    let is_listed = if request.follows_moves && caller.superuser {
        true
    } else {
        at.is_some_and(|at| !at.is_marker)
            && row.cause() == PastCause::Deleted
            && access::version::may_list(tables, caller, &record, key)?
            && may_list(tables, caller, bucket, row.stamp - 1)?
            && access::is_granted(check_directory())?
    };
    if !is_listed || !is_wanted(request, top, directory, name) {
        return Ok(None);
    }
    let moment = timeline.name_of(row.stamp - 1);
    let version = VersionPath { bucket, id: id_of(&record), moment: &moment, key }.to_string();
    Ok(Some(HistoryEntry { version, path, ..entry(timeline, bucket, row, String::new()) }))
}

fn is_wanted(request: &ListHistoryRequest, top: &FsPath, directory: &str, name: &str) -> bool {
    let top = top.as_str().trim_end_matches('/');
    let is_below = directory.strip_prefix(top).is_some_and(|rest| rest.starts_with('/'));
    directory == top
        || top.rsplit_once('/') == Some((directory, name))
        || (request.recursive && (is_below || top.is_empty()))
}

/// Whether `path`, or the path from which it was moved to a trash, is at or below `top`.
fn is_from(top: &FsPath, path: &str) -> bool {
    FsPath::parse(path).is_ok_and(|path| {
        path.starts_with(top) || original_path(&path).is_some_and(|from| from.starts_with(top))
    })
}

fn entry(timeline: &Timeline, directory: &str, row: PastRecord, now_at: String) -> HistoryEntry {
    let moment = timeline.name_of(row.stamp - 1);
    HistoryEntry {
        id: Some(RowId { inode_id: row.inode_id, stamp: row.stamp }),
        path: format!("{directory}/{}", row.name),
        version: format!("{directory}/{SNAPSHOT_DIR}/{moment}/{}", row.name),
        time_ms: timeline.wall_us(row.stamp) / 1000,
        user: row.user,
        cause: row.cause,
        is_directory: row.access.is_some(),
        length: row.length,
        now_at,
    }
}

/// Whether `caller` may list the directory that had the path `directory` at `stamp`.
pub(super) fn may_list(
    tables: &dyn Tables,
    caller: &Caller,
    directory: &str,
    stamp: u64,
) -> Result<bool, StoreError> {
    if caller.superuser {
        return Ok(true);
    }
    let check = || {
        let path = parse_path(&format!("{directory}/{SNAPSHOT_DIR}/{}", moment_name(stamp)))?;
        // A path that history no longer has passes the check.
        super::place::find(tables, &path)?;
        access::check(tables, caller, Protocol::Hadoop, Operation::List, &path)
    };
    access::is_granted(check())
}

/// Finds the paths that directories had.
pub(super) struct PastPaths<'t> {
    tables: &'t dyn Tables,
    /// The parent and the name of a directory, with the stamps for which they hold.
    known: BTreeMap<InodeId, (std::ops::Range<u64>, InodeId, String)>,
}

impl<'t> PastPaths<'t> {
    pub(super) fn new(tables: &'t dyn Tables) -> Self {
        Self { tables, known: BTreeMap::new() }
    }

    /// Returns the stamp of the last moment at which an inode had a name.
    fn last_moment(&self, id: InodeId) -> Result<u64, StoreError> {
        let record = inodes::get(self.tables, id)?;
        Ok(record.as_ref().and_then(ending).map_or(u64::MAX, |ending| ending.stamp) - 1)
    }

    /// Whether `row`, whose directory had the path `then`, came from `top` to a trash, or its directory ended up there.
    fn is_related(
        &mut self,
        top: &FsPath,
        then: &str,
        row: &PastRecord,
    ) -> Result<bool, StoreError> {
        let directory = InodeId(row.directory_id);
        let last = self.of(directory, self.last_moment(directory)?)?;
        Ok([then, &last].iter().any(|above| is_from(top, &format!("{above}/{}", row.name))))
    }

    /// Returns where the entry of `row` can still be read after `top` has been purged.
    fn remainder(&mut self, top: &FsPath, row: &PastRecord) -> Result<Option<String>, StoreError> {
        let id = InodeId(row.inode_id);
        let now = path_of(self.tables, id)?;
        // A file loses all its rows. A directory that was moved away and deleted there keeps its entries.
        if now.is_some() || row.access.is_none() || inodes::get(self.tables, id)?.is_none() {
            return Ok(now);
        }
        let moment = self.last_moment(id)?;
        let last = self.of(id, moment)?;
        let is_left = last.starts_with('/') && !is_from(top, &last);
        Ok(is_left.then(|| format!("{last}/{SNAPSHOT_DIR}/{}", moment_name(moment))))
    }

    /// Returns the path of a directory at `stamp`, which is empty for the root. It starts with an ellipsis if history
    /// no longer has an ancestor.
    pub(super) fn of(&mut self, mut at: InodeId, stamp: u64) -> Result<String, StoreError> {
        let mut path = String::new();
        for _ in 0..=PATH_DEPTH_MAX {
            if at == ROOT_INODE || at.0 == 0 && path.is_empty() {
                return Ok(path);
            }
            if self.known.get(&at).is_none_or(|(stamps, ..)| !stamps.contains(&stamp)) {
                let place = match past::first_of_inode(self.tables, at, stamp, |_| true)? {
                    Some(row) => (stamp..row.stamp, InodeId(row.directory_id), row.name),
                    None => match inodes::get(self.tables, at)? {
                        Some(now) => (stamp..u64::MAX, InodeId(now.parent_id), now.name),
                        None => break,
                    },
                };
                self.known.insert(at, place);
            }
            let (_, parent, name) = &self.known[&at];
            (path, at) = (format!("/{name}{path}"), *parent);
        }
        Ok(format!("{PARTIAL_PATH}{path}"))
    }
}
