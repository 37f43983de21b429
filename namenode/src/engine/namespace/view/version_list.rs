//! Lists all versions of a bucket's keys, by merging a page of its [keys](super::keys) with its noncurrent versions.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::limits::LIST_ENTRIES_MAX;
use doldam_proto::object::ObjectPath;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{Caller, ListKeysRequest, ListKeysResponse, ObjectStatus};

use super::keys::{KeyPage, group_of, keys, successor};
use super::objects::object_status;
use super::{bounded, path_of};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::version::may_list;
use crate::engine::namespace::access::visibility::Viewer;
use crate::engine::namespace::access::{self, ANONYMOUS, Operation, Protocol};
use crate::engine::namespace::object::bucket;
use crate::engine::namespace::versions::{self, Stack, derived_marker, place_of};
use crate::engine::records::{self, inodes};
use crate::engine::tables::{StoreError, Tables};

/// The most versions that one page examines.
const READS_MAX: usize = 20_000;

/// Returns one page of versions. It omits the noncurrent ones whose directories `caller` could not list.
pub(crate) fn versions(
    tables: &dyn Tables,
    caller: &Caller,
    bucket_path: &FsPath,
    prefix: &str,
    request: &ListKeysRequest,
) -> Result<KeyPage, NamespaceError> {
    let (current, open) = keys(tables, caller, bucket_path, prefix, request)?;
    let bucket = bucket(tables, bucket_path)?;
    let record = inodes::require(tables, bucket)?;
    if record.versioning.is_none() || caller.user == ANONYMOUS {
        return Ok((current, open));
    }
    versions::bucket::check_settled(&record)?;
    let max = bounded(request.max_entries, LIST_ENTRIES_MAX);
    let mut page = Page { tables, caller, bucket, prefix, max, entries: Vec::new(), reads: 0 };
    let (after, delimiter) = (&request.start_after, &request.delimiter);
    let group = group_of(prefix, delimiter, after);
    if let Some(id) = request.after_version.filter(|_| after.starts_with(prefix) && group.is_none())
    {
        page.resume(bucket_path, after, id)?;
    }
    let from = group.map_or_else(|| Some(format!("{after}\u{1}")), |group| successor(&group));
    let is_cut = page.merge(current, from, delimiter)?;
    let Page { mut entries, .. } = page;
    if is_cut && entries.is_empty() {
        let why = "has too many versions that you may not list; use a longer prefix".to_owned();
        return Err(FsError::NotAllowed { path: bucket_path.to_string(), why, cause: None }.into());
    }
    entries.truncate(max);
    Ok((ListKeysResponse { entries, more: is_cut }, open))
}

struct Page<'a> {
    tables: &'a dyn Tables,
    caller: &'a Caller,
    bucket: InodeId,
    prefix: &'a str,
    max: usize,
    /// It may exceed `max`, which shows that more follow.
    entries: Vec<ObjectStatus>,
    reads: usize,
}

