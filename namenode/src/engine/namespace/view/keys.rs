//! Lists a bucket in S3's order, which is the byte order of whole keys.
//!
//! That differs from the order of names: the keys in a directory `a` start with `a/`, so they follow `a-1` and `a.b`.
//! Each [`Level`] therefore scans its names in order, and defers a directory until the next name sorts after its keys.
//! The deferred directories are prefixes of each other, so they form a stack. A page starts with one seek per level,
//! and costs the same in a bucket of any size.

use std::collections::VecDeque;

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{LIST_ENTRIES_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX};
use doldam_proto::object::ObjectPath;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::{Caller, InodeRecord, ListKeysRequest, ListKeysResponse, ObjectStatus};

use super::objects::object_status;
use super::place::{self, Place};
use super::{bounded, child_names};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::visibility::Viewer;
use crate::engine::namespace::access::{self, may_browse};
use crate::engine::namespace::object::{bucket, directory};
use crate::engine::records::{children, inodes};
use crate::engine::tables::{StoreError, Tables};

/// A page ends early after this many records were read, which takes very deep trees.
const READS_MAX: usize = 20_000;
/// The number of names in a level's first scan. It doubles with each scan, up to the second number.
const SCAN_ENTRIES: (usize, usize) = (2, 256);

/// One page of keys, and the files in it that are being written.
pub(crate) type KeyPage = (ListKeysResponse, Vec<InodeId>);

/// Returns one page of the keys of the bucket `bucket_path` that start with `prefix`.
///
/// Fails at a subdirectory that `caller` may not list, unless one common prefix stands for all its keys. A client that
/// synchronizes would take omitted keys for deleted ones.
pub(crate) fn keys(
    tables: &dyn Tables,
    caller: &Caller,
    bucket_path: &FsPath,
    prefix: &str,
    request: &ListKeysRequest,
) -> Result<KeyPage, NamespaceError> {
    if [prefix, &request.delimiter, &request.start_after]
        .iter()
        .any(|it| it.len() > 2 * PATH_BYTES_MAX)
    {
        let field = "prefix, delimiter or start_after".to_owned();
        let why = "is too long".to_owned();
        return Err(FsError::InvalidArgument { field, why }.into());
    }
    let base = &prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)];
    let top = ObjectPath::new(bucket_path.as_str(), base).ok().map(|it| it.path);
    access::check_access(tables, caller, top.as_ref().unwrap_or(bucket_path), &[])?;
    bucket(tables, bucket_path)?;
    // No key starts with a prefix that is not a directory's path.
    let Some(top) = top else { return Ok(KeyPage::default()) };
    let place = match place::find(tables, &top) {
        Err(NamespaceError::Refused(FsError::NotFound { .. } | FsError::NotADirectory { .. })) => {
            return Ok(KeyPage::default());
        }
        found => found?,
    };
    let (view, id): (&dyn Tables, InodeId) = match &place {
        Place::Now(id) => (tables, *id),
        Place::Then(past, id) => (past, *id),
        Place::Snapshots(id) => {
            access::check_access(tables, caller, &top, &[Access::Read, Access::Enter])?;
            return Ok((super::snapshots::keys(tables, *id, base, prefix, request)?, Vec::new()));
        }
    };
    let record = inodes::require(view, id)?;
    if record.file.is_some() {
        return Ok(KeyPage::default());
    }
    access::check_access(tables, caller, &top, &[Access::Read, Access::Enter])?;
    let top = Entry { name: String::new(), id, record };
    let levels = Vec::new();
    let mut walk = Walk { tables: view, caller, bucket_path, prefix, base, top, levels, reads: 0 };
    let (page, open) = walk.page(tables, request)?;
    Ok((page, if matches!(place, Place::Now(_)) { open } else { Vec::new() }))
}

#[derive(Clone)]
struct Entry {
    name: String,
    id: InodeId,
    record: InodeRecord,
}

/// A directory that the walk has entered.
struct Level {
    id: InodeId,
    /// The start of all keys in this directory. It is empty or ends with a slash.
    base: String,
    /// The lowest wanted key, relative to `base`.
    from: String,
    /// The directory itself, until it is returned: as a key, or in place of the keys that cannot be listed.
    own: Option<Entry>,
    /// Entries that were read but not visited yet.
    ahead: VecDeque<Entry>,
    /// The last name read, and the size of the next scan; `None` after the last name.
    scan: Option<(String, usize)>,
    deferred: Vec<Entry>,
}

