//! Transfers many files concurrently, for `put`, `get`, `cp` and `sync`.
//!
//! Concurrency is limited to a number of *slots*. A small file takes one slot. A large file takes half of all slots,
//! because it has several blocks in flight itself. Jobs are read from their stream only as fast as they are completed.

pub(crate) mod ahead;
pub(crate) mod destination;
pub(crate) mod fetching;
pub(crate) mod growth;
pub(crate) mod links;
pub(crate) mod new_directory;
pub(crate) mod preserve;
pub(crate) mod resume;
pub(crate) mod shortfalls;
pub(crate) mod streaming;
pub(crate) mod traversal;

use std::collections::VecDeque;
use std::future::Future;

use futures::stream::{FuturesUnordered, Stream, StreamExt};

use crate::error::CommandError;
use crate::exit_code::Tally;
use crate::output::messages::Messages;

/// The default number of slots, which is the number of small files that are transferred concurrently.
const SLOTS_DEFAULT: usize = 16;
/// The number of tiny files that can share a slot.
const TINY_PER_SLOT: usize = 4;
/// The size up to which datanodes pack a file's replicas.
const TINY_BYTES_MAX: u64 = 64 << 10;
/// Files of at least this size count as large.
const LARGE_BYTES_MIN: u64 = 8 << 20;
/// After this many consecutive files have failed because the cluster is unavailable, the remaining files are not
/// attempted.
const FAILURES_IN_A_ROW_MAX: u64 = 32;
/// The maximum number of [deferred](Job::is_deferred) jobs in memory. When there are so many, they run early.
const DEFERRED_MAX: usize = 10_000;

/// How many files are transferred concurrently.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slots {
    pub(crate) count: usize,
    are_shared: bool,
}

impl Slots {
    /// Has one slot for each of the `parallel` files that the user allows.
    pub(crate) fn new(parallel: Option<usize>) -> Self {
        Self { count: parallel.unwrap_or(SLOTS_DEFAULT), are_shared: false }
    }

    /// For writes to the cluster. Tiny files mostly wait for syncs, so by default they share their slots.
    pub(crate) fn for_storing(parallel: Option<usize>) -> Self {
        // Each may need a local file and a connection.
        let are_shared = parallel.is_none() && doldam_runtime::descriptors::limit() >= 512;
        Self { are_shared, ..Self::new(parallel) }
    }
}

/// One file to transfer.
pub(crate) trait Job {
    /// Returns the file's size, if it is known.
    fn bytes(&self) -> Option<u64>;

    /// Returns whether the job runs after the others, and never at the same time as one of them. This keeps a new
    /// symbolic link from redirecting a write whose path was already checked.
    fn is_deferred(&self) -> bool {
        false
    }

    /// Returns the number of slots that the job occupies if its file is large, out of `slots` in total.
    fn large_weight(&self, slots: usize) -> usize {
        slots / 2
    }
}

