//! Tests that decoding a log segment returns exactly the intact records, even next to stale or corrupt data.

use proptest::prelude::*;

use super::*;
use crate::blocks::format::sidecar::encode_sidecar;
use crate::engine::replica::ReplicaKey;
use crate::testing::{bytes, tree_of};

fn sidecar_of(block: u64, data: &[u8]) -> Vec<u8> {
    let (tree, digest) = tree_of(0, data);
    encode_sidecar(ReplicaKey::new(block, 1), &tree, &digest)
}

/// Builds a segment of at least 64 KiB with one record per entry of `lengths`. Block ids and sequence numbers count
/// from 1.
fn segment(epoch: u64, lengths: &[usize]) -> Vec<u8> {
    let mut segment = encode_segment_header(epoch).to_vec();
    for (number, length) in (1..).zip(lengths) {
        let data = bytes(*length);
        encode_record(&mut segment, epoch, number, &sidecar_of(number, &data), &data);
    }
    segment.resize(segment.len().max(64 << 10), 0);
    segment
}

fn blocks(segment: &Segment) -> Vec<u64> {
    segment.records.iter().map(|record| record.header.key.block.0).collect()
}

#[test]
fn records_round_trip_and_have_the_predicted_size() {
    for length in [1, 200, 295, 296, 297, 806, 807, 808, 4096, 65_535, 65_536] {
        let data = bytes(length);
        let (mut encoded, sidecar) = (Vec::new(), sidecar_of(7, &data));
        encode_record(&mut encoded, 3, 9, &sidecar, &data);
        assert_eq!(encoded.len() as u64, record_bytes(length as u64), "{length}");
        let (epoch, record) = read_record(&encoded).unwrap();
        assert_eq!((epoch, record.sequence), (3, 9));
        assert_eq!((record.data, record.sidecar), (data, sidecar));
        assert_eq!(record.header.key, ReplicaKey::new(7, 1));
    }
}

#[test]
fn records_of_an_earlier_epoch_are_ignored() {
    let (old, new) = (segment(4, &[3000; 8]), segment(5, &[700, 700]));
    let end = new.len() - new.iter().rev().take_while(|byte| **byte == 0).count();
    let end = end.next_multiple_of(SECTOR_BYTES);
    let mixed = [&new[..end], &old[end..]].concat();
    let read = read_segment(&mixed);
    assert_eq!((read.epoch, blocks(&read)), (5, vec![1, 2]));
    // Records from before the segment's reuse are ignored even if the new header was lost or corrupted. Only the new
    // records then show the new epoch.
    for header in [encode_segment_header(4), [9; SECTOR_BYTES]] {
        let read = read_segment(&[&header, &mixed[SECTOR_BYTES..]].concat());
        assert_eq!((read.epoch, blocks(&read)), (5, vec![1, 2]));
    }
    // A header with a newer epoch invalidates all records.
    let emptied = [&encode_segment_header(6), &old[SECTOR_BYTES..]].concat();
    assert_eq!(blocks(&read_segment(&emptied)), Vec::<u64>::new());
}

#[test]
fn a_flipped_bit_loses_only_the_record_that_contains_it() {
    let whole = segment(1, &[3000, 600, 5000]);
    assert_eq!(blocks(&read_segment(&whole)), [1, 2, 3]);
    let records = [record_bytes(3000), record_bytes(600), record_bytes(5000)];
    let mut begin = SECTOR_BYTES;
    for (number, length) in (1..).zip(records) {
        for place in (begin..begin + length as usize).step_by(97) {
            let mut damaged = whole.clone();
            damaged[place] ^= 1 << (place % 8);
            let found = blocks(&read_segment(&damaged));
            // A flip in the zero padding after a record is harmless. Any other flip loses that record only.
            let others: Vec<u64> = [1, 2, 3].into_iter().filter(|it| *it != number).collect();
            assert!(
                found == others || found == [1, 2, 3] && whole[place] == 0,
                "{place}: {found:?}"
            );
        }
        begin += length as usize;
    }
}

#[test]
fn a_torn_tail_ends_the_segment() {
    let whole = segment(1, &[3000, 3000]);
    let second = SECTOR_BYTES + record_bytes(3000) as usize;
    for kept in (second..second + 3000).step_by(SECTOR_BYTES) {
        let mut torn = whole.clone();
        torn[kept..].fill(0);
        let read = read_segment(&torn);
        assert_eq!(blocks(&read), [1], "{kept}");
        assert_eq!(read.broken, usize::from(kept > second), "{kept}");
    }
}

/// A block's data contains bytes that look like valid log records, and the header of the record that holds the block is
/// corrupt. Those bytes must not be decoded as records.
#[test]
fn block_data_is_never_parsed_as_a_record() {
    let mut forged = Vec::new();
    encode_record(&mut forged, 99, 99, &sidecar_of(666, b"forged"), b"forged");
    for shift in 0..SECTOR_BYTES {
        let data: Vec<u8> = vec![0; shift].into_iter().chain(forged.repeat(4)).collect();
        let mut segment = encode_segment_header(1).to_vec();
        encode_record(&mut segment, 1, 1, &sidecar_of(1, &data), &data);
        segment[SECTOR_BYTES + 30] ^= 1;
        let read = read_segment(&segment);
        assert_eq!((read.epoch, blocks(&read)), (1, vec![]), "{shift}");
    }
}

proptest! {
    #[test]
    fn records_of_any_length_round_trip(lengths in prop::collection::vec(1..9000_usize, 0..12)) {
        let read = read_segment(&segment(2, &lengths));
        let found: Vec<usize> = read.records.iter().map(|record| record.data.len()).collect();
        prop_assert_eq!(found, lengths);
        prop_assert_eq!((read.broken, read.is_header_bad), (0, false));
    }

    #[test]
    fn arbitrary_bytes_hold_no_record(bytes in prop::collection::vec(any::<u8>(), 0..4000), magic: bool) {
        let mut bytes = bytes;
        if magic && bytes.len() > 600 {
            bytes[512..516].copy_from_slice(&RECORD_MAGIC);
        }
        prop_assert!(read_segment(&bytes).records.is_empty());
    }

    #[test]
    fn no_change_makes_a_record_that_was_not_written(
        lengths in prop::collection::vec(1..3000_usize, 1..6),
        changes in prop::collection::vec((0..65_536_usize, any::<u8>()), 1..20),
    ) {
        let whole = segment(2, &lengths);
        let mut changed = whole.clone();
        for (place, byte) in changes {
            changed[place] = byte;
        }
        let written = read_segment(&whole).records;
        prop_assert!(read_segment(&changed).records.iter().all(|record| written.contains(record)));
    }
}
