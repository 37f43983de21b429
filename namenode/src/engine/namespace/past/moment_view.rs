//! Presents the tables as they were at a stamp, so that listings and lookups need no special case.
//!
//! Names, contents and the permissions of directories are those of the moment. All else is current: the attributes of
//! files that were not rewritten since, and the content summaries, which callers must ignore. A file that was open at
//! the moment has the content with which it was closed. If the version before an append was evicted, the file has
//! its next surviving content, which begins with the same bytes. A [thinned](super::thinning) version is replaced by
//! the previous one.

use std::ops::Bound;

use bytes::Bytes;
use doldam_proto::id::{InodeId, ROOT_INODE};
use doldam_proto::wire::{InodeRecord, PastAccess, PastCause, PastRecord};
use prost::Message;

use super::{is_retired, stamps};
use crate::engine::namespace::snapshot::snapshot_view::SnapshotView;
use crate::engine::records::names::NameKey;
use crate::engine::records::{BREAK, children, damaged, inodes, past};
use crate::engine::tables::{StoreError, Table, Tables, Visit};

/// The number of names that a scan reads at a time.
const NAMES: usize = 128;

/// The tables after the change with a given stamp. Inodes must be read one by one, and scans stay within one inode.
pub(crate) struct MomentView<'t> {
    tables: &'t dyn Tables,
    stamp: u64,
}

impl<'t> MomentView<'t> {
    pub(crate) fn new(tables: &'t dyn Tables, stamp: u64) -> Self {
        Self { tables, stamp }
    }

    /// Returns the stamp of a file's first version since the moment. The saved values of a removed version are freed
    /// later, and may outlive its blocks, so only the rows count.
    fn next_version(&self, file: InodeId) -> Result<Option<u64>, StoreError> {
        let is_version = |row: &PastRecord| row.cause() == PastCause::Rewritten;
        match past::first_of_inode(self.tables, file, self.stamp, is_version)? {
            Some(row) if row.thinned_to > self.stamp => {
                let previous = past::version_before(self.tables, file, row.stamp)?;
                Ok(Some(if previous == 0 { row.stamp } else { previous }))
            }
            row => Ok(row.map(|row| row.stamp)),
        }
    }

    /// Returns that version, or else the file's current state.
    fn version(&self, file: InodeId) -> Result<SnapshotView<'t>, StoreError> {
        Ok(SnapshotView::new(self.tables, file, self.next_version(file)?.unwrap_or(u64::MAX)))
    }

    /// Returns an inode as it was, unless it had no name or history no longer has it.
    fn inode(&self, id: InodeId) -> Result<Option<InodeRecord>, StoreError> {
        let Some(now) = inodes::get(self.tables, id)? else { return Ok(None) };
        let is_linked = now.parent_id != 0 || id == ROOT_INODE;
        let is_in_place = is_linked && stamps(&now).named <= self.stamp;
        let (parent_id, name) = (now.parent_id, now.name.clone());
        let is_rewritten = stamps(&now).written > self.stamp;
        let content = if is_rewritten && self.next_version(id)?.is_some() {
            inodes::get(&self.version(id)?, id)?
        } else {
            Some(now).filter(|now| is_linked || is_retired(now))
        };
        let is_uncut = |record: &InodeRecord| !is_rewritten || stamps(record).born <= self.stamp;
        let Some(record) = content.filter(is_uncut) else { return Ok(None) };
        if is_in_place {
            return Ok(Some(InodeRecord { parent_id, name, ..record }));
        }
        let row = past::first_of_inode(self.tables, id, self.stamp, |_| true)?;
        let Some(row) = row.filter(|row| row.since <= self.stamp) else { return Ok(None) };
        let record = InodeRecord { parent_id: row.directory_id, name: row.name, ..record };
        Ok(Some(match row.access {
            Some(PastAccess { owner, group, permissions, acl }) => {
                InodeRecord { owner, group, permissions, acl, ..record }
            }
            None => record,
        }))
    }

    fn child(&self, directory: InodeId, name: &str) -> Result<Option<InodeId>, StoreError> {
        let mut found = None;
        past::scan_of_name(self.tables, directory, name, self.stamp, &mut |row| {
            found = Some(InodeId(row.inode_id));
            BREAK
        })?;
        if found.is_none() {
            found = children::get(self.tables, directory, name)?;
        }
        let Some(id) = found else { return Ok(None) };
        let is_here = |record: InodeRecord| record.parent_id == directory.0 && record.name == name;
        Ok(self.inode(id)?.is_some_and(is_here).then_some(id))
    }

    fn scan_children(&self, after: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let (directory, after) = split_name(after)?;
        let mut after = after.to_owned();
        loop {
            let names = past::names(self.tables, directory, &after, NAMES)?;
            let is_last = names.len() < NAMES;
            for name in names {
                let key = NameKey::new(directory, &name);
                if let Some(id) = self.child(directory, &name)?
                    && visit(key.as_slice(), &id.0.to_be_bytes()).is_break()
                {
                    return Ok(());
                }
                after = name;
            }
            if is_last {
                return Ok(());
            }
        }
    }
}

fn split_name(key: &[u8]) -> Result<(InodeId, &str), StoreError> {
    let directory = children::parent_of(key)?;
    let name = std::str::from_utf8(&key[size_of::<InodeId>()..]);
    Ok((directory, name.map_err(|_| damaged(Table::Children, "a name is not valid UTF-8"))?))
}

impl Tables for MomentView<'_> {
    fn current(&self) -> Option<&dyn Tables> {
        Some(self.tables)
    }

    fn is_moment(&self) -> bool {
        true
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if table == Table::Inodes {
            Ok(self.inode(inodes::id_of(key)?)?.map(|record| record.encode_to_vec().into()))
        } else if table == Table::Children {
            let (directory, name) = split_name(key)?;
            Ok(self.child(directory, name)?.map(|id| id.0.to_be_bytes().to_vec().into()))
        } else if matches!(table, Table::Blocks | Table::Xattrs) {
            self.version(children::parent_of(key)?)?.get(table, key)
        } else {
            self.tables.get(table, key)
        }
    }

    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        match (table, from) {
            (Table::Children, Bound::Excluded(after)) if prefix.len() == size_of::<InodeId>() => {
                self.scan_children(after, visit)
            }
            (Table::Blocks | Table::Xattrs, Bound::Included(key) | Bound::Excluded(key)) => {
                self.version(children::parent_of(key)?)?.scan_prefix(table, prefix, from, visit)
            }
            (Table::Inodes | Table::Children | Table::Blocks | Table::Xattrs, _) => {
                unreachable!("a past moment cannot scan {table:?} from {from:?}")
            }
            _ => self.tables.scan_prefix(table, prefix, from, visit),
        }
    }
}
