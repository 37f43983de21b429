//! Tests which datanode commands are started and when, and which results are sent.

use std::time::Duration;

use doldam_proto::block::BlockBytes;
use doldam_proto::convert::datanode::{CopyOrder, FinishOrder};
use doldam_proto::digest::ChainingValue;
use doldam_proto::id::{BlockId, Generation};

use super::*;

const LIMITS: OrderLimits =
    OrderLimits { copies_max: 2, drops_max: 2, verifies_max: 1, recoveries_max: 1 };

fn drop_order(id: u64) -> Order {
    let kind = OrderKind::Drop { block: BlockId(id), generation: Generation(1), only_bad: false };
    Order { id, deadline: Duration::from_secs(10), kind }
}

fn copy_order(id: u64) -> Order {
    let copy = CopyOrder {
        block: BlockId(id),
        generation: Generation(1),
        length: 1,
        chaining_value: ChainingValue([1; 32]),
        file_offset: 0,
        block_bytes: BlockBytes::new(1 << 20).unwrap(),
        targets: Vec::new(),
    };
    Order { id, deadline: Duration::from_secs(10), kind: OrderKind::Copy(copy) }
}

fn cancel_order(id: u64, copy: u64) -> Order {
    Order { id, deadline: Duration::from_secs(10), kind: OrderKind::Cancel(copy) }
}

fn at(secs: u64) -> Uptime {
    Duration::from_secs(secs)
}

fn book() -> OrderBook {
    let mut book = OrderBook::new(LIMITS);
    book.registered(7);
    book
}

fn start(id: u64, until: u64) -> Action {
    Action::Start { epoch: 7, order: drop_order(id), until: at(until) }
}

fn refused(order: u64, why: &str) -> Action {
    Action::Answer(Answer { epoch: 7, order, result: Err(why.into()) })
}

fn done(order: u64) -> Action {
    Action::Answer(Answer { epoch: 7, order, result: Ok(()) })
}

#[test]
fn commands_start_in_arrival_order_up_to_the_concurrency_limit() {
    let mut book = book();
    book.received(at(1), 7, vec![drop_order(1), drop_order(2), drop_order(3)]);
    assert_eq!(book.poll_actions(at(1)), [start(1, 11), start(2, 11)]);
    assert_eq!(book.poll_actions(at(2)), []);
    book.finished(7, 2, Ok(()));
    assert_eq!(book.poll_actions(at(3)), [done(2), start(3, 11)]);
}

#[test]
fn commands_of_different_kinds_do_not_wait_for_each_other() {
    let mut book = book();
    let report = Order { id: 9, deadline: Duration::from_secs(1), kind: OrderKind::ReportBuckets };
    let orders = vec![drop_order(1), drop_order(2), drop_order(3), report.clone()];
    book.received(at(0), 7, orders);
    let started = book.poll_actions(at(0));
    let report = Action::Start { epoch: 7, order: report, until: at(1) };
    assert_eq!(started, [start(1, 10), start(2, 10), report]);
}

#[test]
fn a_command_that_times_out_in_the_queue_fails_without_starting() {
    let mut book = book();
    book.received(at(0), 7, vec![drop_order(1), drop_order(2), drop_order(3)]);
    book.poll_actions(at(0));
    assert_eq!(book.next_deadline(), Some(at(10)));
    book.finished(7, 1, Ok(()));
    let late = refused(3, "timed out in the queue");
    assert_eq!(book.poll_actions(at(10)), [done(1), late]);
    assert_eq!(book.next_deadline(), None);
}

#[test]
fn a_duplicate_command_gets_the_same_result_without_running_again() {
    let mut book = book();
    book.received(at(0), 7, vec![drop_order(1)]);
    assert_eq!(book.poll_actions(at(0)), [start(1, 10)]);
    book.received(at(1), 7, vec![drop_order(1)]);
    assert_eq!(book.poll_actions(at(1)), []);
    book.finished(7, 1, Err("no".into()));
    assert_eq!(book.poll_actions(at(2)), [refused(1, "no")]);
    book.received(at(3), 7, vec![drop_order(1)]);
    assert_eq!(book.poll_actions(at(3)), [refused(1, "no")]);
}

#[test]
fn commands_of_another_epoch_are_rejected() {
    let mut book = book();
    book.received(at(0), 6, vec![drop_order(1)]);
    assert_eq!(book.poll_actions(at(0)), [refused(1, "command from epoch 6 received in epoch 7")]);
    assert_eq!(book.len(), 0);
}

#[test]
fn a_new_epoch_discards_queued_commands_and_old_results_but_counts_running_commands() {
    let mut book = book();
    book.received(at(0), 7, vec![drop_order(1), drop_order(2), drop_order(3)]);
    book.poll_actions(at(0));
    book.registered(8);
    assert_eq!(book.poll_actions(at(0)), []);
    // Command ids restart in the new epoch. The two running commands of the old epoch still fill the limit.
    book.received(at(1), 8, vec![drop_order(1)]);
    assert_eq!(book.poll_actions(at(1)), []);
    book.finished(7, 1, Ok(()));
    let started = Action::Start { epoch: 8, order: drop_order(1), until: at(11) };
    assert_eq!(book.poll_actions(at(1)), [started]);
    book.finished(7, 2, Ok(()));
    book.finished(8, 1, Ok(()));
    let done = Action::Answer(Answer { epoch: 8, order: 1, result: Ok(()) });
    assert_eq!(book.poll_actions(at(1)), [done]);
    assert_eq!(book.len(), 0);
}

