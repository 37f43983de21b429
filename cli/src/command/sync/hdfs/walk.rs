//! Walks the HDFS source in Doldam's listing order.
//!
//! HDFS compares the bytes of names as signed numbers, so it lists `é` before `a`. The planner would mistake such
//! entries for missing ones. Therefore each directory is listed completely and sorted, through a temporary file if it
//! is large, before its first entry is returned.

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use doldam_client::{Acl, AclEntry, FsPath, Permissions, SourceAttributes};
use doldam_hadoop::convert::acl_entries;
use doldam_proto::account::check_account;
use doldam_proto::trash::TRASH_NAME;
use futures::stream::{self, StreamExt, TryStreamExt};

use super::inode::{Inode, Obstacle};
use super::omissions::Metadata;
use super::source::{Source, failure};
use crate::command::sync::change::{Entry, Found, Kind, Ownership};
use crate::error::CommandError;
use crate::hadoop::rpc::RpcError;
use crate::transfer::preserve::portable;
use crate::tree::local_tree::joined;
use crate::tree::remote_tree::external_sort::{Merge, Sorter};

/// The memory for sorting one directory, enough for about 12,000 entries.
const SORTED_BYTES_MAX: usize = 4 << 20;
/// The number of entries whose ACLs and extended attributes are requested in advance.
const BATCH_ENTRIES: usize = 256;
/// The maximum number of concurrent requests for ACLs and extended attributes.
const REQUESTS_MAX: usize = 8;

/// The additional details of an [`Entry`] that comes from HDFS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::command::sync) struct Origin {
    pub(super) inode: Inode,
    /// The entries of the ACL that the permission bits do not hold. `None` if ACLs are ignored.
    pub(super) acl: Option<Vec<AclEntry>>,
    /// The metadata that the copy will lack, and why.
    pub(super) omissions: Vec<(Metadata, String)>,
}

impl Origin {
    /// Returns the attributes that only a source in HDFS preserves.
    pub(in crate::command::sync) fn attributes(&self, ownership: &Ownership) -> SourceAttributes {
        SourceAttributes {
            owner: ownership.owner.clone(),
            group: ownership.group.clone(),
            acl: self.acl.clone(),
            accessed_ms: Some(self.inode.accessed_ms)
                .filter(|time| *time > 0 && !self.inode.is_dir),
            ..SourceAttributes::default()
        }
    }
}

/// Converts HDFS inodes into entries with the attributes that their copies should have.
pub(super) struct Inspector {
    pub(super) source: Source,
    pub(super) target: FsPath,
    pub(super) ignored: Vec<Metadata>,
}

impl Inspector {
    /// Returns the entry for the source directory at `relative`.
    pub(super) async fn directory(&self, relative: &str) -> Result<Entry, CommandError> {
        self.inspect(relative.to_owned(), self.source.directory(relative).await?).await
    }

    /// Builds the entry for `inode`, fetching its ACL and extended attributes. Fails only if the source cluster is
    /// unreachable.
    async fn inspect(&self, relative: String, mut inode: Inode) -> Result<Entry, CommandError> {
        inode.obstacle = inode.obstacle.take().or_else(|| self.refused_name(&relative));
        let mut mode = inode.mode;
        let mut omissions = Vec::new();
        let reachable = |error: RpcError| match error {
            RpcError::Unreachable(_) => Err(failure("read", &self.source.uri(&relative), error)),
            _ => Ok(error),
        };
        let mut acl = (!self.ignored.contains(&Metadata::Acls)).then(Vec::new);
        if inode.has_acl && inode.obstacle.is_none() {
            let entries = match self.source.acl_entries(&relative).await {
                Ok(entries) => acl_entries(&entries).map_err(|bad| bad.to_string()),
                Err(error) => Err(reachable(error)?.to_string()),
            };
            // The group bits are the ACL's mask. A copy without the ACL grants no more than the ACL did.
            match (entries, &mut acl) {
                (Ok(entries), Some(acl)) => *acl = entries,
                (Ok(entries), None) => {
                    mode = Acl::from_parts(portable(mode, true), entries).limit_mode(mode);
                }
                (Err(why), _) => {
                    mode &= !0o070;
                    omissions.push((Metadata::Acls, why));
                }
            }
        }
        if !self.ignored.contains(&Metadata::Xattrs) && inode.obstacle.is_none() {
            let why = match self.source.xattr_names(&relative).await {
                Ok(names) if names.is_empty() => None,
                Ok(names) => Some(format!("sync does not copy {}", names.join(", "))),
                Err(error) => Some(format!("cannot list them: {}", reachable(error)?)),
            };
            omissions.extend(why.map(|why| (Metadata::Xattrs, why)));
        }
        let mut ownership = Ownership::default();
        if !self.ignored.contains(&Metadata::Owners) {
            let mut refused = None;
            let mut valid = |name: &String| match check_account(name) {
                Ok(()) => Some(name.clone()),
                Err(why) => {
                    refused = Some(format!("invalid name {name:?}: {why}"));
                    None
                }
            };
            ownership = Ownership { owner: valid(&inode.owner), group: valid(&inode.group) };
            omissions.extend(refused.map(|why| (Metadata::Owners, why)));
            if ownership.group.is_none() {
                let permissions = Some(portable(mode, true));
                let limited = SourceAttributes { permissions, acl, ..SourceAttributes::default() }
                    .for_another_group();
                mode = limited.permissions.map_or(mode, Permissions::bits);
                acl = limited.acl;
            }
        }
        omissions.retain(|(metadata, _)| !self.ignored.contains(metadata));
        Ok(Entry {
            relative,
            kind: if inode.is_dir { Kind::Directory } else { Kind::File },
            bytes: inode.length,
            modified_ms: inode.modified_ms,
            permissions: portable(mode, inode.is_dir),
            has_acl: inode.has_acl,
            ownership,
            digest: None,
            origin: Some(Box::new(Origin { inode, acl, omissions })),
        })
    }

