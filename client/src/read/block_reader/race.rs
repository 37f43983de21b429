//! Hedged reads: waits for one piece (frame) of a block from the current replica and, if that is late, also from a
//! second replica.
//!
//! The first replica to deliver verified bytes wins, and the other's connection is closed.
//! [`ReadPlan`](crate::engine::read_plan::ReadPlan) and [`Hedging`](crate::engine::hedge::Hedging) make the decisions.

use std::future::{Future, pending};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use doldam_proto::block::LocatedBlock;
use doldam_proto::fault::Code;
use doldam_proto::node::NodeAddress;

use super::BlockReader;
use crate::block_stream::StreamFailure;
use crate::block_stream::receive::VerifiedStream;
use crate::engine::hedge::Piece;
use crate::engine::read_plan::{LateStep, Side, silence};
use crate::read::open_file::OpenFile;

/// A pending request to one replica for the next piece (frame of data). Dropping it closes the connection.
type Attempt = Pin<Box<dyn Future<Output = Result<Delivery, StreamFailure>> + Send>>;

/// A verified piece (frame of data) from a replica, with its stream and timings.
struct Delivery {
    stream: VerifiedStream,
    bytes: Bytes,
    /// The receive buffer, returned for reuse.
    buffer: BytesMut,
    /// The time from the request to the first byte of its response; `None` if an existing stream was continued.
    answered_after: Option<Duration>,
    /// The time from the start of this attempt until the piece arrived.
    took: Duration,
}

/// The pending requests for one piece of data: one to the current replica and, during a hedged read, one to the second.
#[derive(Default)]
struct PendingReads {
    current: Option<Attempt>,
    second: Option<Attempt>,
}

impl PendingReads {
    /// Waits for either request to finish. Cancel-safe.
    async fn outcome(&mut self) -> (Side, Result<Delivery, StreamFailure>) {
        async fn of(attempt: Option<&mut Attempt>) -> Result<Delivery, StreamFailure> {
            match attempt {
                Some(attempt) => attempt.await,
                None => pending().await,
            }
        }
        tokio::select! {
            biased;
            outcome = of(self.current.as_mut()) => (Side::Current, outcome),
            outcome = of(self.second.as_mut()) => (Side::Second, outcome),
        }
    }
}

impl BlockReader {
    /// Returns the next piece and its offset in the source, or `None` if all requested replicas failed. Each request is
    /// limited by the timeouts of its connection.
    pub(super) async fn race(&mut self, buffer: &mut BytesMut) -> Option<(u64, Bytes)> {
        self.plan.cancel_hedge(); // A cancelled call may have left a hedged request in the plan.
        let file = Arc::clone(&self.file);
        let (choice, node) = (&file.inner.choice, self.plan.current()?.clone());
        // Take the stream out while it is in use, so that dropping this future also drops the half-read stream.
        let stream = self.stream.take();
        let piece = if stream.is_some() { Piece::Next } else { Piece::First };
        let (started, late_after) = (choice.now(), choice.late_after(piece));
        let current = self.ask(&node, stream, std::mem::take(buffer));
        let mut asked = PendingReads { current: Some(current), second: None };
        while asked.current.is_some() {
            let ended = tokio::select! {
                biased;
                ended = asked.outcome() => Some(ended),
                () = sleep(late_after) => None,
            };
            match ended {
                Some((side, Ok(delivery))) => {
                    choice.waited(piece, choice.now().saturating_sub(started));
                    return Some(self.won(side, delivery, buffer));
                }
                Some((side, Err(failure))) => self.lost(&mut asked, side, failure).await,
                None => self.late(&mut asked, late_after.unwrap_or_default()),
            }
        }
        None
    }

    /// Reads the next frame of data from `stream` or, without one, requests the rest of the range from `node`.
    fn ask(&self, node: &NodeAddress, stream: Option<VerifiedStream>, buffer: BytesMut) -> Attempt {
        let (file, block) = (Arc::clone(&self.file), Arc::clone(&self.source));
        let range = self.in_source(self.position)..self.in_source(self.end).min(block.length);
        Box::pin(ask(file, block, node.clone(), range, stream, buffer))
    }

