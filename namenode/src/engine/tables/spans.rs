//! Remembers the subtree hashes of recently patched files.
//!
//! They are found by the file's digest, which determines them. So they are never outdated, and no result depends on
//! whether they are remembered.

use std::collections::VecDeque;

use bytes::Bytes;
use doldam_proto::digest::ChainingValue;

/// The number of files that are remembered.
const FILES_MAX: usize = 1024;

/// The hashes of equal spans of files, most recent first.
#[derive(Debug, Default)]
pub struct Spans(VecDeque<(SpansKey, Vec<ChainingValue>)>);

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SpansKey {
    pub(crate) digest: Bytes,
    pub(crate) length: u64,
    pub(crate) span_bytes: u64,
}

impl Spans {
    /// Removes and returns the hashes of a file, or none.
    pub(crate) fn take(&mut self, key: &SpansKey) -> Vec<ChainingValue> {
        let position = self.0.iter().position(|(other, _)| other == key);
        position.and_then(|at| self.0.remove(at)).map_or_default(|(_, hashes)| hashes)
    }

    pub(crate) fn put(&mut self, key: SpansKey, hashes: Vec<ChainingValue>) {
        self.0.truncate(FILES_MAX - 1);
        self.0.push_front((key, hashes));
    }
}
