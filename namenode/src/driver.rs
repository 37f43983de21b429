//! The driver: the namenode's only write path. It passes each change through the engine, the store and the journal, and
//! then responds.
//!
//! ```text
//!  propose ──► queue ──► driver thread: apply, commit to the store ──► journal thread: write, sync ──► answer
//!  read ─────► store, inline; the answer waits until all it has seen is durable
//! ```
//!
//! One thread performs all writes. While the journal syncs one batch, the thread applies the next, so the in-memory
//! state runs slightly ahead of the disk. No outcome, rejection, read result or datanode command leaves the process
//! until the changes that it depends on are durable.
//!
//! If the journal or the store fails, the process stops. So no response is based on state that may be lost, and a
//! restart replays every acknowledged change. It may also replay unacknowledged changes, so waiting clients are told
//! that the outcome is unknown, not that the change failed.
//!
//! In a group there is one driver for each term in which this member leads (`term`). The thread is then the
//! [member's](crate::member), and "durable" means committed by a quorum.

mod checkpoint;
mod durable_index;
mod open;
mod queue;
mod quorum;
mod read_ahead;
mod scrub;
mod term;
#[cfg(test)]
mod tests;
mod turns;
mod wakeup;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::id::{BlockId, ClientId, ClusterId, Epoch, Generation, JournalIndex, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::{Caller, Command, HadoopCommand, Outcome, RequestId};
use doldam_runtime::Seams;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::{BackgroundTasks, with_causes};
use parking_lot::{Mutex, MutexGuard, RwLock};
use prost::Message;
use tokio::sync::{Notify, oneshot};

use self::durable_index::DurableIndex;
pub use self::open::DriverOptions;
pub(crate) use self::open::apply_record;
use self::queue::{Proposal, ProposalQueue, Refused};
use self::quorum::Quorum;
pub(crate) use self::quorum::{Fence, Ticket};
pub(crate) use self::scrub::start as start_scrub;
pub use self::scrub::{ScrubMetrics, ScrubOptions};
pub(crate) use self::term::{Term, TermParts};
pub(crate) use self::wakeup::Wakeup;
use crate::directory::StartError;
use crate::engine::cluster::capacity::Reservations;
use crate::engine::features::{self, FEATURE_LEVEL, Level, Rules};
use crate::engine::namespace::NamespaceError;
use crate::engine::records::meta;
use crate::engine::tables::Tables;
use crate::journal::JournalWriter;
use crate::metrics::Metrics;
use crate::store::{Store, StoreLoad};

/// A handle for reading and changing the namenode's state. Clones are cheap and share one driver.
#[derive(Debug, Clone)]
pub struct Driver {
    shared: Arc<Shared>,
}

struct Shared {
    cluster: ClusterId,
    epoch: Epoch,
    seams: Seams,
    store: Arc<RwLock<Store>>,
    journal: Arc<JournalWriter>,
    /// `None` on a lone namenode.
    quorum: Option<Quorum>,
    /// Set when another driver has taken over the store. This driver must not read the store after that.
    ended: AtomicBool,
    queue: ProposalQueue,
    progress: DurableIndex,
    block_changes: Mutex<BlockChanges>,
    has_news: Notify,
    /// Changes only while the store is locked, so it matches the state that a reader sees.
    reservations: Mutex<Reservations>,
    /// Only the thread that applies commands locks it.
    turns: Mutex<turns::Turns>,
    failed: AtomicBool,
    /// The index of this driver's last command that changed more than bookkeeping; 0 if there is none.
    last_change: AtomicU64,
    /// The stamp of history in the state that was last pinned for a backup; 0 if there is none.
    backed_up: AtomicU64,
    /// The uptime in milliseconds until which proposals are refused; 0 if they never were.
    refuses_until_ms: AtomicU64,
    tasks: BackgroundTasks,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Driver").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}

/// The request id and user of a change that a client requested.
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// The id that ensures that the change is applied at most once, however often it is proposed.
    pub request: RequestId,
    /// The user who requested the change.
    pub caller: Caller,
}

/// Durable block changes that the repair planner has not seen yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BlockChanges {
    /// Blocks for the planner to examine, such as those that became or stopped being mis-replicated.
    pub touched: Vec<BlockId>,
    /// Replicas that no block lists any more, and that can be deleted.
    pub unowned: Vec<(NodeId, BlockId, Generation)>,
    /// Whether changes were dropped because too many were pending. The table of mis-replicated blocks and the block
    /// reports still reveal them.
    pub overflowed: bool,
}

