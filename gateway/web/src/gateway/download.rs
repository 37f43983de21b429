//! A range of a file as the body of a response.
//!
//! The HTTP connection keeps the bytes that it was given while its client pauses. So only a fast client's connection
//! gets whole frames, within a budget, and the others get copies of small pieces. The stream from the datanode is
//! closed during a pause, and opened again afterwards.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, Bytes};
use doldam_client::{ByteStream, ClientError, FileReader, FsError};
use doldam_runtime::shares::{Holder, Share, Shares};
use doldam_runtime::tasks::spawn_detached;
use futures::{StreamExt, TryStreamExt, future, stream};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::Transfer;
use crate::Web;
use crate::admission::DOWNLOAD_MIB;

/// The namenode does not hold a file of at most this size, because it is read before the response begins.
const PIECE_BYTES: usize = 128 << 10;
/// A download releases its large buffers when its client has taken nothing for between one and two times this long.
const PAUSE: Duration = Duration::from_millis(500);
/// A client is fast if it took the previous frame within this time. A slower one would soon appear to pause.
const FAST_FRAME_TIME: Duration = Duration::from_millis(100);

impl Web {
    /// Returns a response body that streams the verified bytes of `range`, which must be within the file. A later read
    /// error closes the connection, so the response must set `Content-Length` for the client to notice.
    ///
    /// If `reader` was opened with a hold, the download continues after the file is replaced or deleted.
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
        if range.end - range.start > PIECE_BYTES as u64 {
            reader.keep_held();
        }
        let mut download =
            Download { web: self.clone(), reader, range, source: Arc::default(), transfer };
        let Some(first) = download.next().await? else { return Ok(Body::empty()) };
        let rest = stream::try_unfold(download, Download::step);
        Ok(Body::from_stream(stream::once(future::ready(Ok(first))).chain(rest)))
    }
}

/// The state of a download in progress.
struct Download {
    web: Web,
    reader: FileReader,
    /// The bytes that remain to be sent.
    range: Range<u64>,
    source: Arc<Parked>,
    transfer: Transfer,
}

/// A stream of the remaining bytes, with large buffers.
struct Source {
    stream: ByteStream,
    frame: Frame,
    _buffers: Share,
}

/// The latest frame of a stream.
#[derive(Default)]
struct Frame {
    unsent: Bytes,
    arrived: Option<Instant>,
    is_client_fast: bool,
}

impl Frame {
    /// Replaces a frame that was sent with the next one, which is empty at the end of the stream.
    async fn refill(
        &mut self,
        next: impl Future<Output = Result<Option<Bytes>, ClientError>>,
    ) -> Result<(), ClientError> {
        self.is_client_fast = self.arrived.is_some_and(|at| at.elapsed() < FAST_FRAME_TIME);
        self.unsent = Bytes::new(); // This lets the stream reuse the buffer.
        self.unsent = next.await?.unwrap_or_default();
        self.arrived = Some(Instant::now());
        Ok(())
    }

    /// Returns the next bytes for the connection. A whole frame counts towards `budget` until it is sent.
    fn take(&mut self, budget: &Shares, holder: &Holder) -> Bytes {
        if self.is_client_fast
            && let Some(share) = budget.try_take(holder, self.unsent.len().div_ceil(1 << 20))
        {
            let bytes = std::mem::take(&mut self.unsent);
            return Bytes::from_owner(LentFrame { bytes, _share: share });
        }
        let piece = Bytes::copy_from_slice(&self.unsent[..self.unsent.len().min(PIECE_BYTES)]);
        self.unsent.advance(piece.len());
        piece
    }
}

