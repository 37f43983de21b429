//! Request or event to engine, journal, store and answer: the one write path of the namenode.
//!
//! ```text
//!  propose ──► queue ──► driver thread: apply, commit to the store ──► journal thread: write, sync ──► answer
//!  read ─────► store, inline; the answer waits until all it has seen is durable
//! ```
//!
//! One thread owns writes. While the journal syncs one batch it decides the next, so the state runs a little ahead
//! of the disk; nothing leaves the process before what it rests on is durable: not an outcome, not a refusal, not a
//! read, not an order. If the journal or the store fails, the process stops: nothing is answered from a state that
//! may be lost, and a restart replays what was acknowledged. It may replay more, so whoever waits for an answer then is
//! told that it is lost, not that nothing was done.
//!
//! In a group there is one driver for each term that this member leads (`term`). The thread is then the
//! [member's](crate::member), and "durable" means committed by a quorum.

mod checkpoint;
mod durable_index;
pub mod identity;
mod open;
mod queue;
mod quorum;
mod scrub;
mod term;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, ClusterId, Epoch, Generation, JournalIndex, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Caller, Command, Outcome, RequestId};
use doldam_runtime::Seams;
use doldam_runtime::tasks::{BackgroundTasks, with_causes};
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::{Notify, oneshot};

use self::durable_index::DurableIndex;
pub use self::open::{DriverOptions, StartError};
pub(crate) use self::open::{JOURNAL_DIR, LOCK_FILE, STORE_DIR, lock_dir};
pub(crate) use self::queue::Wakeup;
use self::queue::{Proposal, ProposalQueue, Refused};
use self::quorum::Quorum;
pub(crate) use self::quorum::{Fence, Ticket};
pub(crate) use self::scrub::start as start_scrub;
pub use self::scrub::{ScrubMetrics, ScrubOptions};
pub(crate) use self::term::{Term, TermParts};
pub use self::verify::{VerifiedDirectory, verify};
use crate::engine::namespace::NamespaceError;
use crate::engine::tables::Tables;
use crate::journal::JournalWriter;
use crate::metrics::Metrics;
use crate::store::Store;

/// The way to the state. Cheap to clone; clones are the same driver.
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
    /// The store now belongs to a successor, and must not be read.
    ended: AtomicBool,
    queue: ProposalQueue,
    progress: DurableIndex,
    block_changes: Mutex<BlockChanges>,
    has_news: Notify,
    failed: AtomicBool,
    tasks: BackgroundTasks,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Driver").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}

/// A client's request for a change.
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// By which it is applied at most once, however often it is proposed.
    pub request: RequestId,
    /// On whose behalf.
    pub caller: Caller,
}

/// What applied commands mean for repair; all of it is durable.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BlockChanges {
    /// Blocks that came into debt or out of it.
    pub touched: Vec<BlockId>,
    /// Replicas that are nobody's any more.
    pub unowned: Vec<(NodeId, BlockId, Generation)>,
    /// More happened than is kept here; the durable debts and the inventories tell of it.
    pub overflowed: bool,
}

/// Most news kept until somebody takes them.
const BLOCK_CHANGES_MAX: usize = 100_000;
/// Most bytes of one command: a request's own limits keep it far below.
const COMMAND_BYTES_MAX: usize = 2 << 20;

impl Driver {
    /// Opens the folder (or formats it), replays the journal, and starts to take proposals.
    ///
    /// # Errors
    /// If the folder is another's or damaged, or the medium fails.
    pub async fn start(
        options: DriverOptions,
        seams: Seams,
        tasks: &BackgroundTasks,
        metrics: Arc<Metrics>,
    ) -> Result<Self, StartError> {
        open::start(options, seams, tasks, metrics).await
    }

    /// Applies `change` and answers once that is durable. What a client asked for is applied at most once; without
    /// `asked` it is the namenode's own change, and nothing is refused to that for want of rights. Cancel-safe in
    /// that a dropped proposal may still be applied.
    ///
    /// # Errors
    /// The refusal; `Unavailable` if the change is not accepted, since too much is waiting or the namenode is stopping;
    /// `AnswerLost` if it was accepted and the namenode failed: whether it was made shows after a restart.
    pub async fn propose(
        &self,
        asked: Option<RequestContext>,
        change: Change,
    ) -> Result<Outcome, FsError> {
        let (request, caller) = asked.map(|asked| (asked.request, asked.caller)).unzip();
        self.submit(request, caller, change).await
    }

