//! Compares two versions of a directory as HDFS does, in batches, and skips the subtrees in which nothing changed.
//!
//! A created or deleted directory is reported without its contents, and changes inside a renamed directory are reported
//! under its old path. The walk follows the old version, and finds a renamed inode in the new one by its id. So a
//! [`Cursor`] is all the state between two batches, and any namenode can continue from it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{NAME_BYTES_MAX, PATH_BYTES_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::wire::{Caller, InodeRecord};

use super::place::{self, Past, Place};
use super::{add_totals, child_names, parse_path, status_of, viewer};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::visibility::Viewer;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::attributes::usage::CycleGuard;
use crate::engine::namespace::resolve::not_found;
use crate::engine::namespace::snapshot::snapshot_view::SnapshotView;
use crate::engine::namespace::versions::is_hidden;
use crate::engine::records::{BREAK, CONTINUE, children, history, inodes, totals, xattrs};
use crate::engine::tables::{StoreError, Table, Tables};

/// The number of names that are read from a directory at a time.
const NAMES: usize = 128;

/// How an entry differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Modified {
        is_directory: bool,
    },
    /// With the new path.
    Renamed(String),
    Deleted,
    Created,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) kind: Kind,
    /// Relative to the compared directory.
    pub(crate) path: String,
    pub(crate) inode: InodeId,
    /// The inode that is reported as modified: the parent, unless this is that report itself.
    pub(crate) modified: InodeId,
}

/// A position in the walk; empty at its start and its end. For each open directory, it has `M` or `=` for whether that
/// was reported as modified, the last name compared, and a slash.
pub(crate) type Cursor = String;

/// The names and inodes on the way from the compared directory to an entry.
type Way = Vec<(InodeId, InodeRecord)>;

/// A snapshot or the current state of the compared directory.
struct Version<'a> {
    current: &'a dyn Tables,
    past: Option<SnapshotView<'a>>,
    caller: &'a Caller,
    viewer: Viewer<'a>,
    path: &'a FsPath,
    root: InodeId,
}

fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

impl<'a> Version<'a> {
    fn open(
        current: &'a dyn Tables,
        caller: &'a Caller,
        path: &'a FsPath,
    ) -> Result<Self, NamespaceError> {
        access::check(current, caller, Protocol::Native, Operation::List, path)?;
        let (past, root) = match place::find(current, path)? {
            Place::Now(root) => (None, root),
            Place::Then(Past::Snapshot(past), root) => (Some(past), root),
            Place::Then(Past::Moment(_), _) | Place::Snapshots(_) => {
                return Err(not_found(path).into());
            }
        };
        let mut viewer = viewer(current, caller)?;
        viewer.census_done &= past.as_ref().is_none_or(|past| past.census_done);
        Ok(Self { current, past, caller, viewer, path, root })
    }

    fn tables(&self) -> &dyn Tables {
        match &self.past {
            Some(past) => past,
            None => self.current,
        }
    }

    fn read(&self, id: InodeId) -> Result<(FileStatus, InodeRecord), StoreError> {
        let record = inodes::require(self.tables(), id)?;
        let mut status = self.viewer.redact(status_of(String::new(), id, &record)?, &record);
        if status.is_dir() {
            let totals = totals::require(self.tables(), id)?;
            add_totals(self.viewer, &mut status, self.viewer.may_browse(&record), &totals);
        }
        if self.past.as_ref().is_some_and(|past| !past.attributes_noted) {
            status.changed_below = None;
        }
        Ok((status, record))
    }

    fn xattrs(&self, id: InodeId) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        let mut found = Vec::new();
        xattrs::scan(self.tables(), id, &mut |name, value| {
            found.push((name.to_owned(), value.to_vec()));
            CONTINUE
        })?;
        Ok(found)
    }

    /// Returns the way to `id`, if this version contains it. A snapshot also shows unrelated records of the current
    /// state, so each step is confirmed by its directory entry.
    fn find(&self, id: InodeId) -> Result<Option<Way>, StoreError> {
        let mut way = Way::new();
        let mut at = id;
        let mut guard = CycleGuard::default();
        while at != self.root {
            let Some(record) = inodes::get(self.tables(), at)? else { return Ok(None) };
            let parent = InodeId(record.parent_id);
            if guard.pass(at).is_err()
                || is_hidden(&record.name)
                || children::get(self.tables(), parent, &record.name)? != Some(at)
            {
                return Ok(None);
            }
            way.push((at, record));
            at = parent;
        }
        way.reverse();
        Ok(Some(way))
    }

    /// Returns the path of `id` if this version contains it, and fails unless the caller may list its ancestors.
    fn path_of(&self, id: InodeId) -> Result<Option<String>, NamespaceError> {
        let Some(way) = self.find(id)? else { return Ok(None) };
        let mut path = String::new();
        for (at, record) in way {
            path = join(&path, &record.name);
            if at != id {
                self.check_list(&record, &path)?;
            }
        }
        Ok(Some(path))
    }

    /// Fails unless the caller may list the directory `record`, and its path is within the limit.
    fn check_list(&self, record: &InodeRecord, relative: &str) -> Result<(), NamespaceError> {
        if relative.len() <= PATH_BYTES_MAX && access::may_browse(record, self.caller) {
            return Ok(());
        }
        let path = parse_path(&format!("{}/{relative}", self.path))?;
        access::check(self.current, self.caller, Protocol::Native, Operation::List, &path)
    }
}

