//! The trash, which keeps deleted files for some time so that they can be restored.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
use doldam_proto::trash::original_path;
use doldam_proto::wire;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};

use crate::client::{Client, parse};
use crate::error::ClientError;
use crate::metadata::{Metadata, bad_answer};

/// A file or directory in the trash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedFile {
    /// The path before the deletion.
    pub original: FsPath,
    /// The current path in the trash. To restore the entry, [rename](Client::rename) it.
    pub path: FsPath,
    /// The time of the deletion, in milliseconds since the Unix epoch.
    pub deleted_ms: u64,
    /// The status of the deleted file or directory.
    pub status: FileStatus,
}

/// A stream of the entries in the current user's trash, fetched page by page. They are ordered by trash path, which is
/// oldest first unless the namenode's wall clock jumped. The entries that Hadoop clients deleted come last.
pub struct TrashStream(BoxStream<'static, Result<DeletedFile, ClientError>>);

impl Client {
    /// Atomically moves a file or directory to the trash of this client's user, and returns its path there. A non-empty
    /// directory requires `recursive`.
    ///
    /// In an S3 bucket with versioning, the entry is deleted instead, and stays as versions. The result is then `path`.
    ///
    /// The namenode deletes the entry when the trash retention period has passed.
    ///
    /// If the future is dropped, the entry may or may not have been moved. Check with [`list_trash`](Self::list_trash).
    ///
    /// # Errors
    /// Fails in the same cases as [`delete`](Self::delete). Also fails if the path is already in the trash, or its path
    /// in the trash would be too long.
    pub async fn trash(
        &self,
        path: impl AsRef<str>,
        recursive: bool,
    ) -> Result<FsPath, ClientError> {
        let moved = self.metadata().trash(&parse(path.as_ref())?, recursive).await?;
        parse(&moved)
    }

    /// Streams the entries in the trash of this client's user. Errors are returned as items.
    pub fn list_trash(&self) -> TrashStream {
        let metadata = Arc::clone(&self.inner().metadata);
        let pages = stream::try_unfold(Some((metadata, String::new())), next_page);
        TrashStream(pages.map_ok(|entries| stream::iter(entries).map(Ok)).try_flatten().boxed())
    }
}

type Position = Option<(Arc<Metadata>, String)>;

async fn next_page(
    position: Position,
) -> Result<Option<(Vec<DeletedFile>, Position)>, ClientError> {
    let Some((metadata, from)) = position else { return Ok(None) };
    let page = metadata.list_trash(from.clone()).await?;
    if page.next == from && !from.is_empty() {
        return Err(bad_answer("a trash listing page that does not advance"));
    }
    let entries = page.entries.into_iter().map(deleted).collect::<Result<_, _>>()?;
    let next = (!page.next.is_empty()).then_some((metadata, page.next));
    Ok(Some((entries, next)))
}

fn deleted(entry: wire::TrashEntry) -> Result<DeletedFile, ClientError> {
    let status = entry.status.ok_or_else(|| bad_answer("a trash entry without a status"))?;
    let status: FileStatus = status.try_into()?;
    let path = parse(&status.path)?;
    let original = FsPath::parse(&entry.original).ok().or_else(|| original_path(&path));
    let original = original.ok_or_else(|| bad_answer(format!("{path} in the trash")))?;
    Ok(DeletedFile { original, path, deleted_ms: entry.deleted_ms, status })
}

impl Stream for TrashStream {
    type Item = Result<DeletedFile, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for TrashStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TrashStream").finish_non_exhaustive()
    }
}
