//! The backup file format: a header, chunks of records, and an empty chunk that marks the end. Numbers are
//! little-endian.
//!
//! | part | fields |
//! |---|---|
//! | header | magic `DLDB`, version u32, cluster id, journal index u64, creation time in ms u64, checksum |
//! | chunk | payload length u32, payload, checksum |
//! | record in a payload | table u8, key length u32, value length u32, key, value |
//!
//! Each checksum is the first 16 bytes of the BLAKE3 hash of the whole file before it. So it covers the position of a
//! chunk as well as its bytes. A file truncated between two chunks lacks the end marker. Records are sorted by table
//! and key.

use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use doldam_proto::id::{ClusterId, JournalIndex};
use doldam_runtime::disk::{Disk, DiskFile, OpenMode};

use super::BackupError;
use crate::engine::records::format;
use crate::engine::tables::Table;

/// The newest format that this release reads. A backup has the format version of its metadata.
pub const VERSION: u32 = format::NEWEST;
const MAGIC: &[u8; 4] = b"DLDB";
const HEADER_BYTES: usize = 40;
const CHECKSUM_BYTES: usize = 16;
const RECORD_HEADER_BYTES: usize = 9;
/// The payload size at which a writer ends a chunk.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// The largest payload. One record is far smaller, because the command that wrote it is at most 2 MiB.
const CHUNK_BYTES_MAX: usize = 16 << 20;

/// Identifies a backup: its cluster, journal position and creation time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The cluster whose metadata the backup contains.
    pub cluster: ClusterId,
    /// The journal index of the last command in the backup.
    pub index: JournalIndex,
    /// The backup's creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
}

/// One record of a table: its key and its value.
pub type BackupRecord = (Table, Bytes, Bytes);

/// Produces the parts of a backup file, in order.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    hasher: blake3::Hasher,
}

impl Encoder {
    pub(super) fn header(&mut self, info: BackupInfo, version: u32) -> Bytes {
        let mut part = MAGIC.to_vec();
        part.put_u32_le(version);
        part.put_slice(&info.cluster.0);
        part.put_u64_le(info.index.0);
        part.put_u64_le(info.created_ms);
        self.seal(part)
    }

    /// Encodes a chunk. An empty `payload` marks the end of the file.
    pub(super) fn chunk(&mut self, payload: &[u8]) -> Bytes {
        assert!(payload.len() <= CHUNK_BYTES_MAX, "a backup chunk has {} bytes", payload.len());
        let mut part = Vec::with_capacity(4 + payload.len() + CHECKSUM_BYTES);
        part.put_u32_le(payload.len() as u32);
        part.put_slice(payload);
        self.seal(part)
    }

    fn seal(&mut self, mut part: Vec<u8>) -> Bytes {
        let checksum = advance(&mut self.hasher, &part);
        part.put_slice(&checksum);
        part.into()
    }
}

/// Hashes `part` and its checksum into the file's running hash, and returns that checksum.
fn advance(hasher: &mut blake3::Hasher, part: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut checksum = [0; CHECKSUM_BYTES];
    hasher.update(part).finalize_xof().fill(&mut checksum);
    hasher.update(&checksum);
    checksum
}

/// Appends a record to a chunk's payload.
pub(super) fn put_record(payload: &mut Vec<u8>, table: Table, key: &[u8], value: &[u8]) {
    payload.put_u8(table as u8);
    payload.put_u32_le(key.len() as u32);
    payload.put_u32_le(value.len() as u32);
    payload.put_slice(key);
    payload.put_slice(value);
}

/// Reads a backup file one verified chunk at a time.
pub struct BackupReader {
    source: Source,
    info: BackupInfo,
    last: Option<(Table, Bytes)>,
}

struct Source {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    length: u64,
    offset: u64,
    hasher: blake3::Hasher,
}

