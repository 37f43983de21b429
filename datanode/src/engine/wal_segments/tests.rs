//! Tests where log records are placed, and when a segment can be reused.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const FIRST: u64 = 10;

fn key(block: u64) -> ReplicaKey {
    ReplicaKey::new(block, 1)
}

/// Returns two empty segments that each fit four records of 10 bytes.
fn two() -> WalSegments {
    let mut segments = WalSegments::new(FIRST);
    for index in 0..SEGMENTS {
        let epoch = segments.take_epoch();
        segments.made(index, FIRST + 40, epoch);
    }
    segments
}

fn place(segments: &mut WalSegments, block: u64) -> Option<(usize, u64)> {
    let slot = segments.place(key(block), 10, None)?;
    segments.entered(slot.segment);
    Some((slot.segment, slot.offset))
}

#[test]
fn one_segment_is_filled_then_the_other_then_nothing_has_room() {
    let mut segments = two();
    let places: Vec<_> = (0..9).map(|block| place(&mut segments, block)).collect();
    let expected = [0, 1].map(|index| [10, 20, 30, 40].map(|offset| Some((index, offset))));
    assert_eq!(places, [expected.as_flattened(), &[None]].concat());
    assert!(segments.covers(key(7)) && !segments.covers(key(8)));
}

#[test]
fn only_what_is_in_the_way_of_new_records_is_to_be_made_durable_soon() {
    let mut segments = two();
    (0..4).for_each(|block| assert!(place(&mut segments, block).is_some()));
    assert_eq!(segments.full(), (0..4).map(key).collect());
    assert!(place(&mut segments, 4).is_some());
    assert_eq!(segments.full(), (0..4).map(key).collect(), "the other is being filled");
    let mut found = WalSegments::new(FIRST);
    found.found(0, FIRST + 40, (1, 1), vec![key(1)], false);
    assert_eq!(found.full(), BTreeSet::from([key(1)]), "nothing goes behind what a start found");
}

#[test]
fn a_segment_is_used_again_once_nothing_in_it_is_needed_and_it_has_a_new_header() {
    let mut segments = two();
    (0..8).for_each(|block| assert!(place(&mut segments, block).is_some()));
    assert_eq!(segments.release(|needed| needed == key(3) || needed == key(4)), []);
    assert_eq!(segments.release(|needed| needed == key(4)), [(0, 3)]);
    assert!(!segments.covers(key(3)));
    assert_eq!(place(&mut segments, 9), None, "it has its old header");
    assert_eq!(segments.release(|needed| needed == key(4)), [], "once is enough");
    segments.reset(0);
    let slot = segments.place(key(9), 10, None).unwrap();
    assert_eq!(slot, Slot { segment: 0, offset: FIRST, epoch: 3, sequence: 9 });
}

#[test]
fn a_record_whose_replica_is_not_in_the_inventory_yet_keeps_its_segment() {
    let mut segments = two();
    let slot = segments.place(key(1), 10, None).unwrap();
    assert_eq!(segments.release(|_| false), []);
    segments.entered(slot.segment);
    assert_eq!(segments.release(|_| false).len(), 1);
}

#[test]
fn a_batch_stays_in_its_segment() {
    let mut segments = two();
    (0..4).for_each(|block| assert!(place(&mut segments, block).is_some()));
    assert_eq!(segments.place(key(5), 10, Some(0)), None);
    assert!(segments.place(key(5), 10, None).is_some());
}

#[test]
fn what_a_start_found_is_kept_and_its_numbers_are_not_used_again() {
    let mut segments = WalSegments::new(FIRST);
    segments.found(0, 50, (7, 90), vec![key(1)], false);
    segments.found(1, 50, (8, 20), vec![], true);
    assert!(segments.is_used());
    assert_eq!(place(&mut segments, 2), None);
    assert_eq!(segments.release(|needed| needed == key(1)), []);
    assert_eq!(segments.release(|_| false), [(0, 9)], "the other is stuck");
    segments.reset(0);
    let slot = segments.place(key(2), 10, None).unwrap();
    assert_eq!((slot.epoch, slot.sequence), (9, 91));
}

#[test]
fn a_replica_that_could_not_be_synced_keeps_its_segment_for_good() {
    let mut segments = two();
    (0..8).for_each(|block| assert!(place(&mut segments, block).is_some()));
    segments.keep(key(1));
    segments.keep(key(77));
    assert_eq!(segments.sound(), (4..8).map(key).collect());
    assert_eq!(segments.release(|_| false).len(), 1);
    assert!(segments.covers(key(0)) && !segments.covers(key(4)));
}

proptest! {
    /// For any sequence of operations, every needed replica keeps its record, and no offset is assigned twice in one
    /// epoch.
    #[test]
    fn what_is_needed_is_never_let_go(steps in prop::collection::vec((0..4_u8, 0..20_u64), 1..200)) {
        let mut segments = two();
        let (mut needed, mut given, mut next) = (BTreeSet::new(), BTreeSet::new(), 0);
        for (step, pick) in steps {
            match step {
                0 | 1 => {
                    next += 1;
                    if let Some(slot) = segments.place(key(next), 10, None) {
                        prop_assert!(given.insert((slot.epoch, slot.offset)));
                        segments.entered(slot.segment);
                        needed.insert(key(next));
                    }
                }
                2 => _ = needed.pop_first().filter(|_| pick > 3),
                _ => {
                    for (index, _) in segments.release(|key| needed.contains(&key)) {
                        segments.reset(index);
                    }
                }
            }
            prop_assert!(needed.iter().all(|key| segments.covers(*key)));
        }
    }
}