/// Runs `start` on every job in `jobs`, several concurrently, and passes each result to `report`.
///
/// A failed job, or an error from the `jobs` stream, does not stop the others. The run stops only if `report` fails
/// (because the output is closed) or the cluster stays unavailable. The stream's `next` must be cancel-safe, as it is
/// for all streams used here.
///
/// # Errors
/// Returns the error of `report`.
pub(crate) async fn run_all<J, T, F>(
    messages: &Messages,
    slots: Slots,
    jobs: impl Stream<Item = Result<J, CommandError>>,
    start: impl Fn(J) -> F,
    mut report: impl FnMut(T) -> Result<(), CommandError>,
) -> Result<Tally, CommandError>
where
    J: Job,
    F: Future<Output = Result<T, CommandError>>,
{
    let mut jobs = std::pin::pin!(jobs.fuse());
    let mut running = FuturesUnordered::new();
    let mut failures = Failures::new(messages);
    let mut free = slots.count * TINY_PER_SLOT;
    let mut waiting: Option<(J, usize)> = None;
    let mut deferred = VecDeque::new();
    let mut runs_deferred = false;
    let begin = |job: J, weight: usize| {
        let transfer = start(job);
        async move { (transfer.await, weight) }
    };
    while !failures.should_abort() {
        let is_due = jobs.is_done() || deferred.len() == DEFERRED_MAX;
        if running.is_empty() {
            runs_deferred = !deferred.is_empty() && (runs_deferred || is_due);
        }
        while runs_deferred
            && free >= TINY_PER_SLOT
            && let Some(job) = deferred.pop_front()
        {
            free -= TINY_PER_SLOT;
            running.push(begin(job, TINY_PER_SLOT));
        }
        let wants_job = waiting.is_none() && !is_due && !runs_deferred;
        tokio::select! {
            job = jobs.next(), if wants_job => match job {
                Some(Ok(job)) if job.is_deferred() => deferred.push_back(job),
                Some(Ok(job)) => {
                    let shares = slots.are_shared && job.bytes().is_some_and(|bytes| bytes <= TINY_BYTES_MAX);
                    let weight = if shares { 1 } else { weight(&job, slots.count) * TINY_PER_SLOT };
                    waiting = Some((job, weight));
                }
                Some(Err(error)) => failures.add(&error),
                None => {}
            },
            Some((result, weight)) = running.next(), if !running.is_empty() => {
                free += weight;
                match result {
                    Ok(done) => {
                        failures.add_done();
                        report(done)?;
                    }
                    Err(error @ CommandError::Output(_)) => return Err(error),
                    Err(error) => failures.add(&error),
                }
            }
            else => break,
        }
        if let Some((job, weight)) = waiting.take_if(|(_, weight)| *weight <= free) {
            free -= weight;
            running.push(begin(job, weight));
        }
    }
    Ok(failures.tally)
}

/// Counts and reports the failures of a transfer, and detects when the cluster is unavailable.
struct Failures<'a> {
    messages: &'a Messages,
    tally: Tally,
    of_cluster_in_a_row: u64,
}

impl<'a> Failures<'a> {
    fn new(messages: &'a Messages) -> Self {
        Self { messages, tally: Tally::default(), of_cluster_in_a_row: 0 }
    }

    fn add_done(&mut self) {
        self.tally.add_done();
        self.of_cluster_in_a_row = 0;
    }

    fn add(&mut self, error: &CommandError) {
        self.of_cluster_in_a_row =
            if error.is_cluster_unavailable() { self.of_cluster_in_a_row + 1 } else { 0 };
        self.tally.add_failure(error.exit_code());
        self.messages.report_failure(error, self.tally.failed());
        if self.should_abort() {
            self.messages.warn(
                "aborted after repeated cluster failures; the remaining files were not attempted",
            );
        }
    }

    fn should_abort(&self) -> bool {
        self.of_cluster_in_a_row >= FAILURES_IN_A_ROW_MAX
    }
}