struct Walk<'a> {
    tables: &'a dyn Tables,
    caller: &'a Caller,
    bucket_path: &'a FsPath,
    prefix: &'a str,
    /// The part of `prefix` that names the directory `top`.
    base: &'a str,
    top: Entry,
    levels: Vec<Level>,
    reads: usize,
}

impl Walk<'_> {
    /// Returns the requested page. `current` is the present state, also if the walk is in a snapshot.
    fn page(
        &mut self,
        current: &dyn Tables,
        request: &ListKeysRequest,
    ) -> Result<KeyPage, NamespaceError> {
        let prefix = self.prefix;
        let delimiter = &request.delimiter;
        let after = &request.start_after;
        let group_of = |key: &str| group_of(prefix, delimiter, key);
        match group_of(after) {
            Some(group) => self.seek(successor(&group).as_deref())?,
            None => self.seek(Some(&format!("{after}\0")))?,
        }
        let max = bounded(request.max_entries, LIST_ENTRIES_MAX);
        let viewer = Viewer::of(self.caller);
        let (mut entries, mut open) = (Vec::new(), Vec::new());
        while let Some((key, entry)) = self.next()? {
            if entries.len() == max || (self.reads > READS_MAX && !entries.is_empty()) {
                return Ok((ListKeysResponse { entries, more: true }, open));
            }
            let Some(group) = group_of(&key) else {
                if entry.record.file.is_none() && !self.is_open(&key, &entry)? {
                    return Err(self.refusal(current, &key));
                }
                open.extend(
                    entry.record.file.as_ref().and_then(|it| it.pending.as_ref()).map(|_| entry.id),
                );
                let viewer = viewer.of_file(self.tables, entry.id, &entry.record)?;
                entries.push(object_status(viewer, key, entry.id, entry.record));
                continue;
            };
            if group.ends_with('/') {
                self.levels.retain(|level| !level.base.starts_with(&group));
            } else {
                self.seek(successor(&group).as_deref())?;
            }
            entries.push(ObjectStatus { key: group, is_prefix: true, ..ObjectStatus::default() });
        }
        Ok((ListKeysResponse { entries, more: false }, open))
    }

    /// Whether the walk may enter `directory`, whose keys start with `base`.
    fn is_open(&self, base: &str, directory: &Entry) -> Result<bool, StoreError> {
        let check = || access::check_walk(self.tables, self.caller, directory.id, base);
        Ok(may_browse(&directory.record, self.caller)
            && base.len() <= PATH_BYTES_MAX
            && (!self.tables.is_moment() || access::is_granted(check())?))
    }

    /// Explains why the walk may not enter the directory whose keys start with `base`.
    fn refusal(&self, current: &dyn Tables, base: &str) -> NamespaceError {
        let denial = ObjectPath::new(self.bucket_path.as_str(), base).ok().and_then(|it| {
            access::check_access(current, self.caller, &it.path, &[Access::Read, Access::Enter])
                .err()
        });
        denial.unwrap_or_else(|| {
            let top = base.split('/').next().unwrap_or_default();
            let why = "a path below it is too long to be listed; shorten that path".to_owned();
            FsError::NotAllowed { path: format!("{}/{top}", self.bucket_path), why, cause: None }
                .into()
        })
    }

    /// Continues with the first key that is at least `from`, or ends the walk.
    fn seek(&mut self, from: Option<&str>) -> Result<(), StoreError> {
        self.levels.clear();
        match from.and_then(|from| from.max(self.prefix).strip_prefix(self.base)) {
            Some(from) => self.enter(self.base.to_owned(), self.top.clone(), from),
            None => Ok(()),
        }
    }

    /// Adds the level for `directory`, whose keys start with `base`. `from` is relative to that.
    fn enter(&mut self, base: String, directory: Entry, from: &str) -> Result<(), StoreError> {
        let is_open = self.is_open(&base, &directory)?;
        let is_key = is_open
            && from.is_empty()
            && !base.is_empty()
            && directory::is_key(self.tables, directory.id, &directory.record)?;
        let start = from[..from.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
        let mut level = Level {
            id: directory.id,
            base,
            from: from.to_owned(),
            own: (is_key || !is_open).then_some(directory),
            ahead: VecDeque::new(),
            scan: is_open.then_some((start, SCAN_ENTRIES.0)),
            deferred: Vec::new(),
        };
        // The scan omits the names up to `from`. Those that still have wanted keys are prefixes of it.
        let first = from.split('/').next().unwrap_or_default();
        let ends = (1..=first.len().min(NAME_BYTES_MAX))
            .filter(|end| first.as_bytes().get(*end).is_none_or(|next| *next < b'/'));
        for name in ends.filter(|_| is_open).map(|end| &first[..end]) {
            self.reads += 1;
            let Some(id) = children::get(self.tables, level.id, name)? else { continue };
            let entry =
                Entry { name: name.to_owned(), id, record: inodes::require(self.tables, id)? };
            if entry.record.file.is_none() {
                level.deferred.push(entry);
            } else if name == from {
                level.ahead.push_back(entry);
            }
        }
        self.reads += 1;
        self.levels.push(level);
        Ok(())
    }

    /// Returns the next key that starts with the prefix.
    fn next(&mut self) -> Result<Option<(String, Entry)>, StoreError> {
        while let Some(level) = self.levels.last_mut() {
            if let Some(own) = level.own.take() {
                return Ok(Some((level.base.clone(), own)));
            }
            let Some(entry) = level.next(self.tables, &mut self.reads)? else {
                self.levels.pop();
                continue;
            };
            let is_file = entry.record.file.is_some();
            let key = [level.base.as_str(), &entry.name, if is_file { "" } else { "/" }].concat();
            if !key.starts_with(self.prefix) {
                break;
            }
            if is_file {
                return Ok(Some((key, entry)));
            }
            let from =
                level.from.strip_prefix(&key[level.base.len()..]).unwrap_or_default().to_owned();
            self.enter(key, entry, &from)?;
        }
        Ok(None)
    }
}

