//! The CRCs that protect packets, and the block checksums that HDFS derives from them.

use bytes::{BufMut, Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, Digest};
use md5::{Digest as _, Md5};

use crate::ProtocolError;
use crate::wire::{self, ChecksumType};

/// The number of data bytes per CRC in checksums that Doldam computes. This is HDFS's default.
pub const CHUNK_BYTES: usize = 512;
/// The length of a CRC in bytes.
pub const CRC_BYTES: usize = 4;

/// The checksum type and chunk size of a writer's packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketChecksum {
    kind: ChecksumType,
    chunk_bytes: usize,
}

impl TryFrom<wire::Checksum> for PacketChecksum {
    type Error = ProtocolError;

    fn try_from(checksum: wire::Checksum) -> Result<Self, ProtocolError> {
        match ChecksumType::try_from(checksum.kind) {
            Ok(kind) if checksum.chunk_bytes > 0 => {
                Ok(Self { kind, chunk_bytes: checksum.chunk_bytes as usize })
            }
            _ => Err(ProtocolError::Invalid("invalid checksum type or chunk size")),
        }
    }
}

impl PacketChecksum {
    /// Returns the number of data bytes that one CRC covers.
    pub fn chunk_bytes(self) -> usize {
        self.chunk_bytes
    }

    /// Returns the length of the checksums of `data_bytes` bytes.
    pub fn checksum_bytes(self, data_bytes: usize) -> usize {
        match self.kind {
            ChecksumType::None => 0,
            ChecksumType::Crc32 | ChecksumType::Crc32c => {
                data_bytes.div_ceil(self.chunk_bytes) * CRC_BYTES
            }
        }
    }

    /// Returns whether `checksums` are exactly the CRCs of `data`. The first chunk starts at the start of `data`.
    pub fn matches(self, checksums: &[u8], data: &[u8]) -> bool {
        let crc = match self.kind {
            ChecksumType::None => return checksums.is_empty(),
            ChecksumType::Crc32 => crc_fast::crc32_iso_hdlc,
            ChecksumType::Crc32c => crc_fast::crc32_iscsi,
        };
        let mut pairs = data.chunks(self.chunk_bytes).zip(checksums.chunks(CRC_BYTES));
        checksums.len() == self.checksum_bytes(data.len())
            && pairs.all(|(chunk, expected)| crc(chunk).to_be_bytes() == expected)
    }
}

/// Appends the CRC32C of each chunk of `data`.
pub fn put_crcs(data: &[u8], out: &mut BytesMut) {
    put_crcs_of_chunks(data, CHUNK_BYTES, out);
}

/// Like [`put_crcs`], with chunks of `chunk_bytes`.
pub fn put_crcs_of_chunks(data: &[u8], chunk_bytes: usize, out: &mut BytesMut) {
    out.reserve(data.len().div_ceil(chunk_bytes) * CRC_BYTES);
    for chunk in data.chunks(chunk_bytes) {
        out.put_u32(crc_fast::crc32_iscsi(chunk));
    }
}

/// Computes the checksum that an HDFS datanode with default settings reports for a block.
#[derive(Debug)]
pub struct BlockChecksum {
    /// The running CRC of the current chunk, or of the whole block for a composite CRC.
    crc: Digest,
    chunk_filled: usize,
    /// The running MD5 of the chunks' CRCs, or `None` for a composite CRC.
    md5: Option<Md5>,
}

impl BlockChecksum {
    /// Starts a checksum in HDFS's default mode: the MD5 of the chunks' CRCs.
    pub fn md5_of_crcs() -> Self {
        Self { md5: Some(Md5::new()), ..Self::composite() }
    }

    /// Starts a composite CRC: the CRC32C of all bytes of the block.
    pub fn composite() -> Self {
        Self { crc: Digest::new(CrcAlgorithm::Crc32Iscsi), chunk_filled: 0, md5: None }
    }

    /// Adds the next bytes of the block.
    pub fn update(&mut self, mut data: &[u8]) {
        let Some(md5) = &mut self.md5 else { return self.crc.update(data) };
        while !data.is_empty() {
            let (part, rest) = data.split_at(data.len().min(CHUNK_BYTES - self.chunk_filled));
            self.crc.update(part);
            self.chunk_filled = (self.chunk_filled + part.len()) % CHUNK_BYTES;
            if self.chunk_filled == 0 {
                md5.update((self.crc.finalize_reset() as u32).to_be_bytes());
            }
            data = rest;
        }
    }

    /// Returns the 16-byte MD5, or the 4-byte composite CRC.
    pub fn finish(self) -> Bytes {
        let crc = (self.crc.finalize() as u32).to_be_bytes();
        let Some(mut md5) = self.md5 else { return Bytes::copy_from_slice(&crc) };
        if self.chunk_filled > 0 {
            md5.update(crc);
        }
        Bytes::copy_from_slice(&md5.finalize())
    }
}

#[cfg(test)]
mod tests;
