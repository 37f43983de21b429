//! The formats of a pack and of the two files beside it. `docs/development/formats.md` specifies them.
//!
//! Every checksum is keyed with the pack's name, which contains a random number, and that of a record covers its
//! offset. So no data that a client stores can pass for a record, and a scan can continue after a damaged sector.
//!
//! In an encrypted directory, a record's hash and data are encrypted at their offsets in the pack. No offset gets a
//! second record, and no name a second pack. Checksums cover the stored bytes, so a scan needs no key.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::ops::Range;

use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::encryption::{Cipher, DirectoryKey};

use crate::engine::replica::ReplicaKey;

/// The length of the largest block that is packed.
pub(crate) const PACKED_BYTES_MAX: u64 = GROUP_BYTES;
/// The length of a record's header.
pub(crate) const HEADER_BYTES: usize = 80;
/// The length of an entry in the marks file.
pub(crate) const MARK_BYTES: usize = 16;
/// Records start at multiples of this.
const RECORD_ALIGNMENT: usize = 16;
const MAGIC: [u8; 4] = *b"DLDP";
const HASH_OFFSET: usize = 32;
const HEADER_CHECKED_BYTES: usize = 68;
const INDEX_ENTRY_BYTES: usize = 24;
const INDEX_CHECK_BYTES: usize = 32;

/// The kind of a pack's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PackFile {
    /// The records.
    Records,
    /// The list of the records, which exists once the pack is sealed.
    Index,
    /// The changes of the records' states.
    Marks,
}

impl PackFile {
    /// All kinds, in the order in which they are deleted. Records must never outlive their marks, and an index without
    /// its records means that they are lost.
    pub(crate) const ALL: [Self; 3] = [Self::Index, Self::Records, Self::Marks];

    fn extension(self) -> &'static str {
        match self {
            Self::Records => "pack",
            Self::Index => "index",
            Self::Marks => "marks",
        }
    }
}

/// The state of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// The replica is in service.
    Live = 1,
    /// The replica is corrupt.
    Quarantined = 2,
    /// The replica was deleted or moved. This state is final.
    Deleted = 3,
}

/// The name that a pack's files share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PackName {
    /// Orders the packs of a data directory by age.
    pub(crate) number: NonZeroU32,
    /// A random number that clients do not know.
    pub(crate) salt: u64,
}

/// The description of a packed block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) key: ReplicaKey,
    pub(crate) length: u32,
    /// The block's offset in its file.
    pub(crate) file_offset: u64,
    pub(crate) hash: ChainingValue,
}

/// The position of a record in its pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: ReplicaKey,
    pub(crate) offset: u32,
    /// The length of the block.
    pub(crate) length: u32,
}

/// The records that a scan has found.
#[derive(Debug, Default)]
pub(crate) struct Scanned {
    pub(crate) entries: Vec<Entry>,
    /// The offset of the last batch. All records before it were synced.
    pub(crate) last_batch: u32,
}

/// Returns the space that a block of `length` bytes takes in a pack.
pub(crate) fn record_bytes(length: u32) -> u32 {
    (HEADER_BYTES as u32 + length).next_multiple_of(RECORD_ALIGNMENT as u32)
}

impl Scanned {
    /// Returns the parts of the scanned `pack` that belong to no record, each without the zeros around it.
    pub(crate) fn unclaimed(&self, pack: &[u8]) -> Vec<Range<usize>> {
        let starts = [0].into_iter().chain(self.entries.iter().map(|entry| entry.end() as usize));
        let ends = self.entries.iter().map(|entry| entry.offset as usize).chain([pack.len()]);
        let trimmed = starts.zip(ends).filter_map(|(start, end)| {
            let gap = pack.get(start..end)?;
            let first = gap.iter().position(|byte| *byte != 0)?;
            Some(start + first..start + gap.iter().rposition(|byte| *byte != 0)? + 1)
        });
        trimmed.collect()
    }
}

impl Header {
    /// Returns whether `data` is this block's content.
    pub(crate) fn matches(&self, data: &[u8]) -> bool {
        data.len() == self.length as usize
            && group_chaining_value(self.file_offset, data) == self.hash
    }
}

