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

#[cfg(test)]
mod tests {
    use doldam_hadoop::checksum::put_crcs;
    use doldam_hadoop::wire::{Checksum, ChecksumType};

    use super::*;

    /// The standard check input of CRC algorithms, and its CRCs.
    const DIGITS: &[u8] = b"123456789";
    const CRC32: [u8; 4] = [0xcb, 0xf4, 0x39, 0x26];
    const CRC32C: [u8; 4] = [0xe3, 0x06, 0x92, 0x83];

    /// A connection's input, and the data that was passed on from it.
    struct Receiver {
        packets: Packets,
        input: BytesMut,
        data: Vec<u8>,
        parts: Vec<Range<usize>>,
    }

    impl Receiver {
        fn new(kind: ChecksumType, chunk_bytes: u32) -> Self {
            let checksum = Checksum { kind: kind.into(), chunk_bytes };
            let packets = Packets::new(checksum.try_into().unwrap());
            Self { packets, input: BytesMut::new(), data: Vec::new(), parts: Vec::new() }
        }

        /// Consumes all parts that `bytes` completes, and returns the number of bytes known to be missing.
        fn feed(&mut self, bytes: &[u8]) -> Result<usize, Code> {
            self.input.extend_from_slice(bytes);
            loop {
                match self.packets.next(&mut self.input).map_err(|failure| failure.code)? {
                    Next::Missing(missing) => return Ok(missing),
                    Next::Part(part) => {
                        self.data.extend_from_slice(&self.input.split_to(part.range.len()));
                        self.parts.push(part.range);
                    }
                }
            }
        }
    }

    fn packet(checksums: &[u8], data: &[u8]) -> Vec<u8> {
        let mut head = BytesMut::new();
        PacketHead {
            checksum_bytes: checksums.len(),
            data_bytes: data.len(),
            ..PacketHead::default()
        }
        .put(&mut head);
        [&head[..], checksums, data].concat()
    }

    /// Returns data of three parts, and its packet.
    fn large_packet() -> (Vec<u8>, Vec<u8>) {
        let data: Vec<u8> = (0..=250).cycle().take(300 << 10).collect();
        let mut checksums = BytesMut::new();
        put_crcs(&data, &mut checksums);
        let bytes = packet(&checksums, &data);
        (data, bytes)
    }

    #[test]
    fn a_packet_needs_exactly_the_checksums_of_the_negotiated_type() {
        let feed =
            |kind, checksums: &[u8]| Receiver::new(kind, 512).feed(&packet(checksums, DIGITS));
        assert_eq!(feed(ChecksumType::Crc32c, &CRC32C), Ok(0));
        assert_eq!(feed(ChecksumType::Crc32, &CRC32), Ok(0));
        assert_eq!(feed(ChecksumType::None, &[]), Ok(0));
        assert_eq!(feed(ChecksumType::Crc32c, &CRC32), Err(Code::Checksum));
        assert_eq!(feed(ChecksumType::Crc32c, &[]), Err(Code::Checksum));
        assert_eq!(feed(ChecksumType::Crc32c, &CRC32C.repeat(2)), Err(Code::Checksum));
        assert_eq!(feed(ChecksumType::None, &CRC32C), Err(Code::Checksum));
    }

    #[test]
    fn packets_are_reassembled_wherever_the_input_is_split() {
        let bytes = [packet(&CRC32C, DIGITS), packet(&[], &[]), packet(&CRC32C, DIGITS)].concat();
        for at in 0..=bytes.len() {
            let mut receiver = Receiver::new(ChecksumType::Crc32c, 512);
            assert!(receiver.feed(&bytes[..at]).unwrap() <= bytes.len() - at, "{at}");
            assert_eq!(receiver.feed(&bytes[at..]), Ok(0), "{at}");
            assert_eq!(receiver.parts, [0..9, 0..0, 0..9], "{at}");
            assert_eq!(receiver.data, DIGITS.repeat(2), "{at}");
        }
    }

    #[test]
    fn a_large_packet_is_passed_on_before_its_end_arrives() {
        let (data, bytes) = large_packet();
        let (start, end) = bytes.split_at(bytes.len() - 7);
        let mut receiver = Receiver::new(ChecksumType::Crc32c, 512);
        assert_eq!(receiver.feed(start), Ok(7));
        assert_eq!(receiver.data.len(), 256 << 10);
        assert!(receiver.packets.is_inside_packet());
        assert_eq!(receiver.feed(end), Ok(0));
        assert_eq!(receiver.data, data);
        assert!(!receiver.packets.is_inside_packet());
    }

    #[test]
    fn a_corrupt_part_of_a_large_packet_is_not_passed_on() {
        let (_, mut bytes) = large_packet();
        *bytes.last_mut().unwrap() ^= 1;
        let mut receiver = Receiver::new(ChecksumType::Crc32c, 512);
        assert_eq!(receiver.feed(&bytes), Err(Code::Checksum));
        assert_eq!(receiver.data.len(), 256 << 10);
    }

    #[test]
    fn parts_end_at_chunk_boundaries() {
        let parts = |chunk_bytes| {
            let mut receiver = Receiver::new(ChecksumType::None, chunk_bytes);
            receiver.feed(&packet(&[], &vec![0; 250_000])).unwrap();
            receiver.parts
        };
        assert_eq!(parts(50_000), [0..100_000, 100_000..200_000, 200_000..250_000]);
        assert_eq!(parts(200_000), [0..200_000, 200_000..250_000]);
    }

    #[test]
    fn a_packet_above_16_mib_is_refused_before_it_is_buffered() {
        let feed =
            |length: u32| Receiver::new(ChecksumType::Crc32c, 512).feed(&length.to_be_bytes());
        assert_eq!(feed(16 << 20), Ok(0));
        assert_eq!(feed((16 << 20) + 1), Err(Code::BadRequest));
    }
}
