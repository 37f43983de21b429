//! The trash: what was deleted and can be had back for a while.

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

/// Something in the trash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedFile {
    /// Where it was.
    pub original: FsPath,
    /// Where it is. To have it back, [rename](Client::rename) it.
    pub path: FsPath,
    /// When it was deleted, in milliseconds since the Unix epoch.
    pub deleted_ms: u64,
    /// What it is.
    pub status: FileStatus,
}

/// What this client's user has in the trash, in the order of the paths there: the oldest first, as far as the
/// namenode's wall clock did not jump. Fetched page by page while it is read.
pub struct TrashStream(BoxStream<'static, Result<DeletedFile, ClientError>>);

impl Client {
    /// Moves a file or directory to the trash of this client's user, with `recursive` everything below it, in one step.
    /// Returns where it is there. It is deleted for good when the namenode has kept it for long enough.
    ///
    /// If the future is dropped half-way, it is open whether this was done: [`list_trash`](Self::list_trash) tells.
    ///
    /// # Errors
    /// As [`delete`](Self::delete); also if it is in the trash already, or its path would be too long there.
    pub async fn trash(
        &self,
        path: impl AsRef<str>,
        recursive: bool,
    ) -> Result<FsPath, ClientError> {
        let moved = self.metadata().trash(&parse(path.as_ref())?, recursive).await?;
        parse(&moved)
    }

    /// What this client's user has in the trash; errors arrive as items.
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
    let original = original_path(&path);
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
