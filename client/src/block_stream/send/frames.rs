//! The sending half of a block write: hashes the data and sends it in frames.

use bytes::{BufMut, BytesMut};
use doldam_proto::digest::{BlockTree, VALUE_BYTES};
use doldam_proto::frame::header::{FrameHeader, HEADER_BYTES};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_runtime::connection::ConnectionWriter;
use tokio::time::timeout;

use super::window::Window;
use super::{Failure, Outgoing, SendFailure, SendWatch, commit_of};
use crate::BandwidthLimit;
use crate::block_stream::Streams;
use crate::write::source::{BlockSource, Mark, Next, Payload};

const HEAD_BYTES: usize =
    HEADER_BYTES + FRAME_PAYLOAD_BYTES.div_ceil(GROUP_BYTES as usize) * VALUE_BYTES;

/// Sends the rest of the block, starting after the bytes that `tree` already covers.
pub(super) async fn send_frames(
    streams: &Streams,
    writer: &mut ConnectionWriter,
    outgoing: &Outgoing,
    source: &BlockSource,
    tree: &mut BlockTree,
    window: &Window,
    watch: &dyn SendWatch,
) -> Result<(), Failure> {
    let mut head = BytesMut::with_capacity(HEAD_BYTES);
    let limit = streams.bandwidth.as_ref().filter(|_| matches!(source, BlockSource::File { .. }));
    let mut scratch =
        source.scratch(limit.map_or(FRAME_PAYLOAD_BYTES as u64, BandwidthLimit::step_bytes));
    let mut noted = None;
    loop {
        let Next { payload, last, mark } =
            next(streams, source, tree.length(), noted, window, &mut scratch).await?;
        let payload: &[u8] = match &payload {
            Payload::Scratch(bytes) => &scratch[..*bytes],
            Payload::Kept(bytes) => bytes,
        };
        noted = mark.or(noted);
        let frame = Frame::new(tree.length(), payload.len(), last, mark, window);
        if frame.is_due() {
            if let Some(limit) = limit {
                limit.wait(payload.len() as u64).await;
            }
            window.room(payload.len() as u64).await;
            head.clear();
            head.put_slice(&frame.header().encode());
            frame.push(tree, payload, &mut head);
            if let Some(mark) = mark {
                window.note(mark, commit_of(outgoing, tree)?);
            }
            // Computing the block hash visits the hash of every 64 KiB group, so it is done only for the last frame.
            let value =
                if last { tree.digest().map(|digest| digest.chaining_value.0) } else { None };
            window.sending(tree.length(), frame.sync);
            let value = value.as_ref().map_or(&[][..], |value| value);
            writer.write_all_vectored(&[&head, payload, value]).await.map_err(Failure::Stream)?;
        } else if let Some(mark) = mark {
            window.note(mark, commit_of(outgoing, tree)?);
        }
        if mark.is_some()
            && let Some((commit, synced)) = window.take_reached()
        {
            watch.reached(commit, synced);
        }
        if last {
            window.ended();
            watch.all_sent();
            return Ok(());
        }
    }
}

/// Waits up to `stall_timeout` for the source's next bytes. An idle pipeline sends no acknowledgements, so this timeout
/// must be shorter than the acknowledgement timeout.
async fn next(
    streams: &Streams,
    source: &BlockSource,
    position: u64,
    noted: Option<Mark>,
    window: &Window,
    scratch: &mut [u8],
) -> Result<Next, Failure> {
    loop {
        match timeout(streams.stall_timeout, source.next(position, noted, scratch)).await {
            Ok(next) => return Ok(next.map_err(SendFailure::from)?),
            // Acknowledgements are still outstanding, and those have their own timeouts.
            Err(_elapsed) if window.is_ack_pending() => {}
            Err(_elapsed) => return Err(SendFailure::Stalled.into()),
        }
    }
}

/// A frame that is about to be sent.
struct Frame {
    /// The number of bytes of the block that were sent before this frame. The frame itself begins at `start`, which is
    /// `position` rounded down to a 64 KiB group boundary.
    position: u64,
    start: u64,
    payload_bytes: usize,
    last: bool,
    sync: bool,
}

impl Frame {
    fn new(
        position: u64,
        payload_bytes: usize,
        last: bool,
        mark: Option<Mark>,
        window: &Window,
    ) -> Self {
        let start = position - position % GROUP_BYTES;
        let new = start + payload_bytes as u64 > position;
        // After a pipeline is resumed, a flush needs confirmation that all datanodes have the earlier bytes. If there
        // are no new bytes to acknowledge, only a sync gives that confirmation, so request one.
        let ask = |mark: Mark| mark.sync || (!new && !window.is_confirmed());
        Self { position, start, payload_bytes, last, sync: !last && mark.is_some_and(ask) }
    }

    fn is_due(&self) -> bool {
        let new = self.start + self.payload_bytes as u64 > self.position;
        new || self.last || self.sync
    }

    fn header(&self) -> FrameHeader {
        if self.sync {
            FrameHeader::sync(self.start, self.payload_bytes)
        } else {
            FrameHeader::data(self.start, self.payload_bytes, self.last)
        }
    }

    /// Hashes each 64 KiB group of the payload, adds the hashes to `tree`, and appends them to the frame's `head`. If
    /// `tree` ends with a partial group, that group's hash is replaced.
    fn push(&self, tree: &mut BlockTree, payload: &[u8], head: &mut BytesMut) {
        if self.start < self.position {
            tree.keep_groups((self.start / GROUP_BYTES) as usize);
        }
        for group in payload.chunks(GROUP_BYTES as usize) {
            head.put_slice(&tree.push_group(group).0);
        }
    }
}
