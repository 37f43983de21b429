//! Recursive directory listings as a stream.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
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
pub struct WalkStream {
    metadata: Arc<Metadata>,
    open: Vec<(FsPath, ListStream)>,
    /// The directory that was returned last. It is entered when the next item is requested.
    next: Option<FsPath>,
    refusal: Option<ClientError>,
}

impl WalkStream {
    /// Walks the directory at `path`. If `path` is an error, the stream yields only that error.
    pub(crate) fn new(metadata: Arc<Metadata>, path: Result<FsPath, ClientError>) -> Self {
        let (next, refusal) = match path {
            Ok(path) => (Some(path), None),
            Err(refusal) => (None, Some(refusal)),
        };
        Self { metadata, open: Vec::new(), next, refusal }
    }

    /// Skips the contents of the directory that was returned last. Has no effect if the last entry was a file.
    pub fn skip_directory(&mut self) {
        self.next = None;
    }

    /// Returns the depth of the entry that was returned last: 1 for a direct child of the starting directory.
    pub fn depth(&self) -> usize {
        self.open.len()
    }

    fn enter(&mut self, directory: FsPath) {
        let entries = ListStream::new(Arc::clone(&self.metadata), directory.clone());
        self.open.push((directory, entries));
    }
}

impl Stream for WalkStream {
    type Item = Result<FileStatus, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(refusal) = self.refusal.take() {
            return Poll::Ready(Some(Err(refusal)));
        }
        loop {
            if let Some(directory) = self.next.take() {
                self.enter(directory);
            }
            let Some((directory, entries)) = self.open.last_mut() else {
                return Poll::Ready(None);
            };
            let Some(entry) = ready!(entries.poll_next_unpin(context)) else {
                self.open.pop();
                continue;
            };
            let found = entry.and_then(|status| {
                let path = directory.join(&status.path).map_err(|source| {
                    let path = format!("{directory}/{}", status.path);
                    ClientError::InvalidPath { path, source }
                })?;
                Ok((path, status))
            });
            return Poll::Ready(Some(match found {
                Ok((path, status)) => {
                    let whole = path.to_string();
                    self.next = status.is_dir().then_some(path);
                    Ok(FileStatus { path: whole, ..status })
                }
                Err(error) => Err(error),
            }));
        }
    }
}

impl fmt::Debug for WalkStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let directory = self.open.last().map(|(directory, _)| directory);
        formatter.debug_struct("WalkStream").field("directory", &directory).finish_non_exhaustive()
    }
}
