//! Reads a [layered](crate::blocks::write::layer) replica like a plain one.

use std::io;
use std::ops::Range;
use std::path::Path;

use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::disk::DiskFile;

/// A read-only view of a data file, in which each group of the block is in any slot of 64 KiB.
pub(crate) struct LayeredFile {
    pub(crate) file: Box<dyn DiskFile>,
    /// The slot of each group.
    pub(crate) slots: Vec<u32>,
    pub(crate) length: u64,
}

impl LayeredFile {
    /// Splits `count` bytes from `offset` into the parts that are contiguous in the file. Returns the offset of each in
    /// the file, and its range among those bytes. Bytes after the block's end have no part.
    fn runs(&self, offset: u64, count: usize) -> impl Iterator<Item = (u64, Range<usize>)> {
        let end = offset.saturating_add(count as u64).min(self.length);
        let mut at = offset;
        std::iter::from_fn(move || {
            let start = Some(at).filter(|at| *at < end)?;
            let slots =
                &self.slots[(start / GROUP_BYTES) as usize..end.div_ceil(GROUP_BYTES) as usize];
            let run = slots.chunk_by(|slot, next| slot.checked_add(1) == Some(*next)).next()?;
            at = end.min((start / GROUP_BYTES + run.len() as u64) * GROUP_BYTES);
            let stored_at = u64::from(run[0]) * GROUP_BYTES + start % GROUP_BYTES;
            Some((stored_at, (start - offset) as usize..(at - offset) as usize))
        })
    }

    fn check_inside(&self, offset: u64, count: usize) -> io::Result<()> {
        let is_inside = offset.saturating_add(count as u64) <= self.length;
        if is_inside { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

impl DiskFile for LayeredFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let first = self.runs(offset, buffer.len()).next();
        first.map_or(Ok(0), |(stored_at, part)| self.file.read_at(&mut buffer[part], stored_at))
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.check_inside(offset, buffer.len())?;
        for (stored_at, part) in self.runs(offset, buffer.len()) {
            if !self.file.read_cached_at(&mut buffer[part], stored_at)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn prefetch(&self, offset: u64, bytes: u64) {
        for (stored_at, part) in self.runs(offset, bytes as usize) {
            self.file.prefetch(stored_at, part.len() as u64);
        }
    }

    fn read_direct_at(&self, buffer: &mut [u8], count: usize, offset: u64) -> io::Result<()> {
        self.check_inside(offset, count)?;
        self.runs(offset, count).try_for_each(|(stored_at, part)| {
            self.file.read_direct_at(&mut buffer[part.start..], part.len(), stored_at)
        })
    }

    fn write_all_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_len(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        self.file.is_at(path)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.length)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}
