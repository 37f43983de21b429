//! The bounded queue of proposals for the driver thread. It rejects proposals when it is full.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::wire::{Command, Outcome};
use doldam_runtime::tasks::Signal;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Wakeup;
use super::turns::SharedChecks;

/// The channel that returns a command's outcome to its proposer.
pub(super) type Answer = oneshot::Sender<Result<Outcome, FsError>>;

/// A command, and the channel for its outcome.
#[derive(Debug)]
pub(super) struct Proposal {
    pub(super) command: Command,
    /// The encoded command, as it is written to the journal.
    pub(super) payload: Bytes,
    pub(super) answer: Answer,
    pub(super) checks: Option<SharedChecks>,
}

/// Why the queue rejected a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refused {
    Full,
    Closed,
}

/// A bounded FIFO queue of proposals with one consumer.
#[derive(Debug)]
pub(super) struct ProposalQueue {
    /// If set, signals new proposals to a consumer that waits on this instead of in [`take`](Self::take).
    wakeup: Option<Arc<Wakeup>>,
    inner: Mutex<Inner>,
    arrived: Signal,
    count: AtomicUsize,
    count_max: usize,
}

#[derive(Debug, Default)]
struct Inner {
    waiting: VecDeque<Proposal>,
    closed: bool,
    /// The number of proposals for which the consumer is lingering.
    wanted: usize,
}

/// The result of taking from the queue.
pub(super) enum Taken {
    /// The queued proposals, oldest first. Empty if the wait timed out.
    Proposals(VecDeque<Proposal>),
    /// The queue was closed and is empty.
    Closed,
}

impl ProposalQueue {
    /// Creates a queue that holds up to `count_max` proposals.
    pub(super) fn new(count_max: usize) -> Self {
        let (inner, count) = (Mutex::default(), AtomicUsize::new(0));
        Self { wakeup: None, inner, arrived: Signal::default(), count, count_max }
    }

    /// Creates a queue that signals new proposals through `wakeup`.
    pub(super) fn waking(count_max: usize, wakeup: Arc<Wakeup>) -> Self {
        Self { wakeup: Some(wakeup), ..Self::new(count_max) }
    }

    /// Takes the oldest proposals one at a time, until their total size reaches `bytes_max` or `is_late` holds. The
    /// first is taken in any case.
    pub(super) fn take_some(
        &self,
        bytes_max: usize,
        is_late: impl Fn() -> bool,
    ) -> impl Iterator<Item = Proposal> {
        let mut bytes: Option<usize> = None;
        std::iter::from_fn(move || {
            if bytes.is_some_and(|bytes| bytes >= bytes_max || is_late()) {
                return None;
            }
            let mut inner = self.inner.lock();
            let next = inner.waiting.pop_front()?;
            self.count.store(inner.waiting.len(), Ordering::Relaxed);
            bytes = Some(bytes.unwrap_or(0) + next.payload.len());
            Some(next)
        })
    }

    pub(super) fn push(&self, proposal: Proposal) -> Result<(), Refused> {
        let mut inner = self.inner.lock();
        if inner.closed {
            return Err(Refused::Closed);
        }
        if inner.waiting.len() >= self.count_max {
            return Err(Refused::Full);
        }
        inner.waiting.push_back(proposal);
        self.count.store(inner.waiting.len(), Ordering::Relaxed);
        let is_awaited = inner.waiting.len() == inner.wanted.max(1);
        drop(inner);
        match &self.wakeup {
            Some(wakeup) => wakeup.note_call(is_awaited),
            None if is_awaited => self.arrived.notify_one(),
            None => {}
        }
        Ok(())
    }

    /// Waits up to `timeout` until `count` proposals are queued. The earlier ones do not wake the consumer.
    pub(super) async fn linger(&self, count: usize, timeout: Duration) {
        let is_ready = |inner: &mut Inner| {
            inner.wanted = count;
            (inner.waiting.len() >= count || inner.closed).then_some(())
        };
        self.arrived.wait_for(&self.inner, timeout, is_ready).await;
        self.inner.lock().wanted = 0;
    }

    /// Takes all queued proposals. If there are none, waits up to `timeout` for the first.
    pub(super) async fn take(&self, timeout: Duration) -> Taken {
        let taken = self.arrived.wait_for(&self.inner, timeout, |inner| {
            if inner.waiting.is_empty() {
                return inner.closed.then_some(Taken::Closed);
            }
            self.count.store(0, Ordering::Relaxed);
            Some(Taken::Proposals(std::mem::take(&mut inner.waiting)))
        });
        taken.await.unwrap_or_else(|| Taken::Proposals(VecDeque::new()))
    }

    /// Rejects all further proposals. Those already queued can still be taken.
    pub(super) fn close(&self) {
        self.inner.lock().closed = true;
        self.arrived.notify_one();
    }

    /// Rejects all further proposals and drops the queued ones, whose proposers see their channels close.
    pub(super) fn abandon(&self) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        let waiting = std::mem::take(&mut inner.waiting);
        self.count.store(0, Ordering::Relaxed);
        drop(inner);
        self.arrived.notify_one();
        drop(waiting);
    }

    /// Returns the number of queued proposals.
    pub(super) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use doldam_runtime::tasks::inline::block_on;

    use super::*;

    fn proposal() -> (Proposal, oneshot::Receiver<Result<Outcome, FsError>>) {
        let (answer, answered) = oneshot::channel();
        (
            Proposal { command: Command::default(), payload: Bytes::new(), answer, checks: None },
            answered,
        )
    }

    #[test]
    fn a_late_batch_takes_one_proposal_and_leaves_the_others_queued() {
        let queue = ProposalQueue::new(3);
        for _ in 0..3 {
            queue.push(proposal().0).unwrap();
        }
        assert_eq!(queue.take_some(1, || true).count(), 1);
        assert_eq!(queue.len(), 2);
        assert_eq!(queue.take_some(1, || false).count(), 2);
    }

    #[test]
    fn closing_keeps_queued_proposals_and_abandoning_fails_them() {
        let queue = ProposalQueue::new(2);
        let (first, mut answered) = proposal();
        queue.push(first).unwrap();
        queue.close();
        assert_eq!(queue.push(proposal().0), Err(Refused::Closed));
        assert_eq!(answered.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        let take = |queue: &ProposalQueue| block_on(queue.take(Duration::ZERO));
        let Taken::Proposals(taken) = take(&queue) else { panic!("one waits") };
        assert_eq!(taken.len(), 1);

        let queue = ProposalQueue::new(1);
        let (first, mut answered) = proposal();
        queue.push(first).unwrap();
        assert_eq!(queue.push(proposal().0), Err(Refused::Full));
        queue.abandon();
        assert_eq!(answered.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(matches!(take(&queue), Taken::Closed));
    }
}
