//! Queues replica events and command results until the namenode link sends them with a heartbeat.

use std::collections::VecDeque;

use doldam_proto::wire;
use doldam_runtime::clock::Uptime;
use doldam_runtime::limit::Limit;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::engine::orders::Answer;
use crate::engine::outbox::{Outbox, ReplicaEvent};
use crate::engine::replica::ReplicaKey;

/// The number of queued command results at which no further commands are received. No result is discarded: the commands
/// that are already queued bound the rest.
const ANSWERS_MAX: Limit = Limit::new("datanode.answers", 10_000);

/// The number of queued report parts at which further reports are refused. A namenode requests the next report only
/// after receiving the previous one.
const REPORTS_MAX: Limit = Limit::new("datanode.reports", 4096);

/// A part of a report that fits one message.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Report {
    /// The fingerprints (set hashes) of all non-empty block report buckets. A bucket is a subset of the replicas,
    /// selected by block id.
    Buckets(Vec<wire::BucketHash>),
    /// The replicas in some block report buckets. A bucket is never split across messages.
    Listings(Vec<wire::BucketListing>),
    /// The state of an abandoned block that a lease recovery command found, with the namenode epoch in which that
    /// command was issued.
    Recovered(u64, wire::RecoveredReplica),
}

/// The events, report part and command results to send in one heartbeat.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Bundle {
    /// Changes to single replicas: the incremental block report.
    pub(crate) events: Vec<(ReplicaKey, ReplicaEvent)>,
    /// One part of a report that the namenode requested.
    pub(crate) report: Option<Report>,
    /// Command results. They are held back until the report parts that were queued before them are sent.
    pub(crate) answers: Vec<Answer>,
}

/// Replica events, reports and command results that are waiting to be sent to the namenode.
#[derive(Debug, Default)]
pub(crate) struct PendingReports {
    outbox: Mutex<Outbox>,
    replies: Mutex<Replies>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Replies {
    reports: VecDeque<Report>,
    /// The number of report parts that have left the queue.
    reports_sent: usize,
    /// Each result with the value of `reports_sent` from which it may be sent.
    answers: VecDeque<(usize, Answer)>,
}

impl PendingReports {
    /// Queues a replica event for the next incremental block report.
    pub(crate) fn event(&self, key: ReplicaKey, event: ReplicaEvent) {
        self.outbox.lock().push(key, event);
        self.changed.notify_one();
    }

    /// Returns whether an event of the replica is waiting to be sent.
    pub(crate) fn has_unsent_event(&self, key: ReplicaKey) -> bool {
        self.outbox.lock().is_unsent(key)
    }

    /// Queues the result of a datanode command.
    pub(crate) fn answer(&self, answer: Answer) {
        let replies = &mut *self.replies.lock();
        replies.answers.push_back((replies.reports_sent + replies.reports.len(), answer));
        self.changed.notify_one();
    }

    /// Returns whether further commands may be received.
    pub(crate) fn has_room_for_answers(&self) -> bool {
        self.replies.lock().answers.len() < ANSWERS_MAX.get()
    }

    /// Returns how many events can be queued without losing another.
    pub(crate) fn room_for_events(&self) -> usize {
        self.outbox.lock().room()
    }

    /// Queues all parts of a report, or none: the namenode would mistake a partial report for a complete one.
    ///
    /// # Errors
    /// Fails if too many parts are already queued.
    pub(crate) fn report(&self, parts: Vec<Report>) -> Result<(), String> {
        let reports = &mut self.replies.lock().reports;
        if reports.len() >= REPORTS_MAX.get() {
            return Err(format!("{} report parts are already queued", reports.len()));
        }
        reports.extend(parts);
        self.changed.notify_one();
        Ok(())
    }

    /// Makes the next heartbeat leave immediately.
    pub(crate) fn hurry(&self) {
        self.changed.notify_one();
    }

