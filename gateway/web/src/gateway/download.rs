//! A range of a file as the body of a response.

use std::io::SeekFrom;
use std::ops::Range;

use axum::body::Body;
use bytes::Bytes;
use doldam_client::{ClientError, FileReader, FsError};
use futures::{StreamExt, future, stream};
use tokio::io::AsyncSeekExt;
use tracing::warn;

use super::Transfer;
use crate::Web;

impl Web {
    /// Returns a response body that streams the verified bytes of `range`, which must be within the file. A later read
    /// error closes the connection, so the response must set `Content-Length` for the client to notice.
    ///
    /// # Errors
    ///
    /// Fails if the first bytes cannot be read.
    pub async fn download(
        &self,
        mut reader: FileReader,
        range: Range<u64>,
        transfer: Transfer,
    ) -> Result<Body, ClientError> {
        let seek = reader.seek(SeekFrom::Start(range.start)).await;
        seek.map_err(|why| ClientError::InvalidOption { option: "offset", why: why.to_string() })?;
        let (path, left) = (reader.status().path.clone(), range.end - range.start);
        let mut download = Download { web: self.clone(), path, reader, left, _transfer: transfer };
        let Some(first) = download.next().await? else { return Ok(Body::empty()) };
        let rest = stream::try_unfold(download, Download::step);
        Ok(Body::from_stream(stream::once(future::ready(Ok(first))).chain(rest)))
    }
}

/// The state of a download in progress.
struct Download {
    web: Web,
    path: String,
    reader: FileReader,
    left: u64,
    _transfer: Transfer,
}

impl Download {
    async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        if self.left == 0 {
            return Ok(None);
        }
        let Some(mut bytes) = self.reader.read_chunk().await? else {
            return Err(FsError::FileChanged { path: self.path.clone() }.into());
        };
        bytes.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.left -= bytes.len() as u64;
        self.web.shared.metrics.sent(bytes.len());
        Ok(Some(bytes))
    }

    /// Returns the next chunk together with the remaining download, as `try_unfold` requires. Logs a read error.
    async fn step(mut self) -> Result<Option<(Bytes, Self)>, ClientError> {
        match self.next().await {
            Ok(bytes) => Ok(bytes.map(|bytes| (bytes, self))),
            Err(error) => {
                warn!(path = self.path, left = self.left, %error, "a download was interrupted");
                Err(error)
            }
        }
    }
}