/// Maximum number of block changes buffered for the repair planner.
const BLOCK_CHANGES_MAX: Limit = Limit::new("namenode.block_changes", 100_000);
/// Maximum size of an encoded command. The limits on requests keep commands far smaller.
const COMMAND_BYTES_MAX: usize = 2 << 20;

impl Driver {
    /// Opens or formats the namenode directory, replays the journal, and starts accepting proposals.
    ///
    /// # Errors
    /// If the directory is in use, is not a namenode directory or is damaged, or if the disk fails.
    pub async fn start(
        options: DriverOptions,
        seams: Seams,
        tasks: &BackgroundTasks,
        metrics: Arc<Metrics>,
    ) -> Result<Self, StartError> {
        open::start(options, seams, tasks, metrics).await
    }

    /// Applies `change` and returns its outcome once it is durable.
    ///
    /// A client's request is applied at most once. If `asked` is `None`, the change is the namenode's own and skips
    /// permission checks. If the future is dropped, the change may still be applied.
    ///
    /// # Errors
    /// - The command's own error, if it is rejected.
    /// - `Unavailable` if the queue is full or the namenode is stopping.
    /// - `AnswerLost` if the namenode failed after it queued the change. Only a restart shows whether it was applied.
    pub async fn propose(
        &self,
        asked: Option<RequestContext>,
        change: Change,
    ) -> Result<Outcome, FsError> {
        let (request, caller) = asked.map(|asked| (asked.request, asked.caller)).unzip();
        self.submit(request, caller, change).await
    }

    /// Like [`propose`](Self::propose), but the request id and the caller are each optional.
    pub(crate) async fn submit(
        &self,
        request: Option<RequestId>,
        caller: Option<Caller>,
        change: Change,
    ) -> Result<Outcome, FsError> {
        let (level, feature) = features::required_level(&change);
        self.require_level(level, feature)?;
        let time_ms = self.shared.seams.clock.wall_ms();
        let level = self.rules()? as u32;
        let checks = turns::checks_for(caller.as_ref());
        let mut command = Command { time_ms, request, caller, level, change: Some(change) };
        loop {
            let payload = Bytes::from(command.encode_to_vec());
            let kept = checks.as_ref().map(|checks| (checks, payload.clone()));
            let answered = self.enqueue(command, payload, checks.clone())?;
            let outcome = answered.await.unwrap_or(Err(FsError::AnswerLost));
            match (outcome, kept) {
                (Err(FsError::Unavailable { .. }), Some((checks, payload)))
                    if checks.lock().is_unfinished() =>
                {
                    command = Command::decode(payload)
                        .map_err(|cause| FsError::Internal { what: cause.to_string() })?;
                    command.time_ms = self.shared.seams.clock.wall_ms();
                }
                (outcome, _) => return outcome,
            }
        }
    }

    fn enqueue(
        &self,
        command: Command,
        payload: Bytes,
        checks: Option<turns::SharedChecks>,
    ) -> Result<oneshot::Receiver<Result<Outcome, FsError>>, FsError> {
        if payload.len() > COMMAND_BYTES_MAX {
            let why = format!("{} bytes exceed the limit of {COMMAND_BYTES_MAX}", payload.len());
            return Err(FsError::InvalidArgument { field: "request".to_owned(), why });
        }
        let until_ms = self.shared.refuses_until_ms.load(Ordering::Relaxed);
        if until_ms != 0 && self.uptime_ms() < until_ms {
            return Err(unavailable("the namenode is stopping"));
        }
        let (answer, answered) = oneshot::channel();
        let proposal = Proposal { command, payload, answer, checks };
        self.shared.queue.push(proposal).map_err(|refused| match refused {
            Refused::Full => unavailable("too many changes are waiting"),
            Refused::Closed if self.shared.quorum.is_some() => not_leader(),
            Refused::Closed => unavailable("the namenode is stopping"),
        })?;
        Ok(answered)
    }

    /// Runs `read` on the state, and returns the result once all changes that it saw are durable. So no client sees
    /// data that could still be lost. Unrelated changes are not awaited. `read` runs inline under a lock and must be
    /// fast.
    ///
    /// # Errors
    /// The error of `read`, or `AnswerLost` if the namenode failed before the changes that it saw were durable.
    pub async fn read<T>(
        &self,
        read: impl FnOnce(&dyn Tables) -> Result<T, NamespaceError>,
    ) -> Result<T, FsError> {
        let (result, index) = {
            let store = self.shared.store.read();
            self.check_current()?;
            let reader = store.reader();
            (read(&reader), reader.rests_on())
        };
        let result = self.judge(result);
        self.durable(index).await?;
        result
    }