/// Decrypts the `header` and the `data` of the record at `offset`.
pub(crate) fn decrypt_record(cipher: &Cipher, offset: u32, header: &mut Header, data: &mut [u8]) {
    cipher.decrypt(0, u64::from(offset) + HASH_OFFSET as u64, &mut header.hash.0);
    cipher.decrypt(0, u64::from(offset) + HEADER_BYTES as u64, data);
}

impl Entry {
    /// Returns the offset after the record.
    pub(crate) fn end(&self) -> u32 {
        self.offset + record_bytes(self.length)
    }

    fn is_valid(&self) -> bool {
        (1..=PACKED_BYTES_MAX).contains(&u64::from(self.length)) && self.offset < u32::MAX / 2
    }
}

impl PackName {
    /// Returns the name of one of the pack's files.
    pub(crate) fn file(&self, kind: PackFile) -> String {
        format!("{self}.{}", kind.extension())
    }

    /// Parses the name of a pack's file.
    pub(crate) fn parse(file: &str) -> Option<(Self, PackFile)> {
        let (number, rest) = file.split_once('_')?;
        let salt = u64::from_str_radix(rest.get(..16)?, 16).ok()?;
        let name = Self { number: number.parse().ok()?, salt };
        let kind = PackFile::ALL.into_iter().find(|kind| name.file(*kind) == file)?;
        Some((name, kind))
    }

