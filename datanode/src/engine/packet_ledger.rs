//! Decides when the packets of a Hadoop writer are acknowledged.
//!
//! `hflush` has no flag on the wire: the client sends its buffered data and waits for the acknowledgement. Readers and
//! lease recovery rely on the namenode, so a packet that may end a flush is acknowledged only after it has been
//! reported to the namenode:
//!
//! - A short packet may end a flush. From the first short packet on, every packet waits until it has been reported.
//! - A full packet is acknowledged once another has followed it. If the client pauses instead, the packet waits until
//!   it has been reported.
//! - A packet with the sync flag waits until the namenode knows that it is on stable storage.
//! - The packet that fills or ends the block waits until the namenode has committed the block.
//!
//! The namenode may respond to a report by letting the pipeline *defer* its flushes. A packet without the sync flag
//! then waits only for the datanodes, and the namenode asks them when it needs the length.
//!
//! A *checkpoint* is a block length with its hash. It is reported once the whole pipeline has those bytes.
//!
//! A *fan-out* writer, such as HBase's log, sends the same packets to each datanode. Every packet is then a flush, and
//! only the end of a packet with the sync flag is a synced checkpoint, so that all datanodes report the same ones.

use std::collections::VecDeque;
use std::ops::Range;

use doldam_hadoop::checksum::CHUNK_BYTES;
use doldam_hadoop::transfer::PacketHead;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::limits::BLOCK_BYTES_MAX;

use super::receive::{Ack, ReceiveError};

/// The data bytes in a full packet from the Java client with default settings.
const FULL_PACKET_BYTES: usize = 63 << 10;
/// Maximum number of unacknowledged packets, and of block lengths (checkpoints) that wait to be reported to the
/// namenode. The Java client keeps at most 80 packets in flight.
const WAITING_MAX: usize = 1024;

/// The condition for acknowledging a packet, in addition to the whole pipeline having stored it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Successor,
    Visible,
    Synced,
    Committed,
}

/// How the writer reaches the block's other datanodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Pipeline,
    /// The block is a file's first, and has no other datanode. The writer may be of either kind.
    Alone,
    FanOut,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    sequence: i64,
    end: u64,
    need: Need,
}

/// A prefix of the block that is to be reported to the namenode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) length: u64,
    pub(crate) digest: BlockDigest,
    /// Whether the pipeline was asked to sync it.
    pub(crate) synced: bool,
}

/// The packets of one block that are not acknowledged yet.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about one write")]
pub(crate) struct PacketLedger {
    route: Route,
    block_bytes: u64,
    /// The length of the block so far, including bytes that existed before this write resumed it.
    length: u64,
    waiting: VecDeque<Waiting>,
    most_waiting: usize,
    full_packet_bytes: usize,
    is_flushing: bool,
    is_deferring: bool,
    /// The block length at the end of the last frame.
    sent: u64,
    /// The block length that must be flushed and reported to the namenode immediately.
    flush_to: Option<u64>,
    sync_to: Option<u64>,
    checkpoints: VecDeque<Checkpoint>,
    stored: Ack,
    /// The received and synced lengths that have been reported to the namenode.
    reported: Ack,
    has_ended: bool,
    is_committed: bool,
}

impl PacketLedger {
    /// Creates the ledger for a block that already has `length` bytes, of which `visible` are known to the namenode.
    pub(crate) fn new(block_bytes: u64, length: u64, visible: u64) -> Self {
        Self {
            route: Route::Pipeline,
            block_bytes,
            length,
            waiting: VecDeque::new(),
            most_waiting: 0,
            full_packet_bytes: FULL_PACKET_BYTES,
            is_flushing: false,
            is_deferring: false,
            sent: length,
            flush_to: None,
            sync_to: None,
            checkpoints: VecDeque::new(),
            stored: Ack { received: length, synced: 0 },
            reported: Ack { received: visible, synced: 0 },
            has_ended: false,
            is_committed: false,
        }
    }

    /// Creates the ledger for a new block.
    pub(crate) fn of_new_block(block_bytes: u64, route: Route) -> Self {
        Self { route, is_flushing: route == Route::FanOut, ..Self::new(block_bytes, 0, 0) }
    }

    /// Returns the larger block size that `packet` needs, if the block may grow. A fan-out writer has only one block,
    /// and ignores the block size.
    pub(crate) fn growth_for(&self, packet: &PacketHead) -> Option<u64> {
        let end = packet.offset.saturating_add(packet.data_bytes as u64);
        let may_grow = self.route != Route::Pipeline && packet.offset <= self.length;
        (may_grow && self.block_bytes < end && end <= BLOCK_BYTES_MAX)
            .then(|| end.next_power_of_two())
    }

