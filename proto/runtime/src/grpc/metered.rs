//! Charges the messages of a gRPC call to a user's [`Share`] of a memory budget, for as long as the server holds them.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::body::{Body as _, Frame, Incoming};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use crate::shares::Share;

/// How long a client may take to send each further part of a request.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The length of the prefix of each gRPC message.
const PREFIX_BYTES: usize = 5;

/// Why a call was ended before its response was sent.
#[derive(Debug)]
#[non_exhaustive]
pub enum MeterError {
    /// The user's share cannot hold the message.
    OverBudget,
    /// The request is too long or incomplete.
    Failed(Status),
}

/// Receives a whole request that has one message of at most `bytes_max`, and adds its size to `share`. `check` gets
/// the encoded message.
///
/// # Errors
/// Fails if the share cannot grow, or the request is too long, stalls, is interrupted or fails `check`.
pub async fn receive(
    mut body: Incoming,
    share: &mut Share,
    bytes_max: usize,
    check: fn(&[u8]) -> Result<(), Status>,
) -> Result<Body, MeterError> {
    let checked = |data: Bytes| {
        check(data.get(PREFIX_BYTES..).unwrap_or_default()).map_err(MeterError::Failed)?;
        let first = Some(Ok(Frame::data(data)));
        Ok(Body::new(Prefetched { first, rest: Body::empty(), _share: None }))
    };
    let (base, mut whole) = (share.amount(), BytesMut::new());
    while !body.is_end_stream() {
        let frame =
            timeout(STALL_TIMEOUT, poll_fn(|context| Pin::new(&mut body).poll_frame(context)))
                .await;
        let frame = frame.map_err(|_elapsed| {
            MeterError::Failed(Status::deadline_exceeded("the request stalled"))
        })?;
        let Some(frame) = frame else { break };
        let frame =
            frame.map_err(|cause| MeterError::Failed(Status::cancelled(cause.to_string())))?;
        let Ok(data) = frame.into_data() else { continue };
        // The share's initial amount covers a request of one frame.
        if whole.is_empty() && body.is_end_stream() {
            return checked(data);
        }
        if whole.len() + data.len() > PREFIX_BYTES + bytes_max {
            let why = format!("the request exceeds the limit of {bytes_max} bytes");
            return Err(MeterError::Failed(Status::out_of_range(why)));
        }
        // Copy the data, because even one byte of a frame would keep a whole buffer of the connection alive.
        whole.extend_from_slice(&data);
        if !share.try_resize(base + whole.capacity()) {
            return Err(MeterError::OverBudget);
        }
    }
    checked(whole.freeze())
}

/// Encodes a response of one message, and resizes `share` to `base` plus its size. The share is released when the
/// message has been written to the connection.
///
/// # Errors
/// Fails if the share cannot grow.
pub async fn send(mut body: Body, mut share: Share, base: usize) -> Result<Body, MeterError> {
    let first = match poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        None => return Ok(Body::empty()),
        Some(Ok(frame)) => match frame.into_data() {
            Ok(data) if !share.try_resize(base + data.len()) => return Err(MeterError::OverBudget),
            Ok(data) => Ok(Frame::data(Bytes::from_owner(Charged { data, _share: share }))),
            Err(trailers) => Ok(trailers),
        },
        Some(Err(status)) => Err(status),
    };
    Ok(Body::new(Prefetched { first: Some(first), rest: body, _share: None }))
}

/// Keeps `share` until a streamed response has ended.
pub fn hold(body: Body, share: Share) -> Body {
    Body::new(Prefetched { first: None, rest: body, _share: Some(share) })
}

struct Charged {
    data: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// A body whose first frame may already have been taken from `rest`.
struct Prefetched {
    first: Option<Result<Frame<Bytes>, Status>>,
    rest: Body,
    _share: Option<Share>,
}

impl hyper::body::Body for Prefetched {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }
}
