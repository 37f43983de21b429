//! One direction of a simulated connection.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::time::Instant;

use super::Network;
use super::late_resets::without_late_resets;
use crate::simulation::process::Incarnation;

/// The maximum number of bytes in transit. Beyond this a writer blocks, as with a full socket buffer.
const ROOM_BYTES: usize = 256 << 10;

/// Carries the bytes of one direction of a connection, with simulated latency.
#[derive(Debug)]
pub(super) struct Pipe {
    network: Arc<Network>,
    pub(super) from: Arc<Incarnation>,
    pub(super) to: Arc<Incarnation>,
    label: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    pieces: VecDeque<Piece>,
    bytes: usize,
    closed: bool,
    reset: bool,
    /// Whether one end has lost power. Nothing is delivered then, and neither end gets an error.
    silent: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug)]
struct Piece {
    arrives: Instant,
    bytes: Bytes,
}

/// The result of polling a pipe for data.
pub(super) enum Next {
    /// The read has finished with data, the end of the stream, or an error.
    Done(io::Result<()>),
    /// The next data arrives at this time.
    Until(Instant),
    /// No data is due. The reader must wait until it is woken.
    Wait,
}

impl Pipe {
    pub(super) fn new(
        network: Arc<Network>,
        from: Arc<Incarnation>,
        to: Arc<Incarnation>,
        label: String,
    ) -> Arc<Self> {
        Arc::new(Self { network, from, to, label, state: Mutex::default() })
    }

    /// Resets the pipe: data in transit is discarded, and both ends get an error.
    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        state.reset = true;
        state.pieces.clear();
        state.bytes = 0;
        drop(state);
        self.wake();
    }

    /// Stops all delivery without an error, because one end has lost power.
    pub(super) fn silence(&self) {
        self.state.lock().silent = true;
    }

    /// Wakes the waiting reader and writer.
    pub(super) fn wake(&self) {
        let (reader, writer) = {
            let mut state = self.state.lock();
            (state.reader.take(), state.writer.take())
        };
        [reader, writer].into_iter().flatten().for_each(Waker::wake);
    }

    /// Closes the sending side. The reader gets the end of the stream after the remaining data.
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.wake();
    }

    /// Closes the receiving side, so that further writes fail.
    pub(super) fn abandon(&self) {
        let is_over = {
            let state = self.state.lock();
            state.closed && state.pieces.is_empty()
        };
        if !is_over && self.to.is_alive() {
            self.reset();
        }
    }

    /// Copies the data that has arrived into `buffer`. With `peeks`, the data is not consumed.
    pub(super) fn read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        peeks: bool,
    ) -> Next {
        if !self.to.is_alive() {
            return Next::Done(Err(ErrorKind::ConnectionReset.into()));
        }
        let is_blocked = self.network.is_blocked(self.from.name(), self.to.name());
        let mut state = self.state.lock();
        if state.reset {
            return Next::Done(Err(ErrorKind::ConnectionReset.into()));
        }
        state.reader = Some(context.waker().clone());
        if is_blocked || state.silent {
            return Next::Wait;
        }
        let (now, is_closed) = (Instant::now(), state.closed);
        match state.pieces.front_mut() {
            None if is_closed => Next::Done(Ok(())),
            None => Next::Wait,
            Some(piece) if piece.arrives > now => Next::Until(piece.arrives),
            Some(piece) => {
                let count = piece.bytes.len().min(buffer.remaining());
                buffer.put_slice(&piece.bytes[..count]);
                if peeks {
                    return Next::Done(Ok(()));
                }
                piece.bytes.advance(count);
                if piece.bytes.is_empty() {
                    state.pieces.pop_front();
                }
                state.bytes -= count;
                let writer = state.writer.take();
                drop(state);
                writer.into_iter().for_each(Waker::wake);
                Next::Done(Ok(()))
            }
        }
    }

    pub(super) fn write(&self, context: &Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let kept = without_late_resets(bytes);
        // A partial write could not tell the caller where to continue.
        if kept.len() == bytes.len() || kept.len() > ROOM_BYTES - self.state.lock().bytes {
            self.send(context, bytes)
        } else if kept.is_empty() {
            Poll::Ready(Ok(bytes.len()))
        } else {
            self.send(context, &kept).map_ok(|_| bytes.len())
        }
    }

    fn send(&self, context: &Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.from.is_alive() {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        if self.network.resets() {
            self.network.trace.line("net", format_args!("resets {}", self.label));
            self.reset();
        }
        // On a blocked link, queue the data with no latency. It is held back until the link heals.
        let latency = self.network.latency(self.from.name(), self.to.name()).unwrap_or_default();
        let mut state = self.state.lock();
        if state.reset || state.closed {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let count = bytes.len().min(ROOM_BYTES - state.bytes);
        if count == 0 {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        // Preserve the order: data never arrives before the previous write, whatever its own latency.
        let before = state.pieces.back().map(|piece| piece.arrives);
        let arrives = (Instant::now() + latency).max(before.unwrap_or_else(Instant::now));
        let bytes = Bytes::copy_from_slice(&bytes[..count]);
        let checksum = crc32c::crc32c(&bytes);
        self.network
            .trace
            .line(self.from.name(), format_args!("sends {} {count} {checksum:08x}", self.label));
        state.pieces.push_back(Piece { arrives, bytes });
        state.bytes += count;
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(count))
    }
}
