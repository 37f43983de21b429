//! Everything below a directory as a stream.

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

/// All files and directories below a directory, each with its whole path: see [`Client::walk`](crate::Client::walk).
///
/// A directory comes before what is in it, names in byte order. As with a [`ListStream`], what comes or goes meanwhile
/// may or may not be seen. Memory is bounded by two pages for each level. After an error in one directory the walk goes
/// on with what follows it. Dropping a future that waits for the next item loses nothing.
pub struct WalkStream {
    metadata: Arc<Metadata>,
    open: Vec<(FsPath, ListStream)>,
    /// Returned last, and entered when more is asked for.
    next: Option<FsPath>,
    refusal: Option<ClientError>,
}

impl WalkStream {
    /// What is below the directory at `path`, or why that is none.
    pub(crate) fn new(metadata: Arc<Metadata>, path: Result<FsPath, ClientError>) -> Self {
        let (next, refusal) = match path {
            Ok(path) => (Some(path), None),
            Err(refusal) => (None, Some(refusal)),
        };
        Self { metadata, open: Vec::new(), next, refusal }
    }

    /// Leaves out what is below the directory that was returned last. Does nothing after a file.
    pub fn skip_directory(&mut self) {
        self.next = None;
    }

    /// How far below the start the entry that was returned last is: 1 for what is in the directory itself.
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