    /// Records that the namenode has raised the block size.
    pub(crate) fn note_grown(&mut self, block_bytes: u64) {
        (self.block_bytes, self.is_flushing) = (block_bytes, true);
    }

    /// Records a whole packet, as [`accept_part`](Self::accept_part) does.
    pub(crate) fn accept(&mut self, packet: &PacketHead) -> Result<usize, ReceiveError> {
        self.accept_part(packet, &(0..packet.data_bytes))
    }

    /// Records the next `part` of a packet's data. Returns the number of its leading bytes that were already received.
    ///
    /// # Errors
    /// Fails if the packet's offset, length or sequence number is invalid after the previous packets.
    pub(crate) fn accept_part(
        &mut self,
        packet: &PacketHead,
        part: &Range<usize>,
    ) -> Result<usize, ReceiveError> {
        let end = packet.offset.saturating_add(packet.data_bytes as u64);
        let max = if self.is_complete() { self.length } else { self.block_bytes };
        if packet.offset > self.length {
            return Err(ReceiveError::OutOfOrder { expected: self.length, found: packet.offset });
        } else if end > max {
            return Err(ReceiveError::TooLong { max, found: end });
        } else if packet.sequence < 0 || self.has_ended {
            return Err(ReceiveError::Protocol { what: "a packet has an invalid sequence number" });
        } else if packet.last && (end < self.length || (end == 0 && self.route == Route::Pipeline))
        {
            return Err(ReceiveError::Protocol {
                what: "the last packet is not at the end of the data",
            });
        }
        let (start, end) = (packet.offset + part.start as u64, packet.offset + part.end as u64);
        let repeated = (self.length.min(end) - start) as usize;
        self.length = self.length.max(end);
        if part.end < packet.data_bytes {
            return Ok(repeated);
        }
        self.has_ended = packet.last;
        self.full_packet_bytes = self.full_packet_bytes.max(packet.data_bytes);
        // Hadoop 3.3 starts every block after the first with a short packet of one checksum chunk. Do not mistake it
        // for a flush.
        let is_opening =
            packet.offset == 0 && packet.sequence > 0 && packet.data_bytes == CHUNK_BYTES;
        // A block that could still grow is not committed when it is full, so its writer waits for a flush.
        let is_full = self.is_flushing && self.length == self.block_bytes;
        if packet.sync && !packet.last {
            self.request_sync();
        } else if self.route == Route::FanOut
            || is_full
            || (packet.data_bytes < self.full_packet_bytes && !is_opening)
        {
            self.is_flushing = true;
            self.flush_to = Some(self.length);
        }
        let need = match () {
            () if self.is_complete() => Need::Committed,
            () if packet.sync => Need::Synced,
            () if self.is_flushing => Need::Visible,
            () => Need::Successor,
        };
        self.waiting.push_back(Waiting { sequence: packet.sequence, end: self.length, need });
        self.most_waiting = self.most_waiting.max(self.waiting.len());
        Ok(repeated)
    }

    /// Whether all data of the block has arrived.
    pub(crate) fn is_complete(&self) -> bool {
        let may_grow = self.route != Route::Pipeline && self.is_flushing;
        self.has_ended || self.is_committed || (self.length == self.block_bytes && !may_grow)
    }

    /// Whether the block has no data.
    pub(crate) fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Whether the received bytes must be stored before another packet is read.
    pub(crate) fn must_send(&self) -> bool {
        self.route == Route::FanOut && self.is_urgent() && !self.is_complete()
    }

