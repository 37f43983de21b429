//! The rows of [history](crate::engine::namespace::past), each stored three times.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | `Past` | directory u64, name, a zero byte, stamp u64 | `PastRecord` |
//! | `PastOf` | inode u64, stamp u64 | the same |
//! | `PastQueue` | [`Queue`] u8, stamp u64, rank u32, inode u64 | nothing |
//!
//! The record `eras` in `Meta` is an `ErasRecord`.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::{Era, ErasRecord, PastCause, PastRecord};

use super::{BREAK, CONTINUE, Flow, children, damaged, decode, encode, exactly, scan, split};
use crate::engine::tables::{StoreError, Table, Tables, WriteSet};

pub(super) const ERAS: &[u8] = b"eras";
/// The length of the end of a key in `Past`: a zero byte and the stamp.
const END_BYTES: usize = 1 + size_of::<u64>();

/// The numbers are stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    ShortLived = 0,
    Lasting = 1,
    /// Not rows, but the deleted directories whose entries have yet to get theirs.
    Walks = 2,
}

impl Queue {
    pub(crate) fn of(row: &PastRecord) -> Self {
        if row.is_lasting { Self::Lasting } else { Self::ShortLived }
    }
}

/// A place in a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) stamp: u64,
    pub(crate) rank: u32,
    pub(crate) inode: InodeId,
}

