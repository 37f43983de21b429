//! Lists a local directory in byte order, with bounded memory.

use std::collections::BinaryHeap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::error::CommandError;

/// The maximum number of names of one directory that are held in memory.
pub(super) const NAMES_MAX: usize = 100_000;

/// The sorted names of a directory, in batches. The directory is read again for each batch. An error ends the listing.
pub(super) struct NameBatches {
    pub(super) directory: PathBuf,
    names_max: usize,
    /// The last name of the previous batch.
    after: Option<OsString>,
    pub(super) is_finished: bool,
}

impl NameBatches {
    pub(super) fn new(directory: PathBuf, names_max: usize) -> Self {
        Self { directory, names_max, after: None, is_finished: false }
    }

    fn read(&self) -> io::Result<Vec<OsString>> {
        let mut names = BinaryHeap::new();
        for entry in fs::read_dir(shown(&self.directory))? {
            let name = entry?.file_name();
            if self.after.as_ref().is_none_or(|last| name > *last) {
                names.push(name);
            }
            if names.len() > self.names_max {
                names.pop(); // Drop the greatest name; a later batch returns it.
            }
        }
        Ok(names.into_sorted_vec())
    }
}

impl Iterator for NameBatches {
    type Item = Result<Vec<OsString>, CommandError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let batch = self.read().map_err(CommandError::local("list", shown(&self.directory)));
        let full = batch.as_ref().ok().filter(|names| names.len() == self.names_max);
        self.after = full.and_then(|names| names.last().cloned());
        self.is_finished = self.after.is_none();
        Some(batch)
    }
}

/// Returns `.` for the empty path, and any other path unchanged.
pub(super) fn shown(directory: &Path) -> &Path {
    if directory.as_os_str().is_empty() { Path::new(".") } else { directory }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_with_more_names_than_a_batch_is_read_to_its_end_in_order() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["d", "b", "e", "a", "c"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        for names_max in [1, 3, 5, 6] {
            let batches = NameBatches::new(dir.path().to_owned(), names_max);
            let batches: Vec<_> = batches.map(Result::unwrap).collect();
            assert!(batches.iter().all(|names| names.len() <= names_max), "{batches:?}");
            assert_eq!(batches.concat(), ["a", "b", "c", "d", "e"]);
        }
    }
}