    /// As [`propose`](Self::propose), where the request id and the caller are each optional.
    pub(crate) async fn submit(
        &self,
        request: Option<RequestId>,
        caller: Option<Caller>,
        change: Change,
    ) -> Result<Outcome, FsError> {
        let time_ms = self.shared.seams.clock.wall_ms();
        let command = Command { time_ms, request, caller, change: Some(change) };
        let payload = command.encode_to_vec();
        if payload.len() > COMMAND_BYTES_MAX {
            let why = format!("{} bytes exceed the limit of {COMMAND_BYTES_MAX}", payload.len());
            return Err(FsError::InvalidArgument { field: "request".to_owned(), why });
        }
        let (answer, answered) = oneshot::channel();
        let proposal = Proposal { command, payload: payload.into(), answer };
        self.shared.queue.push(proposal).map_err(|refused| match refused {
            Refused::Full => unavailable("too many changes are waiting"),
            Refused::Closed if self.shared.quorum.is_some() => not_leader(),
            Refused::Closed => unavailable("the namenode is stopping"),
        })?;
        answered.await.unwrap_or(Err(FsError::AnswerLost))
    }

    /// Reads the state. The answer is given when all changes that `read` has seen are durable, so nobody ever learns
    /// what could still be lost; changes of anything else are not waited for. `read` runs inline under a lock and must
    /// be short.
    ///
    /// # Errors
    /// The refusal of `read`; `AnswerLost` if the namenode failed before what it has seen was durable.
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

    /// Reads the state at once, with its last command: before that is [`durable`](Self::durable) nothing may be told to
    /// anybody, neither of this nor of what was read before and kept.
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

    /// Pins the current state, and returns it once all of it is durable.
    ///
    /// # Errors
    /// If the store or the journal failed.
    pub async fn pin(&self) -> Result<crate::store::PinnedState, FsError> {
        let pinned = {
            let store = self.shared.store.read();
            self.check_current()?;
            store.pin()
        };
        let pinned = self.judge(pinned.map_err(NamespaceError::Store))?;
        self.durable(pinned.applied_index()).await?;
        Ok(pinned)
    }

    /// Call it with the store locked: a successor changes the store only after this driver has ended.
    fn check_current(&self) -> Result<(), FsError> {
        if self.has_ended() { Err(FsError::AnswerLost) } else { Ok(()) }
    }

    /// Whether this driver has been replaced, by another leader or by the conversion to a group.
    pub(crate) fn has_ended(&self) -> bool {
        self.shared.ended.load(Ordering::Acquire)
    }

    /// Refuses all further reads.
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
    /// `AnswerLost` if it never will be by this process.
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

    /// The cluster this namenode leads.
    pub fn cluster_id(&self) -> ClusterId {
        self.shared.cluster
    }

    /// This run of the namenode: larger than that of all before, and never that of another.
    pub fn epoch(&self) -> Epoch {
        self.shared.epoch
    }

    /// Whether journal or store failed: the process is about to stop.
    pub fn has_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Acquire)
    }

    /// Proposals that wait for the driver.
    pub fn waiting(&self) -> usize {
        self.shared.queue.len()
    }

    /// Takes the news that piled up.
    pub fn take_block_changes(&self) -> BlockChanges {
        std::mem::take(&mut *self.shared.block_changes.lock())
    }

    /// Waits until there may be news. Cancel-safe.
    pub async fn has_news(&self) {
        self.shared.has_news.notified().await;
    }
}

impl Shared {
    /// The end: nothing is answered any more, and the process stops.
    fn fail(&self, cause: &(dyn std::error::Error + 'static)) {
        // First, so that the cause is on record before any thread ends as a consequence of it.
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
        if all.touched.len() + all.unowned.len() < BLOCK_CHANGES_MAX {
            all.touched.append(&mut block_changes.touched);
            all.unowned.append(&mut block_changes.unowned);
        } else {
            all.overflowed = true;
        }
        drop(all);
        self.has_news.notify_one();
    }
}

/// The caller fills in the leader, if it knows one.
const fn not_leader() -> FsError {
    FsError::NotLeader { leader: String::new() }
}

fn unavailable(why: &str) -> FsError {
    FsError::Unavailable { why: why.to_owned() }
}
