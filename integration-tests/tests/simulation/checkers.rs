//! Tests that the simulator's checkers reject constructed violations, and accept similar histories that are valid.

use std::time::Duration;

use doldam_integration_tests::invariant::members_agree::{
    COMMITTED_CHECKPOINTS, EQUAL_TABLES, ONE_ENTRY, ONE_LEADER, ONE_VOTE, Observed,
};
use doldam_integration_tests::simulation::oracle::linearizability::{
    CHECKED, LINEARIZABLE, Request, Response, SharedHistory,
};
use doldam_namenode::member::probe::Event;

/// Builds a history in which each operation returns before the next begins, unless it has no response.
fn history(operations: &[(Request, Option<Response>)]) -> SharedHistory {
    let mut history = SharedHistory::default();
    for (client, (request, response)) in (0..).zip(operations) {
        let number = history.call(client, *request);
        if let Some(response) = response {
            history.returned(number, *response);
        }
    }
    history
}

fn verdict(operations: &[(Request, Option<Response>)]) -> Result<(), &'static str> {
    history(operations).check().map_err(|broken| broken.promise)
}

fn done(request: Request) -> (Request, Option<Response>) {
    (request, Some(Response::Ok))
}

fn read(name: usize, value: u64) -> (Request, Option<Response>) {
    (Request::Get(name), Some(Response::Value(value)))
}

#[test]
fn a_stale_read_is_rejected_and_named() {
    let mkdir = Request::Mkdir(0);
    let first = Request::Set(0, 1);
    let second = Request::Set(0, 2);
    assert_eq!(verdict(&[done(mkdir), done(first), done(second), read(0, 2)]), Ok(()));
    let stale = [done(mkdir), done(first), done(second), read(0, 1), read(0, 2)];
    let broken = history(&stale).check().unwrap_err();
    assert_eq!(broken.promise, LINEARIZABLE);
    assert!(broken.what.contains("operation 3:"), "{broken:?}");
}

#[test]
fn a_read_that_overlaps_a_change_may_miss_it() {
    let mut history = history(&[done(Request::Mkdir(0))]);
    let get = history.call(1, Request::Get(0));
    let set = history.call(2, Request::Set(0, 1));
    history.returned(set, Response::Ok);
    history.returned(get, Response::Value(0));
    assert_eq!(history.check(), Ok(()));
}

#[test]
fn an_unknown_change_takes_effect_late_or_never_but_not_twice() {
    let start = [done(Request::Mkdir(0)), (Request::Set(0, 1), None)];
    let with = |rest: &[(Request, Option<Response>)]| verdict(&[&start, rest].concat());
    let overwrite = done(Request::Set(0, 2));
    assert_eq!(with(&[overwrite, read(0, 2)]), Ok(()));
    assert_eq!(with(&[overwrite, read(0, 2), read(0, 1)]), Ok(()));
    assert_eq!(with(&[read(0, 1), overwrite, read(0, 1)]), Err(LINEARIZABLE));
}

#[test]
fn a_retry_that_is_applied_again_is_rejected() {
    assert_eq!(verdict(&[(Request::Mkdir(0), Some(Response::AlreadyExists))]), Err(LINEARIZABLE));
    let renamed = |response| {
        let names = (Request::List, Some(Response::Names([false, true, false])));
        verdict(&[done(Request::Mkdir(0)), (Request::Rename(0, 1), Some(response)), names])
    };
    assert_eq!(renamed(Response::Ok), Ok(()));
    assert_eq!(renamed(Response::NotFound), Err(LINEARIZABLE));
}

#[test]
fn a_check_that_times_out_does_not_pass() {
    // Rejecting the last read requires a search through every subset of the changes with unknown outcomes.
    let mut operations = vec![done(Request::Mkdir(0))];
    operations.extend((1..60).map(|value| (Request::Set(0, value), None)));
    operations.push(read(0, 99));
    let broken = history(&operations).check_within(Duration::from_millis(10)).unwrap_err();
    assert_eq!(broken.promise, CHECKED);
}

/// Returns the invariant that the last event violates, if any. All earlier events must be accepted.
fn broken_by(events: &[Event]) -> Option<&'static str> {
    let mut observed = Observed::default();
    let [earlier @ .., last] = events else { panic!("no events") };
    for event in earlier {
        assert_eq!(observed.add(event), Ok(()));
    }
    observed.add(last).err().map(|broken| broken.promise)
}

#[test]
fn a_second_leader_and_a_changed_or_forgotten_vote_are_rejected() {
    let serves = |member, term| Event::Serves { member, term };
    assert_eq!(broken_by(&[serves(1, 2), serves(2, 3), serves(3, 3)]), Some(ONE_LEADER));
    let voted = |term, candidate| Event::Voted { member: 1, term, candidate };
    assert_eq!(broken_by(&[voted(1, 3), voted(2, 2), voted(2, 2), voted(2, 3)]), Some(ONE_VOTE));
    let opened = |term, vote| Event::Opened { member: 1, term, vote };
    assert_eq!(broken_by(&[voted(2, 2), opened(2, 2), opened(3, 0)]), None);
    assert_eq!(broken_by(&[voted(2, 2), opened(2, 0)]), Some(ONE_VOTE));
    assert_eq!(broken_by(&[voted(2, 2), opened(1, 2)]), Some(ONE_VOTE));
}

#[test]
fn diverging_tables_logs_and_checkpoints_are_rejected() {
    let digest =
        |member, term, byte| Event::Applied { member, index: 16, term, tables: Some([byte; 32]) };
    assert_eq!(broken_by(&[digest(1, 1, 1), digest(2, 2, 2), digest(3, 2, 3)]), Some(EQUAL_TABLES));
    let committed = |member, index, term| Event::Committed { member, index, term };
    assert_eq!(broken_by(&[committed(1, 5, 1), committed(2, 5, 2)]), Some(ONE_ENTRY));
    assert_eq!(broken_by(&[committed(1, 5, 2), committed(2, 7, 1)]), Some(ONE_ENTRY));
    let applied = |index, term| Event::Applied { member: 1, index, term, tables: None };
    let deposed = || vec![applied(5, 1), committed(2, 5, 2), committed(1, 6, 2)];
    let (mut kept, mut discarded) = (deposed(), deposed());
    kept.push(applied(6, 2));
    discarded.extend([Event::RolledBack { member: 1 }, applied(5, 2), applied(6, 2)]);
    assert_eq!((broken_by(&kept), broken_by(&discarded)), (Some(ONE_ENTRY), None));
    let checkpoint = |index, term| {
        broken_by(&[committed(2, 5, 2), Event::Checkpointed { member: 1, index, term }])
    };
    assert_eq!(checkpoint(5, 2), None);
    assert_eq!(checkpoint(6, 2), Some(COMMITTED_CHECKPOINTS));
    assert_eq!(checkpoint(5, 1), Some(COMMITTED_CHECKPOINTS));
}
