//! Snapshot diff reports: compares two versions of a directory, page by page. An inode that left one path and appeared
//! at another is reported as renamed.
//!
//! As in HDFS, a created or deleted directory is reported without its contents, and changes inside a renamed directory
//! are reported under its old path.

use std::collections::{BTreeMap, VecDeque};

use doldam_hadoop::wire;
use doldam_hadoop::wire::snapshot_diff_response::{Entry, Report};
use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::ListRequest;

use super::snapshot::{refusal, snapshot_path};
use super::{Invocation, Reply, is_missing};
use crate::engine::namespace::view;
use crate::engine::tables::Tables;

/// The maximum number of entries in one diff report.
const ENTRIES_MAX: usize = 100_000;

/// Reads a directory in name order. Entry paths are relative to the root of the version being compared.
struct Listing<'a> {
    call: &'a Invocation<'a>,
    path: FsPath,
    prefix: String,
    page: VecDeque<FileStatus>,
    /// The name after which the next page starts, or `None` after the last page.
    after: Option<String>,
}

impl<'a> Listing<'a> {
    fn new(call: &'a Invocation<'a>, root: &FsPath, relative: &str) -> Result<Self, FsError> {
        let path = view::parse_path(&format!("{root}/{relative}"))?;
        let prefix = if relative.is_empty() { String::new() } else { format!("{relative}/") };
        Ok(Self { call, path, prefix, page: VecDeque::new(), after: Some(String::new()) })
    }

    /// Returns the name of the next entry without consuming it.
    async fn peek(&mut self) -> Result<Option<&str>, FsError> {
        if let Some(start_after) = self.after.take_if(|_| self.page.is_empty()) {
            // Yield, so that a long comparison does not delay the other calls on this connection.
            tokio::task::yield_now().await;
            let request =
                ListRequest { path: self.path.to_string(), start_after, ..ListRequest::default() };
            let page = self.call.context.list_page(&self.call.caller, request).await?;
            self.after = page.entries.last().filter(|_| page.more).map(|last| last.path.clone());
            self.page = page.entries.into();
        }
        Ok(self.page.front().map(|status| status.path.as_str()))
    }

    fn pop(&mut self) -> Option<FileStatus> {
        let status = self.page.pop_front()?;
        Some(FileStatus { path: format!("{}{}", self.prefix, status.path), ..status })
    }
}

struct Diff<'a> {
    call: &'a Invocation<'a>,
    from: FsPath,
    to: FsPath,
    entries: Vec<Entry>,
    deleted: BTreeMap<InodeId, FileStatus>,
    /// The created inodes, each with the path under which it is reported.
    created: BTreeMap<InodeId, (FileStatus, String)>,
}

fn differs(old: &FileStatus, new: &FileStatus) -> bool {
    let key = |it: &FileStatus| {
        (it.length, it.digest, it.replication, it.permissions, it.modified_ms, it.policy)
    };
    key(old) != key(new) || old.owner != new.owner || old.group != new.group
}

fn entry(label: &str, path: &str, target: Option<&str>) -> Entry {
    let bytes = |text: &str| bytes::Bytes::copy_from_slice(text.as_bytes());
    Entry { path: bytes(path), label: label.to_owned(), target: target.map(bytes) }
}