impl BackupReader {
    /// Opens the backup at `path` and verifies its header.
    ///
    /// # Errors
    /// If the file cannot be read, is not a backup of a known format, or has a damaged header.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, BackupError> {
        let file = disk.open(path, OpenMode::Read).map_err(BackupError::io("open", path))?;
        let length = file.len().map_err(BackupError::io("read", path))?;
        let (path, hasher) = (path.to_owned(), blake3::Hasher::new());
        let mut source = Source { file, path, length, offset: 0, hasher };
        if length < MAGIC.len() as u64 || source.peek(MAGIC.len())? != MAGIC[..] {
            return Err(BackupError::NotABackup { path: source.path });
        }
        let found = source.peek(8)?.slice(4..).get_u32_le();
        if !(1..=VERSION).contains(&found) {
            return Err(BackupError::UnknownVersion { path: source.path, found });
        }
        let mut header = source.take(HEADER_BYTES)?.slice(8..);
        let mut cluster = ClusterId([0; 16]);
        header.copy_to_slice(&mut cluster.0);
        let (index, created_ms) = (JournalIndex(header.get_u64_le()), header.get_u64_le());
        Ok(Self { source, info: BackupInfo { cluster, index, created_ms }, last: None })
    }

    /// Returns the backup's cluster, journal position and creation time.
    pub fn info(&self) -> BackupInfo {
        self.info
    }

    /// Returns the number of bytes verified so far.
    pub fn offset(&self) -> u64 {
        self.source.offset
    }

    /// Returns the records of the next chunk, or `None` at the end. The backup is complete only if it reaches `None`.
    ///
    /// # Errors
    /// If the file cannot be read, or is damaged or incomplete.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<BackupRecord>>, BackupError> {
        let start = self.source.offset;
        let length = self.source.peek(4)?.get_u32_le() as usize;
        if length > CHUNK_BYTES_MAX {
            return Err(self.source.damaged(start, "a chunk is longer than the limit"));
        }
        let mut payload = self.source.take(4 + length)?.slice(4..);
        if length == 0 {
            if self.source.offset != self.source.length {
                return Err(self.source.damaged(self.source.offset, "data follows its end"));
            }
            return Ok(None);
        }
        let mut records = Vec::new();
        while !payload.is_empty() {
            let record = take_record(&mut payload);
            let (table, key, value) =
                record.ok_or_else(|| self.source.damaged(start, "a record is malformed"))?;
            let position = Some((table, key.clone()));
            if position <= self.last {
                return Err(self.source.damaged(start, "its records are out of order"));
            }
            self.last = position;
            records.push((table, key, value));
        }
        Ok(Some(records))
    }
}

fn take_record(payload: &mut Bytes) -> Option<BackupRecord> {
    if payload.len() < RECORD_HEADER_BYTES {
        return None;
    }
    let number = payload.get_u8();
    let table = Table::ALL.into_iter().find(|table| *table as u8 == number)?;
    let (key, value) = (payload.get_u32_le() as usize, payload.get_u32_le() as usize);
    (key + value <= payload.len()).then(|| (table, payload.split_to(key), payload.split_to(value)))
}

impl Source {
    fn peek(&self, bytes: usize) -> Result<Bytes, BackupError> {
        if self.length - self.offset < bytes as u64 {
            return Err(self.damaged(self.offset, "the file ends too early"));
        }
        let mut buffer = vec![0; bytes];
        let read = self.file.read_exact_at(&mut buffer, self.offset);
        read.map_err(BackupError::io("read", &self.path))?;
        Ok(buffer.into())
    }

    /// Reads `bytes` and the checksum after them.
    fn take(&mut self, bytes: usize) -> Result<Bytes, BackupError> {
        let mut part = self.peek(bytes + CHECKSUM_BYTES)?;
        let stored = part.split_off(bytes);
        if stored != advance(&mut self.hasher, &part)[..] {
            return Err(self.damaged(self.offset, "checksum mismatch"));
        }
        self.offset += (bytes + CHECKSUM_BYTES) as u64;
        Ok(part)
    }

    fn damaged(&self, offset: u64, what: &'static str) -> BackupError {
        BackupError::Damaged { path: self.path.clone(), offset, what }
    }
}
