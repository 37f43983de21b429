//! Executes the namenode's datanode commands (`Order` in the code). This is the only caller of the [command
//! scheduler](crate::engine::orders).
//!
//! One loop waits for new commands, for running commands to finish, or for a deadline. It then polls the scheduler for
//! actions and performs them. Copies run on the data runtimes and disk operations run on blocking threads, so the loop
//! itself never waits for a command.

mod lease_recovery;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::convert::datanode::{Order, OrderKind, VerifyOrder};
use doldam_proto::fault::Fault;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::wire;
use doldam_runtime::clock::Uptime;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::{BackgroundTasks, DataRuntimes, run_blocking, with_causes};
use doldam_runtime::telemetry::{TraceId, request_span};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, warn};

use crate::blocks::StoreError;
use crate::engine::orders::{Action, Answer, NO_EPOCH, OrderBook, OrderLimits};
use crate::engine::receive::ExpectedReplica;
use crate::engine::replica::ReplicaKey;
use crate::erasure::derive::derive;
use crate::incremental_block_report::Report;
use crate::node::Node;
use crate::stream::copy::copy_replica;

/// Maximum number of concurrent replica deletions. Each takes a few renames and an unlink.
const DROPS_MAX: usize = 4;
/// Maximum number of concurrent verifications. Each reads a whole block.
const VERIFIES_MAX: usize = 2;
/// Maximum number of concurrent block recovery commands (`Recover` and `Finish`). Each may read a whole block.
const RECOVERIES_MAX: usize = 4;
/// Timeout for a command that runs on a blocking thread. A command stuck on an unresponsive disk then fails and stops
/// counting against the concurrency limit, although its thread stays blocked.
const THREAD_TIME_MAX: Duration = Duration::from_mins(10);
/// Capacity of the channel from the namenode link to the driver. When it is full, the heartbeat stream waits.
const MESSAGES_MAX: Limit = Limit::new("datanode.order_messages", 64);
/// Maximum number of replicas in one block report message. At about 30 bytes each, this is well below the message size
/// limit.
const LISTED_MAX: Limit = Limit::new("datanode.listed_replicas", 100_000);

/// An event that the namenode link sends to the driver.
#[derive(Debug)]
pub(crate) enum LinkEvent {
    /// The datanode registered with a namenode. The value is that namenode's epoch, which identifies its run or
    /// leadership.
    Registered(u64),
    /// A recovery or restore replaced the namenode group that this datanode was registered with. The commands that are
    /// queued from that group must not start.
    Retired,
    /// Commands arrived in a message from the given namenode epoch.
    Orders(u64, Vec<Order>),
    /// A command to derive blocks of a stripe, with its epoch and id, and its timeout. It bypasses the scheduler,
    /// because the namenode never sends it twice.
    Derive(u64, u64, Duration, wire::DeriveOrder),
}

/// The result of a finished datanode command.
#[derive(Debug)]
struct Ended {
    epoch: u64,
    order: u64,
    kind: &'static str,
    result: Result<(), Fault>,
}

/// The event loop that executes a datanode's commands.
pub(crate) struct Driver {
    node: Arc<Node>,
    runtimes: Arc<DataRuntimes>,
    tasks: BackgroundTasks,
    book: OrderBook,
    /// The cancellation token of each running copy, by epoch and command id.
    stops: BTreeMap<(u64, u64), CancellationToken>,
    /// The epoch of the current registration, and a token that stops its commands to derive blocks.
    deriving: (u64, CancellationToken),
    /// Limits the commands to derive blocks that run at a time.
    derivations: Arc<Semaphore>,
    events: mpsc::Receiver<LinkEvent>,
    ended: mpsc::Receiver<Ended>,
    end: mpsc::Sender<Ended>,
}

impl Driver {
    /// Creates a driver, and the channel on which the namenode link sends events to it.
    pub(crate) fn new(
        node: Arc<Node>,
        runtimes: Arc<DataRuntimes>,
        tasks: BackgroundTasks,
    ) -> (Self, mpsc::Sender<LinkEvent>) {
        let limits = OrderLimits {
            copies_max: node.config.copies_max,
            drops_max: DROPS_MAX,
            verifies_max: VERIFIES_MAX,
            recoveries_max: RECOVERIES_MAX,
        };
        let (heard, events) = mpsc::channel(MESSAGES_MAX.get());
        // The channel fits the results of all commands that can run concurrently, so no result is delayed or lost.
        let (end, ended) =
            mpsc::channel(limits.copies_max + DROPS_MAX + VERIFIES_MAX + RECOVERIES_MAX + 1);
        let book = OrderBook::new(limits);
        let stops = BTreeMap::new();
        let deriving = (NO_EPOCH, CancellationToken::new());
        let derivations = Arc::new(Semaphore::new(limits.copies_max));
        (
            Self { node, runtimes, tasks, book, stops, deriving, derivations, events, ended, end },
            heard,
        )
    }