impl Diff<'_> {
    /// Recursively compares the old and the new version of an inode.
    async fn compare(&mut self, old: &FileStatus, new: &FileStatus) -> Result<(), FsError> {
        let (mut is_modified, position) = (differs(old, new), self.entries.len());
        if old.is_dir() {
            let mut before = Listing::new(self.call, &self.from, &old.path)?;
            let mut after = Listing::new(self.call, &self.to, &new.path)?;
            loop {
                let pair = match (before.peek().await?, after.peek().await?) {
                    (None, None) => break,
                    (Some(left), Some(right)) if left == right => (before.pop(), after.pop()),
                    (Some(left), right) if right.is_none_or(|right| left < right) => {
                        (before.pop(), None)
                    }
                    _ => (None, after.pop()),
                };
                match pair {
                    (Some(old), Some(new)) if old.inode == new.inode => {
                        Box::pin(self.compare(&old, &new)).await?;
                    }
                    (gone, added) => {
                        is_modified = true;
                        self.deleted.extend(gone.map(|gone| (gone.inode, gone)));
                        if let Some(added) = added {
                            let reported =
                                format!("{}{}", before.prefix, &added.path[after.prefix.len()..]);
                            self.created.insert(added.inode, (added, reported));
                        }
                    }
                }
                self.check_size()?;
            }
        }
        if is_modified || self.xattrs_differ(old, new).await? {
            self.entries.insert(position, entry("M", &old.path, None));
        }
        Ok(())
    }

    async fn xattrs_differ(&self, old: &FileStatus, new: &FileStatus) -> Result<bool, FsError> {
        let old = view::parse_path(&format!("{}/{}", self.from, old.path))?;
        let new = view::parse_path(&format!("{}/{}", self.to, new.path))?;
        let read = |tables: &dyn Tables| {
            Ok(view::xattrs(tables, &old, "")? != view::xattrs(tables, &new, "")?)
        };
        match self.call.context.driver.read(read).await {
            // The path has disappeared from the live namespace since it was listed.
            Err(error) if is_missing(&error) => Ok(true),
            compared => compared,
        }
    }

    fn check_size(&self) -> Result<(), FsError> {
        if self.entries.len() + self.deleted.len() + self.created.len() <= ENTRIES_MAX {
            return Ok(());
        }
        let why = format!("has more than {ENTRIES_MAX} differences; use `doldam snapshot diff`");
        Err(FsError::NotAllowed { path: "the directory".to_owned(), why })
    }

    /// Searches a created directory recursively for inodes that are recorded as deleted, and adds them to `found`.
    async fn search(&self, directory: &str, found: &mut Vec<FileStatus>) -> Result<(), FsError> {
        let mut listing = Listing::new(self.call, &self.to, directory)?;
        while listing.peek().await?.is_some() {
            match listing.pop() {
                Some(status) if self.deleted.contains_key(&status.inode) => found.push(status),
                Some(status) if status.is_dir() => {
                    Box::pin(self.search(&status.path, found)).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Reports each inode that was both deleted and created as a rename. Comparing a renamed directory may reveal more
    /// renames.
    async fn find_renames(&mut self) -> Result<(), FsError> {
        while !self.deleted.is_empty() {
            let pairs = self.created.extract_if(.., |inode, _| self.deleted.contains_key(inode));
            let mut moved: Vec<FileStatus> = pairs.map(|(_, (status, _))| status).collect();
            if moved.is_empty() {
                for (directory, _) in self.created.values().filter(|(status, _)| status.is_dir()) {
                    self.search(&directory.path, &mut moved).await?;
                }
            }
            if moved.is_empty() {
                break;
            }
            for new in moved {
                let Some(old) = self.deleted.remove(&new.inode) else { continue };
                self.entries.push(entry("R", &old.path, Some(&new.path)));
                self.compare(&old, &new).await?;
            }
        }
        Ok(())
    }
}

impl Invocation<'_> {
    pub(super) async fn snapshot_diff(
        &self,
        request: wire::SnapshotPairRequest,
    ) -> Reply<wire::SnapshotDiffResponse> {
        let root = self.directory(&request.path).await?;
        let state = async |name: &str| {
            let path = if name.is_empty() { root.clone() } else { snapshot_path(&root, name)? };
            let status = FileStatus { path: String::new(), ..self.status(&path, &[]).await? };
            Ok((path, status))
        };
        let (from, old) = state(&request.from).await.map_err(|error| refusal(&root, error))?;
        let (to, new) = state(&request.to).await.map_err(|error| refusal(&root, error))?;
        let (deleted, created) = (BTreeMap::new(), BTreeMap::new());
        let mut diff = Diff { call: self, from, to, entries: Vec::new(), deleted, created };
        diff.compare(&old, &new).await?;
        diff.find_renames().await?;
        let Diff { mut entries, deleted, created, .. } = diff;
        // List deletions before creations, because a created entry may reuse a deleted entry's path.
        let deleted: Vec<String> = deleted.into_values().map(|status| status.path).collect();
        let created = created.into_values().map(|(_, reported)| reported).collect();
        for (label, mut paths) in [("-", deleted), ("+", created)] {
            paths.sort_unstable();
            entries.extend(paths.iter().map(|path| entry(label, path, None)));
        }
        let wire::SnapshotPairRequest { path, from, to } = request;
        Ok(wire::SnapshotDiffResponse { report: Report { root: path, from, to, entries } })
    }
}
