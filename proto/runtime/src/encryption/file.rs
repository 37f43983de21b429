//! An encrypted file that never uses a part of its keystream twice. `docs/development/formats.md` specifies it.
//!
//! The header has the salt of the file's key, and *slots*. Each slot gives the nonce of the bytes from its start on.
//! A handle keeps its nonce only while each write continues the previous, successful one. Any other write first draws
//! a new nonce. So nothing depends on what a crash or a truncation has left on the disk.
//!
//! The header is synced together with the data. If it is lost or damaged, the file reads as wrong bytes, which the
//! checksums of its contents detect.

use std::io;
use std::ops::{Deref, DerefMut, Range};
use std::path::Path;

use parking_lot::{Mutex, RwLock};

use super::{Cipher, DirectoryKey, Purpose};
use crate::disk::DiskFile;
use crate::disk::direct::{ALIGNMENT, padding};
use crate::planted::{Safeguard, is_off};

/// The header of a replica's data file, which keeps the data aligned for direct I/O.
pub const DATA_HEADER_BYTES: u64 = ALIGNMENT as u64;
/// The header of a file that is written only once. It has one slot.
pub const SHORT_HEADER_BYTES: u64 = (SALT_BYTES + SLOT_BYTES) as u64;
/// Stands for the nonce of bytes that are not stored, and read as zeros. Real nonces are higher.
pub const HOLE: u64 = 1;

const SALT_BYTES: usize = 16;
const SLOT_BYTES: usize = 16;
/// Writes through the page cache are encrypted in pieces of this size, which stay in the processor's cache.
const PIECE_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy)]
struct Slot {
    start: u64,
    nonce: u64,
}

impl Slot {
    fn encode(self, salt: &[u8; SALT_BYTES]) -> io::Result<[u8; SLOT_BYTES]> {
        let mut bytes = [0; SLOT_BYTES];
        let start = u32::try_from(self.start).map_err(|_| io::ErrorKind::FileTooLarge)?;
        bytes[..4].copy_from_slice(&start.to_le_bytes());
        bytes[4..12].copy_from_slice(&self.nonce.to_le_bytes());
        let checksum = blake3::Hasher::new().update(salt).update(&bytes[..12]).finalize();
        bytes[12..].copy_from_slice(&checksum.as_bytes()[..4]);
        Ok(bytes)
    }

    fn decode(bytes: &[u8; SLOT_BYTES], salt: &[u8; SALT_BYTES]) -> Option<Self> {
        let (start, rest) = bytes.split_first_chunk()?;
        let start = u32::from_le_bytes(*start).into();
        let slot = Self { start, nonce: u64::from_le_bytes(*rest.first_chunk()?) };
        (slot.nonce != 0 && slot.encode(salt).ok()? == *bytes).then_some(slot)
    }

    /// Adds this slot to `slots`, in place of those that start at or after it.
    fn push_to(self, slots: &mut Vec<Self>) {
        slots.truncate(slots.partition_point(|slot| slot.start < self.start));
        slots.push(self);
    }
}

/// A file whose offsets and length are those of its plaintext. It refuses writes before its end.
pub struct EncryptedFile {
    file: Box<dyn DiskFile>,
    header_bytes: u64,
    salt: [u8; SALT_BYTES],
    cipher: Cipher,
    key: DirectoryKey,
    /// Sorted by their starts.
    slots: RwLock<Vec<Slot>>,
    /// The end and the nonce of this handle's last write, unless that has failed or the length was changed since.
    cursor: Mutex<Option<Slot>>,
}

impl EncryptedFile {
    /// Wraps a new, empty file. Its header is written with its first bytes.
    pub fn create(file: Box<dyn DiskFile>, key: &DirectoryKey, header_bytes: u64) -> Self {
        Self::with(file, key, header_bytes, key.fresh(), Vec::new())
    }