impl Position {
    pub(crate) fn of(row: &PastRecord) -> Self {
        Self { stamp: row.stamp, rank: row.rank, inode: InodeId(row.inode_id) }
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [&self.stamp.to_be_bytes()[..], &self.rank.to_be_bytes(), &self.inode.0.to_be_bytes()]
            .concat()
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, StoreError> {
        let (stamp, rest) = split(Table::PastQueue, bytes)?;
        let (rank, inode) = split(Table::PastQueue, rest)?;
        let inode = InodeId(u64::from_be_bytes(exactly(Table::PastQueue, inode)?));
        Ok(Self { stamp: u64::from_be_bytes(stamp), rank: u32::from_be_bytes(rank), inode })
    }

    fn key(self, queue: Queue) -> Vec<u8> {
        [&[queue as u8][..], &self.to_bytes()].concat()
    }
}

fn name_key(directory: InodeId, name: &str, stamp: u64) -> Vec<u8> {
    [&directory.0.to_be_bytes()[..], name.as_bytes(), &[0], &stamp.to_be_bytes()].concat()
}

fn inode_key(inode: InodeId, stamp: u64) -> Vec<u8> {
    [inode.0.to_be_bytes(), stamp.to_be_bytes()].concat()
}

/// Returns the keys of `row` in `Past`, `PastOf` and `PastQueue`.
pub(crate) fn keys(row: &PastRecord) -> [Vec<u8>; 3] {
    [
        name_key(InodeId(row.directory_id), &row.name, row.stamp),
        inode_key(InodeId(row.inode_id), row.stamp),
        Position::of(row).key(Queue::of(row)),
    ]
}

pub(crate) fn put(set: &mut WriteSet<'_>, row: &PastRecord) {
    let [by_name, by_inode, queued] = keys(row);
    let value = encode(row);
    set.put(Table::Past, &by_name, value.clone());
    set.put(Table::PastOf, &by_inode, value);
    set.put(Table::PastQueue, &queued, Bytes::new());
}

pub(crate) fn delete(set: &mut WriteSet<'_>, row: &PastRecord) {
    for (table, key) in [Table::Past, Table::PastOf, Table::PastQueue].into_iter().zip(keys(row)) {
        set.delete(table, &key);
    }
}

pub(crate) fn get(
    tables: &dyn Tables,
    inode: InodeId,
    stamp: u64,
) -> Result<Option<PastRecord>, StoreError> {
    let value = tables.get(Table::PastOf, &inode_key(inode, stamp))?;
    value.map(|value| decode(Table::PastOf, value)).transpose()
}

/// Returns the row at a position of a queue.
pub(crate) fn require(tables: &dyn Tables, at: Position) -> Result<PastRecord, StoreError> {
    let missing = || damaged(Table::PastQueue, format!("{at:?} has no row"));
    get(tables, at.inode, at.stamp)?.ok_or_else(missing)
}

type VisitRow<'a> = dyn FnMut(PastRecord) -> Flow + 'a;

/// Visits the rows whose keys differ from `after` only by a later stamp.
fn scan_later(
    tables: &dyn Tables,
    table: Table,
    after: &[u8],
    visit: &mut VisitRow<'_>,
) -> Result<(), StoreError> {
    let prefix = &after[..after.len() - size_of::<u64>()];
    scan(tables, table, prefix, Bound::Excluded(after), &mut |_, value| {
        visit(decode(table, value)?)
    })
}

/// Visits the rows of an inode after the stamp `after`, oldest first.
pub(crate) fn scan_of_inode(
    tables: &dyn Tables,
    inode: InodeId,
    after: u64,
    visit: &mut VisitRow<'_>,
) -> Result<(), StoreError> {
    scan_later(tables, Table::PastOf, &inode_key(inode, after), visit)
}

/// Visits the rows of a name after the stamp `after`, oldest first.
pub(crate) fn scan_of_name(
    tables: &dyn Tables,
    directory: InodeId,
    name: &str,
    after: u64,
    visit: &mut VisitRow<'_>,
) -> Result<(), StoreError> {
    scan_later(tables, Table::Past, &name_key(directory, name, after), visit)
}

/// Returns the first row of an inode after the stamp `after` that `is_wanted` accepts.
pub(crate) fn first_of_inode(
    tables: &dyn Tables,
    inode: InodeId,
    after: u64,
    is_wanted: impl Fn(&PastRecord) -> bool,
) -> Result<Option<PastRecord>, StoreError> {
    let mut found = None;
    scan_of_inode(tables, inode, after, &mut |row| {
        found = Some(row).filter(&is_wanted);
        if found.is_some() { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Returns the stamp of a file's last version before `stamp`, or 0 if it has none.
pub(crate) fn version_before(
    tables: &dyn Tables,
    file: InodeId,
    stamp: u64,
) -> Result<u64, StoreError> {
    let mut found = 0;
    scan_of_inode(tables, file, 0, &mut |row| {
        if row.stamp >= stamp {
            return BREAK;
        }
        if row.cause() == PastCause::Rewritten {
            found = row.stamp;
        }
        CONTINUE
    })?;
    Ok(found)
}

/// Returns the first `max` names after `after` that a directory has, or has rows for.
pub(crate) fn names(
    tables: &dyn Tables,
    directory: InodeId,
    after: &str,
    max: usize,
) -> Result<BTreeSet<String>, StoreError> {
    let mut names = BTreeSet::new();
    let prefix = directory.0.to_be_bytes();
    let from = name_key(directory, children::shown_after(after), u64::MAX);
    scan(tables, Table::Past, &prefix, Bound::Excluded(&from), &mut |rest, _| {
        let name = rest.len().checked_sub(END_BYTES).map(|end| std::str::from_utf8(&rest[..end]));
        let name = name.and_then(Result::ok).ok_or_else(|| damaged(Table::Past, "a bad name"))?;
        if names.last().is_none_or(|last: &String| last != name) {
            names.insert(name.to_owned());
        }
        if names.len() == max { BREAK } else { CONTINUE }
    })?;
    let mut count = 0;
    children::scan(tables, directory, after, &mut |name, _| {
        names.insert(name.to_owned());
        count += 1;
        if count == max { BREAK } else { CONTINUE }
    })?;
    while names.len() > max {
        names.pop_last();
    }
    Ok(names)
}

/// Returns the first `max` positions of a queue after `after`.
pub(crate) fn queued(
    tables: &dyn Tables,
    queue: Queue,
    after: Position,
    max: usize,
) -> Result<Vec<Position>, StoreError> {
    let mut found = Vec::new();
    let from = after.key(queue);
    scan(tables, Table::PastQueue, &[queue as u8], Bound::Excluded(&from), &mut |key, _| {
        found.push(Position::parse(key)?);
        if found.len() >= max { BREAK } else { CONTINUE }
    })?;
    Ok(found)
}

/// Returns the oldest position of a queue.
pub(crate) fn oldest(tables: &dyn Tables, queue: Queue) -> Result<Option<Position>, StoreError> {
    Ok(queued(tables, queue, Position::default(), 1)?.pop())
}

/// Adds or removes the walk of a directory that was deleted at `stamp`.
pub(crate) fn set_walk(
    set: &mut WriteSet<'_>,
    directory: InodeId,
    stamp: u64,
    is_pending: bool,
) -> Result<(), StoreError> {
    let key = Position { stamp, rank: 0, inode: directory }.key(Queue::Walks);
    if is_pending {
        set.put(Table::PastQueue, &key, Bytes::new());
    } else if set.get(Table::PastQueue, &key)?.is_some() {
        set.delete(Table::PastQueue, &key);
    }
    Ok(())
}

/// Returns the eras before the current one, oldest first.
pub(crate) fn eras(tables: &dyn Tables) -> Result<Vec<Era>, StoreError> {
    let value = tables.get(Table::Meta, ERAS)?.unwrap_or_default();
    Ok(decode::<ErasRecord>(Table::Meta, value)?.eras)
}

pub(crate) fn put_eras(set: &mut WriteSet<'_>, eras: Vec<Era>) {
    set.put(Table::Meta, ERAS, encode(&ErasRecord { eras }));
}