    /// Makes the replica that delivered first the current one, and returns its data with the offset in the source.
    fn won(&mut self, side: Side, delivery: Delivery, buffer: &mut BytesMut) -> (u64, Bytes) {
        let choice = &self.file.inner.choice;
        let Delivery { stream, bytes, buffer: used, answered_after, took } = delivery;
        if let Some(node) = self.plan.node(side) {
            choice.delivered(node.id, answered_after, bytes.len() as u64, took);
        }
        let other = self.plan.delivered(side);
        if side == Side::Second {
            self.file.note_hedge_won();
            if let Some(late) = other {
                tracing::debug!(block = %self.source.id, node = %late, "a second replica was faster");
                choice.failed(late.id);
            }
        }
        *buffer = used;
        let start = stream.position() - bytes.len() as u64;
        if stream.has_ended() {
            self.values = stream.finish();
        } else {
            self.stream = Some(stream);
        }
        (start, bytes)
    }

    /// Records that the replica `side` failed. If the other replica of a hedged read has a pending request, that
    /// replica becomes the current one.
    async fn lost(&mut self, asked: &mut PendingReads, side: Side, mut failure: StreamFailure) {
        // A missing replica is not corruption while the file is being written, because its last block moves between
        // datanodes.
        failure.bad_data &= !(failure.code == Code::NotFound && self.file.status.being_written);
        let second = asked.second.take();
        match side {
            Side::Current => asked.current = second,
            Side::Second => {}
        }
        let node = self.plan.node(side).cloned();
        let goes_on = side == Side::Current && asked.current.is_some();
        if goes_on {
            self.file.note_failover();
        }
        self.failed_over |= asked.current.is_none();
        self.plan.failed(side, failure.fault(), failure.bad_data);
        if let Some(node) = node {
            self.file.note_failure(&self.source, &node, &failure).await;
        }
    }

    /// Handles the case that no requested replica has sent anything for `late_after`.
    fn late(&mut self, asked: &mut PendingReads, late_after: Duration) {
        let Some(current) = self.plan.current().cloned() else { return };
        let file = Arc::clone(&self.file);
        let choice = &file.inner.choice;
        let line = self.plan.queue_mut();
        file.order(line);
        // Switching to a datanode that also failed recently is pointless: the wait would only start over.
        let is_better = line.first().is_some_and(|next| !choice.is_penalized(next.id));
        let known_silent = is_better && choice.is_penalized(current.id);
        match self.plan.late(late_after, known_silent, || choice.take_hedge()) {
            LateStep::Wait => {}
            LateStep::Hedge(node) => {
                asked.second = Some(self.ask(&node, None, BytesMut::new()));
                file.note_hedge();
            }
            LateStep::Replace(node) => {
                choice.failed(current.id);
                asked.current = asked.second.replace(self.ask(&node, None, BytesMut::new()));
                file.note_failover();
                file.note_hedge();
            }
            LateStep::Leave => {
                asked.current = None;
                self.failed_over = true;
                self.plan.failed(Side::Current, silence(late_after).into(), false);
            }
        }
    }
}

/// Reads one frame of data from `node`, opening a stream first if `stream` is `None`.
async fn ask(
    file: Arc<OpenFile>,
    block: Arc<LocatedBlock>,
    node: NodeAddress,
    range: Range<u64>,
    stream: Option<VerifiedStream>,
    mut buffer: BytesMut,
) -> Result<Delivery, StreamFailure> {
    let choice = &file.inner.choice;
    let started = choice.now();
    let since = |started| choice.now().saturating_sub(started);
    let (mut stream, answered_after) = if let Some(stream) = stream {
        (stream, None)
    } else {
        let (streams, trace) = (&file.inner.streams, file.trace.as_str());
        let stream = VerifiedStream::open(streams, &node, &block, range, trace).await?;
        (stream, Some(since(started)))
    };
    let Some(bytes) = stream.next(&mut buffer).await? else {
        let cause = "the stream ended without data".to_owned();
        return Err(StreamFailure { cause, ..StreamFailure::default() });
    };
    Ok(Delivery { stream, bytes, buffer, answered_after, took: since(started) })
}

/// Sleeps for `late_after`, or forever if it is `None`.
async fn sleep(late_after: Option<Duration>) {
    match late_after {
        Some(late_after) => tokio::time::sleep(late_after).await,
        None => pending().await,
    }
}
