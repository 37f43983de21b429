//! A workload for chaos tests: clients that write, copy, rename, delete, snapshot and read files until they are
//! stopped, and report each operation to the oracle.
//!
//! Each writer has its own directory and runs one operation at a time in it. Readers read the files of all writers. A
//! seed determines the operations, but their timing depends on the machine. Files that are flushed, synced, appended to
//! and truncated have separate clients, which can be killed: see [`streams`].

mod reader;
pub mod scripted_client;
pub mod streams;
pub mod verdict;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use doldam_client::{Client, ClientError, Durability, ErrorKind};
use doldam_runtime::random::SeededRandom;
use doldam_runtime::tasks::{spawn_detached, with_causes};
use tokio::task::JoinHandle;

use self::streams::{Streamer, Streams};
use crate::cluster::Cluster;
use crate::oracle::{Content, History, Ticket, Violation};

/// The parameters of a workload.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The number of clients that modify files.
    pub writers: u64,
    /// The number of clients that only read.
    pub readers: u64,
    /// The maximum file size, in bytes.
    pub bytes_max: u64,
    /// The durability levels for new files. Each is chosen with equal probability.
    pub durability: &'static [Durability],
}

impl Default for Load {
    fn default() -> Self {
        // Killing a process loses no data at any durability level, so use all of them.
        let durability = &[Durability::All, Durability::One, Durability::Memory];
        Self { writers: 5, readers: 3, bytes_max: 700_000, durability }
    }
}

/// A running workload.
#[derive(Debug)]
pub struct Workload {
    shared: Arc<Shared>,
    actors: Vec<JoinHandle<()>>,
}

/// The state that all clients of a workload share.
#[derive(Debug, Default)]
struct Shared {
    history: Mutex<History>,
    violations: Mutex<Vec<Violation>>,
    stopping: AtomicBool,
    changes: AtomicU64,
    reads: AtomicU64,
    failures: AtomicU64,
    first_failure: OnceLock<String>,
    /// Incremented at the start and the end of each disk outage, so it is odd during an outage.
    disk_outages: AtomicU64,
}

impl Workload {
    /// Starts the writers and readers. Each gets its own connection from `client`.
    pub async fn start(seed: u64, load: Load, client: impl AsyncFn() -> Client) -> Self {
        let shared = Arc::new(Shared::default());
        let mut actors = Vec::new();
        for index in 0..load.writers {
            let random = SeededRandom::new(seed ^ (index + 1) << 32);
            let writer = writer::Writer::new(index, client().await, random, load);
            actors.push(spawn_detached("writer", writer.run(Arc::clone(&shared))));
        }
        for index in 0..load.readers {
            let random = SeededRandom::new(seed ^ (index + 1001) << 32);
            let reader = reader::run(client().await, random, Arc::clone(&shared));
            actors.push(spawn_detached("reader", reader));
        }
        Self { shared, actors }
    }

    /// Starts additional clients that write and read the files in `streams`.
    pub async fn stream(
        &mut self,
        seed: u64,
        streams: &Arc<Streams>,
        client: impl AsyncFn() -> Client,
    ) {
        for streamer in Streamer::all(streams, seed, client).await {
            self.actors.push(spawn_detached("streamer", streamer.run(Arc::clone(&self.shared))));
        }
    }

    /// Runs `outage`, during which disks fail while their servers keep responding. A read that overlaps the outage may
    /// legitimately fail because no intact replica was found. Any data that a read returns is checked as usual.
    pub fn during_disk_outage(&self, outage: impl FnOnce()) {
        self.shared.disk_outages.fetch_add(1, Ordering::SeqCst);
        outage();
        self.shared.disk_outages.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of changes acknowledged so far.
    pub fn changes(&self) -> u64 {
        self.shared.changes.load(Ordering::Relaxed)
    }

    /// Returns the number of files read completely so far.
    pub fn reads(&self) -> u64 {
        self.shared.reads.load(Ordering::Relaxed)
    }

    /// Returns the number of operations that have failed with a tolerated error, for example because a server was down.
    pub fn failures(&self) -> u64 {
        self.shared.failures.load(Ordering::Relaxed)
    }

    /// Waits until `count` more changes are acknowledged.
    pub async fn wait_for_changes(&self, cluster: &Cluster, count: u64) {
        let goal = self.changes() + count;
        let is_reached = || async {
            self.assert_no_violation();
            (self.changes() >= goal).then_some(())
        };
        cluster.until(&format!("{count} more changes are acknowledged"), is_reached).await;
    }

    /// Panics if any operation has failed. Use it only without readers, because a read fails if its file is deleted
    /// concurrently.
    pub fn assert_no_failure(&self) {
        let first = self.shared.first_failure.get();
        assert_eq!(self.failures(), 0, "operations failed, the first with {first:?}");
    }

    /// Panics with a list of all violations found so far, if there are any.
    pub fn assert_no_violation(&self) {
        let violations = self.shared.violations.lock().unwrap();
        assert!(violations.is_empty(), "{}", list(&violations));
    }

    /// Lets every client finish its current operation, and returns the history. Panics if a violation was found.
    pub async fn stop(mut self) -> History {
        self.shared.stopping.store(true, Ordering::Relaxed);
        for actor in std::mem::take(&mut self.actors) {
            actor.await.unwrap();
        }
        let violations = self.shared.violations.lock().unwrap();
        assert!(violations.is_empty(), "{}", list(&violations));
        drop(violations);
        std::mem::take(&mut *self.shared.history.lock().unwrap())
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Records a violation and stops all clients, so that the logs end with the relevant events.
    fn check(&self, verdict: Result<(), Violation>) {
        if let Err(violation) = verdict {
            self.violations.lock().unwrap().push(violation);
            self.stopping.store(true, Ordering::Relaxed);
        }
    }

    fn violation(&self, path: &str, what: String) {
        self.check(Err(Violation { path: path.to_owned(), what }));
    }

    /// Reads `path`, or returns `None` if the read fails. A corruption error is a violation, except during a disk
    /// outage.
    async fn try_read(&self, client: &Client, path: &str) -> Option<Content> {
        let outages = || self.disk_outages.load(Ordering::SeqCst);
        let before = outages();
        let disks_worked = || before.is_multiple_of(2) && outages() == before;
        match read(client, path).await {
            Ok(content) => {
                count(&self.reads);
                return Some(content);
            }
            Err(error) if error.kind() == ErrorKind::Damaged && disks_worked() => {
                self.violation(path, format!("a reader was told: {error}"));
            }
            // Tolerated: too many nodes may be down, or the file was replaced or deleted during the read.
            Err(error) => self.failed(&error),
        }
        None
    }

    fn failed(&self, error: &ClientError) {
        self.first_failure.get_or_init(|| with_causes(error));
        count(&self.failures);
    }

    fn done(&self, ticket: Ticket) {
        self.history().acknowledged(ticket);
        count(&self.changes);
    }
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Reads the whole file at `path`, or returns `Content::Absent` if it does not exist.
///
/// # Errors
/// Fails if the file cannot be opened or read.
pub async fn read(client: &Client, path: &str) -> Result<Content, ClientError> {
    let reader = match client.open(path).await {
        Ok(reader) => reader,
        Err(error) if error.is_not_found() => return Ok(Content::Absent),
        Err(error) => return Err(error),
    };
    let length = reader.status().length as usize;
    // Request one extra byte, to check that the file ends at its reported length.
    Ok(Content::of(&reader.read_at(0, length + 1).await?))
}

fn list(violations: &[Violation]) -> String {
    violations.iter().map(|it| format!("\n  {it}")).collect()
}