    /// Whether the last packet has arrived.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns whether another packet can be accepted without exceeding `WAITING_MAX`.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.len().max(self.checkpoints.len()) < WAITING_MAX
    }

    /// Whether the client is waiting for an acknowledgement.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether the client's send window may be full, because it has at least as many packets in flight as ever
    /// before.
    pub(crate) fn is_window_full(&self) -> bool {
        self.waiting.len() > 1 && self.waiting.len() >= self.most_waiting
    }

    /// Returns whether the newest packet must be treated as the end of an `hflush` if the client sends nothing more.
    pub(crate) fn awaits_silence(&self) -> bool {
        let covered = if self.is_deferring { self.sent } else { self.newest_checkpoint() };
        self.waiting
            .back()
            .is_some_and(|newest| newest.need == Need::Successor || covered < newest.end)
    }

    /// Records that the client paused after the newest packet, which may therefore be the end of an `hflush`.
    pub(crate) fn note_silence(&mut self) {
        if let Some(newest) = self.waiting.back_mut() {
            if newest.need == Need::Successor {
                newest.need = Need::Visible;
            }
            self.flush_to = Some(self.length);
        }
    }

    /// Requests that all bytes received so far are synced and reported to the namenode.
    pub(crate) fn request_sync(&mut self) {
        (self.flush_to, self.sync_to) = (Some(self.length), Some(self.length));
    }

    /// Returns whether a flush is pending, so that the received bytes must be forwarded without waiting for more.
    pub(crate) fn is_urgent(&self) -> bool {
        self.flush_to.is_some()
    }

    /// Whether the next frame must be synced.
    pub(crate) fn wants_sync(&self) -> bool {
        self.sync_to.is_some()
    }

    /// Records that the frame ending at `length` is about to be sent. Creates a checkpoint (a length and hash to report
    /// to the namenode) if the frame needs one or one is `overdue`. `digest` is called only in that case. Returns
    /// whether a checkpoint was created.
    pub(crate) fn note_frame(
        &mut self,
        length: u64,
        overdue: bool,
        digest: impl FnOnce() -> Option<BlockDigest>,
    ) -> bool {
        let synced = self.sync_to.is_some_and(|end| self.route != Route::FanOut || end == length);
        let is_wanted = overdue || (!self.is_deferring && (self.is_urgent() || self.is_flushing));
        self.sent = length;
        self.flush_to = self.flush_to.filter(|wanted| *wanted > length);
        self.sync_to = self.sync_to.filter(|wanted| *wanted > length);
        let newest = self.newest_checkpoint();
        let digest = (synced || (is_wanted && length > newest)).then(digest).flatten();
        self.checkpoints.extend(digest.map(|digest| Checkpoint { length, digest, synced }));
        digest.is_some()
    }

    fn newest_checkpoint(&self) -> u64 {
        self.checkpoints.back().map_or(self.reported.received, |last| last.length)
    }

    /// Whether the writer flushes, so that deferring would help it.
    pub(crate) fn is_flushing(&self) -> bool {
        self.is_flushing
    }

    /// Records that the namenode has durably allowed this pipeline to defer its flushes.
    pub(crate) fn note_deferring(&mut self) {
        self.is_deferring = true;
    }

    /// Whether flushes are deferred. All datanodes of the pipeline then also accept continuation frames.
    pub(crate) fn is_deferring(&self) -> bool {
        self.is_deferring
    }

    /// Whether there are deferred flushes that no checkpoint covers.
    pub(crate) fn owes_checkpoint(&self) -> bool {
        self.is_deferring && self.sent > self.newest_checkpoint()
    }

    /// Records the lengths that the whole pipeline has received and synced.
    pub(crate) fn note_stored(&mut self, stored: Ack) {
        self.stored = stored;
    }

    /// Returns the number of bytes that the whole pipeline has received.
    pub(crate) fn stored(&self) -> u64 {
        self.stored.received
    }

    /// Returns the next checkpoint (block length and hash) to report to the namenode. Of those that the whole pipeline
    /// has reached, it is the longest synced one or, if none is synced, the longest.
    pub(crate) fn next_report(&self) -> Option<Checkpoint> {
        let reached = |it: &&Checkpoint| {
            it.length <= if it.synced { self.stored.synced } else { self.stored.received }
        };
        let ready = self.checkpoints.iter().take_while(reached);
        ready.max_by_key(|checkpoint| (checkpoint.synced, checkpoint.length)).copied()
    }

    /// Records that the namenode has accepted the report of `checkpoint`.
    pub(crate) fn note_reported(&mut self, checkpoint: Checkpoint) {
        assert!(
            checkpoint.length <= self.stored.received,
            "bytes were reported before they were stored"
        );
        self.reported.received = checkpoint.length;
        if checkpoint.synced {
            self.reported.synced = checkpoint.length;
        }
        let Ack { received, synced } = self.reported;
        self.checkpoints.retain(|it| it.length > if it.synced { synced } else { received });
    }

    /// Records that the namenode has committed the block.
    pub(crate) fn note_committed(&mut self) {
        self.is_committed = true;
    }

    /// Takes the sequence number of the next packet that may be acknowledged.
    pub(crate) fn next_ack(&mut self) -> Option<i64> {
        let Waiting { sequence, end, need } = *self.waiting.front()?;
        let is_met = match need {
            Need::Visible | Need::Synced if end == 0 => true,
            Need::Successor => self.waiting.len() > 1 && self.stored.received >= end,
            Need::Visible if self.is_deferring => self.stored.received >= end,
            Need::Visible => self.reported.received >= end,
            Need::Synced => self.reported.synced >= end,
            Need::Committed => false,
        };
        self.waiting.pop_front_if(|_| is_met || self.is_committed).map(|_| sequence)
    }
}

#[cfg(test)]
mod tests;