    /// Waits until there may be something new to send. Cancel-safe.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Takes the contents of the next heartbeat: at most one report part, `events_max` events and as many command
    /// results.
    pub(crate) fn take(&self, now: Uptime, events_max: usize) -> Bundle {
        let (events, more_events) = {
            let mut outbox = self.outbox.lock();
            (outbox.take_unsent(now, events_max), outbox.has_unsent())
        };
        let mut replies = self.replies.lock();
        let report = replies.reports.pop_front();
        replies.reports_sent += usize::from(report.is_some());
        let count = replies.answers.partition_point(|(from, _)| *from <= replies.reports_sent);
        let answers = replies.answers.drain(..count.min(events_max)).map(|(_, it)| it).collect();
        if more_events || !replies.reports.is_empty() || !replies.answers.is_empty() {
            self.changed.notify_one();
        }
        Bundle { events, report, answers }
    }

    /// Notes that the heartbeat stream is still up, so that events sent long enough ago count as received.
    pub(crate) fn stream_alive(&self, now: Uptime) {
        self.outbox.lock().stream_alive(now);
    }

    /// Notes that the heartbeat stream broke. Events that may have been lost are sent again. Reports and command
    /// results are discarded: the namenode either repeats its commands or is gone.
    pub(crate) fn stream_lost(&self) {
        self.outbox.lock().stream_lost();
        *self.replies.lock() = Replies::default();
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn answer(order: u64) -> Answer {
        Answer { epoch: 1, order, result: Ok(()) }
    }

    #[test]
    fn a_command_result_is_sent_with_the_last_part_of_its_report() {
        let pending_reports = PendingReports::default();
        let part =
            |bucket| Report::Listings(vec![wire::BucketListing { bucket, replicas: Vec::new() }]);
        pending_reports.report(vec![part(1), part(2)]).unwrap();
        pending_reports.answer(answer(7));
        let first = pending_reports.take(Duration::ZERO, 10);
        assert_eq!((first.report, first.answers), (Some(part(1)), vec![]));
        let second = pending_reports.take(Duration::ZERO, 10);
        assert_eq!((second.report, second.answers), (Some(part(2)), vec![answer(7)]));
        assert_eq!(pending_reports.take(Duration::ZERO, 10), Bundle::default());
    }

    #[test]
    fn no_command_result_is_lost_or_waits_for_a_later_report() {
        let pending_reports = PendingReports::default();
        let count = ANSWERS_MAX.get() + 1;
        (0..count as u64).for_each(|order| pending_reports.answer(answer(order)));
        assert!(!pending_reports.has_room_for_answers());
        pending_reports.report(vec![Report::Buckets(Vec::new()); REPORTS_MAX.get() + 1]).unwrap();
        assert_eq!(pending_reports.take(Duration::ZERO, usize::MAX).answers.len(), count);
        assert!(pending_reports.has_room_for_answers());
    }

    #[test]
    fn a_report_beyond_the_queue_limit_is_rejected() {
        let pending_reports = PendingReports::default();
        let parts = vec![Report::Buckets(Vec::new()); REPORTS_MAX.get()];
        pending_reports.report(parts).unwrap();
        assert!(pending_reports.report(vec![Report::Buckets(Vec::new())]).is_err());
    }

    #[test]
    fn a_broken_stream_discards_command_results_and_keeps_events() {
        let pending_reports = PendingReports::default();
        let key = ReplicaKey::new(1, 1);
        pending_reports.event(key, ReplicaEvent::Dropped);
        pending_reports.answer(answer(7));
        assert_eq!(pending_reports.take(Duration::ZERO, 10).events.len(), 1);
        pending_reports.answer(answer(8));
        pending_reports.stream_lost();
        let again = pending_reports.take(Duration::ZERO, 10);
        assert_eq!(again.events, [(key, ReplicaEvent::Dropped)]);
        assert_eq!(again.answers, []);
    }
}
