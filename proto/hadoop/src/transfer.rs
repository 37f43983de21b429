//! The framing of the data transfer protocol.
//!
//! An *operation* is a big-endian `u16` version, a one-byte code, and a message prefixed with its length as a varint.
//! Data moves in *packets*:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | big-endian length of this field, the checksums and the data |
//! | 2 | big-endian length of the header |
//! | | the header |
//! | 4 for each chunk | checksums |
//! | | data |
//!
//! Each decoder reads from the start of its input. It returns the decoded value and the number of bytes consumed, or
//! `None` if more bytes are needed.

use bytes::{BufMut, BytesMut};
use prost::Message;

use crate::{ProtocolError, check_size, handshake, put_delimited, wire};

/// The version at the start of each operation.
pub const VERSION: u16 = 28;
/// The code of [`Operation::Write`].
pub const WRITE_BLOCK: u8 = 80;
/// The code of [`Operation::Read`].
pub const READ_BLOCK: u8 = 81;
/// The code of [`Operation::Checksum`].
pub const BLOCK_CHECKSUM: u8 = 85;
/// The code of [`Operation::Transfer`].
pub const TRANSFER_BLOCK: u8 = 86;
/// The largest message of an operation.
pub const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The largest packet, with its checksums.
pub const PACKET_BYTES_MAX: usize = 16 << 20;
/// The sequence number of a heartbeat packet.
pub const HEARTBEAT: i64 = -1;
/// The sequence number of an acknowledgement that reports a failed datanode.
pub const UNKNOWN_SEQUENCE: i64 = -2;

const PACKET_HEADER_BYTES_MAX: usize = 256;

/// A decoded value and the number of bytes consumed, or `None` if the input is incomplete.
pub type Decoded<T> = Result<Option<(T, usize)>, ProtocolError>;

/// Returns whether a connection that starts with `byte` uses the data transfer protocol, or the SASL handshake that may
/// precede it.
pub fn starts_with(byte: u8) -> bool {
    byte == VERSION.to_be_bytes()[0] || byte == handshake::MAGIC[0]
}

/// A request to a datanode.
#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// Write or append to a block.
    Write(wire::WriteBlock),
    /// Read a range of a block.
    Read(wire::ReadBlock),
    /// Compute the checksum of a block.
    Checksum(wire::ChecksumBlock),
    /// Copy a block to a replacement datanode.
    Transfer(wire::TransferBlock),
    /// An unsupported operation, with its code. Its message is not consumed.
    Unsupported(u8),
}

/// Decodes a data transfer operation.
///
/// # Errors
/// Fails if the version is wrong, or the message is too large or malformed.
pub fn decode_operation(input: &[u8]) -> Decoded<Operation> {
    fn with<M: Message + Default>(rest: &[u8], wrap: fn(M) -> Operation) -> Decoded<Operation> {
        Ok(decode_message(rest)?.map(|(message, bytes)| (wrap(message), 3 + bytes)))
    }
    let Some((&[high, low, code], rest)) = input.split_first_chunk() else { return Ok(None) };
    if handshake::MAGIC.starts_with(&[high, low]) {
        return Err(ProtocolError::Invalid(
            "SASL needs a secured cluster, and must start the connection",
        ));
    }
    let found = u16::from_be_bytes([high, low]);
    if found != VERSION {
        return Err(ProtocolError::Version { expected: VERSION, found });
    }
    match code {
        WRITE_BLOCK => with(rest, Operation::Write),
        READ_BLOCK => with(rest, Operation::Read),
        BLOCK_CHECKSUM => with(rest, Operation::Checksum),
        TRANSFER_BLOCK => with(rest, Operation::Transfer),
        _ => Ok(Some((Operation::Unsupported(code), 3))),
    }
}