    /// Executes commands until the server stops. Commands that are still running then are left to finish on their own.
    pub(crate) async fn run(mut self) -> Result<(), Infallible> {
        loop {
            let now = self.node.seams.clock.now();
            for action in self.book.poll_actions(now) {
                match action {
                    Action::Start { epoch, order, until } => self.start(epoch, order, until, now),
                    Action::Stop { epoch, order } => {
                        if let Some(stop) = self.stops.get(&(epoch, order)) {
                            stop.cancel();
                        }
                    }
                    Action::Answer(answer) => self.node.store.reports.answer(answer),
                }
            }
            let due = self.book.next_deadline().map(|due| due.saturating_sub(now));
            let deadline = async {
                match due {
                    Some(due) => tokio::time::sleep(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased; // Keeps the order deterministic. No branch stays ready forever, so none starves.
                () = self.node.stopping.cancelled() => return Ok(()),
                () = deadline => {}
                event = self.events.recv() => match event {
                    Some(LinkEvent::Registered(epoch)) => self.registered(epoch),
                    Some(LinkEvent::Retired) => self.registered(NO_EPOCH),
                    Some(LinkEvent::Derive(epoch, id, timeout, order)) => self.derive(epoch, id, timeout, order),
                    Some(LinkEvent::Orders(epoch, orders)) => {
                        self.book.received(self.node.seams.clock.now(), epoch, orders);
                    }
                    None => return Ok(()), // The namenode link has ended, so the server is stopping.
                },
                Some(Ended { epoch, order, kind, result }) = self.ended.recv() => {
                    if let Err(why) = &result {
                        warn!(order, kind, %why, "datanode command failed");
                    }
                    self.node.metrics.order(kind, result.is_ok());
                    self.stops.remove(&(epoch, order));
                    self.book.finished(epoch, order, result);
                }
            }
        }
    }

    /// Starts a registration. The namenode plans the derivations of the previous one again.
    fn registered(&mut self, epoch: u64) {
        self.book.registered(epoch);
        std::mem::replace(&mut self.deriving, (epoch, CancellationToken::new())).1.cancel();
    }

    fn derive(&self, epoch: u64, id: u64, timeout: Duration, order: wire::DeriveOrder) {
        if epoch != self.deriving.0 {
            return;
        }
        let (node, permits) = (Arc::clone(&self.node), Arc::clone(&self.derivations));
        let (trace, stop) = (TraceId::new(&*node.seams.random), self.deriving.1.clone());
        self.runtimes.spawn_on_next("derive", move || async move {
            let deriving = async {
                let _permit = permits.acquire().await;
                let derived =
                    derive(&node, order, &trace).instrument(request_span(&trace, "derive"));
                Box::pin(derived).await.map_err(|failure| failure.to_string().into())
            };
            let result = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = node.stopping.cancelled() => return,
                result = within(timeout, deriving) => result,
            };
            if let Err(why) = &result {
                warn!(order = id, kind = "derive", %why, "datanode command failed");
            }
            node.metrics.order("derive", result.is_ok());
            node.store.reports.answer(Answer { epoch, order: id, result });
        });
    }

    fn start(&mut self, epoch: u64, order: Order, until: Uptime, now: Uptime) {
        let kind = match &order.kind {
            OrderKind::Copy(_) => "copy",
            OrderKind::Drop { .. } => "drop",
            OrderKind::Verify(_) => "verify",
            OrderKind::Recover(_) => "recover",
            OrderKind::Finish(_) => "finish",
            OrderKind::ReportBuckets | OrderKind::ListBuckets(_) => "report",
            OrderKind::Cancel(_) => "cancel",
        };
        let end = End {
            ended: Some(Ended { epoch, order: order.id, kind, result: Err("it panicked".into()) }),
            to: self.end.clone(),
        };
        let node = Arc::clone(&self.node);
        let left = until.saturating_sub(now);
        match order.kind {
            OrderKind::Copy(copy) => {
                let trace = TraceId::new(&*self.node.seams.random);
                let stop = CancellationToken::new();
                self.stops.insert((epoch, order.id), stop.clone());
                self.runtimes.spawn_on_next("repair copy", move || async move {
                    let copying = copy_replica(&node, copy, &trace)
                        .instrument(request_span(&trace, "repair copy"));
                    let copying =
                        async { copying.await.map_err(|failure| failure.to_string().into()) };
                    let copied = tokio::select! {
                        biased;
                        () = stop.cancelled() => Err("cancelled by the namenode".into()),
                        copied = within(left, copying) => copied,
                    };
                    end.send(copied);
                });
            }
            OrderKind::Drop { block, generation, only_bad } => {
                let key = ReplicaKey { block, generation };
                if only_bad {
                    self.in_blocking_thread("drop", end, move || {
                        let dropped = node.store.replicas.drop_bad_replica(key);
                        dropped.map(|_was_here| ()).map_err(|cause| with_causes(&cause))
                    });
                } else {
                    self.in_task("drop", end, left, lease_recovery::drop_replica(node, key, until));
                }
            }
            OrderKind::Recover(recover) => {
                let recovering = lease_recovery::recover(node, epoch, order.id, recover);
                self.in_task("recover", end, left, recovering);
            }
            OrderKind::Finish(finish) => {
                self.in_task("finish", end, left, lease_recovery::finish(node, finish));
            }
            OrderKind::Verify(verify) => {
                self.in_blocking_thread("verify", end, move || verify_replica(&node, verify));
            }
            OrderKind::ReportBuckets => {
                self.in_blocking_thread("report", end, move || report_buckets(&node));
            }
            OrderKind::Cancel(_) => end.send(Ok(())), // The scheduler handles cancellation itself.
            OrderKind::ListBuckets(buckets) => {
                self.in_blocking_thread("report", end, move || list_buckets(&node, &buckets));
            }
        }
    }

    fn in_task(
        &self,
        name: &'static str,
        end: End,
        left: Duration,
        work: impl Future<Output = Result<(), StoreError>> + Send + 'static,
    ) {
        self.tasks.spawn(name, async move {
            let done = async { work.await.map_err(Fault::from) };
            end.send(within(left, done).await);
        });
    }

    fn in_blocking_thread(
        &self,
        name: &'static str,
        end: End,
        work: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) {
        self.tasks.spawn(name, async move {
            // If the work panics, the `end` guard is dropped, which reports the panic as the command's result.
            match tokio::time::timeout(THREAD_TIME_MAX, run_blocking(work)).await {
                Ok(Ok(result)) => end.send(result.map_err(Fault::from)),
                Ok(Err(_panicked)) => {}
                Err(_elapsed) => end.send(Err("the disk is unresponsive".into())),
            }
        });
    }
}

/// A guard that sends a command's result to the driver, even if the command panics or is dropped.
struct End {
    ended: Option<Ended>,
    to: mpsc::Sender<Ended>,
}

impl End {
    fn send(mut self, result: Result<(), Fault>) {
        if let Some(ended) = &mut self.ended {
            ended.result = result;
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        if let Some(ended) = self.ended.take() {
            // The channel has capacity for every running command. If the driver is gone, the result is not needed.
            _ = self.to.try_send(ended);
        }
    }
}

async fn within(
    left: Duration,
    work: impl Future<Output = Result<(), Fault>>,
) -> Result<(), Fault> {
    let elapsed = |_| Err("timed out".into());
    tokio::time::timeout(left, work).await.unwrap_or_else(elapsed)
}

/// Verifies a replica against the length and hash that the namenode has recorded. The command succeeds only if the
/// replica is good and durable, because the namenode may then delete another one. A corrupt replica is also reported in
/// the incremental block report.
fn verify_replica(node: &Node, order: VerifyOrder) -> Result<(), String> {
    let key = ReplicaKey { block: order.block, generation: order.generation };
    let expected = ExpectedReplica { length: order.length, value: order.chaining_value };
    let verified = match node.store.replicas.verify(key, Some(expected)) {
        Err(StoreError::Quarantined { .. }) => node.store.replicas.reinstate(key, expected),
        verified => verified,
    };
    // This fails if the replica is still in quarantine.
    verified
        .and_then(|()| node.store.deferred_syncs.settle(key))
        .map_err(|cause| with_causes(&cause))
}

fn report_buckets(node: &Node) -> Result<(), String> {
    let hash = |(bucket, sum): (u32, doldam_proto::fingerprint::Fingerprint)| wire::BucketHash {
        bucket,
        hash: sum.to_bytes().to_vec().into(),
    };
    let buckets = node.store.map.lock().inventory.buckets().map(hash).collect();
    node.store.reports.report(vec![Report::Buckets(buckets)])
}

fn list_buckets(node: &Node, buckets: &[u32]) -> Result<(), String> {
    let listed = node.store.map.lock().inventory.list_buckets(buckets);
    let mut parts = Vec::new();
    let (mut part, mut entries) = (Vec::new(), 0);
    for (bucket, replicas) in listed {
        if entries + replicas.len() > LISTED_MAX.get() && !part.is_empty() {
            parts.push(Report::Listings(std::mem::take(&mut part)));
            entries = 0;
        }
        entries += replicas.len();
        let replicas = replicas.into_iter().map(listed_entry).collect();
        part.push(wire::BucketListing { bucket, replicas });
    }
    parts.push(Report::Listings(part));
    node.store.reports.report(parts)
}

fn listed_entry(replica: ReplicaId) -> wire::ReplicaEntry {
    wire::ReplicaEntry {
        block_id: replica.block.0,
        generation: replica.generation.0,
        length: replica.length,
    }
}
