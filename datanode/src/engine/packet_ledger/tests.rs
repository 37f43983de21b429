//! Tests the conditions under which a Hadoop writer's packets are acknowledged.

use doldam_proto::digest::ChainingValue;

use super::*;

const FULL: u64 = FULL_PACKET_BYTES as u64;
const BLOCK: u64 = 1 << 20;

fn packet(sequence: i64, offset: u64, bytes: u64) -> PacketHead {
    PacketHead { sequence, offset, data_bytes: bytes as usize, ..PacketHead::default() }
}

/// Sends a frame that ends at `length`, which the pipeline then stores. Returns whether the frame was synced.
fn store(ledger: &mut PacketLedger, length: u64) -> bool {
    let digest = BlockDigest { chaining_value: ChainingValue([0; 32]), root_value: None };
    let is_synced = ledger.wants_sync();
    ledger.note_frame(length, false, || Some(digest));
    let synced = if is_synced { length } else { ledger.stored.synced };
    ledger.note_stored(Ack { received: length, synced });
    is_synced
}

fn report(ledger: &mut PacketLedger) -> Option<(u64, bool)> {
    let checkpoint = ledger.next_report()?;
    ledger.note_reported(checkpoint);
    Some((checkpoint.length, checkpoint.synced))
}

fn acks(ledger: &mut PacketLedger) -> Vec<i64> {
    std::iter::from_fn(|| ledger.next_ack()).collect()
}

#[test]
fn a_bulk_write_reports_to_the_namenode_only_after_going_idle() {
    let mut ledger = PacketLedger::new(BLOCK, 0, 0);
    // The short packet with which Hadoop 3.3 starts a block, followed by full packets.
    for (sequence, offset, bytes) in [(7, 0, 512), (8, 512, FULL), (9, 512 + FULL, FULL)] {
        ledger.accept(&packet(sequence, offset, bytes)).unwrap();
    }
    assert!(!ledger.is_urgent());
    assert_eq!(acks(&mut ledger), [0; 0], "nothing is stored yet");
    store(&mut ledger, 512 + 2 * FULL);
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (None, vec![7, 8]));

    assert!(ledger.awaits_silence());
    ledger.note_silence();
    store(&mut ledger, 512 + 2 * FULL);
    assert_eq!((ledger.awaits_silence(), acks(&mut ledger)), (false, vec![]));
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (Some((512 + 2 * FULL, false)), vec![9]));
}

#[test]
fn after_a_short_packet_every_packet_waits_for_the_namenode() {
    let mut ledger = PacketLedger::new(BLOCK, 0, 0);
    assert_eq!(ledger.accept(&packet(0, 0, 100)), Ok(0));
    assert!(ledger.is_urgent());
    store(&mut ledger, 100);
    assert_eq!(ledger.accept(&packet(1, 0, FULL)), Ok(100));
    ledger.accept(&packet(2, FULL, FULL)).unwrap();
    assert_eq!(acks(&mut ledger), [0; 0]);
    store(&mut ledger, 2 * FULL);
    assert_eq!(acks(&mut ledger), [0; 0]);
    assert_eq!(report(&mut ledger), Some((2 * FULL, false)), "one report covers both checkpoints");
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (None, vec![0, 1, 2]));
}

#[test]
fn a_sync_is_reported_as_such_and_only_once_the_pipeline_has_synced() {
    let mut ledger = PacketLedger::new(BLOCK, 100, 100);
    ledger.accept(&PacketHead { sync: true, ..packet(0, 100, 0) }).unwrap();
    assert!(store(&mut ledger, 100));
    ledger.accept(&packet(1, 100, 50)).unwrap();
    assert!(!store(&mut ledger, 150));
    ledger.note_stored(Ack { received: 150, synced: 0 });
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (None, vec![]));
    ledger.note_stored(Ack { received: 150, synced: 100 });
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (Some((100, true)), vec![0]));
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (Some((150, false)), vec![1]));
}

#[test]
fn the_packet_that_fills_the_block_waits_for_the_commit() {
    let mut ledger = PacketLedger::new(BLOCK, BLOCK - FULL, BLOCK - FULL);
    ledger.accept(&packet(0, BLOCK - FULL, FULL)).unwrap();
    assert!(ledger.is_complete());
    store(&mut ledger, BLOCK);
    ledger.accept(&PacketHead { last: true, ..packet(1, BLOCK, 0) }).unwrap();
    assert_eq!(acks(&mut ledger), [0; 0]);
    ledger.note_committed();
    assert_eq!(acks(&mut ledger), [0, 1]);
}

#[test]
fn gaps_overruns_and_early_ends_are_refused() {
    let last = |offset| PacketHead { last: true, ..packet(0, offset, 0) };
    for (start, bad) in [
        (100, packet(0, 101, 1)),
        (100, packet(0, u64::MAX, 1)),
        (100, packet(0, 100, BLOCK)),
        (100, packet(-5, 100, 1)),
        (100, last(99)),
        (0, last(0)),
    ] {
        assert!(PacketLedger::new(BLOCK, start, start).accept(&bad).is_err(), "{bad:?}");
    }
    let mut committed = PacketLedger::new(BLOCK, 100, 100);
    committed.note_committed();
    assert_eq!(committed.accept(&packet(0, 0, 100)), Ok(100), "a packet may be sent again");
    assert!(committed.accept(&packet(1, 100, 1)).is_err(), "but it cannot add bytes");
}

#[test]
fn a_deferred_flush_waits_for_the_pipeline_and_a_sync_still_for_the_namenode() {
    let mut ledger = PacketLedger::new(BLOCK, 10, 10);
    ledger.note_deferring();
    ledger.accept(&packet(1, 0, 20)).unwrap();
    assert_eq!(acks(&mut ledger), [0; 0]);
    store(&mut ledger, 20);
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (None, vec![1]));
    assert!(ledger.owes_checkpoint());

    ledger.accept(&PacketHead { sync: true, ..packet(2, 0, 30) }).unwrap();
    store(&mut ledger, 30);
    assert_eq!(acks(&mut ledger), [0; 0]);
    assert_eq!((report(&mut ledger), acks(&mut ledger)), (Some((30, true)), vec![2]));
    assert!(!ledger.owes_checkpoint());
}