#[test]
fn a_numerically_lower_epoch_fences_the_previous_one() {
    let mut book = book();
    book.received(at(0), 7, vec![drop_order(1)]);
    book.registered(3);
    book.received(at(0), 7, vec![drop_order(2)]);
    let result = Err("command from epoch 7 received in epoch 3".into());
    assert_eq!(book.poll_actions(at(0)), [Action::Answer(Answer { epoch: 3, order: 2, result })]);
    assert_eq!(book.len(), 0);
}

#[test]
fn commands_beyond_the_queue_limit_are_rejected() {
    let mut book = book();
    let orders = (0..=WAITING_MAX.get() as u64).map(drop_order).collect();
    book.received(at(0), 7, orders);
    assert_eq!(book.len(), WAITING_MAX.get());
    let last = WAITING_MAX.get() as u64;
    let actions = book.poll_actions(at(0));
    assert_eq!(actions[0], refused(last, "10000 commands are already queued"));
}

#[test]
fn a_queue_full_of_deletions_does_not_delay_a_block_report() {
    let mut book = book();
    book.received(at(0), 7, (1..=WAITING_MAX.get() as u64).map(drop_order).collect());
    let order = Order { id: 0, deadline: Duration::from_secs(10), kind: OrderKind::ReportBuckets };
    book.received(at(0), 7, vec![order.clone()]);
    assert!(book.poll_actions(at(0)).contains(&Action::Start { epoch: 7, order, until: at(10) }));
}

#[test]
fn lease_recovery_commands_run_before_queued_replica_checks() {
    let finish = |id| {
        let finish = FinishOrder {
            block: BlockId(id),
            generation: Generation(1),
            file_offset: 0,
            length: 1,
            chaining_value: ChainingValue([1; 32]),
            from_newer: false,
        };
        Order { id, deadline: Duration::from_secs(10), kind: OrderKind::Finish(finish) }
    };
    let started = |id| Action::Start { epoch: 7, order: finish(id), until: at(10) };
    let mut book = book();
    book.received(at(0), 7, (0..=WAITING_MAX.get() as u64).map(finish).collect());
    book.received(at(0), 7, vec![finish(RECOVERY_ORDERS_FROM), finish(RECOVERY_ORDERS_FROM + 1)]);
    let refused = refused(WAITING_MAX.get() as u64, "10000 commands are already queued");
    assert_eq!(book.poll_actions(at(0)), [refused, started(RECOVERY_ORDERS_FROM)]);
    book.finished(7, RECOVERY_ORDERS_FROM, Ok(()));
    let next = started(RECOVERY_ORDERS_FROM + 1);
    assert_eq!(book.poll_actions(at(0)), [done(RECOVERY_ORDERS_FROM), next]);
    book.finished(7, RECOVERY_ORDERS_FROM + 1, Ok(()));
    assert_eq!(book.poll_actions(at(0)), [done(RECOVERY_ORDERS_FROM + 1), started(0)]);
}

#[test]
fn a_cancelled_copy_is_dequeued_or_stopped_and_frees_its_slot() {
    let mut book = book();
    let started = |id| Action::Start { epoch: 7, order: copy_order(id), until: at(10) };
    book.received(at(0), 7, vec![copy_order(1), copy_order(2), copy_order(3), copy_order(4)]);
    assert_eq!(book.poll_actions(at(0)), [started(1), started(2)]);
    book.received(at(1), 7, vec![cancel_order(5, 3), cancel_order(6, 1)]);
    let stop = Action::Stop { epoch: 7, order: 1 };
    assert_eq!(book.poll_actions(at(1)), [done(5), stop, done(6)]);
    book.finished(7, 1, Err("cancelled".into()));
    assert_eq!(book.poll_actions(at(2)), [refused(1, "cancelled"), started(4)]);
    assert_eq!(book.len(), 2);
}

#[test]
fn cancelling_a_finished_unknown_or_non_copy_command_has_no_effect() {
    let mut book = book();
    book.received(at(0), 7, vec![drop_order(1), drop_order(2), drop_order(3), copy_order(4)]);
    book.poll_actions(at(0));
    book.finished(7, 4, Ok(()));
    book.received(at(1), 7, vec![cancel_order(5, 1), cancel_order(6, 3), cancel_order(7, 4)]);
    book.received(at(1), 7, vec![cancel_order(8, 99)]);
    assert_eq!(book.poll_actions(at(1)), [done(4), done(5), done(6), done(7), done(8)]);
    assert_eq!(book.len(), 3);
}
