//! A response body that holds its concurrency permit until it is fully sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use hyper::body::{Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;

/// Attaches the semaphore permit `place` to `response`. The permit is released when the whole body has been sent or the
/// connection ends, which is later than the handler's return.
pub fn keep_place(response: Response, place: OwnedSemaphorePermit) -> Response {
    hold_until_sent(response, place)
}

/// Attaches `permit` to `response`, so that it is dropped when the whole body has been sent or the connection ends.
pub fn hold_until_sent<P: Send + Unpin + 'static>(response: Response, permit: P) -> Response {
    response.map(|body| Body::new(BodyWithPermit { body, _permit: permit }))
}

struct BodyWithPermit<P> {
    body: Body,
    _permit: P,
}

impl<P: Unpin> HttpBody for BodyWithPermit<P> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
