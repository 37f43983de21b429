//! Receives the body of an upload, and enforces a minimum transfer rate.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::StatusCode;
use bytes::Bytes;

use crate::Web;
use crate::error::{HttpError, bad_request};
use crate::files::digests::check_trailers;
use crate::upload_timeout::{TooSlow, UploadTimeout};

const SEND_AGAIN: &str = "check the connection, and upload the file again";

/// The body of an upload request, which times out if it arrives too slowly.
pub struct Upload<'a> {
    web: &'a Web,
    body: &'a mut Body,
    pace: UploadTimeout,
}

impl<'a> Upload<'a> {
    /// Wraps the request `body`. The client may take at most `timeout` to send each 64 KiB.
    pub fn new(web: &'a Web, body: &'a mut Body, timeout: Duration) -> Self {
        Self { web, body, pace: UploadTimeout::new(timeout) }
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
                self.web.shared.metrics.received(bytes.len());
                return Ok(Some(bytes));
            }
        }
    }
}
