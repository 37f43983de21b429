//! Tests that no request is applied twice or too late, and that outcomes are kept long enough but not forever.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    Command, ForgetRequestsCommand, GarbageOutcome, MkdirOutcome, Outcome, RequestId,
};

use super::{PRUNE_MAX, PRUNE_STEP};
use crate::engine::namespace::testing::world::{
    World, client_id, commit, complete, create, created, delete, mkdir, without_why,
};
use crate::engine::namespace::{Watermarks, apply, apply_again};
use crate::engine::tables::Table;

fn command(sequence: u64, answered_below: u64, time_ms: u64, change: Change) -> Command {
    let request = RequestId {
        client_id: client_id(5).to_bytes(),
        sequence,
        answered_below,
        ignores_quotas: false,
        fence: None,
    };
    Command { time_ms, request: Some(request), change: Some(change), ..Command::default() }
}

fn kept(world: &World) -> usize {
    world.tables.entries(Table::Requests).len()
}

fn is_too_late(outcome: Result<Outcome, FsError>) -> bool {
    let field = "request.sequence".to_owned();
    outcome.map_err(without_why) == Err(FsError::InvalidArgument { field, why: String::new() })
}

#[test]
fn a_retry_gets_the_original_response_despite_later_changes() {
    let mut world = World::new();
    let make = command(1, 0, 5000, create("/f"));
    let write = created(world.run(make.clone()).unwrap());
    let commits = vec![commit(write.block_id, 0, 4, &[2])];
    let finish = command(2, 0, 5001, complete(write.inode_id, 4, commits));
    let first = world.run(finish.clone()).unwrap();
    let remove = command(3, 0, 5002, delete("/f", false));
    world.run(remove.clone()).unwrap();
    for (retry, kind) in [
        (make, Some(Kind::Create(write))),
        (finish, first.kind),
        (remove, Some(Kind::Done(doldam_proto::wire::Done {}))),
    ] {
        let retry = Command { time_ms: 9999, ..retry };
        let applied = apply(&world.tables, &retry).unwrap();
        assert!(applied.changes.is_empty());
        let without_lists = Outcome { kind, ..Outcome::default() };
        assert_eq!(applied.outcome, Ok(without_lists));
    }
}

#[test]
fn a_refused_request_may_succeed_later_under_the_same_id() {
    let mut world = World::new();
    let make = command(1, 0, 5000, mkdir("/a/b", false));
    assert!(world.run(make.clone()).is_err());
    world.mkdir("/a");
    let made = Some(Kind::Mkdir(MkdirOutcome { created: true }));
    assert_eq!(world.run(make).unwrap().kind, made);
}

#[test]
fn an_invalid_request_id_is_refused() {
    let mut world = World::new();
    let good = RequestId {
        client_id: client_id(5).to_bytes(),
        sequence: 3,
        answered_below: 3,
        ignores_quotas: false,
        fence: None,
    };
    for (field, request) in [
        ("request.client_id", RequestId { client_id: "x".into(), ..good.clone() }),
        ("request.sequence", RequestId { sequence: 0, answered_below: 0, ..good.clone() }),
        ("request.answered_below", RequestId { answered_below: 4, ..good.clone() }),
    ] {
        let change = Some(mkdir("/a", true));
        let found = world
            .run(Command { time_ms: 1, request: Some(request), change, ..Command::default() })
            .unwrap_err();
        let field = field.to_owned();
        assert_eq!(without_why(found), FsError::InvalidArgument { field, why: String::new() });
    }
}

#[test]
fn acknowledged_requests_are_evicted_in_batches_and_never_applied_again() {
    let mut world = World::new();
    for sequence in 1..PRUNE_STEP {
        world.run(command(sequence, sequence, 5000, mkdir("/a", true))).unwrap();
    }
    assert_eq!(kept(&world), PRUNE_STEP as usize, "not yet a batch, and the floor");
    let at = PRUNE_STEP;
    world.run(command(at, at, 5000, mkdir("/a", true))).unwrap();
    assert_eq!(kept(&world), 2, "the one not answered yet, and the floor");
    assert!(is_too_late(world.run(command(at - 1, 1, 5000, delete("/a", true)))));
    assert!(world.exists("/a"));
    world.run(command(at + 1, 1, 5000, delete("/a", true))).unwrap();
    assert!(!world.exists("/a"), "what was not answered is new");
}

