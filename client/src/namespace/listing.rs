//! Directory listings as a stream of entries.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_runtime::tasks::spawn_detached;
use doldam_runtime::telemetry::TraceId;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use tokio_util::task::AbortOnDropHandle;

use crate::error::ClientError;
use crate::metadata::Metadata;

/// One page of a directory listing, in byte order of the names. Each entry's `path` contains only its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListPage {
    /// The entries of this page.
    pub entries: Vec<FileStatus>,
    /// Whether more entries follow this page.
    pub more: bool,
    /// The inode of the directory. It differs between two pages if the directory was replaced.
    pub directory: InodeId,
    /// Whether it is known that none of the entries has a `user.*` extended attribute.
    pub has_no_user_xattrs: bool,
}

/// A stream of the entries of a directory, in byte order of their names. Each entry's `path` contains only its name.
///
/// Pages are fetched on demand, and the next page is prefetched, so at most two pages are in memory. The listing is not
/// a snapshot: entries that are created or deleted meanwhile may or may not appear. All other entries appear exactly
/// once.
pub struct ListStream(BoxStream<'static, Result<FileStatus, ClientError>>);

impl ListStream {
    /// Lists the directory at `path`.
    pub(crate) fn new(metadata: Arc<Metadata>, path: FsPath) -> Self {
        let trace = metadata.new_trace();
        let lister = Arc::new(Lister { metadata, path, trace });
        let pages = stream::try_unfold(Next::First(lister), Next::page);
        Self(pages.map_ok(|entries| stream::iter(entries).map(Ok)).try_flatten().boxed())
    }

    /// Returns a stream that yields only `error`.
    pub(crate) fn failed(error: ClientError) -> Self {
        Self(stream::iter([Err(error)]).boxed())
    }
}

struct Lister {
    metadata: Arc<Metadata>,
    path: FsPath,
    trace: TraceId,
}

impl Lister {
    async fn fetch(&self, start_after: String) -> Result<ListPage, ClientError> {
        self.metadata.list(&self.path, start_after, 0, &self.trace).await
    }
}

/// The state of the next page of a listing.
enum Next {
    First(Arc<Lister>),
    /// The page is being prefetched. It must come from the directory with this inode.
    Fetching(Arc<Lister>, InodeId, AbortOnDropHandle<Result<ListPage, ClientError>>),
    None,
}

impl Next {
    async fn page(self) -> Result<Option<(Vec<FileStatus>, Self)>, ClientError> {
        let (lister, page) = match self {
            Self::First(lister) => {
                let page = lister.fetch(String::new()).await?;
                (lister, page)
            }
            Self::Fetching(lister, directory, page) => {
                let page = page.await.map_err(|_| ClientError::Stopped { operation: "list" })??;
                if page.directory != directory {
                    return Err(FsError::FileChanged { path: lister.path.to_string() }.into());
                }
                (lister, page)
            }
            Self::None => return Ok(None),
        };
        let next = match page.entries.last() {
            Some(last) if page.more => {
                let (lister, fetcher) = (Arc::clone(&lister), Arc::clone(&lister));
                let start_after = last.path.clone();
                let fetch = async move { fetcher.fetch(start_after).await };
                let fetch = AbortOnDropHandle::new(spawn_detached("list", fetch));
                Self::Fetching(lister, page.directory, fetch)
            }
            _ => Self::None,
        };
        Ok(Some((page.entries, next)))
    }
}

impl fmt::Debug for ListStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ListStream").finish_non_exhaustive()
    }
}

impl Stream for ListStream {
    type Item = Result<FileStatus, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}