/// A directory of both versions whose entries are being compared.
#[derive(Default)]
struct Level {
    id: InodeId,
    old_path: String,
    new_path: String,
    is_reported: bool,
    /// The last name compared.
    after: String,
    /// The next names, with their inodes in the old and the new version.
    ahead: BTreeMap<String, [Option<InodeId>; 2]>,
}

struct Walk<'a> {
    old: Version<'a>,
    new: Version<'a>,
    levels: Vec<Level>,
    found: Vec<Difference>,
}

/// Compares up to `max` further entries of two versions of one directory, and advances `cursor`.
pub(crate) fn compare(
    tables: &dyn Tables,
    caller: &Caller,
    from: &FsPath,
    to: &FsPath,
    cursor: &mut Cursor,
    max: usize,
) -> Result<Vec<Difference>, NamespaceError> {
    let old = Version::open(tables, caller, from)?;
    let new = Version::open(tables, caller, to)?;
    if old.root != new.root {
        return Err(not_found(if old.past.is_some() { from } else { to }).into());
    }
    let mut walk = Walk { old, new, levels: Vec::new(), found: Vec::new() };
    if cursor.is_empty() {
        let root = walk.compare(walk.old.root, String::new(), String::new())?;
        walk.levels.extend(root);
    } else {
        walk.resume(cursor)?;
    }
    let mut work = 0;
    while work < max
        && let Some(mut level) = walk.levels.pop()
    {
        if level.ahead.is_empty() {
            // A name is far cheaper than a comparison.
            work += walk.read_ahead(&mut level)? / 8;
        }
        walk.step(level)?;
        work += 1;
    }
    let text = |it: &Level| format!("{}{}/", if it.is_reported { 'M' } else { '=' }, it.after);
    *cursor = walk.levels.iter().map(text).collect();
    Ok(walk.found)
}

/// Returns a set with those of `ids` that have an old value in any snapshot. The others are equal in all versions.
fn with_history(
    tables: &dyn Tables,
    ids: &BTreeSet<InodeId>,
) -> Result<BTreeSet<InodeId>, StoreError> {
    let mut found = BTreeSet::new();
    for table in [Table::Inodes, Table::Totals, Table::Xattrs] {
        let mut next = ids.first();
        while let Some(from) = next.take() {
            let from = from.0.to_be_bytes();
            history::scan_table(tables, table, Bound::Included(&from), &mut |(_, key, ..), _| {
                let id = children::parent_of(key)?; // All these keys start with an inode id.
                found.insert(id);
                next = ids.range((Bound::Excluded(id), Bound::Unbounded)).next();
                BREAK
            })?;
        }
    }
    Ok(found)
}