    /// Runs `read` without waiting for durability, and also returns the index of the last applied command. Until that
    /// index is [`durable`](Self::durable), the caller must not reveal this result, or any result that it kept from an
    /// earlier call.
    pub fn peek<T>(
        &self,
        read: impl FnOnce(&dyn Tables) -> Result<T, NamespaceError>,
    ) -> (Result<T, FsError>, JournalIndex) {
        let store = self.shared.store.read();
        let index = store.applied_index();
        if let Err(ended) = self.check_current() {
            return (Err(ended), index);
        }
        let result = read(&*store);
        drop(store);
        (self.judge(result), index)
    }

    /// Returns a point-in-time view of the current state, once all of that state is durable.
    ///
    /// # Errors
    /// If the store or the journal failed.
    pub async fn pin(&self) -> Result<crate::store::PinnedState, FsError> {
        let pinned = {
            let store = self.shared.store.read();
            self.check_current()?;
            if let Ok(Some(past)) = meta::counters(&*store).map(|it| it.past) {
                self.shared.backed_up.store(past.stamp, Ordering::Relaxed);
            }
            store.pin()
        };
        let pinned = self.judge(pinned.map_err(NamespaceError::Store))?;
        self.durable(pinned.applied_index()).await?;
        Ok(pinned)
    }

    /// Returns the index of this driver's last command that changed more than bookkeeping, or 0 if there is none.
    pub(crate) fn last_change(&self) -> JournalIndex {
        JournalIndex(self.shared.last_change.load(Ordering::Relaxed))
    }

    /// Returns the stamp of history in the last backup that this driver has begun, or 0 if there is none.
    pub(crate) fn backed_up(&self) -> u64 {
        self.shared.backed_up.load(Ordering::Relaxed)
    }

    /// Refuses proposals for `period`, so that the last backup before a stop is complete.
    pub(crate) fn refuse_changes(&self, period: Duration) {
        let until_ms = self.uptime_ms() + period.as_millis() as u64;
        self.shared.refuses_until_ms.fetch_max(until_ms, Ordering::Relaxed);
    }

    fn uptime_ms(&self) -> u64 {
        self.shared.seams.clock.now().as_millis() as u64
    }

    /// Fails if this driver has been replaced. Call it with the store locked. That avoids a race, because the next
    /// driver changes the store only after this one is marked as ended.
    fn check_current(&self) -> Result<(), FsError> {
        if self.has_ended() { Err(FsError::AnswerLost) } else { Ok(()) }
    }

    /// Whether this driver has been replaced, because the leader changed or a lone namenode was converted to a group.
    pub(crate) fn has_ended(&self) -> bool {
        self.shared.ended.load(Ordering::Acquire)
    }

    /// Marks this driver as replaced, so that all further reads fail.
    pub(crate) fn end(&self) {
        self.shared.ended.store(true, Ordering::Release);
    }

    /// Stops the namenode because a read of a pinned state failed, and returns the error for the caller.
    pub(crate) fn store_failed(&self, cause: crate::engine::tables::StoreError) -> FsError {
        if let Some(quorum) = &self.shared.quorum {
            quorum.store_damaged.fetch_or(cause.is_damage(), Ordering::AcqRel);
        }
        self.shared.fail(&cause);
        FsError::Internal { what: "the metadata store failed; see the log".to_owned() }
    }

    fn judge<T>(&self, result: Result<T, NamespaceError>) -> Result<T, FsError> {
        result.map_err(|error| match error {
            NamespaceError::Refused(refusal) => refusal,
            NamespaceError::Store(cause) => self.store_failed(cause),
        })
    }

    /// Waits until the command `index` is durable.
    ///
    /// # Errors
    /// `AnswerLost` if this process can no longer make the command durable.
    pub async fn durable(&self, index: JournalIndex) -> Result<(), FsError> {
        match self.shared.progress.reached(index) {
            None => Ok(()),
            Some(reached) => reached.await.map_err(|_closed| FsError::AnswerLost),
        }
    }

    /// Whether the command `index` is durable.
    pub fn is_durable(&self, index: JournalIndex) -> bool {
        self.shared.progress.durable() >= index
    }

