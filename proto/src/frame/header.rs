//! The 16-byte header of a frame. All numbers are little-endian.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | kind: 1 data, 2 proof, 3 error |
//! | 1 | 1 | flags: bit 0 LAST, bit 1 SYNC (data frames of a write, not both) |
//! | 2 | 2 | reserved, 0 |
//! | 4 | 4 | payload bytes |
//! | 8 | 8 | payload offset in the block; a multiple of 64 KiB, except in a continuation (0 for proof and error) |
//!
//! In a *write*, a data frame's header is followed by the 32-byte hash of each checksum chunk (one per full or partial
//! 64 KiB), and then by the payload. In the frame with LAST, the block's 32-byte hash follows the payload. SYNC makes
//! the datanodes sync all data received so far, which `WriteProgress.synced` then confirms. A frame with LAST or SYNC
//! may have an empty payload. A *continuation* starts at the end of a partial chunk and stays within that chunk. Its
//! hash covers the chunk from its start.
//!
//! In a *read*, data frames carry only the payload. A preceding proof frame holds the hashes, in a whole number of
//! 32-byte entries.
//!
//! The payload of an error frame is a `BlockFailure` message, within the usual message size limit. The connection is
//! closed after it.

use super::FrameError;
use crate::digest::VALUE_BYTES;
use crate::limits::{
    BLOCK_BYTES_MAX, FRAME_PAYLOAD_BYTES_MAX, GROUP_BYTES, STREAM_MESSAGE_BYTES_MAX,
};

/// The length of a frame header in bytes.
pub const HEADER_BYTES: usize = 16;
const FLAG_LAST: u8 = 1;
const FLAG_SYNC: u8 = 2;

/// The kind of payload in a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameKind {
    /// Block data.
    Data,
    /// The hashes that verify the following data frames.
    Proof,
    /// A `BlockFailure` message, which ends the stream.
    Error,
}

/// A validated frame header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// The kind of payload.
    pub kind: FrameKind,
    /// Whether this is the last frame of a write.
    pub last: bool,
    /// Whether all data up to the end of this frame must be synced to disk. The write continues afterwards.
    pub sync: bool,
    /// The length of the payload in bytes, excluding hashes.
    pub payload_bytes: u32,
    /// The payload's offset within the block.
    pub offset: u64,
}

impl FrameHeader {
    /// Creates the header of a data frame.
    pub fn data(offset: u64, payload_bytes: usize, last: bool) -> Self {
        let payload_bytes = payload_bytes as u32;
        Self { kind: FrameKind::Data, last, sync: false, payload_bytes, offset }
    }

    /// Creates the header of a data frame that requests a sync of all data sent so far.
    pub fn sync(offset: u64, payload_bytes: usize) -> Self {
        Self { sync: true, ..Self::data(offset, payload_bytes, false) }
    }

    /// Creates the header of a proof or error frame.
    pub fn plain(kind: FrameKind, payload_bytes: usize) -> Self {
        Self { kind, last: false, sync: false, payload_bytes: payload_bytes as u32, offset: 0 }
    }

    /// Returns the number of full or partial groups (64 KiB checksum chunks) in a data frame's payload.
    pub fn groups(&self) -> usize {
        (self.payload_bytes as usize).div_ceil(GROUP_BYTES as usize)
    }

    /// Returns the number of bytes that follow the header of a data frame in a write. They are the hashes of the
    /// checksum chunks, the payload and, in the last frame, the block's hash.
    pub fn write_body_bytes(&self) -> usize {
        self.groups() * VALUE_BYTES
            + self.payload_bytes as usize
            + if self.last { VALUE_BYTES } else { 0 }
    }

    /// Encodes the header for sending.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0] = match self.kind {
            FrameKind::Data => 1,
            FrameKind::Proof => 2,
            FrameKind::Error => 3,
        };
        bytes[1] = if self.last { FLAG_LAST } else { 0 } | if self.sync { FLAG_SYNC } else { 0 };
        bytes[4..8].copy_from_slice(&self.payload_bytes.to_le_bytes());
        bytes[8..].copy_from_slice(&self.offset.to_le_bytes());
        bytes
    }

    /// Decodes and validates a header from a peer, before any memory is allocated for its payload.
    ///
    /// # Errors
    /// Fails if a field violates the format in the module documentation.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, FrameError> {
        let kind = match bytes[0] {
            1 => FrameKind::Data,
            2 => FrameKind::Proof,
            3 => FrameKind::Error,
            _ => return Err(FrameError::Malformed { what: "unknown kind of frame" }),
        };
        let (last, sync) = (bytes[1] & FLAG_LAST != 0, bytes[1] & FLAG_SYNC != 0);
        if bytes[1] & !(FLAG_LAST | FLAG_SYNC) != 0 || bytes[2..4] != [0, 0] {
            return Err(FrameError::Malformed { what: "reserved bits are set" });
        }
        let payload_bytes = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]);
        if payload_bytes as usize > FRAME_PAYLOAD_BYTES_MAX {
            let (found, max) = (u64::from(payload_bytes), FRAME_PAYLOAD_BYTES_MAX as u64);
            return Err(FrameError::TooLarge { what: "frame payload", found, max });
        }
        let mut offset = [0; 8];
        offset.copy_from_slice(&bytes[8..]);
        let header = Self { kind, last, sync, payload_bytes, offset: u64::from_le_bytes(offset) };
        header.check().map_err(|what| FrameError::Malformed { what })?;
        Ok(header)
    }

    fn check(&self) -> Result<(), &'static str> {
        let inside = self.offset % GROUP_BYTES;
        match self.kind {
            FrameKind::Data if self.last && self.sync => Err("both LAST and SYNC"),
            FrameKind::Data if self.payload_bytes == 0 && !self.last && !self.sync => {
                Err("an empty data frame")
            }
            FrameKind::Data
                if inside > 0
                    && !(1..=GROUP_BYTES - inside).contains(&self.payload_bytes.into()) =>
            {
                Err("a data frame starts inside a group, and is not a continuation")
            }
            FrameKind::Data => {
                let end = self.offset.checked_add(u64::from(self.payload_bytes));
                let fits = end.is_some_and(|end| end <= BLOCK_BYTES_MAX);
                if fits { Ok(()) } else { Err("the offset exceeds the maximum block size") }
            }
            FrameKind::Proof | FrameKind::Error if self.last || self.sync || self.offset != 0 => {
                Err("unexpected LAST, SYNC or offset")
            }
            FrameKind::Proof if !(self.payload_bytes as usize).is_multiple_of(VALUE_BYTES) => {
                Err("a proof must consist of whole hashes")
            }
            FrameKind::Error if self.payload_bytes as usize > STREAM_MESSAGE_BYTES_MAX => {
                Err("an error frame exceeds the message size limit")
            }
            FrameKind::Proof | FrameKind::Error => Ok(()),
        }
    }
}
