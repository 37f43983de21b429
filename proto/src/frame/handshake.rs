//! The handshake: the first 24 bytes of a block stream in each direction.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | magic `DLDM` |
//! | 4 | 2 | version, little-endian |
//! | 6 | 2 | reserved, 0 |
//! | 8 | 16 | cluster id |
//!
//! Each side sends its handshake and checks the other's. The client sends its first request without waiting for the
//! datanode's handshake, so the handshake costs no round trip.

use super::FrameError;
use crate::id::ClusterId;

/// The length of the handshake in bytes.
pub const HANDSHAKE_BYTES: usize = 24;
/// The version of the block stream protocol.
pub const STREAM_VERSION: u16 = 3;
const MAGIC: [u8; 4] = *b"DLDM";

/// Encodes the handshake of a process that belongs to `cluster`.
pub fn encode(cluster: ClusterId) -> [u8; HANDSHAKE_BYTES] {
    let mut bytes = [0; HANDSHAKE_BYTES];
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&STREAM_VERSION.to_le_bytes());
    bytes[8..].copy_from_slice(&cluster.0);
    bytes
}

/// Validates the peer's handshake.
///
/// # Errors
/// Fails if the peer uses another protocol or version, or does not belong to the cluster `expected`.
pub fn check(bytes: &[u8; HANDSHAKE_BYTES], expected: ClusterId) -> Result<(), FrameError> {
    let found = [bytes[0], bytes[1], bytes[2], bytes[3]];
    if found != MAGIC {
        return Err(FrameError::BadMagic { found });
    }
    let found = u16::from_le_bytes([bytes[4], bytes[5]]);
    if found != STREAM_VERSION {
        return Err(FrameError::WrongVersion { expected: STREAM_VERSION, found });
    }
    if bytes[6..8] != [0, 0] {
        return Err(FrameError::Malformed { what: "reserved bytes of the handshake are set" });
    }
    let mut found = ClusterId([0; 16]);
    found.0.copy_from_slice(&bytes[8..]);
    if found == expected { Ok(()) } else { Err(FrameError::WrongCluster { expected, found }) }
}
