//! Tests the rules for claiming a block, and the choice of the copy to resume, read or recover.

use super::*;

type Blocks = OpenBlocks<&'static str, u8>;

fn key(generation: u64) -> ReplicaKey {
    ReplicaKey::new(7, generation)
}

const FIVE: Option<Generation> = Some(Generation(5));

fn held(generation: u64, length: u64, is_open: bool) -> Held {
    Held { generation: Generation(generation), length, is_open }
}

#[test]
fn a_stored_claimed_open_or_fenced_generation_rejects_older_writers() {
    let newer = Err(Refusal::Newer(Generation(5)));
    let claim = |blocks: &mut Blocks| blocks.claim(key(4), Claimed::Writer(1), None);

    let mut stored = Blocks::default();
    assert_eq!(stored.claim(key(4), Claimed::Writer(1), FIVE), newer);
    let mut claimed = Blocks::default();
    claimed.claim(key(5), Claimed::Writer(1), None).unwrap();
    assert_eq!(claim(&mut claimed), newer);
    let mut open = Blocks::default();
    open.insert(key(5), "file");
    assert_eq!(claim(&mut open), newer);
    let mut fenced = Blocks::default();
    fenced.fence(key(5));
    fenced.fence(key(3));
    assert_eq!(claim(&mut fenced), newer);
    // The fence affects neither the adjacent block ids nor its own generation stamp.
    fenced.claim(ReplicaKey::new(6, 1), Claimed::Writer(1), None).unwrap();
    fenced.claim(ReplicaKey::new(8, 1), Claimed::Writer(1), None).unwrap();
    fenced.claim(key(5), Claimed::Writer(1), None).unwrap();
}

#[test]
fn a_repair_copy_is_refused_by_replicas_and_other_copies_only() {
    let mut blocks = Blocks::default();
    blocks.insert(key(9), "file");
    blocks.claim(key(8), Claimed::Writer(1), None).unwrap_err();
    blocks.take(key(9), Claimed::Writer(1)).unwrap();
    blocks.fence(key(9));
    blocks.claim(key(4), Claimed::Copy, None).unwrap();
    let refused = blocks.claim(key(3), Claimed::Copy, None);
    assert_eq!(refused, Err(Refusal::Newer(Generation(4))));
    let refused = blocks.claim(key(5), Claimed::Copy, Some(Generation(6)));
    assert_eq!(refused, Err(Refusal::Newer(Generation(6))));
    // A writer with a newer generation stamp does not wait for a re-replication copy either.
    assert!(!blocks.is_claimed_below(key(5)));
}

#[test]
fn a_new_write_is_rejected_for_a_claimed_or_abandoned_block() {
    let mut blocks = Blocks::default();
    blocks.claim_for_new_write(key(1), 1, None).unwrap();
    blocks.insert(key(1), "file");
    assert_eq!(blocks.claim_for_new_write(key(1), 2, None), Err(Refusal::Claimed));
    assert_eq!(blocks.take(key(1), Claimed::Taken), Err(Refusal::Claimed));
    assert_eq!(blocks.without_writer().count(), 0);
    blocks.release(key(1));
    assert_eq!(blocks.without_writer().collect::<Vec<_>>(), [(key(1), &"file")]);
    assert_eq!(blocks.claim_for_new_write(key(1), 2, None), Err(Refusal::Left));
    blocks.take(key(1), Claimed::Taken).unwrap();
    blocks.remove(key(1));
    blocks.release(key(1));
    blocks.claim_for_new_write(key(1), 2, None).unwrap();
}

#[test]
fn writers_of_older_generations_are_signalled_and_awaited() {
    let mut blocks = Blocks::default();
    for (of, signal) in [(1, 11), (2, 12), (4, 14)] {
        blocks.claim(key(of), Claimed::Writer(signal), None).unwrap();
    }
    blocks.take(key(3), Claimed::Taken).unwrap();
    blocks.claim(ReplicaKey::new(6, 1), Claimed::Writer(16), None).unwrap();
    assert_eq!(blocks.writers_below(key(4)).collect::<Vec<_>>(), [&11, &12]);
    for of in [1, 2, 3] {
        assert!(blocks.is_claimed_below(key(4)));
        blocks.release(key(of));
    }
    assert!(!blocks.is_claimed_below(key(4)));
}

