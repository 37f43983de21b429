//! Reads the records of many inodes in one scan. Inodes created together, as in one directory, are adjacent.

use std::ops::{Bound, Range};

use doldam_proto::id::InodeId;

use super::{BREAK, CONTINUE, exactly, scan};
use crate::engine::tables::{StoreError, Table, Tables};

/// Ids at most this far apart are read in one scan, because skipping a few records is cheaper than a lookup.
const GAP_MAX: u64 = 8;
/// Runs of fewer ids than this are read with individual lookups.
const RUN_MIN: usize = 4;
const USUAL_VALUE_BYTES: usize = 96;

/// Several values in one buffer.
pub(super) struct Values {
    bytes: Vec<u8>,
    places: Vec<Option<Range<usize>>>,
}

impl Values {
    pub(super) fn iter(&self) -> impl Iterator<Item = Option<&[u8]>> {
        self.places.iter().map(|place| place.clone().map(|range| &self.bytes[range]))
    }

    fn set(&mut self, at: usize, value: &[u8]) {
        self.places[at] = Some(self.bytes.len()..self.bytes.len() + value.len());
        self.bytes.extend_from_slice(value);
    }
}

/// Returns the values of `table`, which is keyed by inode id, in the order of `ids`. The ids must be distinct.
pub(super) fn get_all(
    tables: &dyn Tables,
    table: Table,
    ids: &[InodeId],
) -> Result<Values, StoreError> {
    let mut sorted: Vec<(u64, usize)> = ids.iter().enumerate().map(|(at, id)| (id.0, at)).collect();
    sorted.sort_unstable();
    let bytes = Vec::with_capacity(ids.len() * USUAL_VALUE_BYTES);
    let mut found = Values { bytes, places: vec![None; ids.len()] };
    for run in sorted.chunk_by(|(id, _), (next, _)| next - id <= GAP_MAX) {
        if run.len() < RUN_MIN || tables.is_moment() {
            for (id, at) in run {
                if let Some(value) = tables.get(table, &id.to_be_bytes())? {
                    found.set(*at, &value);
                }
            }
            continue;
        }
        let (first, mut wanted) = (run[0].0.to_be_bytes(), run.iter().peekable());
        scan(tables, table, &[], Bound::Included(&first), &mut |key, value| {
            let id = u64::from_be_bytes(exactly(table, key)?);
            while wanted.next_if(|(next, _)| *next < id).is_some() {} // Skip ids that have no record.
            if let Some((_, at)) = wanted.next_if(|(next, _)| *next == id) {
                found.set(*at, value);
            }
            if wanted.peek().is_some() { CONTINUE } else { BREAK }
        })?;
    }
    Ok(found)
}
