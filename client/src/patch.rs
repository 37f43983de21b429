//! Random writes: a [`Patch`] collects the changes of a file locally, and a [`PatchWrite`] commits them atomically.
//!
//! Only the changed bytes leave the client. The datanodes build a new block from each old one that they touch.

mod editor;
mod stage;
mod write;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use doldam_runtime::tasks::run_blocking;
use parking_lot::Mutex;

pub use self::editor::{EditOptions, FileEditor};
use self::stage::Stage;
pub(crate) use self::write::BlockChanges;
pub use self::write::PatchWrite;
use crate::error::ClientError;

/// What each separate range counts as in [`Patch::staged_bytes`], so that a limit on those also limits their number.
const BYTES_PER_RANGE: u64 = 4096;

/// Uncommitted changes to a file. Most programs use a [`FileEditor`], which combines it with a reader.
///
/// The bytes are in a nameless local file with checksums. After a failed change, the patch must be dropped.
#[derive(Debug)]
pub struct Patch {
    /// The length of the committed file.
    base_length: u64,
    /// The number of its leading bytes that no truncation has removed.
    kept: u64,
    length: u64,
    /// The end of each written range, by its start. No two of them touch.
    ranges: BTreeMap<u64, u64>,
    stage_bytes: u64,
    stage: SharedStage,
}

/// A handle that runs the stage's blocking operations.
#[derive(Debug, Clone)]
struct SharedStage(Arc<(Mutex<Stage>, PathBuf)>);

impl SharedStage {
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Stage) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ClientError> {
        let shared = Arc::clone(&self.0);
        let done = run_blocking(move || work(&mut shared.0.lock())).await;
        done.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(failure_in(&self.0.1))
    }
}

fn failure_in(directory: &Path) -> impl FnOnce(io::Error) -> ClientError {
    |source| ClientError::Local { action: "stage changes in", path: directory.to_owned(), source }
}

impl Patch {
    /// Creates an empty patch for a file of `length` bytes. Its bytes will be kept in the local `directory`.
    ///
    /// # Errors
    /// Fails if no file can be created there.
    pub async fn new(directory: &Path, length: u64) -> Result<Self, ClientError> {
        let path = directory.to_owned();
        let created = run_blocking(move || Stage::new(&path)).await;
        let stage = created.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        let stage = Mutex::new(stage.map_err(failure_in(directory))?);
        Ok(Self {
            base_length: length,
            kept: length,
            length,
            ranges: BTreeMap::new(),
            stage_bytes: 0,
            stage: SharedStage(Arc::new((stage, directory.to_owned()))),
        })
    }

    /// Returns the length of the changed file.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns whether anything was written, or the length has changed.
    pub fn has_changes(&self) -> bool {
        !self.ranges.is_empty() || (self.kept, self.length) != (self.base_length, self.base_length)
    }

    /// Returns about how much local space the changes take.
    pub fn staged_bytes(&self) -> u64 {
        self.stage_bytes + self.ranges.len() as u64 * BYTES_PER_RANGE
    }

    /// Writes `bytes` at `offset`. A gap after the end of the file reads as zeros. Not cancel-safe.
    ///
    /// # Errors
    /// Fails if the local disk does, or the bytes would end beyond 2⁶³.
    pub async fn write_at(&mut self, offset: u64, bytes: Bytes) -> Result<(), ClientError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let (mut start, mut end) = (offset, offset.saturating_add(bytes.len() as u64));
        check_length(end)?;
        self.stage_bytes = self.stage.run(move |stage| stage.write(offset, &bytes)).await?;
        self.length = self.length.max(end);
        while let Some((&first, &last)) = self.ranges.range(..=end).next_back()
            && last >= start
        {
            self.ranges.remove(&first);
            (start, end) = (start.min(first), end.max(last));
        }
        self.ranges.insert(start, end);
        Ok(())
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Fails if `length` exceeds 2⁶³.
    pub fn set_length(&mut self, length: u64) -> Result<(), ClientError> {
        check_length(length)?;
        (self.length, self.kept) = (length, self.kept.min(length));
        self.ranges.split_off(&length);
        if let Some(mut last) = self.ranges.last_entry() {
            *last.get_mut() = length.min(*last.get());
        }
        Ok(())
    }

    /// Returns the part of the committed file that [`read`](Self::read) needs for `range`. It is empty if the patch
    /// has all those bytes.
    pub fn needs(&self, range: Range<u64>) -> Range<u64> {
        let old = range.start..range.end.min(self.kept).max(range.start);
        let is_written = self.written_in(old.clone()).next().is_some_and(|written| written == old);
        if is_written { old.start..old.start } else { old }
    }

    /// Returns the changed file's bytes in `range`, with zeros after its end. `old` must be the part of the committed
    /// file that it [needs](Self::needs).
    ///
    /// # Errors
    /// Fails if the local disk does.
    ///
    /// # Panics
    /// If `old` has another length.
    pub async fn read(&self, range: Range<u64>, old: Bytes) -> Result<Bytes, ClientError> {
        let needed = self.needs(range.clone());
        assert_eq!(old.len() as u64, needed.end - needed.start, "the old bytes of {range:?}");
        let written: Vec<Range<u64>> = self.written_in(range.clone()).collect();
        if written.is_empty() && needed == range {
            return Ok(old);
        }
        let mut bytes = old.to_vec();
        bytes.resize((range.end - range.start) as usize, 0);
        self.stage
            .run(move |stage| {
                for part in written {
                    let place =
                        (part.start - range.start) as usize..(part.end - range.start) as usize;
                    stage.read(part.start, &mut bytes[place])?;
                }
                Ok(bytes.into())
            })
            .await
    }

    /// Returns the written parts of `range`, in order.
    fn written_in(&self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let before = self.ranges.range(..range.start).next_back();
        let parts = before.into_iter().chain(self.ranges.range(range.clone()));
        let clipped =
            move |(start, end): (&u64, &u64)| range.start.max(*start)..range.end.min(*end);
        parts.map(clipped).filter(|part| !part.is_empty())
    }

    /// Makes this an empty patch of the file that it has produced.
    async fn rebase(&mut self) {
        (self.base_length, self.kept, self.stage_bytes) = (self.length, self.length, 0);
        self.ranges.clear();
        // This only frees space.
        _ = self.stage.run(Stage::clear).await;
    }
}

fn check_length(length: u64) -> Result<(), ClientError> {
    let why = || format!("a file cannot have {length} bytes");
    let too_long = |_| ClientError::InvalidOption { option: "length", why: why() };
    i64::try_from(length).map(drop).map_err(too_long)
}

#[cfg(test)]
mod tests;
