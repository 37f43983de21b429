//! The `SCRUB` file, which stores the position of a data directory's block scanner (the scrubber). It has 64 bytes, and
//! all numbers are little-endian:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | magic `DLDC` |
//! | 4 | 2 | version, 2 |
//! | 6 | 2 | flags: bit 0, a pass is in progress; bit 1, the pass has verified a replica |
//! | 8 | 8 | id of the last verified block; 0 without bit 1 |
//! | 16 | 8 | its generation stamp; 0 without bit 1 |
//! | 24 | 8 | passes completed |
//! | 32 | 8 | start of the pass, in milliseconds since the Unix epoch |
//! | 40 | 8 | start of the last completed pass, in the same unit; 0 if there is none |
//! | 48 | 8 | bytes verified in the pass |
//! | 56 | 8 | checksum: the first bytes of the BLAKE3 hash of all preceding bytes |
//!
//! Version 1 used one file for all data directories of a datanode, and lacked the two numbers before the checksum.
//!
//! Correctness does not depend on this file. If it is unreadable, the scanner starts its pass from the beginning.

use std::io;

use doldam_runtime::disk::{read_file_bounded, write_file_durably};
use tracing::{debug, warn};

use crate::blocks::volume::Volume;
use crate::engine::replica::ReplicaKey;
use crate::engine::scrub_plan::ScrubPosition;

/// The length of the `SCRUB` file.
pub(crate) const SCRUB_FILE_BYTES: usize = 64;
const MAGIC: [u8; 4] = *b"DLDC";
const VERSION: u16 = 2;
const FLAG_UNDER_WAY: u16 = 1;
const FLAG_HAS_LAST: u16 = 2;
const CHECKED_BYTES: usize = 56;

/// Encodes `position` as the contents of a `SCRUB` file.
pub(crate) fn encode_position(position: &ScrubPosition) -> [u8; SCRUB_FILE_BYTES] {
    let mut bytes = [0; SCRUB_FILE_BYTES];
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
    let mut flags = if position.under_way { FLAG_UNDER_WAY } else { 0 };
    if let Some(last) = position.last {
        flags |= FLAG_HAS_LAST;
        bytes[8..16].copy_from_slice(&last.block.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&last.generation.0.to_le_bytes());
    }
    bytes[6..8].copy_from_slice(&flags.to_le_bytes());
    bytes[24..32].copy_from_slice(&position.passes.to_le_bytes());
    bytes[32..40].copy_from_slice(&position.started_ms.to_le_bytes());
    bytes[40..48].copy_from_slice(&position.completed_ms.to_le_bytes());
    bytes[48..56].copy_from_slice(&position.pass_bytes.to_le_bytes());
    let hash = blake3::hash(&bytes[..CHECKED_BYTES]);
    bytes[CHECKED_BYTES..].copy_from_slice(&hash.as_bytes()[..8]);
    bytes
}

/// Decodes the output of [`encode_position`]. Returns `None` for any other input.
pub(crate) fn decode_position(bytes: &[u8]) -> Option<ScrubPosition> {
    let bytes: &[u8; SCRUB_FILE_BYTES] = bytes.try_into().ok()?;
    let hash = blake3::hash(&bytes[..CHECKED_BYTES]);
    let version = u16::from_le_bytes([bytes[4], bytes[5]]);
    if bytes[..4] != MAGIC || version != VERSION || hash.as_bytes()[..8] != bytes[CHECKED_BYTES..] {
        return None;
    }
    let number = |offset: usize| {
        let mut number = [0; 8];
        number.copy_from_slice(&bytes[offset..offset + 8]);
        u64::from_le_bytes(number)
    };
    let flags = u16::from_le_bytes([bytes[6], bytes[7]]);
    let last = (flags & FLAG_HAS_LAST != 0).then(|| ReplicaKey::new(number(8), number(16)));
    let under_way = flags & FLAG_UNDER_WAY != 0;
    Some(ScrubPosition {
        last,
        passes: number(24),
        started_ms: number(32),
        under_way,
        completed_ms: number(40),
        pass_bytes: number(48),
    })
}

/// Loads the block scanner's position from a data directory. Returns the initial position if the file is missing or
/// unreadable. Performs blocking I/O.
pub(crate) fn load_position(volume: &Volume) -> ScrubPosition {
    let path = volume.layout().scrub_file();
    let decoded = match read_file_bounded(volume.disk(), &path, SCRUB_FILE_BYTES as u64) {
        Ok(bytes) => decode_position(&bytes),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return ScrubPosition::default(),
        Err(cause) => {
            debug!(path = %path.display(), %cause, "cannot read the scrubber's position");
            None
        }
    };
    decoded.unwrap_or_else(|| {
        warn!(path = %path.display(), "the scrubber's position is invalid; scrubbing from the start");
        ScrubPosition::default()
    })
}

/// Durably saves the block scanner's position in its data directory. Performs blocking I/O.
///
/// # Errors
///
/// Fails if the disk is full or returns an error. The previously saved position is kept.
pub(crate) fn save_position(volume: &Volume, position: &ScrubPosition) -> io::Result<()> {
    let bytes = encode_position(position);
    write_file_durably(volume.disk(), &volume.layout().scrub_file(), &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scrub_position_round_trips_and_damaged_files_are_rejected() {
        for last in [None, Some(ReplicaKey::new(5, 6))] {
            let position = ScrubPosition {
                last,
                passes: 3,
                started_ms: 99,
                under_way: true,
                pass_bytes: 7,
                completed_ms: 50,
            };
            let bytes = encode_position(&position);
            assert_eq!(decode_position(&bytes), Some(position));
            for place in 0..bytes.len() {
                let mut flipped = bytes;
                flipped[place] ^= 0x10;
                assert_eq!(decode_position(&flipped), None, "byte {place}");
                assert_eq!(decode_position(&bytes[..place]), None);
            }
        }
    }
}
