//! Takes a Hadoop writer's packets from the input buffer, and verifies their checksums.
//!
//! A packet may have 16 MiB. Its checksums precede its data, so a large one is verified and passed on in parts.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use doldam_hadoop::checksum::PacketChecksum;
use doldam_hadoop::transfer::PacketHead;

use crate::failure::{Code, Failure};

/// The most data bytes in one part, unless a single checksum chunk is larger.
const PART_BYTES: usize = 128 << 10;

/// Verified data at the start of the input buffer, which the caller must consume.
pub(super) struct Part {
    pub(super) packet: PacketHead,
    /// The position of these bytes in the packet's data.
    pub(super) range: Range<usize>,
}

pub(super) enum Next {
    Part(Part),
    /// At least this many more bytes are needed, or an unknown number if it is 0.
    Missing(usize),
}

pub(super) struct Packets {
    checksum: PacketChecksum,
    /// The packet that is partly consumed, the number of its consumed data bytes, and the checksums of the rest.
    begun: Option<(PacketHead, usize, Bytes)>,
}

impl Packets {
    pub(super) fn new(checksum: PacketChecksum) -> Self {
        Self { checksum, begun: None }
    }

    pub(super) fn is_inside_packet(&self) -> bool {
        self.begun.is_some()
    }

    /// Consumes `input` up to the data of the next part.
    pub(super) fn next(&mut self, input: &mut BytesMut) -> Result<Next, Failure> {
        let chunk = self.checksum.chunk_bytes();
        let part_bytes = (PART_BYTES / chunk).max(1) * chunk;
        let (packet, done, checksums) = if let Some(begun) = &mut self.begun {
            begun
        } else {
            let Some((packet, start)) = PacketHead::decode(input)? else {
                return Ok(Next::Missing(0));
            };
            if packet.checksum_bytes != self.checksum.checksum_bytes(packet.data_bytes) {
                return Err(mismatch(&packet));
            }
            let data = start + packet.checksum_bytes;
            let end = data + packet.data_bytes.min(part_bytes);
            if input.len() < end {
                return Ok(Next::Missing(end - input.len()));
            }
            if packet.data_bytes <= part_bytes {
                if !self.checksum.matches(&input[start..data], &input[data..end]) {
                    return Err(mismatch(&packet));
                }
                input.advance(data);
                return Ok(Next::Part(Part { packet, range: 0..packet.data_bytes }));
            }
            let checksums = Bytes::copy_from_slice(&input[start..data]);
            input.advance(data);
            self.begun.insert((packet, 0, checksums))
        };
        let (packet, range) = (*packet, *done..packet.data_bytes.min(*done + part_bytes));
        let Some(data) = input.get(..range.len()) else {
            return Ok(Next::Missing(range.len() - input.len()));
        };
        if !self
            .checksum
            .matches(&checksums.split_to(self.checksum.checksum_bytes(data.len())), data)
        {
            return Err(mismatch(&packet));
        }
        *done = range.end;
        if range.end == packet.data_bytes {
            self.begun = None;
        }
        Ok(Next::Part(Part { packet, range }))
    }
}

fn mismatch(packet: &PacketHead) -> Failure {
    Failure::here(
        Code::Checksum,
        format!("checksum mismatch in the packet at offset {}", packet.offset),
    )
}
