//! The driver for one Raft term in which this group member is the leader. It runs on the member's Raft thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::id::{ClusterId, Epoch, JournalIndex};
use doldam_runtime::Seams;
use doldam_runtime::clock::Uptime;
use doldam_runtime::pacing::Pacer;
use doldam_runtime::tasks::BackgroundTasks;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::durable_index::DurableIndex;
use super::queue::ProposalQueue;
use super::quorum::Quorum;
use super::writer::{BATCH_COMMANDS_MAX, LINGER_MAX, decide};
use super::{Driver, Shared, Wakeup, not_leader};
use crate::engine::namespace::Watermarks;
use crate::engine::tables::{Changes, StoreError};
use crate::journal::JournalWriter;
use crate::metrics::Metrics;
use crate::store::Store;

/// A batch ends when its commands reach this total size.
const BATCH_BYTES: usize = 1 << 20;

/// While this many batches are uncommitted, further proposals wait until they fill a whole batch. Each batch costs
/// every member some messages and a sync, so fewer and larger batches give more throughput.
const BATCHES_IN_FLIGHT: usize = 2;

/// The resources that a group member reuses in every Raft term in which it leads.
#[derive(Clone)]
pub(crate) struct TermParts {
    pub(crate) cluster: ClusterId,
    pub(crate) seams: Seams,
    pub(crate) store: Arc<RwLock<Store>>,
    pub(crate) journal: Arc<JournalWriter>,
    pub(crate) tasks: BackgroundTasks,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) proposals_max: usize,
    pub(crate) wakeup: Arc<Wakeup>,
    /// Whether the namenode is stopping because of damaged metadata. It is set before the failure is reported to
    /// `tasks`.
    pub(crate) store_damaged: Arc<AtomicBool>,
}

/// One term of leadership. Dropping it ends the term: applied but uncommitted changes fail with `AnswerLost`, and
/// queued ones with `NotLeader`.
pub(crate) struct Term {
    driver: Driver,
    refusals: Watermarks,
    /// The log index of the last entry of each uncommitted batch.
    in_flight: VecDeque<JournalIndex>,
    /// Counts changes and reads alike, because they share the messages to the followers.
    pacer: Pacer,
    lingers_until: Option<Uptime>,
}

impl Term {
    /// Starts serving as leader. Everything in the store must be committed, including this term's first entry.
    pub(crate) fn begin(parts: TermParts) -> Self {
        let applied = parts.store.read().applied_index();
        let quorum = Quorum {
            proposed: AtomicU64::new(applied.0),
            started: AtomicU64::new(0),
            feature_level: AtomicU32::new(0),
            wanted: AtomicU64::new(0),
            callers: AtomicUsize::new(0),
            rounds: DurableIndex::new(JournalIndex(0)),
            wakeup: Arc::clone(&parts.wakeup),
            store_damaged: parts.store_damaged,
        };
        let shared = Shared {
            cluster: parts.cluster,
            // The Raft term cannot be the epoch: terms repeat after a recovery, and datanodes remember the commands of
            // each epoch.
            epoch: Epoch(parts.seams.random.next_u64().max(1)),
            seams: parts.seams,
            store: parts.store,
            journal: parts.journal,
            quorum: Some(quorum),
            ended: AtomicBool::new(false),
            queue: ProposalQueue::waking(parts.proposals_max, parts.wakeup),
            progress: DurableIndex::new(applied),
            block_changes: Mutex::default(),
            has_news: Notify::new(),
            reservations: Mutex::default(),
            turns: Mutex::default(),
            failed: AtomicBool::new(false),
            last_change: AtomicU64::new(0),
            backed_up: AtomicU64::new(0),
            refuses_until_ms: AtomicU64::new(0),
            tasks: parts.tasks,
            metrics: parts.metrics,
        };
        let driver = Driver { shared: Arc::new(shared) };
        Self {
            driver,
            refusals: Watermarks::default(),
            in_flight: VecDeque::new(),
            pacer: Pacer::default(),
            lingers_until: None,
        }
    }

    pub(crate) const fn driver(&self) -> &Driver {
        &self.driver
    }