#[test]
fn fences_are_bounded_and_the_oldest_goes_first() {
    let mut blocks = Blocks::default();
    for block in 0..=FENCES_MAX.get() as u64 {
        blocks.fence(ReplicaKey::new(block, 2));
    }
    assert_eq!(blocks.newer_than(ReplicaKey::new(0, 1), None), None);
    assert_eq!(blocks.newer_than(ReplicaKey::new(1, 1), None), Some(Generation(2)));
    assert_eq!(blocks.fences.len(), FENCES_MAX.get());
}

#[test]
fn the_highest_block_id_covers_open_claimed_fenced_and_unloadable_blocks() {
    let mut blocks = Blocks::default();
    assert_eq!(blocks.last_block(), None);
    blocks.insert(key(3), "file");
    assert_eq!(blocks.last_block(), Some(BlockId(7)));
    blocks.take(ReplicaKey::new(8, 1), Claimed::Taken).unwrap();
    assert_eq!(blocks.last_block(), Some(BlockId(8)));
    blocks.fence(ReplicaKey::new(9, 2));
    assert_eq!(blocks.last_block(), Some(BlockId(9)));
    blocks.mark_unloadable(BlockId(10), "a file".into());
    assert_eq!(blocks.last_block(), Some(BlockId(10)));
}

#[test]
fn resume_sources_are_the_long_enough_copies_newest_first() {
    let all = vec![
        held(1, 100, false),
        held(2, 90, false),
        held(2, 95, true),
        held(3, 10, true),
        held(5, 100, true),
    ];
    let found = sources(all.clone(), Generation(4), 90);
    assert_eq!(found, [held(2, 95, true), held(2, 90, false), held(1, 100, false)]);
    assert_eq!(sources(all, Generation(5), 101), []);
}

#[test]
fn a_file_is_shared_only_if_no_byte_of_another_copy_can_change() {
    let replica = held(1, 100, false);
    // An append can reuse the replica's file, but a truncation needs a separate file.
    assert!(may_share_file(&[replica], replica, 100));
    assert!(!may_share_file(&[replica], replica, 99));
    // A longer replica, or an abandoned open block, may be a hard link to the same file.
    assert!(!may_share_file(&[replica, held(2, 101, false)], replica, 100));
    assert!(may_share_file(&[replica, held(2, 50, false)], replica, 100));
    assert!(!may_share_file(&[replica, held(2, 100, true)], replica, 100));
    // An abandoned open block is resumed in place, unless that would truncate it below the length of a replica.
    let left = held(2, 150, true);
    assert!(may_share_file(&[replica, left], left, 100));
    assert!(!may_share_file(&[replica, left], left, 99));
    assert!(!may_share_file(&[held(1, 0, true), left], left, 100));
}

#[test]
fn a_read_prefers_the_requested_generation_then_the_newest_and_replicas_to_open_blocks() {
    let all = [held(1, 100, false), held(2, 100, false), held(2, 100, true), held(3, 50, true)];
    assert_eq!(to_read(&all, Generation(1), 100), Some(held(1, 100, false)));
    assert_eq!(to_read(&all, Generation(2), 100), Some(held(2, 100, false)));
    assert_eq!(to_read(&all, Generation(3), 50), Some(held(3, 50, true)));
    assert_eq!(to_read(&all, Generation(3), 51), Some(held(2, 100, false)));
    assert_eq!(to_read(&all, Generation(9), 50), Some(held(3, 50, true)));
    assert_eq!(to_read(&all, Generation(1), 101), None);
}

#[test]
fn the_most_recently_written_copy_is_recovered_first() {
    let all = [held(1, 100, false), held(2, 80, false), held(2, 90, true), held(3, 0, true)];
    let newest_first = [held(2, 90, true), held(2, 80, false), held(1, 100, false)];
    assert_eq!(to_recover(all.to_vec(), Generation(4)), newest_first);
    assert_eq!(to_recover(all.to_vec(), Generation(1)), [held(1, 100, false)]);
    assert_eq!(to_recover(vec![held(3, 0, true)], Generation(4)), []);
}