impl Level {
    /// Returns the file or directory whose keys come next.
    fn next(
        &mut self,
        tables: &dyn Tables,
        reads: &mut usize,
    ) -> Result<Option<Entry>, StoreError> {
        loop {
            while self.ahead.is_empty()
                && let Some((after, count)) = self.scan.take()
            {
                let (names, more) = child_names(tables, self.id, &after, count)?;
                self.scan = names
                    .last()
                    .filter(|_| more)
                    .map(|(last, _)| (last.clone(), SCAN_ENTRIES.1.min(2 * count)));
                *reads += names.len();
                let ids: Vec<InodeId> = names.iter().map(|(_, id)| *id).collect();
                let entries = names.into_iter().zip(inodes::require_all(tables, &ids)?);
                let entries = entries.map(|((name, id), record)| Entry { name, id, record });
                self.ahead.extend(entries.filter(|entry| entry.name > self.from));
            }
            let Some(next) = self.ahead.front() else { return Ok(self.deferred.pop()) };
            let is_due =
                |directory: &mut Entry| directory.name.bytes().chain(*b"/").lt(next.name.bytes());
            if let Some(directory) = self.deferred.pop_if(is_due) {
                return Ok(Some(directory));
            }
            match self.ahead.pop_front() {
                Some(directory) if directory.record.file.is_none() => self.deferred.push(directory),
                file => return Ok(file),
            }
        }
    }
}

/// Returns the common prefix that stands for `key` in a listing, if one does.
pub(super) fn group_of(prefix: &str, delimiter: &str, key: &str) -> Option<String> {
    let at = key.strip_prefix(prefix).filter(|_| !delimiter.is_empty())?.find(delimiter)?;
    Some(key[..prefix.len() + at + delimiter.len()].to_owned())
}

/// Returns the lowest string above all strings that start with `prefix`, if there is one.
pub(super) fn successor(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    loop {
        if let Some(next) = (text.pop()?..=char::MAX).nth(1) {
            text.push(next);
            return Some(text);
        }
    }
}

#[cfg(test)]
mod tests;
