//! Remembers the CRCs of 64 KiB checksum groups that have been verified against their block's hash.
//!
//! A block is identified by that hash, so an entry is true of every good replica and never needs to be invalidated.
//! Entries are *segments* of consecutive groups. A segment that is used moves to the recent half of the cache. When
//! that half is full, it replaces the older one.

use std::collections::BTreeMap;
use std::ops::Range;

use doldam_hadoop::checksum::CRC_BYTES;
use doldam_proto::digest::{ChainingValue, VALUE_BYTES};
use doldam_runtime::limit::Limit;

const SEGMENT_GROUPS: usize = 64;
/// Most segments in each half. A full half covers up to 32 GiB, and takes less than 4 MiB.
const SEGMENTS_MAX: Limit = Limit::new("datanode.crc_segments", 8192);

/// A CRC as it appears in a packet.
pub(crate) type Crc = [u8; CRC_BYTES];
type Segment = [Option<Crc>; SEGMENT_GROUPS];
/// A block's hash, and the number of a segment in that block.
type Key = ([u8; VALUE_BYTES], usize);

/// The CRCs of recently read groups.
#[derive(Debug, Default)]
pub(crate) struct CrcCache {
    recent: BTreeMap<Key, Box<Segment>>,
    older: BTreeMap<Key, Box<Segment>>,
}

impl CrcCache {
    /// Records the `crcs` of consecutive verified groups of `block`, from the group `first` on.
    pub(crate) fn insert(&mut self, block: ChainingValue, first: usize, crcs: &[Crc]) {
        for (group, crc) in (first..).zip(crcs) {
            *self.slot(block, group) = Some(*crc);
        }
    }

    /// Returns the CRCs of `groups` of `block`, if all are known.
    pub(crate) fn get(&mut self, block: ChainingValue, groups: Range<usize>) -> Option<Vec<Crc>> {
        groups.map(|group| *self.slot(block, group)).collect()
    }

    /// Also creates a missing segment for a lookup, because its reader is about to verify the group.
    fn slot(&mut self, block: ChainingValue, group: usize) -> &mut Option<Crc> {
        let key = (block.0, group / SEGMENT_GROUPS);
        if self.recent.len() >= SEGMENTS_MAX.get() && !self.recent.contains_key(&key) {
            self.older = std::mem::take(&mut self.recent);
        }
        let segment = self.recent.entry(key).or_insert_with(|| {
            self.older.remove(&key).unwrap_or_else(|| Box::new([None; SEGMENT_GROUPS]))
        });
        &mut segment[group % SEGMENT_GROUPS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: ChainingValue = ChainingValue([1; VALUE_BYTES]);
    const OTHER: ChainingValue = ChainingValue([2; VALUE_BYTES]);

    #[test]
    fn a_range_is_known_only_if_each_of_its_groups_was_verified() {
        let mut cache = CrcCache::default();
        cache.insert(BLOCK, 63, &[[1; 4], [0; 4]]);
        assert_eq!(cache.get(BLOCK, 63..65), Some(vec![[1; 4], [0; 4]]));
        for (block, groups) in [(BLOCK, 62..65), (BLOCK, 63..66), (BLOCK, 0..1), (OTHER, 63..65)] {
            assert_eq!(cache.get(block, groups), None);
        }
    }

    #[test]
    fn a_full_cache_keeps_the_segments_that_are_in_use() {
        let mut cache = CrcCache::default();
        cache.insert(BLOCK, 0, &[[7; 4]]);
        for segment in 0..3 * SEGMENTS_MAX.get() {
            cache.insert(OTHER, segment * SEGMENT_GROUPS, &[[8; 4]]);
            assert_eq!(cache.get(BLOCK, 0..1), Some(vec![[7; 4]]));
            assert!(cache.recent.len() + cache.older.len() <= 2 * SEGMENTS_MAX.get());
        }
        assert_eq!(cache.get(OTHER, 0..1), None);
    }
}
