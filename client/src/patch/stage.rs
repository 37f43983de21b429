//! The local file of a patch.
//!
//! It has no name, so a crash leaves nothing behind. Each chunk has a checksum in memory, so damage on the local disk
//! is neither returned nor committed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use crc32c::crc32c;
use doldam_runtime::random::{Random, SystemRandom};

const CHUNK: usize = 16 << 10;
/// A file up to this size keeps its space for the next patch.
const REUSED_BYTES_MAX: u64 = 1 << 20;

/// The chunks of a file that were written to, in the order of their first writes.
#[derive(Debug)]
pub(super) struct Stage {
    file: File,
    /// The offset in `file` and the checksum of each chunk, by its number.
    chunks: BTreeMap<u64, (u64, u32)>,
}

/// Splits `length` bytes at `offset` by chunk. Returns its number, the part's offset in it, and the part's range.
fn parts(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let skip = (at % CHUNK as u64) as usize;
        let part = done..length.min(done + CHUNK - skip);
        done = part.end;
        (!part.is_empty()).then_some((at / CHUNK as u64, skip, part))
    })
}

impl Stage {
    pub(super) fn new(directory: &Path) -> io::Result<Self> {
        let path = directory.join(format!(".doldam-{:x}", SystemRandom.next_u64()));
        let file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        std::fs::remove_file(path)?;
        Ok(Self { file, chunks: BTreeMap::new() })
    }

    pub(super) fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        for (number, skip, part) in parts(offset, bytes.len()) {
            if part.len() == CHUNK {
                self.load(number, &mut bytes[part])?;
            } else {
                let mut chunk = [0; CHUNK];
                self.load(number, &mut chunk)?;
                bytes[part.clone()].copy_from_slice(&chunk[skip..][..part.len()]);
            }
        }
        Ok(())
    }

    /// Returns the size of all chunks.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<u64> {
        for (number, skip, part) in parts(offset, bytes.len()) {
            if part.len() == CHUNK {
                self.store(number, &bytes[part])?;
            } else {
                let mut chunk = [0; CHUNK];
                self.load(number, &mut chunk)?;
                chunk[skip..][..part.len()].copy_from_slice(&bytes[part]);
                self.store(number, &chunk)?;
            }
        }
        Ok(self.size())
    }

    pub(super) fn clear(&mut self) -> io::Result<()> {
        let is_large = self.size() > REUSED_BYTES_MAX;
        self.chunks.clear();
        if is_large { self.file.set_len(0) } else { Ok(()) }
    }

    fn size(&self) -> u64 {
        (self.chunks.len() * CHUNK) as u64
    }

    fn load(&self, number: u64, chunk: &mut [u8]) -> io::Result<()> {
        let Some((place, sum)) = self.chunks.get(&number) else { return Ok(()) };
        self.file.read_exact_at(chunk, *place)?;
        if crc32c(chunk) == *sum { Ok(()) } else { Err(io::Error::other("checksum mismatch")) }
    }

    fn store(&mut self, number: u64, chunk: &[u8]) -> io::Result<()> {
        let end = self.size();
        let (place, sum) = self.chunks.entry(number).or_insert((end, 0));
        *sum = crc32c(chunk);
        self.file.write_all_at(chunk, *place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_on_the_local_disk_is_neither_read_nor_given_a_new_checksum() {
        let mut stage = Stage::new(&std::env::temp_dir()).unwrap();
        let (offset, mut bytes) = (9 * CHUNK as u64 - 2, [0; 4]);
        assert_eq!(stage.write(offset, b"abcd").unwrap(), 2 * CHUNK as u64);
        stage.read(offset, &mut bytes).unwrap();
        assert_eq!(&bytes, b"abcd");
        stage.file.write_all_at(b"x", 5).unwrap();
        assert!(stage.read(offset, &mut bytes).is_err());
        assert!(stage.write(offset, b"y").is_err());
    }
}
