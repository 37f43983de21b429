//! Divides the blocks of a file into stripes.
//!
//! Full blocks form stripes of the scheme's full width, and are not rewritten. The blocks that are left over are split
//! into pieces for one more stripe of that width, unless they are only a small part of the file.

use std::ops::Range;

use doldam_proto::erasure::{CODED_BLOCK_BYTES_MAX, Layout, Scheme};
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::wire::FileRecord;
use doldam_runtime::limit::Limit;

/// No file is split that has fewer checksum groups than this.
const SPLIT_GROUPS_MIN: Limit = Limit::new("namenode.split_groups", 16).at_least(2);
/// The length from which a file is split whatever its block size.
const ALWAYS_SPLIT_BYTES: u64 = 16 << 20;

/// Returns the length from which a file with this block size is split. Splitting smaller ones would add many block
/// records for little space.
pub(crate) fn split_bytes_min(block_bytes: u64) -> u64 {
    (block_bytes / 8).clamp(SPLIT_GROUPS_MIN.get() as u64 * GROUP_BYTES, ALWAYS_SPLIT_BYTES)
}

/// How one file is converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) scheme: Scheme,
    length: u64,
    block_bytes: u64,
    replication: u64,
}

impl Shape {
    pub(crate) fn new(scheme: Scheme, file: &FileRecord) -> Self {
        let FileRecord { length, block_bytes, replication, .. } = *file;
        Self { scheme, length, block_bytes, replication: replication.into() }
    }

    /// Whether the file's stripes all have the scheme's full width.
    pub(crate) fn splits(&self) -> bool {
        self.length >= split_bytes_min(self.block_bytes)
    }

    /// Returns the next stripe for `run`, the range of consecutive replicated blocks. Returns `None` if they stay
    /// replicated.
    pub(crate) fn next_stripe(&self, run: Range<u64>) -> Option<Layout> {
        let (scheme, width) = (self.scheme, self.scheme.data_blocks());
        let full = ((run.end - run.start) / self.block_bytes) as usize;
        let of_blocks = |count| Layout::of_blocks(run.start, count, self.block_bytes, true);
        if !self.splits() {
            return Some(of_blocks(scheme.next_stripe(full))).filter(|it| it.fits(scheme));
        }
        if full >= width && self.block_bytes <= CODED_BLOCK_BYTES_MAX {
            return Some(of_blocks(width));
        }
        let most = width as u64 * CODED_BLOCK_BYTES_MAX / self.block_bytes * self.block_bytes;
        let length = most.min(run.end - run.start);
        let layout = Layout::of_pieces(run.start, length, scheme);
        let replicated = length * self.replication;
        // With three replicas, such an end adds at most 5% of the file's length.
        let is_small_end = run.start + length == self.length && replicated <= self.length / 32 * 3;
        let saves =
            || length + layout.parity_length() * (scheme.parity_blocks() as u64) < replicated;
        (layout.fits(scheme) && !is_small_end && saves()).then_some(layout)
    }

    /// Whether a stripe would take more space than the replicas of its blocks free. Of those, `shared_bytes` would
    /// remain for other files.
    pub(crate) fn enlarges(&self, layout: &Layout, shared_bytes: u64) -> bool {
        let parity = layout.member_bytes * self.scheme.parity_blocks() as u64;
        shared_bytes > 0 && layout.length + parity + shared_bytes > layout.length * self.replication
    }

    /// Whether the next stripe for `run` stays the same, however many replicated blocks follow.
    pub(crate) fn is_decided(&self, run: &Range<u64>) -> bool {
        let stripes = if self.splits() { 1 } else { 2 };
        (run.end - run.start) / self.block_bytes >= stripes * self.scheme.data_blocks() as u64
    }

    /// Whether a stripe must be made again: it has another scheme, or needs more parity than a full one would.
    pub(crate) fn replaces(&self, scheme: Scheme, data_blocks: usize, is_split: bool) -> bool {
        scheme != self.scheme || (self.splits() && !is_split && data_blocks < scheme.data_blocks())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn stripes(scheme: Scheme, length: u64, block_bytes: u64) -> Vec<Layout> {
        let file = FileRecord { length, block_bytes, replication: 3, ..FileRecord::default() };
        let (shape, mut at) = (Shape::new(scheme, &file), 0);
        std::iter::from_fn(|| shape.next_stripe(at..length).inspect(|it| at += it.length)).collect()
    }

    #[test]
    fn every_file_from_16_mib_on_takes_less_than_1_6_times_its_size() {
        let lengths =
            (0..700).map(|it| 16 * MIB + it * it * 16_381).chain((16..900).map(|it| it * MIB));
        for (length, shift) in lengths.flat_map(|it| (16..=30).map(move |shift| (it, shift))) {
            if length >> shift > 2000 {
                continue;
            }
            for scheme in [Scheme::Rs63, Scheme::Rs42] {
                let stripes = stripes(scheme, length, 1 << shift);
                let coded: u64 = stripes.iter().map(|it| it.length).sum();
                let parity: u64 = stripes.iter().map(Layout::parity_length).sum();
                let space = coded + parity * scheme.parity_blocks() as u64 + 3 * (length - coded);
                assert!(space * 100 <= length * 156, "{length} in blocks of 2^{shift}: {space}");
                let split = stripes.iter().filter(|it| it.is_split).count();
                assert!(split <= 1 || shift == 30, "{length} in blocks of 2^{shift}");
            }
        }
    }

    #[test]
    fn a_stripe_enlarges_a_file_that_shares_more_than_one_of_three_replicas() {
        let (length, block_bytes) = (6 * MIB, MIB);
        let file = FileRecord { length, block_bytes, replication: 3, ..FileRecord::default() };
        let shape = Shape::new(Scheme::Rs63, &file);
        let layout = shape.next_stripe(0..length).unwrap();
        let enlarges = [0, 1, 2, 3].map(|shared| shape.enlarges(&layout, shared * length));
        assert_eq!(enlarges, [false, false, true, true]);
    }

    #[test]
    fn small_files_get_only_stripes_of_full_blocks() {
        let widths = |length, block_bytes| -> Vec<(usize, bool)> {
            let stripes = stripes(Scheme::Rs63, length, block_bytes);
            stripes.iter().map(|it| (it.data_blocks(), it.is_split)).collect()
        };
        assert_eq!(widths(8 * MIB + 5, MIB), [(6, false), (6, true)]);
        assert_eq!(widths(6 * MIB + 5, MIB), [(6, false)]);
        assert_eq!(widths(15 * MIB, 128 * MIB), []);
        assert_eq!(widths(MIB / 2, MIB / 16), [(4, false), (4, false)]);
    }
}
