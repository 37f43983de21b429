//! The CRCs that protect packets, and the block checksums that HDFS derives from them.

use bytes::{BufMut, Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, Digest};
use md5::{Digest as _, Md5};

use crate::ProtocolError;
use crate::wire::{self, ChecksumType};

/// The bytes that one CRC covers when Doldam computes it. This is HDFS's default.
pub const CHUNK_BYTES: usize = 512;
/// The length of a CRC.
pub const CRC_BYTES: usize = 4;

/// How a writer protects its packets.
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
    /// The bytes that one CRC covers.
    pub fn chunk_bytes(self) -> usize {
        self.chunk_bytes
    }

    /// Whether `checksums` are exactly those of `data`. Chunks start at the start of the data.
    pub fn matches(self, checksums: &[u8], data: &[u8]) -> bool {
        let crc = match self.kind {
            ChecksumType::None => return checksums.is_empty(),
            ChecksumType::Crc32 => crc_fast::crc32_iso_hdlc,
            ChecksumType::Crc32c => crc_fast::crc32_iscsi,
        };
        let mut pairs = data.chunks(self.chunk_bytes).zip(checksums.chunks(CRC_BYTES));
        checksums.len() == data.len().div_ceil(self.chunk_bytes) * CRC_BYTES
            && pairs.all(|(chunk, expected)| crc(chunk).to_be_bytes() == expected)
    }
}

/// Appends the CRC32C of each chunk of `data`.
pub fn put_crcs(data: &[u8], out: &mut BytesMut) {
    out.reserve(data.len().div_ceil(CHUNK_BYTES) * CRC_BYTES);
    for chunk in data.chunks(CHUNK_BYTES) {
        out.put_u32(crc_fast::crc32_iscsi(chunk));
    }
}

/// Computes the checksum that an HDFS datanode with default settings reports for a block.
#[derive(Debug)]
pub struct BlockChecksum {
    /// Covers the current chunk, or the whole block for a composite CRC.
    crc: Digest,
    chunk_filled: usize,
    /// `None` for a composite CRC.
    md5: Option<Md5>,
}

impl BlockChecksum {
    /// The MD5 of the chunks' CRCs, which is the default.
    pub fn md5_of_crcs() -> Self {
        Self { md5: Some(Md5::new()), ..Self::composite() }
    }

    /// The CRC32C of all bytes.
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

    /// The 16 bytes of the MD5, or the 4 bytes of the CRC.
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