    fn refused_name(&self, relative: &str) -> Option<Obstacle> {
        if self.target.is_root() && relative == TRASH_NAME {
            return Some(Obstacle::Name("the name is reserved for the target's trash".to_owned()));
        }
        self.target.join(relative).err().map(|why| Obstacle::Name(why.to_string()))
    }
}

/// A depth-first walk of the HDFS source. For each directory level, it holds the sorted listing and one batch of
/// entries.
pub(in crate::command::sync) struct HdfsSide {
    inspector: Rc<Inspector>,
    open: Vec<Directory>,
    /// The directory to enter next: the one that was just returned, or initially the root.
    next_directory: Option<String>,
}

struct Directory {
    relative: String,
    /// Each record is a name, a NUL and an [`Inode`], so that records sort by name.
    records: Merge,
    batch: std::vec::IntoIter<Entry>,
}

impl HdfsSide {
    pub(super) fn new(inspector: Rc<Inspector>) -> Self {
        Self { inspector, open: Vec::new(), next_directory: Some(String::new()) }
    }

    /// Skips the contents of the directory that was just returned.
    pub(in crate::command::sync) fn skip(&mut self) {
        self.next_directory = None;
    }

    /// Returns the next entry. After an error, the walk continues without the rest of that directory.
    pub(in crate::command::sync) async fn next(&mut self) -> Option<Found> {
        if let Some(relative) = self.next_directory.take() {
            match list_sorted(&self.inspector.source, &relative).await {
                Ok(records) => {
                    self.open.push(Directory { relative, records, batch: Vec::new().into_iter() });
                }
                Err(error) => return Some(Err(error.into())),
            }
        }
        loop {
            match self.open.last_mut()?.next(&self.inspector).await {
                Ok(Some(entry)) => {
                    self.next_directory = entry.is_dir().then(|| entry.relative.clone());
                    return Some(Ok(entry));
                }
                Ok(None) => drop(self.open.pop()),
                Err(error) => {
                    self.open.pop();
                    return Some(Err(error.into()));
                }
            }
        }
    }
}

impl Directory {
    async fn next(&mut self, inspector: &Inspector) -> Result<Option<Entry>, CommandError> {
        if self.batch.as_slice().is_empty() {
            let records = self.records.by_ref().take(BATCH_ENTRIES);
            let inodes: io::Result<Vec<Inode>> = records.map(|record| decode(&record?)).collect();
            let entries = stream::iter(inodes.map_err(cannot_sort)?)
                .map(|inode| inspector.inspect(joined(&self.relative, &inode.name), inode));
            self.batch = entries.buffered(REQUESTS_MAX).try_collect::<Vec<_>>().await?.into_iter();
        }
        Ok(self.batch.next())
    }
}

async fn list_sorted(source: &Source, relative: &str) -> Result<Merge, CommandError> {
    let mut sorter = Sorter::new(SORTED_BYTES_MAX);
    let mut after = Bytes::new();
    loop {
        let page = source.list("list", relative, after.clone()).await?;
        let last = page.entries.last().map(|entry| entry.name.clone());
        // If the directory has been replaced by a file, the listing returns that file with an empty name.
        if last.as_ref() == Some(&after) || last.as_ref().is_some_and(Bytes::is_empty) {
            return Err(source.changed(relative));
        }
        for status in page.entries {
            let record = encode(&status.into());
            record.and_then(|record| sorter.push(0, record)).map_err(cannot_sort)?;
        }
        if page.remaining == 0 {
            return Ok(sorter.finish());
        }
        after = last.ok_or_else(|| source.changed(relative))?;
    }
}

fn encode(inode: &Inode) -> io::Result<Vec<u8>> {
    Ok([inode.name.as_bytes(), &[0], &serde_json::to_vec(inode)?].concat())
}

fn decode(record: &[u8]) -> io::Result<Inode> {
    Ok(serde_json::from_slice(record.splitn(2, |byte| *byte == 0).last().unwrap_or_default())?)
}

fn cannot_sort(error: io::Error) -> CommandError {
    CommandError::local("sort a long listing in TMPDIR,", std::env::temp_dir())(error)
}
