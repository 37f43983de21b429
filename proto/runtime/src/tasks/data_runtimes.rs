//! Single-threaded runtimes for block streams. Each connection stays on one runtime.
//!
//! One thread reads a packet from the socket, forwards it to the next datanode, hashes it and writes it to disk,
//! because handing it to another thread costs as much as hashing it. These threads are separate from the runtime that
//! serves gRPC, so that hashing does not delay heartbeats.

use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::{Builder, Handle};
use tokio_util::task::TaskTracker;

use super::{BackgroundTasks, TaskName, inline};

/// A set of single-threaded runtimes, each on its own critical thread. Dropping this value stops nothing. The threads
/// end when their [`BackgroundTasks`] stop and their own tasks have finished.
#[derive(Debug)]
pub struct DataRuntimes {
    tasks: BackgroundTasks,
    runtimes: Vec<Lane>,
    next: AtomicUsize,
}

#[derive(Debug)]
struct Lane {
    handle: Handle,
    tracker: TaskTracker,
}

impl DataRuntimes {
    /// Starts `threads` runtimes (at least one). Each has at most `blocking_threads` extra threads for blocking work,
    /// such as the sync at the end of a block.
    ///
    /// # Errors
    /// Fails if a thread or a runtime cannot be created.
    pub fn start(
        tasks: &BackgroundTasks,
        name: &'static str,
        threads: usize,
        blocking_threads: usize,
    ) -> io::Result<Self> {
        let runtimes: io::Result<_> = (0..threads.max(1))
            .map(|index| Lane::start(tasks, format!("{name}-{index}"), blocking_threads.max(1)))
            .collect();
        Ok(Self { tasks: tasks.clone(), runtimes: runtimes?, next: AtomicUsize::new(0) })
    }

    /// Spawns the future returned by `make` on the runtime with the fewest tasks. Ties are broken round-robin.
    ///
    /// `make` also runs on that runtime, so it can bind a connection to that runtime's reactor.
    pub fn spawn_on_next<M, F>(&self, name: impl Into<TaskName>, make: M)
    where
        M: FnOnce() -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let watch = self.tasks.watch(name.into(), false);
        let task = async move {
            make().await;
            watch.end();
        };
        if inline::is_entered() {
            // The simulator has only one runtime. Track the task, so that it ends when its simulated process is killed.
            return self.tasks.track(Box::pin(task));
        }
        let lane = self.least_busy();
        lane.tracker.spawn_on(task, &lane.handle);
    }

    /// Returns the number of runtimes.
    pub fn threads(&self) -> usize {
        self.runtimes.len()
    }

    /// Returns the current number of tasks on all runtimes.
    pub fn tasks_running(&self) -> usize {
        self.runtimes.iter().map(|lane| lane.tracker.len()).sum()
    }

    fn least_busy(&self) -> &Lane {
        let turn = self.next.fetch_add(1, Ordering::Relaxed) % self.runtimes.len();
        let (before, after) = self.runtimes.split_at(turn);
        let mut best = &self.runtimes[turn];
        for lane in after.iter().chain(before) {
            if lane.tracker.len() < best.tracker.len() {
                best = lane;
            }
        }
        best
    }
}

impl Lane {
    fn start(tasks: &BackgroundTasks, name: String, blocking_threads: usize) -> io::Result<Self> {
        if inline::is_entered() {
            return Ok(Self { handle: Handle::current(), tracker: TaskTracker::new() });
        }
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(blocking_threads)
            .thread_name(format!("{name}-io"))
            .build()?;
        let lane = Self { handle: runtime.handle().clone(), tracker: TaskTracker::new() };
        let (tracker, stopping) = (lane.tracker.clone(), tasks.stopping());
        let abandoned = tasks.shared.abandoned.clone();
        tasks.spawn_critical_thread(name, move || {
            runtime.block_on(async {
                stopping.cancelled().await;
                tracker.close();
                tokio::select! {
                    biased;
                    () = tracker.wait() => {}
                    () = abandoned.cancelled() => {}
                }
            });
            // Drop the remaining tasks, without waiting for threads that are stuck in blocking work.
            runtime.shutdown_background();
            Ok::<(), io::Error>(())
        })?;
        Ok(lane)
    }
}