#[test]
fn a_long_backlog_is_evicted_in_bounded_batches() {
    let mut world = World::new();
    let count = PRUNE_MAX as u64 + PRUNE_STEP + 1;
    for sequence in 1..=count {
        world.run(command(sequence, 0, 5000, mkdir("/a", true))).unwrap();
    }
    for (left, sequence) in [(PRUNE_STEP as usize + 1 + 2, count + 1), (2, count + 2)] {
        world.run(command(sequence, sequence, 5000, mkdir("/a", true))).unwrap();
        assert_eq!(kept(&world), left);
    }
}

#[test]
fn an_abandoned_request_has_no_effect_after_a_later_one_was_applied() {
    let mut world = World::new();
    let late = command(1, 1, 5000, mkdir("/late", false));
    // A later request does not invalidate the first while the client still waits for it.
    world.run(command(2, 1, 5000, mkdir("/a", false))).unwrap();
    assert!(apply(&world.tables, &late).unwrap().outcome.is_ok());
    world.run(command(3, 3, 5000, mkdir("/b", false))).unwrap();
    assert!(is_too_late(world.run(late.clone())));
    assert!(!world.exists("/late"));
    // In a journal replay the request is applied, because an older release may have accepted it.
    assert!(apply_again(&world.tables, &late).unwrap().outcome.is_ok());
    let other = RequestId {
        client_id: client_id(6).to_bytes(),
        sequence: 1,
        answered_below: 1,
        ignores_quotas: false,
        fence: None,
    };
    world.run(Command { request: Some(other), ..late }).unwrap();
}

#[test]
fn a_late_duplicate_of_a_refused_request_does_nothing_once_a_later_one_was_applied() {
    let mut world = World::new();
    let refused = command(1, 1, 5000, mkdir("/a/b", false));
    world.run(refused.clone()).unwrap_err();
    world.run(command(2, 2, 5000, mkdir("/a", false))).unwrap();
    assert!(is_too_late(world.run(refused)));
    assert!(!world.exists("/a/b"));
}

#[test]
fn an_abandoned_request_has_no_effect_after_a_later_one_was_refused() {
    let mut world = World::new();
    let mut refusals = Watermarks::default();
    let mut judge = |world: &World, command: &Command| {
        let applied = refusals.judge(command, apply(&world.tables, command).unwrap());
        assert!(applied.outcome.is_ok() || applied.changes.is_empty());
        applied.outcome
    };
    let first = command(1, 1, 5000, mkdir("/a", false));
    let late = command(2, 1, 5000, mkdir("/late", false));
    assert!(judge(&world, &first).is_ok());
    world.run(first.clone()).unwrap();
    assert!(judge(&world, &command(3, 2, 5000, mkdir("/a", false))).is_err());
    assert!(judge(&world, &late).is_ok(), "its client waits for it");
    // A request with an invalid `answered_below` does not make earlier requests stale.
    assert!(judge(&world, &command(3, 9, 5000, mkdir("/c", false))).is_err());
    assert!(judge(&world, &late).is_ok());
    assert!(judge(&world, &command(4, 4, 5000, mkdir("/a", false))).is_err());
    assert!(is_too_late(judge(&world, &late)));
    assert!(judge(&world, &first).is_ok(), "its answer once more");
}

#[test]
fn cached_requests_expire_after_the_retention_period_regardless_of_the_wall_clock() {
    let mut world = World::new();
    let forget = |world: &mut World, passed_ms, retention_ms, max_items| {
        let change = ForgetRequestsCommand { max_items, passed_ms, retention_ms };
        let kind = world.own(Change::ForgetRequests(change)).unwrap().kind;
        let Some(Kind::Garbage(GarbageOutcome { more, items })) = kind else { panic!("{kind:?}") };
        (more, items, kept(world))
    };
    // One request every 10 ms, with a wall clock that jumps in both directions.
    for (sequence, wall_ms) in (1..=5).zip([9_000_000, 1, 5000, 0, u64::MAX]) {
        world.run(command(sequence, 0, wall_ms, mkdir("/a", true))).unwrap();
        assert_eq!(forget(&mut world, 10, 50, 10), (false, 0, sequence as usize));
    }
    assert_eq!(forget(&mut world, 0, 50, 10), (false, 0, 5), "none is older than 50 ms");
    assert_eq!(forget(&mut world, 11, 50, 1), (true, 1, 4), "the first one is");
    assert_eq!(forget(&mut world, 0, 50, 2), (true, 1, 3), "goes on where the last slice ended");
    assert_eq!(forget(&mut world, 50, 50, 2), (true, 2, 1));
    assert_eq!(forget(&mut world, 0, 50, 2), (false, 0, 1), "the end");
    assert_eq!(forget(&mut world, 0, 50, 2), (false, 1, 0), "and from the start again");
}