    /// Wraps an existing file. A torn or damaged slot is ignored.
    ///
    /// # Errors
    /// Fails if the header cannot be read.
    pub fn open(
        file: Box<dyn DiskFile>,
        key: &DirectoryKey,
        header_bytes: u64,
    ) -> io::Result<Self> {
        let mut header = vec![0; header_bytes as usize];
        match file.read_exact_at(&mut header, 0) {
            Err(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => header.fill(0),
            read => read?,
        }
        let (salt, stored) = header.split_first_chunk().ok_or(io::ErrorKind::InvalidInput)?;
        let mut slots = Vec::new();
        for slot in stored.as_chunks().0.iter().filter_map(|bytes| Slot::decode(bytes, salt)) {
            slot.push_to(&mut slots);
        }
        Ok(if slots.is_empty() {
            Self::create(file, key, header_bytes)
        } else {
            Self::with(file, key, header_bytes, *salt, slots)
        })
    }

    fn with(
        file: Box<dyn DiskFile>,
        key: &DirectoryKey,
        header_bytes: u64,
        salt: [u8; SALT_BYTES],
        slots: Vec<Slot>,
    ) -> Self {
        Self {
            file,
            header_bytes,
            salt,
            cipher: Cipher::new(key.derive(Purpose::File, &salt)),
            key: key.clone(),
            slots: slots.into(),
            cursor: Mutex::default(),
        }
    }

    /// Returns whether no intact slot was found or written, so that the salt is not stored either.
    pub fn lacks_header(&self) -> bool {
        self.slots.read().is_empty()
    }

    /// Returns whether the header has a free slot, which writing needs after a reopening or a truncation.
    pub fn can_resume(&self) -> bool {
        self.free_slots() > 0
    }

    /// Writes `bytes` at any `offset` with a nonce of their own, and returns that. The header does not get it, so the
    /// caller must store it for [`add_extents`](Self::add_extents).
    ///
    /// # Errors
    /// Fails if the disk is full or returns an error.
    pub fn write_extent(&self, bytes: &[u8], offset: u64) -> io::Result<u64> {
        let nonce = self.new_nonce();
        self.write_cached(nonce, bytes, offset).map(|()| nonce)
    }

    /// Makes extents readable, given by their offsets and nonces. They must follow all other bytes that are read.
    pub fn add_extents(&mut self, mut extents: Vec<(u64, u64)>) {
        extents.sort_unstable();
        for (start, nonce) in extents {
            Slot { start, nonce }.push_to(self.slots.get_mut());
        }
    }

    fn free_slots(&self) -> usize {
        ((self.header_bytes as usize - SALT_BYTES) / SLOT_BYTES)
            .saturating_sub(self.slots.read().len())
    }

    fn new_nonce(&self) -> u64 {
        u64::from_le_bytes(self.key.fresh()).max(HOLE + 1)
    }

    /// Prepares a write of `count` bytes at `offset`, and runs `write` with its nonce.
    fn append(
        &self,
        offset: u64,
        count: usize,
        is_direct: bool,
        write: impl FnOnce(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        if count == 0 {
            return Ok(());
        }
        let mut cursor = self.cursor.lock();
        let last = cursor.take();
        let end = last.map_or_else(|| self.len(), |last| Ok(last.start))?;
        if offset < end {
            let why = format!("cannot overwrite an encrypted file of {end} bytes at {offset}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let last_slot = || self.slots.read().last().copied();
        let next = match last {
            _ if offset > end && self.free_slots() >= 2 => {
                let next = Slot { start: offset, nonce: self.new_nonce() };
                self.add_slots(&[Slot { start: end, nonce: HOLE }, next], is_direct)
                    .map(|()| next)?
            }
            Some(last) => last,
            None if is_off(Safeguard::FreshNonce)
                && let Some(slot) = last_slot() =>
            {
                Slot { start: end, ..slot }
            }
            None => {
                let next = Slot { start: end, nonce: self.new_nonce() };
                self.add_slots(&[next], is_direct).map(|()| next)?
            }
        };
        // Without slots for a hole, its zeros are stored.
        for start in (next.start..offset).step_by(PIECE_BYTES) {
            let zeros = vec![0; PIECE_BYTES.min((offset - start) as usize)];
            self.write_cached(next.nonce, &zeros, start)?;
        }
        write(next.nonce)?;
        *cursor = Some(Slot { start: offset + count as u64, nonce: next.nonce });
        Ok(())
    }

    /// Writes the header with the `new` slots. The slots of the bytes before them keep their places.
    fn add_slots(&self, new: &[Slot], is_direct: bool) -> io::Result<()> {
        let mut slots = self.slots.read().clone();
        for slot in new {
            slot.push_to(&mut slots);
        }
        let mut header = Buffer::zeroed(self.header_bytes as usize);
        let (salt, stored) = header.split_at_mut(SALT_BYTES);
        let stored = stored.as_chunks_mut().0;
        if slots.len() > stored.len() {
            let why = "the header of the encrypted file is full";
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        salt.copy_from_slice(&self.salt);
        for (stored, slot) in stored.iter_mut().zip(&slots) {
            *stored = slot.encode(&self.salt)?;
        }
        // A direct write may outlast a power failure that loses a cached header.
        if is_direct {
            self.file.write_direct_at(&mut [&mut header], 0)?;
        } else {
            self.file.write_all_at(&header, 0)?;
        }
        *self.slots.write() = slots;
        Ok(())
    }

    fn write_cached(&self, nonce: u64, bytes: &[u8], mut offset: u64) -> io::Result<()> {
        let mut buffer = Vec::new();
        for piece in bytes.chunks(PIECE_BYTES) {
            piece.clone_into(&mut buffer);
            self.cipher.encrypt(nonce, offset, &mut buffer);
            self.file.write_all_at(&buffer, self.header_bytes + offset)?;
            offset += piece.len() as u64;
        }
        Ok(())
    }

    fn decrypt(&self, mut bytes: &mut [u8], mut offset: u64) {
        let slots = self.slots.read();
        while !bytes.is_empty() {
            let (before, after) = slots.split_at(slots.partition_point(|it| it.start <= offset));
            let count = after.first().map_or(u64::MAX, |next| next.start - offset);
            let (part, rest) = bytes.split_at_mut(bytes.len().min(count as usize));
            match before.last() {
                None | Some(Slot { nonce: HOLE, .. }) => part.fill(0),
                Some(slot) => self.cipher.decrypt(slot.nonce, offset, part),
            }
            offset += part.len() as u64;
            bytes = rest;
        }
    }
}

impl std::fmt::Debug for EncryptedFile {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("EncryptedFile").field("slots", &self.slots).finish_non_exhaustive()
    }
}

impl DiskFile for EncryptedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.header_bytes + offset)?;
        self.decrypt(&mut buffer[..count], offset);
        Ok(count)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        let is_filled = self.file.read_cached_at(buffer, self.header_bytes + offset)?;
        if is_filled {
            self.decrypt(buffer, offset);
        }
        Ok(is_filled)
    }

    fn read_direct_at(&self, buffer: &mut [u8], count: usize, offset: u64) -> io::Result<()> {
        self.file.read_direct_at(buffer, count, self.header_bytes + offset)?;
        self.decrypt(&mut buffer[..count], offset);
        Ok(())
    }

    fn prefetch(&self, offset: u64, bytes: u64) {
        self.file.prefetch(self.header_bytes + offset, bytes);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.append(offset, bytes.len(), false, |nonce| self.write_cached(nonce, bytes, offset))
    }

    fn write_direct_at(&self, parts: &mut [&mut [u8]], offset: u64) -> io::Result<()> {
        let count = parts.iter().map(|part| part.len()).sum();
        self.append(offset, count, true, |nonce| {
            let mut start = offset;
            for part in &mut *parts {
                self.cipher.encrypt(nonce, start, part);
                start += part.len() as u64;
            }
            self.file.write_direct_at(parts, self.header_bytes + offset)
        })
    }

    fn preallocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.file.preallocate(self.header_bytes + offset, bytes)
    }

    fn release_preallocated(&self) -> io::Result<()> {
        self.file.release_preallocated()
    }

    /// An extension has arbitrary contents, until [extents](Self::write_extent) fill it.
    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let mut cursor = self.cursor.lock();
        *cursor = None;
        self.file.set_len(self.header_bytes + bytes)
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        self.file.is_at(path)
    }

    fn is_shared(&self) -> io::Result<bool> {
        self.file.is_shared()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.len()?.saturating_sub(self.header_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// Memory that is aligned for direct I/O.
pub(super) struct Buffer(Vec<u8>);

impl Buffer {
    pub(super) fn zeroed(bytes: usize) -> Self {
        Self(vec![0; bytes + ALIGNMENT])
    }

    fn aligned(&self) -> Range<usize> {
        let start = padding(&self.0, 0);
        start..start + self.0.len() - ALIGNMENT
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[self.aligned()]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        let aligned = self.aligned();
        &mut self.0[aligned]
    }
}
