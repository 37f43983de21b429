//! Length-prefixed protobuf messages on a block stream: a little-endian `u32` length, followed by the encoded message.

use bytes::{BufMut, BytesMut};
use prost::Message;

use super::FrameError;
use crate::limits::STREAM_MESSAGE_BYTES_MAX;

/// The size of the length prefix in bytes.
pub const PREFIX_BYTES: usize = 4;

/// Appends `message` with its length prefix to `buffer`.
///
/// # Errors
/// Fails if the message exceeds the protocol's size limit.
pub fn encode_message(message: &impl Message, buffer: &mut BytesMut) -> Result<(), FrameError> {
    let bytes = message.encoded_len();
    check_length(bytes)?;
    buffer.reserve(PREFIX_BYTES + bytes);
    buffer.put_u32_le(bytes as u32);
    message.encode_raw(buffer);
    Ok(())
}

/// Decodes the message length from a prefix.
///
/// # Errors
/// Fails if the length exceeds the protocol's limit, so that the caller never allocates that much memory.
pub fn decode_prefix(prefix: [u8; PREFIX_BYTES]) -> Result<usize, FrameError> {
    let bytes = u32::from_le_bytes(prefix) as usize;
    check_length(bytes)?;
    Ok(bytes)
}

/// Decodes the message that follows a length prefix.
///
/// # Errors
/// Fails if `bytes` is not a valid encoding of `M`.
pub fn decode_message<M: Message + Default>(bytes: &[u8]) -> Result<M, FrameError> {
    Ok(M::decode(bytes)?)
}

fn check_length(bytes: usize) -> Result<(), FrameError> {
    if bytes > STREAM_MESSAGE_BYTES_MAX {
        let (found, max) = (bytes as u64, STREAM_MESSAGE_BYTES_MAX as u64);
        return Err(FrameError::TooLarge { what: "message", found, max });
    }
    Ok(())
}