    fn checksum(&self, kind: PackFile, offset: u32, bytes: &[u8]) -> [u8; 32] {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&self.salt.to_le_bytes());
        key[8..12].copy_from_slice(&self.number.get().to_le_bytes());
        key[12..16].copy_from_slice(&offset.to_le_bytes());
        key[16] = kind as u8;
        *blake3::keyed_hash(&key, bytes).as_bytes()
    }

    /// Returns the pack's cipher in a directory with `key`.
    pub(crate) fn cipher(&self, key: &DirectoryKey) -> Cipher {
        key.pack_cipher(&[&self.salt.to_le_bytes()[..], &self.number.get().to_le_bytes()].concat())
    }

    /// Appends a record to `batch`, which will be written at the offset `start`.
    pub(crate) fn put_record(
        &self,
        cipher: Option<&Cipher>,
        start: u32,
        batch: &mut Vec<u8>,
        header: &Header,
        data: &[u8],
    ) -> Entry {
        assert_eq!(data.len(), header.length as usize, "a record has the length in its header");
        let at = batch.len();
        let entry = Entry { key: header.key, offset: start + at as u32, length: header.length };
        assert!(entry.is_valid(), "{entry:?} cannot be packed");
        batch.extend_from_slice(&MAGIC);
        batch.extend_from_slice(&header.length.to_le_bytes());
        for number in [header.key.block.0, header.key.generation.0, header.file_offset] {
            batch.extend_from_slice(&number.to_le_bytes());
        }
        let put_secret = |batch: &mut Vec<u8>, bytes: &[u8]| {
            let at = batch.len();
            batch.extend_from_slice(bytes);
            cipher.inspect(|it| it.encrypt(0, u64::from(start) + at as u64, &mut batch[at..]));
        };
        put_secret(batch, &header.hash.0);
        batch.extend_from_slice(&start.to_le_bytes());
        let checksum = self.checksum(PackFile::Records, entry.offset, &batch[at..]);
        batch.extend_from_slice(&checksum[..HEADER_BYTES - HEADER_CHECKED_BYTES]);
        put_secret(batch, data);
        batch.resize(at + record_bytes(header.length) as usize, 0);
        entry
    }

    /// Decodes the header at the start of `bytes`, which were read at `offset`. Also returns the offset of its batch.
    pub(crate) fn header(&self, offset: u32, bytes: &[u8]) -> Option<(Header, u32)> {
        let bytes = bytes.get(..HEADER_BYTES).filter(|bytes| bytes.starts_with(&MAGIC))?;
        let (checked, checksum) = bytes.split_at(HEADER_CHECKED_BYTES);
        let header = Header {
            key: ReplicaKey::new(u64_at(bytes, 8), u64_at(bytes, 16)),
            length: u32_at(bytes, 4),
            file_offset: u64_at(bytes, 24),
            hash: ChainingValue::from_slice(&bytes[HASH_OFFSET..64])?,
        };
        let is_valid = self.checksum(PackFile::Records, offset, checked).starts_with(checksum)
            && Entry { key: header.key, offset, length: header.length }.is_valid()
            && header.file_offset.is_multiple_of(GROUP_BYTES)
            && header.file_offset.checked_add(PACKED_BYTES_MAX).is_some();
        is_valid.then(|| (header, u32_at(bytes, 64)))
    }

    /// Finds the records in a pack by their headers. It does not verify their data.
    pub(crate) fn scan(&self, pack: &[u8]) -> Scanned {
        let mut scanned = Scanned::default();
        let mut offset = 0;
        while let Some(rest) = pack.get(offset as usize..).filter(|rest| !rest.is_empty()) {
            if let Some((Header { key, length, .. }, batch)) = self.header(offset, rest) {
                scanned.entries.push(Entry { key, offset, length });
                scanned.last_batch = batch;
                offset += record_bytes(length);
            } else if rest.starts_with(&[0; 512]) {
                offset += 512;
            } else {
                offset += RECORD_ALIGNMENT as u32;
            }
        }
        scanned
    }

    /// Encodes the index of a sealed pack.
    pub(crate) fn encode_index(&self, entries: &[Entry]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(entries.len() * INDEX_ENTRY_BYTES + INDEX_CHECK_BYTES);
        for Entry { key, offset, length } in entries {
            bytes.extend_from_slice(&key.block.0.to_le_bytes());
            bytes.extend_from_slice(&key.generation.0.to_le_bytes());
            bytes.extend_from_slice(&offset.to_le_bytes());
            bytes.extend_from_slice(&length.to_le_bytes());
        }
        bytes.extend(self.checksum(PackFile::Index, 0, &bytes));
        bytes
    }

    /// Decodes an index, unless it is torn or corrupt.
    pub(crate) fn decode_index(&self, bytes: &[u8]) -> Option<Vec<Entry>> {
        let (entries, checksum) = bytes.split_last_chunk::<INDEX_CHECK_BYTES>()?;
        if self.checksum(PackFile::Index, 0, entries) != *checksum {
            return None;
        }
        let decode = |bytes: &[u8; INDEX_ENTRY_BYTES]| {
            let key = ReplicaKey::new(u64_at(bytes, 0), u64_at(bytes, 8));
            Some(Entry { key, offset: u32_at(bytes, 16), length: u32_at(bytes, 20) })
                .filter(Entry::is_valid)
        };
        entries.as_chunks::<INDEX_ENTRY_BYTES>().0.iter().map(decode).collect()
    }

    /// Encodes the entry that gives the record at `offset` a new state.
    pub(crate) fn encode_mark(&self, offset: u32, mark: Mark) -> [u8; MARK_BYTES] {
        let mut bytes = [0; MARK_BYTES];
        bytes[..4].copy_from_slice(&offset.to_le_bytes());
        bytes[4] = mark as u8;
        let checksum = self.checksum(PackFile::Marks, offset, &bytes[..8]);
        bytes[8..].copy_from_slice(&checksum[..8]);
        bytes
    }

    /// Returns the state of each marked record, by offset. Torn and corrupt entries are skipped.
    pub(crate) fn decode_marks(&self, bytes: &[u8]) -> BTreeMap<u32, Mark> {
        let mut marks = BTreeMap::new();
        for entry in bytes.as_chunks::<MARK_BYTES>().0 {
            let offset = u32_at(entry, 0);
            let kinds = [Mark::Live, Mark::Quarantined, Mark::Deleted];
            let mark = kinds.into_iter().find(|mark| *mark as u8 == entry[4]);
            if let Some(mark) = mark.filter(|mark| self.encode_mark(offset, *mark) == *entry) {
                let state = marks.entry(offset).or_insert(mark);
                *state = if *state == Mark::Deleted { Mark::Deleted } else { mark };
            }
        }
        marks
    }
}

impl fmt::Display for PackName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:08}_{:016x}", self.number, self.salt)
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|index| bytes[offset + index]))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| bytes[offset + index]))
}