impl Walk<'_> {
    /// Opens the directories of `cursor`, as far as both versions still have them. A client may have made it up.
    fn resume(&mut self, cursor: &str) -> Result<(), NamespaceError> {
        let mut id = self.old.root;
        let mut old_path = String::new();
        for part in cursor.split_terminator('/') {
            let Some(after) = part.strip_prefix(['M', '=']).filter(|it| it.len() <= NAME_BYTES_MAX)
            else {
                let why = "is not from an earlier page of this diff".to_owned();
                return Err(FsError::InvalidArgument { field: "cursor".to_owned(), why }.into());
            };
            let record = inodes::require(self.old.tables(), id)?;
            let Some(new_path) = self.new.path_of(id)?.filter(|_| record.file.is_none()) else {
                break;
            };
            self.old.check_list(&record, &old_path)?;
            self.new.check_list(&inodes::require(self.new.tables(), id)?, &new_path)?;
            self.levels.push(Level {
                id,
                old_path: old_path.clone(),
                new_path,
                is_reported: part.starts_with('M'),
                after: after.to_owned(),
                ahead: BTreeMap::new(),
            });
            let Some(child) = children::get(self.old.tables(), id, after)? else { break };
            id = child;
            old_path = join(&old_path, after);
        }
        Ok(())
    }

    /// Reads the next names of `level`, and returns their number. Keeps those that may differ, and the last.
    fn read_ahead(&self, level: &mut Level) -> Result<usize, StoreError> {
        let mut may_skip = true;
        for (side, version) in [&self.old, &self.new].into_iter().enumerate() {
            may_skip &= version.read(level.id)?.0.changed_below.is_some();
            for (name, id) in child_names(version.tables(), level.id, &level.after, NAMES)?.0 {
                level.ahead.entry(name).or_default()[side] = Some(id);
            }
        }
        // Only so many names are known from both versions.
        while level.ahead.len() > NAMES {
            level.ahead.pop_last();
        }
        let count = level.ahead.len();
        if may_skip && let Some((name, last)) = level.ahead.pop_last() {
            let ids = level.ahead.values().filter_map(|[was, _]| *was).collect();
            let changed = with_history(self.old.current, &ids)?;
            level
                .ahead
                .retain(|_, [was, is]| was != is || was.is_some_and(|id| changed.contains(&id)));
            level.ahead.insert(name, last);
        }
        Ok(count)
    }

    /// Compares the next entry of `level`, which stays open if there was one.
    fn step(&mut self, mut level: Level) -> Result<(), NamespaceError> {
        let Some((name, [was, is])) = level.ahead.pop_first() else { return Ok(()) };
        let path = join(&level.old_path, &name);
        let new_path = if was == is {
            Some(join(&level.new_path, &name))
        } else {
            if !std::mem::replace(&mut level.is_reported, true) {
                self.report(
                    Kind::Modified { is_directory: true },
                    &level.old_path,
                    level.id,
                    level.id,
                );
            }
            self.replaced(level.id, &path, was, is)?
        };
        self.levels.push(Level { after: name, ..level });
        if let Some((id, new_path)) = was.zip(new_path) {
            let below = self.compare(id, path, new_path)?;
            self.levels.extend(below);
        }
        Ok(())
    }

    /// Reports an entry whose inode differs. Returns the new path of the old inode, if it has one.
    fn replaced(
        &mut self,
        parent: InodeId,
        path: &str,
        was: Option<InodeId>,
        is: Option<InodeId>,
    ) -> Result<Option<String>, NamespaceError> {
        if let Some(id) = is
            && !self.is_renamed(id)?
        {
            self.report(Kind::Created, path, id, parent);
        }
        let Some(id) = was else { return Ok(None) };
        let target = self.new.path_of(id)?;
        self.report(target.clone().map_or(Kind::Deleted, Kind::Renamed), path, id, parent);
        Ok(target)
    }

    /// Whether the walk reaches `id` in the old version. It does not enter deleted directories.
    fn is_renamed(&self, id: InodeId) -> Result<bool, StoreError> {
        let Some(way) = self.old.find(id)? else { return Ok(false) };
        for (ancestor, _) in way {
            if self.new.find(ancestor)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares both versions of an inode. Returns it as a level if something below it may differ.
    fn compare(
        &mut self,
        id: InodeId,
        old_path: String,
        new_path: String,
    ) -> Result<Option<Level>, NamespaceError> {
        let (old, was) = self.old.read(id)?;
        let (new, is) = self.new.read(id)?;
        let key = |it: &FileStatus| {
            (it.length, it.digest, it.replication, it.permissions, it.modified_ms, it.policy)
        };
        let is_reported = key(&old) != key(&new)
            || (&was.owner, &was.group, &was.acl) != (&is.owner, &is.group, &is.acl)
            || (was.xattr_count.max(is.xattr_count) > 0
                && self.old.xattrs(id)? != self.new.xattrs(id)?);
        if is_reported {
            self.report(Kind::Modified { is_directory: old.is_dir() }, &old_path, id, id);
        }
        if !old.is_dir() {
            return Ok(None);
        }
        self.old.check_list(&was, &old_path)?;
        self.new.check_list(&is, &new_path)?;
        let level = Level { id, old_path, new_path, is_reported, ..Level::default() };
        Ok((!old.is_same_below(&new)).then_some(level))
    }

    fn report(&mut self, kind: Kind, path: &str, inode: InodeId, modified: InodeId) {
        self.found.push(Difference { kind, path: path.to_owned(), inode, modified });
    }
}

#[cfg(test)]
mod tests;