    fn quorum(&self) -> &Quorum {
        let Some(quorum) = &self.driver.shared.quorum else { unreachable!("a term has a quorum") };
        quorum
    }

    /// Returns when the waiting calls go ahead without further ones, if they wait for any.
    pub(crate) const fn lingers_until(&self) -> Option<Uptime> {
        self.lingers_until
    }

    /// Returns whether the waiting calls should go ahead with a batch, a round or both. The caller must then start all
    /// that it can, which includes a batch only if `is_open`.
    pub(crate) fn has_gathered(&mut self, now: Uptime, is_open: bool) -> bool {
        self.lingers_until.take_if(|until| now >= *until);
        let target = if self.lingers_until.is_some() { self.pacer.target() } else { 0 };
        let quorum = self.quorum();
        let calls = || self.driver.waiting() + quorum.callers.load(Ordering::SeqCst);
        if quorum.wakeup.linger(|| target.saturating_sub(calls()))
            || !(self.is_round_due() || (is_open && self.has_batch()))
        {
            return false;
        }
        let calls = calls();
        self.pacer.note_batch(calls, !self.in_flight.is_empty());
        self.lingers_until = (self.pacer.target() > 1).then_some(now + LINGER_MAX);
        true
    }

    /// Whether enough proposals are queued to start another batch.
    pub(crate) fn has_batch(&self) -> bool {
        let needed = if self.in_flight.len() < BATCHES_IN_FLIGHT { 1 } else { BATCH_COMMANDS_MAX };
        self.driver.waiting() >= needed
    }

    /// Applies a batch of waiting proposals. `record` gets the commands that must be appended to the log, in order.
    ///
    /// The batch ends after `time_max`. Each command can wait for the disk and for a reader of the store, and no Raft
    /// heartbeat is sent meanwhile.
    pub(crate) fn decide(
        &mut self,
        time_max: Duration,
        mut record: impl FnMut(Bytes, &Changes),
    ) -> Result<(), StoreError> {
        let shared = &self.driver.shared;
        let until = shared.seams.clock.now() + time_max;
        let count = shared.queue.len().min(BATCH_COMMANDS_MAX);
        let batch =
            shared.queue.take_some(BATCH_BYTES, || shared.seams.clock.now() >= until).take(count);
        decide(shared, &mut self.refusals, batch, |_, payload, changes| record(payload, changes))
    }

    /// Records a batch that ends at `index` as in flight. Call it before sending any of its entries.
    pub(crate) fn proposing(&mut self, index: JournalIndex) {
        self.in_flight.push_back(index);
        self.quorum().proposed.store(index.0, Ordering::SeqCst);
    }

    /// Releases the responses that wait for the entries up to `index`.
    pub(crate) fn committed(&mut self, index: JournalIndex) {
        while self.in_flight.pop_front_if(|last| *last <= index).is_some() {}
        let shared = &self.driver.shared;
        if index > shared.progress.durable() {
            shared.progress.advance(index, |changes| shared.add_block_changes(changes));
        }
    }

    /// Returns the number of the next heartbeat round, if a call needs one to confirm leadership and none is in
    /// progress.
    pub(crate) fn next_round(&self) -> Option<u64> {
        self.is_round_due().then(|| {
            self.quorum().callers.store(0, Ordering::SeqCst);
            self.quorum().started.fetch_add(1, Ordering::SeqCst) + 1
        })
    }

    fn is_round_due(&self) -> bool {
        let quorum = self.quorum();
        let started = quorum.started.load(Ordering::SeqCst);
        quorum.wanted.load(Ordering::SeqCst) > started && quorum.rounds.durable().0 == started
    }

    pub(crate) fn confirmed(&self, round: u64) {
        self.quorum().rounds.advance(JournalIndex(round), |_| {});
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        let shared = &self.driver.shared;
        self.driver.end();
        shared.queue.close();
        for proposal in shared.queue.take_some(usize::MAX, || false) {
            _ = proposal.answer.send(Err(not_leader())); // The caller may have stopped waiting.
        }
        shared.progress.fail();
        self.quorum().rounds.fail();
    }
}