impl Page<'_> {
    fn is_full(&self) -> bool {
        self.entries.len() > self.max || self.reads > READS_MAX
    }

    /// Adds the versions of `key` after `id`. If that is gone, an older one may have become current, so it adds all.
    fn resume(&mut self, bucket_path: &FsPath, key: &str, id: u64) -> Result<(), NamespaceError> {
        let name = ObjectPath::new(bucket_path.as_str(), key).ok().filter(|it| !it.is_directory);
        let Some(ObjectPath { path, .. }) = name else { return Ok(()) };
        let above = path.parent().unwrap_or_else(FsPath::root);
        access::check(self.tables, self.caller, Protocol::Hadoop, Operation::List, &above)?;
        let stack = Stack { tables: self.tables, bucket: self.bucket, key, path: &path };
        if let Some((_, record)) = stack.find(id)? {
            return self.add_older(key, place_of(&record).map_or(u64::MAX, |at| at.order), false);
        }
        let Some((inode, record)) = stack.current()? else {
            let is_listed = stack.top_marker()?.is_some_and(|(top, _)| top == id);
            return self.add_older(key, u64::MAX, !is_listed);
        };
        self.entries.push(object_status(Viewer::of(self.caller), key.to_owned(), inode, record));
        self.add_older(key, u64::MAX, false)
    }

    /// Adds the stored versions of `key` whose order is below `below`. The first may be the key's latest.
    fn add_older(
        &mut self,
        key: &str,
        mut below: u64,
        mut is_latest: bool,
    ) -> Result<(), NamespaceError> {
        while !self.is_full() {
            let wanted = self.max + 1 - self.entries.len();
            let ids = records::versions::of_key(self.tables, self.bucket, key, below, wanted)?;
            self.reads += ids.len();
            for (id, record) in ids.iter().zip(inodes::require_all(self.tables, &ids)?) {
                let Some(at) = place_of(&record).cloned() else { continue };
                let is_top = std::mem::take(&mut is_latest);
                below = at.order;
                if !may_list(self.tables, self.caller, &record, self.prefix)? {
                    continue;
                }
                let derived = derived_marker(&record).filter(|_| is_top);
                let version_id = versions::unique_id(self.tables, &record)?;
                let status = object_status(Viewer::of(self.caller), key.to_owned(), *id, record);
                self.entries.extend(derived.map(|version_id| ObjectStatus {
                    key: key.to_owned(),
                    owner: status.owner.clone(),
                    modified_ms: at.since_ms,
                    version_id,
                    is_delete_marker: true,
                    ..ObjectStatus::default()
                }));
                let (is_delete_marker, is_noncurrent) = (at.is_marker, !(is_top && at.is_marker));
                self.entries.push(ObjectStatus {
                    version_id,
                    is_delete_marker,
                    is_noncurrent,
                    ..status
                });
            }
            if ids.len() < wanted {
                break;
            }
        }
        Ok(())
    }

    /// Adds the `current` entries, and the versions of all keys that are at least `from`. Returns whether more follow.
    fn merge(
        &mut self,
        current: ListKeysResponse,
        mut from: Option<String>,
        delimiter: &str,
    ) -> Result<bool, NamespaceError> {
        let prefix = self.prefix;
        let mut files = current.entries.into_iter().peekable();
        while !self.is_full() && (files.peek().is_some() || !current.more) {
            let first = |from: &str| {
                records::versions::first_from(self.tables, self.bucket, from.max(prefix))
            };
            let next = from.as_deref().map(first).transpose()?.flatten();
            let next = next.map(|id| inodes::require(self.tables, id)).transpose()?;
            let key = next.as_ref().and_then(place_of).map(|at| at.key.as_str());
            let key = key.filter(|key| key.starts_with(prefix));
            let group = key.and_then(|key| group_of(prefix, delimiter, key));
            let stored = group.as_deref().or(key);
            self.reads += 1;
            if let Some(file) =
                files.next_if(|file| stored.is_none_or(|stored| *file.key <= *stored))
            {
                let (key, is_prefix) = (file.key.clone(), file.is_prefix);
                self.entries.push(file);
                if stored == Some(&key) {
                    from = if is_prefix { successor(&key) } else { Some(format!("{key}\u{1}")) };
                    if !is_prefix {
                        self.add_older(&key, u64::MAX, false)?;
                    }
                }
                continue;
            }
            let Some((key, record)) = key.zip(next.as_ref()) else { return Ok(false) };
            from = Some(format!("{key}\u{1}"));
            match group {
                Some(group) if may_list(self.tables, self.caller, record, prefix)? => {
                    from = successor(&group);
                    self.entries.push(ObjectStatus {
                        key: group,
                        is_prefix: true,
                        ..ObjectStatus::default()
                    });
                }
                Some(_) => {}
                None => self.add_older(key, u64::MAX, true)?,
            }
        }
        Ok(true)
    }
}

/// Returns the path of a stored version at or below `top` for each of the first `max` buckets that have one.
pub(super) fn any_below(
    tables: &dyn Tables,
    top: &FsPath,
    max: usize,
) -> Result<Vec<String>, StoreError> {
    let (mut found, mut last) = (Vec::new(), InodeId(0));
    while found.len() < max
        && let Some(bucket) = records::versions::next_bucket(tables, last)?
    {
        last = bucket;
        let Some(path) = path_of(tables, bucket)? else { continue };
        let inside = top.as_str().strip_prefix(&format!("{path}/"));
        for from in inside
            .map_or_else(|| vec![String::new()], |key| vec![key.to_owned(), format!("{key}/")])
        {
            let Some(id) = records::versions::first_from(tables, bucket, &from)? else { continue };
            let record = inodes::require(tables, id)?;
            let key = place_of(&record).map_or("", |at| &at.key);
            if FsPath::parse(&format!("{path}/{key}")).is_ok_and(|it| it.starts_with(top)) {
                found.extend(path_of(tables, id)?);
            }
        }
    }
    Ok(found)
}
