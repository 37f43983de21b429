//! The request and response bodies of gRPC client calls, transferred in chunks under HTTP/2 flow control.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use hyper::body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

use super::channel::lost;

/// A future that sends a request body. It completes on the first poll in the usual case: one message that fits the
/// flow-control window.
pub(super) struct Sending {
    body: Body,
    stream: SendStream<Bytes>,
    /// A chunk that was taken from the body but not yet sent.
    piece: Option<Bytes>,
}

impl Sending {
    pub(super) fn new(body: Body, stream: SendStream<Bytes>) -> Self {
        Self { body, stream, piece: None }
    }

    /// Polls for the next chunk of the body. Returns `None` at the end of the body, or if the server has reset the
    /// stream.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            match Pin::new(&mut self.body).poll_frame(context) {
                // Skip frames without data. They would be trailers, which gRPC clients never send.
                Poll::Ready(Some(Ok(frame))) => {
                    if let Ok(piece) = frame.into_data() {
                        return Poll::Ready(Ok(Some(piece)));
                    }
                }
                Poll::Ready(Some(Err(cause))) => {
                    self.stream.send_reset(Reason::CANCEL);
                    return Poll::Ready(Err(cause));
                }
                Poll::Ready(None) => return Poll::Ready(Ok(None)),
                Poll::Pending => return self.stream.poll_reset(context).map(|_reason| Ok(None)),
            }
        }
    }

    /// Sends a chunk. Errors are ignored, because the task that waits for the response also sees the connection's
    /// failure.
    fn send(&mut self, piece: Bytes, is_last: bool) {
        let _ = self.stream.send_data(piece, is_last);
    }
}

impl Future for Sending {
    type Output = Result<(), Status>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let Some(mut piece) = self.piece.take() else {
                let Some(piece) = ready!(self.poll_piece(context))? else {
                    self.send(Bytes::new(), true);
                    return Poll::Ready(Ok(()));
                };
                self.piece = Some(piece);
                continue;
            };
            self.stream.reserve_capacity(piece.len());
            let room = self.stream.capacity();
            if room < piece.len() {
                let now = piece.split_to(room);
                self.piece = Some(piece);
                if !now.is_empty() {
                    self.send(now, false);
                } else if !matches!(ready!(self.stream.poll_capacity(context)), Some(Ok(_))) {
                    return Poll::Ready(Ok(())); // The stream is closed.
                }
                continue;
            }
            // Poll for the next chunk before sending this one, so that the last chunk can carry the end-of-stream flag.
            match self.poll_piece(context)? {
                Poll::Ready(None) => {
                    self.send(piece, true);
                    return Poll::Ready(Ok(()));
                }
                Poll::Ready(next) => {
                    self.send(piece, false);
                    self.piece = next;
                }
                Poll::Pending => {
                    self.send(piece, false);
                    return Poll::Pending;
                }
            }
        }
    }
}

/// The body of a gRPC response.
#[derive(Debug)]
pub struct Answer {
    stream: RecvStream,
}

impl Answer {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self { stream }
    }
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(piece) = ready!(self.stream.poll_data(context)) {
            let piece = piece.map_err(lost)?;
            self.stream.flow_control().release_capacity(piece.len()).map_err(lost)?;
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        let trailers = ready!(self.stream.poll_trailers(context)).map_err(lost)?;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