/// Decodes a message that is prefixed with its length as a varint.
///
/// # Errors
/// Fails if the message is too large or malformed.
pub fn decode_message<M: Message + Default>(input: &[u8]) -> Decoded<M> {
    const VARINT_BYTES_MAX: usize = 10;
    if input.len() < VARINT_BYTES_MAX && input.iter().all(|byte| byte & 0x80 != 0) {
        return Ok(None);
    }
    let mut rest = input;
    let length = prost::encoding::decode_varint(&mut rest)?;
    let length = check_size("a message", length, MESSAGE_BYTES_MAX)?;
    let Some(body) = rest.get(..length) else { return Ok(None) };
    Ok(Some((M::decode(body)?, input.len() - rest.len() + length)))
}

/// The lengths and header fields that precede a packet's checksums and data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PacketHead {
    /// The offset of the packet's data within the block.
    pub offset: u64,
    /// The packet's sequence number, or [`HEARTBEAT`].
    pub sequence: i64,
    /// Whether the packet ends the block or the read.
    pub last: bool,
    /// Whether the block must be synced before the packet is acknowledged.
    pub sync: bool,
    /// The length of the checksums in bytes.
    pub checksum_bytes: usize,
    /// The length of the data in bytes.
    pub data_bytes: usize,
}

impl PacketHead {
    /// Decodes a packet's lengths and header.
    ///
    /// # Errors
    /// Fails if the packet is too large, or its lengths contradict each other.
    pub fn decode(input: &[u8]) -> Decoded<Self> {
        let Some((payload, rest)) = input.split_first_chunk() else { return Ok(None) };
        let payload =
            check_size("a packet", u32::from_be_bytes(*payload).into(), PACKET_BYTES_MAX)?;
        let Some((length, rest)) = rest.split_first_chunk() else { return Ok(None) };
        let length = u16::from_be_bytes(*length).into();
        let length = check_size("a packet header", length, PACKET_HEADER_BYTES_MAX)?;
        let Some(header) = rest.get(..length) else { return Ok(None) };
        let header = wire::PacketHeader::decode(header)?;
        let invalid = || ProtocolError::Invalid("a packet has an invalid offset or length");
        let data_bytes = usize::try_from(header.data_bytes).map_err(|_| invalid())?;
        let head = Self {
            offset: u64::try_from(header.offset).map_err(|_| invalid())?,
            sequence: header.sequence,
            last: header.last,
            sync: header.sync(),
            checksum_bytes: payload.checked_sub(4 + data_bytes).ok_or_else(invalid)?,
            data_bytes,
        };
        Ok(Some((head, 6 + length)))
    }

    /// Appends the encoded lengths and header to `out`.
    pub fn put(&self, out: &mut BytesMut) {
        let header = wire::PacketHeader {
            offset: self.offset.cast_signed(),
            sequence: self.sequence,
            last: self.last,
            data_bytes: (self.data_bytes as u32).cast_signed(),
            sync: self.sync.then_some(true),
        };
        out.put_u32((4 + self.body_bytes()) as u32);
        out.put_u16(header.encoded_len() as u16);
        header.encode_raw(out);
    }

    /// Returns the combined length of the checksums and the data.
    pub fn body_bytes(&self) -> usize {
        self.checksum_bytes + self.data_bytes
    }
}

/// Appends a successful acknowledgement of packet `sequence` from all `nodes` datanodes in the pipeline.
pub fn put_ack(sequence: i64, nodes: usize, out: &mut BytesMut) {
    put_replies(sequence, vec![wire::Status::Success.into(); nodes], out);
}

/// Appends the acknowledgement that reports a failure of the datanode at `position`.
pub fn put_failure(position: usize, status: wire::Status, out: &mut BytesMut) {
    let mut replies = vec![wire::Status::Success.into(); position];
    replies.push(status.into());
    put_replies(UNKNOWN_SEQUENCE, replies, out);
}

fn put_replies(sequence: i64, replies: Vec<i32>, out: &mut BytesMut) {
    // The Java client reads `flags` in preference to `replies`. Each flag has the status in its low bits, and zero ("no
    // congestion control") in the higher bits.
    let flags = replies.iter().map(|reply: &i32| reply.cast_unsigned()).collect();
    put_delimited(&wire::PipelineAck { sequence, replies, downstream_nanos: Some(0), flags }, out);
}

#[cfg(test)]
mod tests;
