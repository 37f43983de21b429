//! The body of a gRPC response on the server.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use tonic::body::Body;

use crate::admission::RequestGuard;

/// The number of frames after which a body that never waits yields to other tasks. A unary response has only two.
const FRAMES_PER_TURN: u8 = 4;

/// A response body that makes its request count as in progress until the body is dropped. A connection with a streaming
/// call therefore never counts as idle.
///
/// It also yields, so that the connection's task can send its frames and respond to keepalive pings. A `yield_now` in
/// the handler's stream is not enough: tonic returns the messages that it has buffered instead of waiting, and hyper
/// then polls again immediately.
pub(super) struct ResponseBody {
    body: Body,
    /// The frames since the body last waited.
    frames: u8,
    _guard: RequestGuard,
}

impl ResponseBody {
    pub(super) fn new(body: Body, guard: RequestGuard) -> Self {
        Self { body, frames: 0, _guard: guard }
    }
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        let frames = std::mem::take(&mut self.frames);
        if frames >= FRAMES_PER_TURN {
            ready!(pin!(tokio::task::yield_now()).poll(context));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.frames = frames + 1;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
