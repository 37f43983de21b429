//! External merge sort: sorted runs are written to one temporary file, and merged in a single pass as they are read.
//!
//! The file is unnamed, so it disappears however the process ends. It is not created if all records fit in one run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// A sort key and a payload.
type Record = (u128, Vec<u8>);
type Run = Box<dyn Iterator<Item = io::Result<Record>> + Send>;

/// Collects records in any order, and spills sorted runs to a temporary file.
pub(crate) struct Sorter {
    run_bytes_max: usize,
    held: Vec<Record>,
    held_bytes: usize,
    file: Option<Arc<File>>,
    runs: Vec<Run>,
}

impl Sorter {
    /// Creates a sorter that uses about `run_bytes_max` of memory, plus an 8 KiB buffer for each run.
    pub(crate) fn new(run_bytes_max: usize) -> Self {
        Self { run_bytes_max, held: Vec::new(), held_bytes: 0, file: None, runs: Vec::new() }
    }

    /// Adds a record.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be created or written. Records are then lost.
    pub(crate) fn push(&mut self, key: u128, bytes: Vec<u8>) -> io::Result<()> {
        self.held_bytes += size_of::<Record>() + bytes.len();
        self.held.push((key, bytes));
        if self.held_bytes > self.run_bytes_max { self.write_run() } else { Ok(()) }
    }

    /// Returns an iterator over the payloads of all records, in ascending key order.
    pub(crate) fn finish(mut self) -> Merge {
        self.held.sort_unstable();
        self.runs.push(Box::new(self.held.into_iter().map(Ok)));
        Merge { to_read: 0..self.runs.len(), runs: self.runs, heads: BinaryHeap::new() }
    }

    fn write_run(&mut self) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(Arc::new(tempfile::tempfile()?)),
        };
        let mut writer = BufWriter::new(&**file);
        let start = writer.stream_position()?;
        self.held.sort_unstable();
        self.held_bytes = 0;
        for (key, bytes) in self.held.drain(..) {
            writer.write_all(&key.to_le_bytes())?;
            writer.write_all(&bytes.len().to_le_bytes())?;
            writer.write_all(&bytes)?;
        }
        writer.flush()?;
        let bytes = writer.stream_position()? - start;
        let mut reader = BufReader::new(At { file: Arc::clone(file), offset: start }.take(bytes));
        self.runs.push(Box::new(std::iter::from_fn(move || read_record(&mut reader).transpose())));
        Ok(())
    }
}

fn read_record(reader: &mut impl BufRead) -> io::Result<Option<Record>> {
    if reader.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let (mut key, mut length) = ([0; size_of::<u128>()], [0; size_of::<usize>()]);
    reader.read_exact(&mut key)?;
    reader.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from_le_bytes(length)];
    reader.read_exact(&mut bytes)?;
    Ok(Some((u128::from_le_bytes(key), bytes)))
}

/// An independent read position in a shared file.
struct At {
    file: Arc<File>,
    offset: u64,
}

impl Read for At {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// An iterator that merges all sorted runs. If reading a run fails, it yields the error and skips the rest of that run.
pub(crate) struct Merge {
    runs: Vec<Run>,
    /// The next record of each run, with the index of that run.
    heads: BinaryHeap<Reverse<(Record, usize)>>,
    /// Runs whose next record has not been read yet.
    to_read: Range<usize>,
}

impl Iterator for Merge {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        for run in &mut self.to_read {
            match self.runs[run].next() {
                Some(Ok(record)) => self.heads.push(Reverse((record, run))),
                Some(Err(error)) => return Some(Err(error)),
                None => {}
            }
        }
        let Reverse(((_, bytes), run)) = self.heads.pop()?;
        self.to_read = run..run + 1;
        Some(Ok(bytes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_are_sorted_with_at_most_one_run_in_memory(
            mut records in vec((0..50_u128, vec(any::<u8>(), 0..20)), 0..100),
            run_bytes_max in 0..2000_usize,
        ) {
            let mut sorter = Sorter::new(run_bytes_max);
            for (key, bytes) in records.clone() {
                sorter.push(key, bytes).unwrap();
                prop_assert!(size_of_val(&sorter.held[..]) <= run_bytes_max);
            }
            records.sort();
            let expected: Vec<_> = records.into_iter().map(|(_, bytes)| bytes).collect();
            prop_assert_eq!(sorter.finish().collect::<io::Result<Vec<_>>>().unwrap(), expected);
        }
    }
}