/// Returns the number of slots that `job` occupies, out of `slots` in total.
fn weight(job: &impl Job, slots: usize) -> usize {
    let large = job.bytes().is_none_or(|bytes| bytes >= LARGE_BYTES_MIN);
    if large { job.large_weight(slots).clamp(1, slots.max(1)) } else { 1 }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use doldam_client::{BlockId, ClientError, FsError};
    use futures::stream;

    use super::*;
    use crate::exit_code::ExitCode;
    use crate::output::messages::testing::silent;

    struct Bytes(u64);

    impl Job for Bytes {
        fn bytes(&self) -> Option<u64> {
            Some(self.0)
        }
    }

    fn unmet() -> CommandError {
        CommandError::Unmet { what: "down".into(), next_step: String::new() }
    }

    async fn most_at_once(sizes: Vec<u64>, slots: usize) -> usize {
        let (now, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let jobs = stream::iter(sizes.into_iter().map(|bytes| Ok(Bytes(bytes))));
        let start = async |_: Bytes| {
            most.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            tokio::task::yield_now().await;
            now.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        };
        let tally =
            run_all(&silent(), Slots::new(Some(slots)), jobs, start, |()| Ok(())).await.unwrap();
        assert_eq!(tally.exit_code(), ExitCode::Done);
        most.into_inner()
    }

    #[tokio::test]
    async fn small_files_fill_the_slots_and_large_ones_take_half_of_them() {
        assert_eq!(most_at_once(vec![1; 100], 16).await, 16);
        assert_eq!(most_at_once(vec![LARGE_BYTES_MIN; 10], 16).await, 2);
        assert_eq!(most_at_once(vec![LARGE_BYTES_MIN; 3], 1).await, 1);
        assert_eq!(most_at_once(vec![LARGE_BYTES_MIN - 1; 3], 4).await, 3);
    }

    #[tokio::test]
    async fn one_failure_neither_stops_the_rest_nor_goes_unnoticed() {
        let jobs = stream::iter([Ok(Bytes(1)), Err(unmet()), Ok(Bytes(2)), Ok(Bytes(3))]);
        let start = async |job: Bytes| if job.0 == 2 { Err(unmet()) } else { Ok(job.0) };
        let mut done = Vec::new();
        let report = |bytes| {
            done.push(bytes);
            Ok(())
        };
        let tally = run_all(&silent(), Slots::new(Some(1)), jobs, start, report).await.unwrap();
        assert_eq!(done, [1, 3]);
        assert_eq!(tally.failed(), 2);
        assert_eq!(tally.exit_code(), ExitCode::Partial);
    }

    struct MaybeLink(bool);

    impl Job for MaybeLink {
        fn bytes(&self) -> Option<u64> {
            Some(0)
        }

        fn is_deferred(&self) -> bool {
            self.0
        }
    }

    #[tokio::test]
    async fn deferred_jobs_run_in_bounded_batches_and_never_beside_others() {
        let jobs = (0..2 * DEFERRED_MAX + 6).map(|index| Ok(MaybeLink(index % 2 == 1)));
        let events = std::cell::RefCell::new(Vec::new());
        let start = async |job: MaybeLink| {
            events.borrow_mut().push(job.0);
            tokio::task::yield_now().await;
            events.borrow_mut().push(job.0);
            Ok(())
        };
        run_all(&silent(), Slots::new(Some(16)), stream::iter(jobs), start, |()| Ok(()))
            .await
            .unwrap();
        let events: Vec<bool> = events.into_inner();
        let phases: Vec<_> =
            events.chunk_by(|a, b| a == b).map(|phase| (phase[0], phase.len() / 2)).collect();
        assert_eq!(phases, [(false, DEFERRED_MAX), (true, DEFERRED_MAX), (false, 3), (true, 3)]);
    }

    /// Returns how many of 1000 files are attempted if each fails with `failure`.
    async fn tried(failure: impl Fn() -> CommandError) -> usize {
        let asked = AtomicUsize::new(0);
        let jobs = stream::iter((0..1000).map(|_| Ok(Bytes(1))));
        let start = async |_: Bytes| {
            asked.fetch_add(1, Ordering::SeqCst);
            Err::<(), _>(failure())
        };
        let tally =
            run_all(&silent(), Slots::new(Some(4)), jobs, start, |()| Ok(())).await.unwrap();
        assert_eq!(tally.exit_code(), ExitCode::ClusterFailed);
        asked.into_inner()
    }

    #[tokio::test]
    async fn transfers_stop_early_when_the_cluster_is_unavailable() {
        assert!(tried(unmet).await < 50);
        let busy = || ClientError::from(FsError::Unavailable { why: String::new() });
        assert!(tried(|| CommandError::cluster("get", "/a")(busy())).await < 50);
    }

    #[tokio::test]
    async fn files_that_cannot_be_read_do_not_keep_others_from_being_tried() {
        let unreadable = || ClientError::BlockUnreadable {
            path: "/a".to_owned(),
            block: BlockId(1),
            offset: 0,
            tried: Vec::new(),
        };
        assert_eq!(tried(|| CommandError::cluster("get", "/a")(unreadable())).await, 1000);
    }
}
