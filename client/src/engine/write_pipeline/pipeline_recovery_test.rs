//! Tests resuming a block after failures, stalls and flushes, and when appending.

use doldam_proto::id::{BlockId, Generation};

use super::tests::{
    BLOCK, LIMITS, actions, after, after_at, allocated, allocation, block, commit, failed, failure,
    send, whole,
};
use super::*;

const MANY: WriteLimits = WriteLimits { attempts_max: 9, ..LIMITS };

pub(super) fn new_file(limits: WriteLimits, nodes: &[u32]) -> WritePipeline {
    let start = WriteStart::New { first: Some(block(0, 7, nodes)) };
    WritePipeline::new(limits, BlockBytes::new(BLOCK).unwrap(), start)
}

pub(super) fn filled(bytes: u64) -> WriteEvent {
    WriteEvent::Available { started: 1, whole: 0, filled: bytes }
}

/// Returns an allocation of block 0 with the given generation stamp.
fn under(generation: u64, nodes: &[u32]) -> AllocatedBlock {
    AllocatedBlock { generation: Generation(generation), ..block(0, 7, nodes) }
}

fn ids(nodes: &[u32]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

pub(super) fn broke(node: u32, acknowledged: u64) -> WriteEvent {
    let (node, cause) = (Some(NodeId(node)), "broke".into());
    WriteEvent::Failed { index: 0, node, cause, acknowledged }
}

pub(super) fn recovered(
    generation: u64,
    nodes: &[u32],
    length: u64,
    holders: &[u32],
) -> WriteEvent {
    WriteEvent::Recovered { block: under(generation, nodes), length, holders: ids(holders) }
}

fn recovery(generation: u64, acknowledged: u64, survivors: &[u32], excluded: &[u32]) -> Recovery {
    Recovery {
        index: 0,
        block: BlockId(7),
        generation: Generation(generation),
        acknowledged,
        survivors: ids(survivors),
        excluded: ids(excluded),
        rounds: 0,
    }
}

pub(super) fn recover(
    generation: u64,
    acknowledged: u64,
    survivors: &[u32],
    excluded: &[u32],
) -> WriteAction {
    WriteAction::Recover(recovery(generation, acknowledged, survivors, excluded))
}

pub(super) fn resume_after(
    generation: u64,
    nodes: &[u32],
    length: u64,
    holders: &[u32],
) -> WriteAction {
    let resume = Some(ResumeAt { length, holders: ids(holders) });
    WriteAction::Send { block: under(generation, nodes), resume }
}

pub(super) fn part(generation: u64, length: u64) -> BlockCommit {
    BlockCommit { generation: Generation(generation), length, ..commit(7) }
}

pub(super) fn reached(generation: u64, length: u64, synced: bool) -> WriteEvent {
    WriteEvent::Reached { index: 0, commit: part(generation, length), synced }
}

fn flush(length: u64, sync: bool, open: Option<BlockCommit>) -> WriteAction {
    WriteAction::Flush(Flush { length, sync, commits: vec![], open, ask_for_nodes: false })
}

fn flushed(length: u64, sync: bool) -> WriteEvent {
    WriteEvent::Flushed { length, sync, more_nodes: false }
}

#[test]
fn a_block_resumes_on_the_surviving_datanodes_under_a_new_generation() {
    let mut pipeline = new_file(LIMITS, &[1, 2, 3]);
    assert_eq!(after(&mut pipeline, [whole(1)]), [send(0, 7, &[1, 2, 3])]);
    assert_eq!(after(&mut pipeline, [broke(2, 50)]), [recover(1, 50, &[1, 3], &[2])]);
    let events = [recovered(2, &[1, 3, 4], 50, &[1, 3])];
    assert_eq!(after(&mut pipeline, events), [resume_after(2, &[1, 3, 4], 50, &[1, 3])]);
    let done = WriteEvent::Done { index: 0, commit: part(2, 100) };
    let complete = WriteAction::Complete { length: 100, commits: vec![part(2, 100)] };
    assert_eq!(after(&mut pipeline, [done, WriteEvent::Ended { length: 100 }]), [complete]);
    assert_eq!((pipeline.rewritten_blocks(), pipeline.recovered_blocks()), (0, 1));
}

#[test]
fn a_replacement_survives_only_once_something_new_is_acknowledged() {
    let resumed = || {
        let mut pipeline = new_file(MANY, &[1, 2]);
        after(&mut pipeline, [whole(1), broke(2, 50), recovered(2, &[1, 4], 50, &[1])]);
        pipeline
    };
    // Nothing new was acknowledged, so only node 1 is known to have the bytes. The replacement, node 4, may lack them.
    assert_eq!(after(&mut resumed(), [broke(4, 50)]), [recover(2, 50, &[1], &[2, 4])]);
    let again = Allocation { replaces: Some(BlockId(7)), excluded: ids(&[1, 2]), ..allocation(0) };
    assert_eq!(after(&mut resumed(), [broke(1, 50)]), [WriteAction::Allocate(again)]);
    // Once a byte beyond the resume point is acknowledged, every datanode of the pipeline has the data.
    assert_eq!(after(&mut resumed(), [broke(1, 51)]), [recover(2, 51, &[4], &[1, 2])]);
}

#[test]
fn without_survivors_the_block_starts_again() {
    let mut pipeline = new_file(LIMITS, &[1]);
    let again = Allocation { replaces: Some(BlockId(7)), excluded: ids(&[1]), ..allocation(0) };
    let found = after(&mut pipeline, [whole(1), broke(1, 50)]);
    assert_eq!(found, [send(0, 7, &[1]), WriteAction::Allocate(again)]);
    assert_eq!(after(&mut pipeline, [allocated(0, 8, &[2])]), [send(0, 8, &[2])]);
    after(&mut pipeline, [WriteEvent::Done { index: 0, commit: commit(8) }]);
    assert_eq!((pipeline.rewritten_blocks(), pipeline.recovered_blocks()), (1, 0));
}

#[test]
fn any_number_of_failures_up_to_the_bound_is_survived() {
    let mut pipeline = new_file(LIMITS, &[1, 2, 3]);
    after(&mut pipeline, [whole(1)]);
    assert_eq!(after(&mut pipeline, [broke(1, 10)]), [recover(1, 10, &[2, 3], &[1])]);
    after(&mut pipeline, [recovered(2, &[2, 3], 10, &[2, 3])]);
    assert_eq!(after(&mut pipeline, [broke(2, 10)]), [recover(2, 10, &[3], &[1, 2])]);
    after(&mut pipeline, [recovered(3, &[3, 4], 10, &[3])]);
    let tried = vec![failure(1), failure(2), failure(3)];
    assert_eq!(after(&mut pipeline, [broke(3, 10)]), [WriteAction::Fail { index: 0, tried }]);
}

/// Runs one two-node pipeline for each duration in `lasted` (in seconds). Each advances the block by one byte and then
/// fails. Returns the backoff level after each failure.
fn rounds_after(lasted: &[u64]) -> Vec<u32> {
    let mut pipeline = new_file(LIMITS, &[1, 2]);
    after(&mut pipeline, [whole(1)]);
    let (mut secs, mut rounds) = (0_u64, Vec::new());
    for (lasted, acknowledged) in lasted.iter().zip(1_u64..) {
        secs += lasted;
        let node = acknowledged as u32;
        let found = after_at(secs, &mut pipeline, [broke(node, acknowledged)]);
        let [WriteAction::Recover(recovery)] = &found[..] else { panic!("{found:?}") };
        assert_eq!((recovery.acknowledged, &recovery.survivors), (acknowledged, &ids(&[node + 1])));
        rounds.push(recovery.rounds);
        let next = recovered(acknowledged + 1, &[node + 1, node + 2], acknowledged, &[node + 1]);
        after_at(secs, &mut pipeline, [next]);
    }
    rounds
}

#[test]
fn only_failures_in_a_row_end_a_write() {
    assert_eq!(rounds_after(&[5; 20]), [0; 20]);
}

#[test]
fn pipelines_that_fail_immediately_after_progress_are_retried_with_backoff() {
    assert_eq!(rounds_after(&[0, 0, 0, 0, 0, 1, 0, 0, 0]), [0, 0, 1, 2, 3, 0, 0, 0, 1]);
}

#[test]
fn bytes_acknowledged_again_do_not_reset_the_failure_count() {
    let mut pipeline = new_file(LIMITS, &[1]);
    after(&mut pipeline, [whole(1), broke(1, 50), allocated(0, 8, &[2])]);
    after(&mut pipeline, [broke(2, 40), allocated(0, 9, &[3])]);
    let tried = vec![failure(1), failure(2), failure(3)];
    assert_eq!(after(&mut pipeline, [broke(3, 50)]), [WriteAction::Fail { index: 0, tried }]);
}

#[test]
fn a_failed_datanode_is_eligible_for_the_same_block_after_30_seconds() {
    for (secs, excluded) in [(29, &[1, 2][..]), (30, &[2])] {
        let mut pipeline = new_file(LIMITS, &[1, 2, 3]);
        after(&mut pipeline, [whole(1), broke(1, 50), recovered(2, &[2, 3], 50, &[2, 3])]);
        let found = after_at(secs, &mut pipeline, [broke(2, 60)]);
        assert_eq!(found, [recover(2, 60, &[3], excluded)], "after {secs} s");
    }
}

#[test]
fn a_write_rolls_back_to_the_shorter_length_that_the_namenode_returns() {
    let mut pipeline = new_file(MANY, &[1, 2]);
    after(&mut pipeline, [whole(1), broke(1, 50)]);
    let events = [recovered(2, &[3], 20, &[3])];
    assert_eq!(after(&mut pipeline, events), [resume_after(2, &[3], 20, &[3])]);
    // The acknowledged length has been rolled back to the 20 bytes that node 3 has.
    assert_eq!(after(&mut pipeline, [broke(9, 20)]).len(), 1);
    let mut pipeline = new_file(MANY, &[1, 2]);
    after(&mut pipeline, [whole(1), broke(1, 50)]);
    let again = WriteAction::Send { block: under(2, &[3]), resume: None };
    assert_eq!(after(&mut pipeline, [recovered(2, &[3], 0, &[])]), [again]);
}

#[test]
fn a_stalled_block_is_resumed_when_more_data_arrives() {
    let mut pipeline = new_file(LIMITS, &[1, 2]);
    let stalled = WriteEvent::Stalled { index: 0, acknowledged: 50 };
    let found = after(&mut pipeline, [filled(50), stalled, filled(50)]);
    assert_eq!(found, [send(0, 7, &[1, 2])], "there is nothing to send");
    assert_eq!(after(&mut pipeline, [filled(51)]), [recover(1, 50, &[1, 2], &[])]);
    let events = [recovered(2, &[1, 2], 50, &[1, 2])];
    assert_eq!(after(&mut pipeline, events), [resume_after(2, &[1, 2], 50, &[1, 2])]);
    after(&mut pipeline, [whole(1), WriteEvent::Done { index: 0, commit: part(2, 51) }]);
    assert_eq!((pipeline.rewritten_blocks(), pipeline.recovered_blocks()), (0, 0));
}

#[test]
fn a_stalled_block_is_recovered_when_its_data_is_complete() {
    let mut pipeline = new_file(LIMITS, &[1]);
    after(&mut pipeline, [filled(50), WriteEvent::Stalled { index: 0, acknowledged: 50 }]);
    assert_eq!(after(&mut pipeline, [whole(1)]), [recover(1, 50, &[1], &[])]);
}

#[test]
fn a_flush_is_sent_to_the_namenode_once_all_its_bytes_are_acknowledged() {
    let mut pipeline = new_file(LIMITS, &[1, 2]);
    after(&mut pipeline, [filled(50)]);
    let wanted = WriteEvent::FlushWanted { length: 50, sync: false };
    assert_eq!(after(&mut pipeline, [wanted, reached(1, 49, true)]), []);
    let found = after(&mut pipeline, [reached(1, 50, false)]);
    assert_eq!(found, [flush(50, false, Some(part(1, 50)))]);
    assert_eq!(after(&mut pipeline, [flushed(50, false)]), []);
    // The same flush is not sent to the namenode twice.
    assert_eq!(after(&mut pipeline, [reached(1, 50, false)]), []);
}

#[test]
fn a_sync_waits_for_stable_storage() {
    let mut pipeline = new_file(LIMITS, &[1, 2]);
    after(&mut pipeline, [filled(50), WriteEvent::FlushWanted { length: 50, sync: true }]);
    assert_eq!(after(&mut pipeline, [reached(1, 50, false)]), []);
    let found = after(&mut pipeline, [reached(1, 50, true)]);
    assert_eq!(found, [flush(50, true, Some(part(1, 50)))]);
}

#[test]
fn a_flush_at_a_block_boundary_waits_for_the_block_and_carries_its_commit() {
    let mut pipeline = new_file(LIMITS, &[1]);
    let wanted = WriteEvent::FlushWanted { length: BLOCK, sync: true };
    assert_eq!(after(&mut pipeline, [whole(1), wanted]), [send(0, 7, &[1])]);
    let done = WriteEvent::Done { index: 0, commit: part(1, BLOCK) };
    let commits = vec![part(1, BLOCK)];
    let expected = Flush { length: BLOCK, sync: true, commits, open: None, ask_for_nodes: false };
    assert_eq!(after(&mut pipeline, [done]), [WriteAction::Flush(expected)]);
    // The block commit that the flush carried is not sent again with `Complete`.
    let events = [flushed(BLOCK, true), WriteEvent::Ended { length: BLOCK }];
    let complete = WriteAction::Complete { length: BLOCK, commits: vec![] };
    assert_eq!(after(&mut pipeline, events), [complete]);
}

#[test]
fn an_empty_file_is_flushed_without_a_block() {
    let mut pipeline = new_file(LIMITS, &[1]);
    let wanted = WriteEvent::FlushWanted { length: 0, sync: false };
    assert_eq!(after(&mut pipeline, [wanted]), [flush(0, false, None)]);
}

#[test]
fn a_flush_acknowledged_by_a_failed_pipeline_is_not_sent_to_the_namenode() {
    let mut pipeline = new_file(MANY, &[1, 2]);
    after(&mut pipeline, [filled(50)]);
    // The pipeline reports the flushed length and then fails, before the flush can be sent to the namenode.
    pipeline.handle(Uptime::ZERO, reached(1, 50, true));
    pipeline.handle(Uptime::ZERO, broke(1, 50));
    pipeline.handle(Uptime::ZERO, WriteEvent::FlushWanted { length: 50, sync: true });
    assert_eq!(actions(&mut pipeline), [recover(1, 50, &[2], &[1])]);
    let events = [recovered(2, &[2, 3], 50, &[2]), reached(1, 50, true)];
    let found = after(&mut pipeline, events);
    assert_eq!(
        found,
        [resume_after(2, &[2, 3], 50, &[2])],
        "what the old pipeline had is not told"
    );
    let found = after(&mut pipeline, [reached(2, 50, true)]);
    assert_eq!(found, [flush(50, true, Some(part(2, 50)))]);
}

#[test]
fn a_stalled_block_is_resumed_for_a_pending_flush() {
    let mut pipeline = new_file(LIMITS, &[1]);
    after(&mut pipeline, [filled(50), WriteEvent::Stalled { index: 0, acknowledged: 50 }]);
    let wanted = WriteEvent::FlushWanted { length: 50, sync: true };
    assert_eq!(after(&mut pipeline, [wanted]), [recover(1, 50, &[1], &[])]);
}

#[test]
fn losing_all_datanodes_rolls_back_to_the_flushed_length() {
    let mut pipeline = new_file(MANY, &[1, 2]);
    let wanted = WriteEvent::FlushWanted { length: 40, sync: false };
    let flushed = flushed(40, false);
    after(&mut pipeline, [filled(40), wanted, reached(1, 40, false), flushed]);
    after(&mut pipeline, [broke(1, 60), recovered(2, &[2, 3], 60, &[2])]);
    assert_eq!(after(&mut pipeline, [broke(2, 60)]), [recover(2, 60, &[], &[1, 2])]);
    let events = [recovered(3, &[1, 4], 40, &[1])];
    assert_eq!(after(&mut pipeline, events), [resume_after(3, &[1, 4], 40, &[1])]);
}

#[test]
fn a_pipeline_lost_during_a_flush_call_is_recovered_at_the_flushed_length() {
    let mut pipeline = new_file(MANY, &[1]);
    let wanted = WriteEvent::FlushWanted { length: 40, sync: false };
    after(&mut pipeline, [filled(40), wanted, reached(1, 40, false)]);
    assert_eq!(after(&mut pipeline, [broke(1, 40)]), [], "the namenode is busy");
    let flushed = flushed(40, false);
    assert_eq!(after(&mut pipeline, [flushed]), [recover(1, 40, &[], &[1])]);
}

#[test]
fn recovery_is_retried_without_exclusions_when_no_datanode_is_left() {
    let mut pipeline = new_file(MANY, &[1]);
    let wanted = WriteEvent::FlushWanted { length: 40, sync: false };
    let flushed = flushed(40, false);
    after(&mut pipeline, [filled(40), wanted, reached(1, 40, false), flushed, broke(1, 40)]);
    let again = Recovery { rounds: 1, ..recovery(1, 40, &[], &[]) };
    assert_eq!(after(&mut pipeline, [WriteEvent::NoneLeft]), [WriteAction::Recover(again)]);
}

#[test]
fn a_write_fails_with_the_cause_if_acknowledged_bytes_cannot_be_resent() {
    let mut pipeline = new_file(MANY, &[1]);
    after(&mut pipeline, [filled(90), broke(1, 50), allocated(0, 8, &[2])]);
    let found = after(&mut pipeline, [WriteEvent::Gone { index: 0, kept_from: 40 }]);
    let [WriteAction::Fail { index: 0, tried }] = &found[..] else { panic!("{found:?}") };
    assert_eq!(tried[0], failure(1));
    assert!(tried[1].cause.contains("first 40 acknowledged bytes"), "{tried:?}");
}

/// Returns an append to a file of one full block and 100 more bytes.
fn appended() -> WritePipeline {
    let block = AllocatedBlock { generation: Generation(5), ..block(1, 9, &[1, 2, 3]) };
    let resume = ResumeAt { length: 100, holders: ids(&[1, 2]) };
    let start = WriteStart::Behind { length: BLOCK + 100, tail: Some(OpenTail { block, resume }) };
    WritePipeline::new(MANY, BlockBytes::new(BLOCK).unwrap(), start)
}

#[test]
fn an_append_resumes_inside_the_last_block_and_has_no_digest() {
    let mut pipeline = appended();
    assert_eq!(after(&mut pipeline, []), []);
    let started = WriteEvent::Available { started: 2, whole: 1, filled: 150 };
    let found = after(&mut pipeline, [started]);
    let [WriteAction::Send { block, resume: Some(resume) }] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!((block.id, block.generation, resume.length), (BlockId(9), Generation(5), 100));
    let ended = WriteEvent::Ended { length: BLOCK + 150 };
    let done = WriteEvent::Done { index: 1, commit: commit(9) };
    let complete = WriteAction::Complete { length: BLOCK + 150, commits: vec![commit(9)] };
    assert_eq!(after(&mut pipeline, [done, ended]), [complete]);
    assert_eq!(pipeline.digest(), None);
}

#[test]
fn an_empty_append_completes_with_the_original_length() {
    let mut pipeline = appended();
    let length = BLOCK + 100;
    let complete = WriteAction::Complete { length, commits: vec![] };
    assert_eq!(after(&mut pipeline, [WriteEvent::Ended { length }]), [complete]);
    assert_eq!(pipeline.digest(), None);
}

#[test]
fn an_append_inside_block_0_knows_the_digest_once_it_has_written_it() {
    let resume = ResumeAt { length: 40, holders: ids(&[1]) };
    let tail = Some(OpenTail { block: under(5, &[1, 2]), resume });
    let start = WriteStart::Behind { length: 40, tail };
    let mut pipeline = WritePipeline::new(MANY, BlockBytes::new(BLOCK).unwrap(), start);
    assert_eq!(pipeline.digest(), None);
    after(&mut pipeline, [whole(1), WriteEvent::Done { index: 0, commit: part(5, 100) }]);
    assert_eq!(pipeline.digest(), commit(7).root_value);
}

#[test]
fn an_append_that_loses_its_datanodes_rolls_back_to_the_original_length() {
    let mut pipeline = appended();
    after(&mut pipeline, [WriteEvent::Available { started: 2, whole: 1, filled: 150 }]);
    for (node, survivors) in [(1, &[2][..]), (2, &[])] {
        let (node, cause) = (Some(NodeId(node)), "broke".into());
        let broke = WriteEvent::Failed { index: 1, node, cause, acknowledged: 100 };
        let found = after(&mut pipeline, [broke]);
        let [WriteAction::Recover(recovery)] = &found[..] else { panic!("{found:?}") };
        assert_eq!((recovery.acknowledged, &recovery.survivors), (100, &ids(survivors)));
        let holders = survivors.to_vec();
        let next = AllocatedBlock { generation: Generation(6), ..block(1, 9, &[2, 3]) };
        if holders.is_empty() {
            break;
        }
        let holders = ids(&holders);
        after(&mut pipeline, [WriteEvent::Recovered { block: next, length: 100, holders }]);
    }
}

#[test]
fn an_append_at_a_block_boundary_starts_a_new_block() {
    let start = WriteStart::Behind { length: 2 * BLOCK, tail: None };
    let mut pipeline = WritePipeline::new(LIMITS, BlockBytes::new(BLOCK).unwrap(), start);
    let started = WriteEvent::Available { started: 3, whole: 2, filled: 10 };
    assert_eq!(after(&mut pipeline, [started]), [WriteAction::Allocate(allocation(2))]);
}

#[test]
fn late_events_of_a_block_that_waits_change_nothing() {
    let mut pipeline = new_file(MANY, &[1, 2]);
    after(&mut pipeline, [whole(1), broke(1, 50)]);
    let late = [
        failed(0, Some(2)),
        WriteEvent::Stalled { index: 0, acknowledged: 90 },
        WriteEvent::Done { index: 0, commit: commit(7) },
        WriteEvent::Sent { index: 0 },
        flushed(50, false),
    ];
    assert_eq!(after(&mut pipeline, late), []);
    let events = [recovered(2, &[2], 50, &[2])];
    assert_eq!(after(&mut pipeline, events), [resume_after(2, &[2], 50, &[2])]);
}

fn busy(node: u32, acknowledged: u64) -> WriteEvent {
    let (node, cause) = (Some(NodeId(node)), "busy".into());
    WriteEvent::Busy { index: 0, node, cause, acknowledged }
}

#[test]
fn a_busy_datanode_is_waited_for_and_not_excluded() {
    let mut pipeline = new_file(LIMITS, &[1, 2, 3]);
    after(&mut pipeline, [whole(1)]);
    // Refusals by a busy datanode do not fail the write, even if there are more than `attempts_max`.
    for rounds in 1..=2 * LIMITS.attempts_max {
        let again = Allocation { replaces: Some(BlockId(7)), rounds, ..allocation(0) };
        assert_eq!(after(&mut pipeline, [busy(2, 0)]), [WriteAction::Allocate(again)]);
        after(&mut pipeline, [allocated(0, 7, &[1, 2, 3])]);
    }
    let resume = Recovery { rounds: 1, ..recovery(1, 50, &[1, 2, 3], &[]) };
    assert_eq!(after(&mut pipeline, [busy(2, 50)]), [WriteAction::Recover(resume)]);
}

#[test]
fn a_datanode_that_stays_busy_is_excluded_after_the_timeout() {
    let mut pipeline = new_file(LIMITS, &[1, 2, 3]);
    after(&mut pipeline, [whole(1), busy(2, 50), recovered(2, &[1, 2, 3], 50, &[1, 2, 3])]);
    pipeline.handle(BUSY_TIMEOUT, busy(2, 50));
    assert_eq!(pipeline.poll(BUSY_TIMEOUT), Some(recover(2, 50, &[1, 3], &[2])));
}
