//! Tests when an open block that lost a datanode requests a replacement, and the events that can interleave with that.

use super::pipeline_recovery_test::{
    broke, filled, new_file, part, reached, recover, recovered, resume_after,
};
use super::tests::{LIMITS, after, after_at, whole};
use super::*;

/// The initial interval between requests for replacement datanodes, in seconds.
const PAUSE: u64 = 30;

/// Returns a write that lost node 3 at time 0, and resumed on nodes 1 and 2 after 10 bytes.
fn short() -> WritePipeline {
    let mut pipeline = new_file(LIMITS, &[1, 2, 3]);
    after(&mut pipeline, [filled(10), broke(3, 10), recovered(2, &[1, 2], 10, &[1, 2])]);
    pipeline
}

/// Writes and flushes up to `length`, with `more_nodes` as the namenode's response. Returns whether the flush asked for
/// more datanodes, and the actions that follow.
fn flush_at(
    secs: u64,
    pipeline: &mut WritePipeline,
    generation: u64,
    length: u64,
    more_nodes: bool,
) -> (bool, Vec<WriteAction>) {
    let wanted = WriteEvent::FlushWanted { length, sync: false };
    let events = [filled(length), wanted, reached(generation, length, false)];
    let found = after_at(secs, pipeline, events);
    let [WriteAction::Flush(flush)] = &found[..] else { panic!("{found:?}") };
    assert_eq!(flush.open, Some(part(generation, length)));
    let flushed = WriteEvent::Flushed { length, sync: false, more_nodes };
    (flush.ask_for_nodes, after_at(secs, pipeline, [flushed]))
}

fn stalled(acknowledged: u64) -> WriteEvent {
    WriteEvent::Stalled { index: 0, acknowledged }
}

const LEAVE: WriteAction = WriteAction::Leave { index: 0 };

#[test]
fn a_flush_periodically_requests_datanodes_and_keeps_the_pipeline_if_there_are_none() {
    let mut pipeline = short();
    let asked = [(PAUSE - 1, false), (PAUSE, true), (PAUSE + 1, false), (2 * PAUSE, true)];
    for (at, (secs, is_asked)) in asked.into_iter().enumerate() {
        let length = 20 + at as u64;
        assert_eq!(flush_at(secs, &mut pipeline, 2, length, false), (is_asked, vec![]), "{secs}");
    }
}

#[test]
fn a_short_pipeline_is_closed_and_resumed_with_more_datanodes() {
    let mut pipeline = short();
    assert_eq!(flush_at(PAUSE, &mut pipeline, 2, 20, true), (true, vec![LEAVE]));
    assert_eq!(after_at(PAUSE, &mut pipeline, [stalled(20)]), [], "there is nothing to send");
    // The namenode knows which datanodes have the flushed bytes, and node 3 is no longer excluded.
    assert_eq!(after_at(PAUSE, &mut pipeline, [filled(21)]), [recover(2, 20, &[], &[])]);
    let events = [recovered(3, &[1, 2, 3], 20, &[1, 2]), reached(2, 21, false)];
    assert_eq!(after_at(PAUSE, &mut pipeline, events), [resume_after(3, &[1, 2, 3], 20, &[1, 2])]);
    // The late report from the old pipeline did not trigger a flush.
    assert_eq!(flush_at(PAUSE, &mut pipeline, 3, 21, false), (false, vec![]));
    assert_eq!(pipeline.rewritten_blocks(), 0);
}

#[test]
fn bytes_acknowledged_after_the_flush_are_kept_on_the_surviving_datanodes() {
    let mut pipeline = short();
    flush_at(PAUSE, &mut pipeline, 2, 20, true);
    let found = after_at(PAUSE, &mut pipeline, [filled(30), stalled(25)]);
    assert_eq!(found, [recover(2, 25, &[1, 2], &[])]);
}

