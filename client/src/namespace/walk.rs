//! Recursive directory listings as a stream.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};

use crate::error::ClientError;
use crate::metadata::Metadata;
use crate::namespace::listing::ListStream;

/// A stream of all files and directories under a directory, each with its full path. See
/// [`Client::walk`](crate::Client::walk).
///
/// A directory comes before its contents, and names are in byte order. As with a [`ListStream`], entries that are
/// created or deleted meanwhile may or may not appear. At most two pages per directory level are in memory. After an
/// error in one directory, the walk continues with the entry that follows that directory. Waiting for the next item is
/// cancel-safe.
pub struct WalkStream<E = ClientError> {
    list: Box<Lister<E>>,
    open: Vec<Listing<E>>,
    /// The directory that was returned last. It is entered when the next item is requested.
    next: Option<FsPath>,
}

/// The entries of one directory, each with its full path.
type Listing<E> = BoxStream<'static, Result<(FsPath, FileStatus), E>>;
type Lister<E> = dyn Fn(&FsPath) -> Listing<E> + Send;

impl WalkStream {
    /// Walks the directory at `path`. If `path` is an error, the stream yields only that error.
    pub(crate) fn new(metadata: Arc<Metadata>, path: Result<FsPath, ClientError>) -> Self {
        let list = Box::new(move |directory: &FsPath| {
            let directory = directory.clone();
            let entries = ListStream::new(Arc::clone(&metadata), directory.clone());
            let with_path = move |entry: Result<FileStatus, ClientError>| {
                let status = entry?;
                let path = directory.join(&status.path).map_err(|source| {
                    let path = format!("{directory}/{}", status.path);
                    ClientError::InvalidPath { path, source }
                })?;
                Ok((path, status))
            };
            entries.map(with_path).boxed()
        });
        match path {
            Ok(path) => Self { list, open: Vec::new(), next: Some(path) },
            Err(refusal) => {
                Self { list, open: vec![stream::iter([Err(refusal)]).boxed()], next: None }
            }
        }
    }
}

impl<E> WalkStream<E> {
    /// Walks `root` with listings that the caller filters or orders. `list` returns the entries of a directory, each
    /// with its full path.
    pub fn with_listing(
        root: FsPath,
        list: impl Fn(&FsPath) -> Listing<E> + Send + 'static,
    ) -> Self {
        Self { list: Box::new(list), open: Vec::new(), next: Some(root) }
    }

    /// Skips the contents of the directory that was returned last. Has no effect if the last entry was a file.
    pub fn skip_directory(&mut self) {
        self.next = None;
    }

    /// Returns the depth of the entry that was returned last: 1 for a direct child of the starting directory.
    pub fn depth(&self) -> usize {
        self.open.len()
    }

    /// Returns the next entry as its listing has it: a full path, and a status with only the name.
    pub async fn next_entry(&mut self) -> Option<Result<(FsPath, FileStatus), E>> {
        poll_fn(|context| self.poll_entry(context)).await
    }

    fn poll_entry(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(FsPath, FileStatus), E>>> {
        self.open.extend(self.next.take().as_ref().map(&self.list));
        while let Some(entries) = self.open.last_mut() {
            if let Some(entry) = ready!(entries.poll_next_unpin(context)) {
                let directory = entry.as_ref().ok().filter(|(_, status)| status.is_dir());
                self.next = directory.map(|(path, _)| path.clone());
                return Poll::Ready(Some(entry));
            }
            self.open.pop();
        }
        Poll::Ready(None)
    }
}

impl<E> Stream for WalkStream<E> {
    type Item = Result<FileStatus, E>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_entry(context)
            .map_ok(|(path, status)| FileStatus { path: path.to_string(), ..status })
    }
}

impl<E> fmt::Debug for WalkStream<E> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("WalkStream").field("depth", &self.depth()).finish_non_exhaustive()
    }
}