    /// Waits until all applied changes are durable. The checks of credentials read them without waiting.
    pub(crate) async fn until_durable(&self) -> Result<(), FsError> {
        let (current, index) = self.peek(|_| Ok(()));
        current?;
        self.durable(index).await
    }

    /// Proposes the change of a Hadoop client, whose leases belong to `holder`.
    pub(crate) async fn propose_hadoop(
        &self,
        request: Option<RequestId>,
        caller: Option<Caller>,
        holder: Option<ClientId>,
        change: HadoopChange,
    ) -> Result<Outcome, FsError> {
        let lease_holder = holder.map_or_default(ClientId::to_bytes);
        let command = HadoopCommand { lease_holder, change: Some(change) };
        self.submit(request, caller, Change::Hadoop(Box::new(command))).await
    }

    /// Returns the rules that a new command follows.
    fn rules(&self) -> Result<Rules, FsError> {
        let is_safe = self.supports(Level::SafeDefaults)?;
        Ok(if is_safe { Rules::SafeDefaults } else { Rules::Applications })
    }

    /// Whether every namenode that applies this driver's changes supports the feature `level`.
    pub(crate) fn supports(&self, level: Level) -> Result<bool, FsError> {
        let Some(quorum) = &self.shared.quorum else { return Ok(true) };
        // A group's level never falls, so the store is read only until it is high enough.
        if quorum.feature_level.load(Ordering::Relaxed) < level as u32 {
            let membership = self.peek(|tables| Ok(meta::membership(tables)?)).0?;
            let found = membership.map_or(FEATURE_LEVEL, |it| it.feature_level);
            quorum.feature_level.fetch_max(found, Ordering::Relaxed);
        }
        Ok(quorum.feature_level.load(Ordering::Relaxed) >= level as u32)
    }

    /// Fails unless every namenode supports `level`. `what` names the features that need it.
    fn require_level(&self, level: Level, what: &str) -> Result<(), FsError> {
        if self.supports(level)? {
            return Ok(());
        }
        let why = "available only after all namenodes are upgraded".to_owned();
        Err(FsError::NotAllowed { path: what.to_owned(), why, cause: Some(Cause::NeedsUpgrade) })
    }

    /// Returns the id of this namenode's cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.shared.cluster
    }

    /// Returns the epoch, which uniquely identifies this run of the namenode. A lone namenode's epochs increase with
    /// each restart.
    pub fn epoch(&self) -> Epoch {
        self.shared.epoch
    }

    /// Whether the journal or the store has failed. If so, the process is about to stop.
    pub fn has_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Acquire)
    }

    pub(crate) fn store_load(&self) -> StoreLoad {
        self.shared.store.read().load()
    }

    /// Returns the number of queued proposals.
    pub fn waiting(&self) -> usize {
        self.shared.queue.len()
    }

    /// Locks the open blocks and their reserved space. Hold the guard only briefly, and take no other lock meanwhile.
    pub(crate) fn reservations(&self) -> MutexGuard<'_, Reservations> {
        self.shared.reservations.lock()
    }

    /// Takes the block changes that accumulated since the last call.
    pub fn take_block_changes(&self) -> BlockChanges {
        std::mem::take(&mut *self.shared.block_changes.lock())
    }

    /// Waits until there may be new block changes. Cancel-safe.
    pub async fn has_news(&self) {
        self.shared.has_news.notified().await;
    }
}

impl Shared {
    /// Handles a fatal error: fails all waiting requests and stops the process.
    fn fail(&self, cause: &(dyn std::error::Error + 'static)) {
        // Record the cause first, before any thread exits as a consequence of it.
        if !self.failed.swap(true, Ordering::AcqRel) {
            self.tasks.fail("namenode", &with_causes(cause));
        }
        self.queue.abandon();
        self.progress.fail();
        self.journal.close();
    }

    fn add_block_changes(&self, block_changes: &mut BlockChanges) {
        if *block_changes == BlockChanges::default() {
            return;
        }
        let mut all = self.block_changes.lock();
        if all.touched.len() + all.unowned.len() < BLOCK_CHANGES_MAX.get() {
            all.touched.append(&mut block_changes.touched);
            all.unowned.append(&mut block_changes.unowned);
        } else {
            all.overflowed = true;
        }
        drop(all);
        self.has_news.notify_one();
    }
}

/// Returns a `NotLeader` error without a leader address. The caller adds the address if it knows one.
const fn not_leader() -> FsError {
    FsError::NotLeader { leader: String::new() }
}

fn unavailable(why: &str) -> FsError {
    FsError::Unavailable { why: why.to_owned() }
}
