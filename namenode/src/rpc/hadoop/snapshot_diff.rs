//! Snapshot [diff] reports, either whole or in pages.

use doldam_hadoop::wire;
use doldam_hadoop::wire::diff_listing_response::{self as listing, Page};
use doldam_hadoop::wire::snapshot_diff_response::{Entry, Report};
use doldam_proto::FsError;
use doldam_proto::path::FsPath;

use super::snapshot::{refusal, snapshot_path};
use super::{Invocation, Reply};
use crate::engine::namespace::view::diff::{self, Cursor, Difference, Kind};

/// The maximum number of differences in a report that has no pages.
const REPORT_MAX: usize = 100_000;
/// A page ends with the batch that reaches this many differences.
const PAGE_DIFFERENCES: usize = 1000;
/// A page also ends after this many batches, so that its call does not time out.
const PAGE_BATCHES: usize = 400;
/// The number of entries that are compared while the store is locked.
const BATCH_ENTRIES: usize = 256;

impl Invocation<'_> {
    /// Compares the next entries of two versions of `root`. An empty name stands for the current state.
    async fn diff_batch(
        &self,
        root: &FsPath,
        from: &str,
        to: &str,
        cursor: &mut Cursor,
    ) -> Reply<Vec<Difference>> {
        // Yield, so that a long comparison does not delay the other calls on this connection.
        tokio::task::yield_now().await;
        if cursor.is_empty() && (from.is_empty() || to.is_empty()) {
            self.context
                .flushes
                .catch_up_for_snapshot(&self.caller, super::Protocol::Hadoop, root.as_str())
                .await?;
        }
        let path =
            |name: &str| if name.is_empty() { Ok(root.clone()) } else { snapshot_path(root, name) };
        let read = self.context.driver.read(|tables| {
            diff::compare(tables, &self.caller, &path(from)?, &path(to)?, cursor, BATCH_ENTRIES)
        });
        read.await.map_err(|error| refusal(root, error))
    }

    pub(super) async fn snapshot_diff(
        &self,
        request: wire::SnapshotPairRequest,
    ) -> Reply<wire::SnapshotDiffResponse> {
        let wire::SnapshotPairRequest { path, from, to } = request;
        let root = self.directory(&path).await?;
        let mut cursor = Cursor::new();
        let mut found = self.diff_batch(&root, &from, &to, &mut cursor).await?;
        while !cursor.is_empty() {
            found.extend(self.diff_batch(&root, &from, &to, &mut cursor).await?);
            if found.len() > REPORT_MAX {
                let why =
                    format!("has more than {REPORT_MAX} differences; use `doldam snapshot diff`");
                return Err(FsError::NotAllowed { path, why, cause: None }.into());
            }
        }
        let entry = |difference: Difference| {
            let (label, target) = match difference.kind {
                Kind::Modified { .. } => ("M", None),
                Kind::Renamed(target) => ("R", Some(target.into())),
                Kind::Deleted => ("-", None),
                Kind::Created => ("+", None),
            };
            Entry { path: difference.path.into(), label: label.to_owned(), target }
        };
        let mut entries: Vec<Entry> = found.into_iter().map(entry).collect();
        // List deletions before creations, because a created entry may reuse a deleted entry's path.
        entries.sort_by_cached_key(|entry| ("MR-+".find(entry.label.as_str()), entry.path.clone()));
        Ok(wire::SnapshotDiffResponse { report: Report { root: path, from, to, entries } })
    }

    /// Hadoop's client groups the entries of all pages by their modified directories. It takes a deleted reference with
    /// a target for a rename.
    pub(super) async fn snapshot_diff_page(
        &self,
        request: wire::DiffListingRequest,
    ) -> Reply<wire::DiffListingResponse> {
        let root = self.directory(&request.path).await?;
        let mut cursor =
            String::from_utf8_lossy(&request.cursor.unwrap_or_default().position).into_owned();
        let mut found = Vec::new();
        for _ in 0..PAGE_BATCHES {
            found.extend(self.diff_batch(&root, &request.from, &request.to, &mut cursor).await?);
            if cursor.is_empty() || found.len() >= PAGE_DIFFERENCES {
                break;
            }
        }
        let cursor = Some(wire::DiffCursor { position: cursor.into(), index: -1 });
        // The entries always lead from `from` to `to`, so the client must not reverse them.
        let mut page = Page { is_forward: true, cursor, ..Page::default() };
        for Difference { kind, path, inode, modified } in found {
            let (list, is_reference, target) = match kind {
                Kind::Modified { is_directory } => (&mut page.modified, is_directory, None),
                Kind::Renamed(target) => (&mut page.deleted, true, Some(target.into())),
                Kind::Deleted => (&mut page.deleted, false, None),
                Kind::Created => (&mut page.created, false, None),
            };
            list.push(listing::Entry {
                path: path.into(),
                directory_id: modified.0,
                is_reference,
                target,
                file_id: Some(inode.0),
            });
        }
        Ok(wire::DiffListingResponse { page })
    }
}