/// A frame that the connection is sending.
struct LentFrame {
    bytes: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for LentFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A download's source while the download waits for its client, and the time at which the wait began.
#[derive(Default)]
struct Parked(Mutex<Option<(Source, Instant)>>);

impl Parked {
    fn lock(&self) -> MutexGuard<'_, Option<(Source, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops the source once its client pauses.
    async fn release_when_idle(parked: Weak<Self>) {
        loop {
            sleep(PAUSE).await;
            let Some(parked) = parked.upgrade() else { return };
            if parked.lock().take_if(|(_, since)| since.elapsed() >= PAUSE).is_some() {
                return;
            }
        }
    }
}

impl Download {
    async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let wanted = (self.range.end - self.range.start).min(PIECE_BYTES as u64) as usize;
        if wanted == 0 {
            return Ok(None);
        }
        let parked = self.source.lock().take().map(|(source, _)| source);
        let bytes = if let Some(mut source) = parked.or_else(|| self.open_source()) {
            if source.frame.unsent.is_empty() {
                source.frame.refill(source.stream.try_next()).await?;
            }
            let budget = &self.web.shared.limits.lent_frames;
            let bytes = source.frame.take(budget, &self.transfer.holder);
            *self.source.lock() = Some((source, Instant::now()));
            bytes
        } else {
            let _turn = self.web.shared.limits.small_reads.take(&self.transfer.holder, 1).await;
            self.reader.read_at(self.range.start, wanted).await?
        };
        if bytes.is_empty() {
            return Err(FsError::FileChanged { path: self.reader.status().path.clone() }.into());
        }
        self.range.start += bytes.len() as u64;
        self.web.shared.metrics.sent(bytes.len());
        Ok(Some(bytes))
    }

    /// Opens a stream if more than one piece remains, and the user's share has space for its buffers.
    fn open_source(&self) -> Option<Source> {
        if self.range.end - self.range.start <= PIECE_BYTES as u64 {
            return None;
        }
        let buffers =
            self.web.shared.limits.buffers.try_take(&self.transfer.holder, DOWNLOAD_MIB)?;
        drop(spawn_detached(
            "release download",
            Parked::release_when_idle(Arc::downgrade(&self.source)),
        ));
        Some(Source {
            stream: self.reader.stream(self.range.clone()),
            frame: Frame::default(),
            _buffers: buffers,
        })
    }

    /// Returns the next chunk together with the remaining download, as `try_unfold` requires. Logs a read error.
    async fn step(mut self) -> Result<Option<(Bytes, Self)>, ClientError> {
        match self.next().await {
            Ok(bytes) => Ok(bytes.map(|bytes| (bytes, self))),
            Err(error) => {
                let (path, left) = (&self.reader.status().path, self.range.end - self.range.start);
                warn!(path, left, %error, "a download was interrupted");
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pieces in which the connection gets a frame of 1 MiB.
    async fn pieces(frame: &mut Frame, budget: &Shares) -> Vec<Bytes> {
        let bytes = Bytes::from(b"abc".repeat(1 << 19)).slice(..1 << 20);
        frame.refill(future::ready(Ok(Some(bytes.clone())))).await.unwrap();
        let pieces: Vec<Bytes> = std::iter::repeat_with(|| frame.take(budget, &Holder::Privileged))
            .take_while(|piece| !piece.is_empty())
            .collect();
        assert!(pieces.concat() == bytes);
        assert_eq!(pieces[0].as_ptr() == bytes.as_ptr(), pieces.len() == 1);
        pieces
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_fast_client_gets_whole_frames_and_only_within_the_budget() {
        let mut frame = Frame::default();
        let budget = Shares::new(1);
        assert_eq!(pieces(&mut frame, &budget).await.len(), 8, "its speed is unknown");
        let unsent = pieces(&mut frame, &budget).await;
        assert_eq!(unsent.len(), 1);
        assert_eq!(pieces(&mut frame, &budget).await.len(), 8, "the budget is used up");
        drop(unsent);
        assert_eq!(pieces(&mut frame, &budget).await.len(), 1);
        tokio::time::advance(FAST_FRAME_TIME).await;
        assert_eq!(pieces(&mut frame, &budget).await.len(), 8, "it has slowed down");
    }
}
