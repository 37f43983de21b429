//! Receives the body of an upload and writes it to a file. It enforces a minimum transfer rate, and holds no large
//! buffers while it waits for its client.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::StatusCode;
use axum::http::request::Parts;
use bytes::Bytes;
use doldam_client::{ClientError, FileWriter};
use doldam_runtime::shares::Share;
use tokio::time::timeout;

use super::Transfer;
use crate::Web;
use crate::admission::UPLOAD_MIB;
use crate::error::{HttpError, bad_request};
use crate::files::digests::check_trailers;
use crate::upload_timeout::{TooSlow, UploadTimeout};

const SEND_AGAIN: &str = "check the connection, and upload the file again";
/// The most bytes that an upload buffers while it has no share of the large buffers, apart from its latest chunk.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// An upload releases its large buffers when its client has sent nothing for this long.
const PAUSE: Duration = Duration::from_millis(500);

/// The body of an upload request, which times out if it arrives too slowly.
pub struct Upload<'a> {
    web: &'a Web,
    body: &'a mut Body,
    pace: UploadTimeout,
    /// The number of bytes received so far.
    received: usize,
    transfer: Transfer,
    /// The share of the large buffers, which accounts for the bytes that the writer retains.
    buffers: Option<Share>,
}

impl<'a> Upload<'a> {
    /// Wraps the request `body`. The client may take at most `timeout` to send each 64 KiB.
    pub fn new(web: &'a Web, request: &Parts, body: &'a mut Body, timeout: Duration) -> Self {
        Self {
            web,
            body,
            pace: UploadTimeout::new(timeout),
            received: 0,
            transfer: web.start_transfer(request),
            buffers: None,
        }
    }

    /// Writes the rest of the body to `file`, and passes each chunk to `inspect`. If the connection breaks, this future
    /// fails or is dropped.
    ///
    /// Keep this upload until `file` is closed, because the file holds its large buffers until then.
    ///
    /// # Errors
    ///
    /// Fails like [`receive`](Self::receive), or if the file cannot be written.
    ///
    /// # Panics
    ///
    /// Panics if the share of the large buffers cannot shrink, which would be a bug.
    pub async fn write_to<E: From<HttpError> + From<ClientError>>(
        &mut self,
        file: &mut FileWriter,
        mut inspect: impl FnMut(&[u8]),
    ) -> Result<(), E> {
        let mut held = self.received;
        loop {
            if self.buffers.is_none() && held > SMALL_BYTES_MAX {
                self.buffers =
                    self.web.shared.limits.buffers.try_take(&self.transfer.holder, UPLOAD_MIB);
            }
            let received = match self.buffers {
                Some(_) => timeout(PAUSE, self.receive()).await.ok(),
                None if held > SMALL_BYTES_MAX => None,
                None => Some(self.receive().await),
            };
            let Some(received) = received else {
                file.release_memory().await?;
                (self.buffers, held) = (None, 0);
                continue;
            };
            let Some(bytes) = received? else {
                if let Some(buffers) = &mut self.buffers {
                    // A short body needs less. The first and the last buffer may be partly filled.
                    let is_resized = buffers.try_resize(UPLOAD_MIB.min((held >> 20) + 2));
                    assert!(is_resized, "a share can always shrink");
                }
                return Ok(());
            };
            inspect(&bytes);
            held = held.saturating_add(bytes.len());
            file.write_chunk(&bytes).await?;
        }
    }

    /// Returns the next chunk, or `None` once the whole body has arrived.
    ///
    /// # Errors
    ///
    /// Returns status 400 if the upload was interrupted, and 408 if it is too slow.
    pub async fn receive(&mut self) -> Result<Option<Bytes>, HttpError> {
        loop {
            let frame = poll_fn(|context| Pin::new(&mut *self.body).poll_frame(context));
            let frame = match self.pace.wait(frame).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(cause))) => {
                    let error = bad_request(format!("the upload was interrupted: {cause}"));
                    return Err(error.with_next_step(SEND_AGAIN));
                }
                Err(TooSlow) => {
                    return Err(HttpError::new(
                        StatusCode::REQUEST_TIMEOUT,
                        "the upload was too slow; the file was not stored",
                        SEND_AGAIN,
                    ));
                }
            };
            if let Some(trailers) = frame.trailers_ref() {
                check_trailers(trailers)?;
            }
            if let Ok(bytes) = frame.into_data() {
                self.pace.received(bytes.len());
                self.received = self.received.saturating_add(bytes.len());
                self.web.shared.metrics.received(bytes.len());
                return Ok(Some(bytes));
            }
        }
    }
}