#[test]
fn a_flush_pending_during_pipeline_replacement_completes_on_the_new_pipeline() {
    let mut pipeline = short();
    flush_at(PAUSE, &mut pipeline, 2, 20, true);
    let wanted = WriteEvent::FlushWanted { length: 25, sync: false };
    let events = [filled(25), wanted, stalled(25), reached(2, 25, false)];
    assert_eq!(after_at(PAUSE, &mut pipeline, events), [recover(2, 25, &[1, 2], &[])]);
    after_at(PAUSE, &mut pipeline, [recovered(3, &[1, 2, 3], 25, &[1, 2])]);
    let found = after_at(PAUSE, &mut pipeline, [reached(3, 25, false)]);
    let [WriteAction::Flush(flush)] = &found[..] else { panic!("{found:?}") };
    assert_eq!(flush.open, Some(part(3, 25)));
}

#[test]
fn the_pipeline_of_a_block_that_is_about_to_end_is_not_replaced() {
    for last in [whole(1), WriteEvent::Ended { length: 20 }] {
        let mut pipeline = short();
        let wanted = WriteEvent::FlushWanted { length: 20, sync: false };
        after_at(PAUSE, &mut pipeline, [filled(20), wanted, reached(2, 20, false)]);
        let flushed = WriteEvent::Flushed { length: 20, sync: false, more_nodes: true };
        assert_eq!(after_at(PAUSE, &mut pipeline, [last, flushed]), []);
    }
}

#[test]
fn a_block_that_ends_before_its_pipeline_is_replaced_completes() {
    let mut pipeline = short();
    flush_at(PAUSE, &mut pipeline, 2, 20, true);
    let done = WriteEvent::Done { index: 0, commit: part(2, 20) };
    let found = after_at(PAUSE, &mut pipeline, [WriteEvent::Ended { length: 20 }, whole(1), done]);
    assert_eq!(found, [WriteAction::Complete { length: 20, commits: vec![part(2, 20)] }]);
}

#[test]
fn a_pipeline_that_failed_meanwhile_is_recovered_instead_of_replaced() {
    let mut pipeline = short();
    let wanted = WriteEvent::FlushWanted { length: 20, sync: false };
    after_at(PAUSE, &mut pipeline, [filled(20), wanted, reached(2, 20, false), broke(2, 20)]);
    let flushed = WriteEvent::Flushed { length: 20, sync: false, more_nodes: true };
    let found = after_at(PAUSE, &mut pipeline, [flushed]);
    assert_eq!(found, [recover(2, 20, &[1], &[2])]);
}

#[test]
fn replacement_backs_off_after_failures_and_resets_after_a_stable_pipeline() {
    let mut pipeline = short();
    let mut secs = 0_u64;
    let mut generation = 2_u64;
    let mut length = 20_u64;
    let mut leave_after = |pause: u64, pipeline: &mut WritePipeline| {
        assert!(!flush_at(secs + pause - 1, pipeline, generation, length, false).0, "{pause}");
        secs += pause;
        assert_eq!(flush_at(secs, pipeline, generation, length + 1, true), (true, vec![LEAVE]));
        generation += 1;
        length += 2;
        // Node 3 fails the new pipeline before it has received any data.
        let next = recovered(generation, &[1, 2, 3], length - 1, &[1, 2]);
        after_at(secs, pipeline, [stalled(length - 1), filled(length), next]);
        generation += 1;
        let next = recovered(generation, &[1, 2], length - 1, &[1, 2]);
        after_at(secs, pipeline, [broke(3, length - 1), next]);
        secs
    };
    for pause in [PAUSE, 2 * PAUSE, 4 * PAUSE] {
        leave_after(pause, &mut pipeline);
    }
    let secs = leave_after(8 * PAUSE, &mut pipeline) + PAUSE;
    after_at(secs, &mut pipeline, [broke(2, 100), recovered(20, &[1], 100, &[1])]);
    assert!(flush_at(secs + PAUSE, &mut pipeline, 20, 120, false).0);
}
