//! Starts, supervises and stops all tasks and threads of a server.
//!
//! A task that the server cannot run without is *critical*. When a critical task returns, fails or panics, the whole
//! server stops. For example, a datanode whose block scanner has died must not look healthy.

mod condvar;
mod data_runtimes;
pub mod inline;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span, debug, error, error_span};

use crate::net::BoxFuture;

pub use condvar::Signal;
pub use data_runtimes::DataRuntimes;
pub use inline::run_blocking;

/// Name of a task, for logs.
pub type TaskName = Cow<'static, str>;

/// The set of a server's tasks and threads. Clones are cheap and refer to the same set.
#[derive(Debug, Clone, Default)]
pub struct BackgroundTasks {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    tracker: TaskTracker,
    stopping: CancellationToken,
    /// Cancelled when the shutdown grace period is over. Threads that own a runtime then drop its remaining tasks.
    abandoned: CancellationToken,
    running: Arc<Mutex<Running>>,
    drain: Drain,
    first_failure: Mutex<Option<TaskFailure>>,
    /// The parent set, which also fails when this set fails.
    parent: Option<Arc<Shared>>,
}

/// The phase before a stop in which HTTP requests finish. A set shares it with its parts.
#[derive(Debug, Clone, Default)]
pub(crate) struct Drain {
    /// Cancelled when the phase begins.
    pub(crate) begun: CancellationToken,
    /// Cancelled when the remaining requests must end.
    pub(crate) aborted: CancellationToken,
    /// The listeners and connections that the phase waits for.
    pub(crate) open: TaskTracker,
    /// Cancelled when the requests have ended, and the [last tasks](BackgroundTasks::spawn_before_stop) may run.
    ended: CancellationToken,
    last_tasks: TaskTracker,
}

impl Shared {
    fn record_failure(&self, failure: TaskFailure) {
        self.first_failure.lock().get_or_insert_with(|| failure.clone());
        if let Some(parent) = &self.parent {
            parent.record_failure(failure);
            parent.stopping.cancel();
        }
    }
}

/// The names of the running tasks, in the order in which they started.
#[derive(Debug, Default)]
struct Running {
    names: BTreeMap<u64, TaskName>,
    started: u64,
}

/// The error for a critical task or thread that ended unexpectedly.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{name}: {cause}")]
pub struct TaskFailure {
    /// The name of the task or thread.
    pub name: String,
    /// A human-readable description of the failure.
    pub cause: String,
    /// The error itself, if the task has passed it on.
    pub error: Option<Arc<dyn Error + Send + Sync>>,
}

impl TaskFailure {
    /// Describes the failure of the task `name` only by its text.
    pub fn new(name: &str, cause: &str) -> Self {
        Self { name: name.to_owned(), cause: cause.to_owned(), error: None }
    }

    /// Describes the failure of the task `name`, and keeps its `error` for the caller to inspect.
    pub fn of(name: &str, error: impl Error + Send + Sync + 'static) -> Self {
        Self { name: name.to_owned(), cause: with_causes(&error), error: Some(Arc::new(error)) }
    }
}

/// The error for tasks that were still running when the shutdown grace period ended.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("still running after {grace:?}: {}", names.join(", "))]
pub struct StillRunning {
    /// The tasks' names in start order. Tasks with the same name appear once, with a count.
    pub names: Vec<String>,
    /// The grace period that expired.
    pub grace: Duration,
}

impl BackgroundTasks {
    /// Returns a token that is cancelled when the server should stop: by [`stop`](Self::stop), by
    /// [`shutdown`](Self::shutdown), or because a critical task ended.
    pub fn stopping(&self) -> CancellationToken {
        self.shared.stopping.clone()
    }

    /// Creates a child set for a part of the server that has its own lifetime. A failure in the child also stops this
    /// set.
    ///
    /// The child does not stop with this set, so a task of this set must [`finish`](Self::finish) it.
    #[must_use]
    pub fn child(&self) -> Self {
        self.part(Some(Arc::clone(&self.shared)))
    }

    /// Like [`child`](Self::child), but a failure stops only the new set. Its owner decides how to handle the failure.
    #[must_use]
    pub fn isolated(&self) -> Self {
        self.part(None)
    }

    fn part(&self, parent: Option<Arc<Shared>>) -> Self {
        let abandoned = self.shared.abandoned.clone();
        let running = Arc::clone(&self.shared.running);
        let drain = self.drain_phase();
        Self { shared: Arc::new(Shared { abandoned, running, drain, parent, ..Shared::default() }) }
    }

    pub(crate) fn drain_phase(&self) -> Drain {
        self.shared.drain.clone()
    }

    /// Closes the server's HTTP ports, except that for metrics, and waits up to `limit` for the running requests.
    /// Returns whether all have finished. Other tasks keep running, because the requests may need them.
    pub async fn drain(&self, limit: Duration) -> bool {
        let Drain { begun, open, .. } = &self.shared.drain;
        begun.cancel();
        open.close();
        tokio::time::timeout(limit, open.wait()).await.is_ok()
    }

    /// Like [`drain`](Self::drain), but aborts the requests. Their cleanup can still use the other tasks.
    pub async fn abort_requests(&self, limit: Duration) {
        self.shared.drain.aborted.cancel();
        self.drain(limit).await;
    }

    /// Spawns a task that runs only during [`prepare_stop`](Self::prepare_stop), while all others still do.
    pub fn spawn_before_stop(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let Drain { ended, last_tasks, .. } = self.drain_phase();
        let stopping = self.stopping();
        let last = async move {
            ended.cancelled().await;
            task.await;
        };
        self.spawn(
            name,
            last_tasks.track_future(async move { _ = stopping.run_until_cancelled(last).await }),
        );
    }

    /// Runs the work that precedes a clean stop, and waits up to `limit` for it. Returns whether it has finished.
    pub async fn prepare_stop(&self, limit: Duration) -> bool {
        let Drain { ended, last_tasks, .. } = &self.shared.drain;
        ended.cancel();
        last_tasks.close();
        tokio::time::timeout(limit, last_tasks.wait()).await.is_ok()
    }

    /// Signals all tasks to stop, and waits for them without a timeout.
    pub async fn finish(&self) {
        self.stop();
        self.shared.tracker.close();
        self.shared.tracker.wait().await;
    }

    /// Signals the server to stop because its component `name` failed, and returns without waiting. The process then
    /// exits with an error.
    pub fn fail(&self, name: &str, cause: &str) {
        self.fail_with(TaskFailure::new(name, cause));
    }

    /// Like [`fail`](Self::fail), for a failure that may hold its error.
    pub fn fail_with(&self, failure: TaskFailure) {
        error!(task = %failure.name, cause = failure.cause, "failed");
        self.shared.record_failure(failure);
        self.stop();
    }

    /// Signals all tasks to stop, and returns without waiting. To stop because of a failure, use [`fail`](Self::fail).
    pub fn stop(&self) {
        self.shared.stopping.cancel();
    }

    /// Spawns a critical task. When the task ends, the server stops.
    pub fn spawn_critical<F, E>(&self, name: impl Into<TaskName>, task: F)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send,
    {
        let (watch, span) = self.watch_critical(name.into());
        let watched = async move {
            watch.report(&task.await);
        };
        self.track(Box::pin(watched.instrument(span)));
    }

    fn watch_critical(&self, name: TaskName) -> (Watch, Span) {
        let span = error_span!("task", %name);
        (self.watch(name, true), span)
    }

    /// Spawns a non-critical task, such as the handler of one connection. A panic in it is logged.
    pub fn spawn<F>(&self, name: impl Into<TaskName>, task: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let watch = self.watch(name.into(), false);
        self.track(Box::pin(async move {
            task.await;
            watch.end();
        }));
    }

    /// Spawns `task` as a member of this set. The task is boxed, because tokio's task code would otherwise be compiled
    /// again for each type of future.
    fn track(&self, task: BoxFuture<'static, ()>) {
        if inline::is_entered() {
            // All simulated processes share one runtime, so a killed process's tasks must be cancelled explicitly.
            let abandoned = self.shared.abandoned.clone();
            let task = async move { _ = abandoned.run_until_cancelled(task).await };
            self.shared.tracker.spawn(task.instrument(Span::current()));
        } else {
            self.shared.tracker.spawn(task);
        }
    }

    /// Runs `work` on a new critical thread. When the thread ends, the server stops.
    ///
    /// # Errors
    /// Fails if the thread cannot be created. The server then stops too.
    pub fn spawn_critical_thread<F, E>(&self, name: impl Into<TaskName>, work: F) -> io::Result<()>
    where
        F: FnOnce() -> Result<(), E> + Send + 'static,
        E: Display + Send + 'static,
    {
        let name = name.into();
        if inline::is_entered() {
            self.spawn_critical(name, async move { work() });
            return Ok(());
        }
        let (builder, tracked) = (thread_builder(&name), self.shared.tracker.token());
        let watch = self.watch(name, true);
        builder.spawn(move || {
            let _tracked = tracked;
            let span = error_span!("thread", name = %watch.name);
            span.in_scope(|| watch.report(&work()));
        })?;
        Ok(())
    }

    /// Runs a loop that may block on a new critical thread. When the loop ends, the server stops. The loop must wait
    /// only on [`Signal`] and channels, so that the simulator can run it as a task.
    ///
    /// # Errors
    /// Fails if the thread cannot be created. The server then stops too.
    pub fn spawn_critical_loop<F, E>(&self, name: impl Into<TaskName>, work: F) -> io::Result<()>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        if inline::is_entered() {
            self.spawn_critical(name, work);
            return Ok(());
        }
        self.spawn_critical_thread(name, move || inline::block_on(work))
    }

    /// Runs `work` on a new non-critical thread. A panic in it is logged.
    ///
    /// # Errors
    /// Fails if the thread cannot be created.
    pub fn spawn_thread<F>(&self, name: impl Into<TaskName>, work: F) -> io::Result<()>
    where
        F: FnOnce() + Send + 'static,
    {
        let name = name.into();
        if inline::is_entered() {
            self.spawn(name, async move { work() });
            return Ok(());
        }
        let (builder, tracked) = (thread_builder(&name), self.shared.tracker.token());
        let watch = self.watch(name, false);
        builder.spawn(move || {
            let _tracked = tracked;
            work();
            watch.end();
        })?;
        Ok(())
    }

    /// Signals all tasks to stop, and waits up to `grace` for them.
    ///
    /// # Errors
    /// Fails if tasks are still running after `grace`. Tasks on [`DataRuntimes`] are then dropped. The others continue
    /// until their runtime or the process ends.
    pub async fn shutdown(&self, grace: Duration) -> Result<(), StillRunning> {
        self.stop();
        self.shared.tracker.close();
        let ended = tokio::time::timeout(grace, self.shared.tracker.wait()).await;
        ended.map_err(|_elapsed| {
            let names = self.running();
            self.shared.abandoned.cancel();
            StillRunning { names, grace }
        })
    }

    /// Drops every task immediately, to simulate a killed process. Only for use in the simulator.
    #[cfg(feature = "simulation")]
    pub fn kill(&self) {
        self.shared.abandoned.cancel();
    }

    /// Returns the failure that stopped the server, if any.
    pub fn first_failure(&self) -> Option<TaskFailure> {
        self.shared.first_failure.lock().clone()
    }

    /// Returns the names of the running tasks in start order. Tasks with the same name appear once, with a count.
    pub fn running(&self) -> Vec<String> {
        let running = self.shared.running.lock();
        let mut counted: Vec<(&TaskName, usize)> = Vec::new();
        for name in running.names.values() {
            match counted.iter_mut().find(|(seen, _)| *seen == name) {
                Some((_, count)) => *count += 1,
                None => counted.push((name, 1)),
            }
        }
        let print = |(name, count): (&TaskName, usize)| {
            if count == 1 { name.to_string() } else { format!("{name} ({count})") }
        };
        counted.into_iter().map(print).collect()
    }

    fn watch(&self, name: TaskName, critical: bool) -> Watch {
        let mut running = self.shared.running.lock();
        let id = running.started;
        running.started += 1;
        running.names.insert(id, name.clone());
        Watch { name, id, shared: Arc::clone(&self.shared), critical, ended: false }
    }
}

/// A guard that lives as long as its task. If it is dropped before `end` is called, the task panicked or was dropped
/// with its runtime.
struct Watch {
    name: TaskName,
    id: u64,
    shared: Arc<Shared>,
    critical: bool,
    ended: bool,
}

impl Watch {
    /// Records the result of a critical task.
    fn report<E: Display>(self, result: &Result<(), E>) {
        match result {
            Ok(()) if self.shared.stopping.is_cancelled() => debug!("ended"),
            Ok(()) => self.fail("ended although the server was not stopping"),
            Err(cause) => self.fail(&cause.to_string()),
        }
        self.end();
    }

    fn end(mut self) {
        self.ended = true;
    }

    fn fail(&self, cause: &str) {
        error!(task = %self.name, cause, "failed");
        if self.critical {
            self.shared.record_failure(TaskFailure::new(&self.name, cause));
        }
    }
}

/// Formats an error and its chain of sources on one line. This is useful for a critical task, whose failure is reported
/// only by its message.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        // Skip a source that the previous message already includes, as some libraries do.
        if !text.ends_with(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}

impl Drop for Watch {
    fn drop(&mut self) {
        if !self.ended && thread::panicking() {
            self.fail("panicked");
        } else if !self.ended && self.critical && !self.shared.stopping.is_cancelled() {
            // Record the failure without logging it, because the simulator ends every task of a killed process this
            // way. The CLI reports the recorded failure.
            self.shared.record_failure(TaskFailure::new(
                &self.name,
                "it was dropped or could not be started",
            ));
        }
        self.shared.running.lock().names.remove(&self.id);
        if self.critical {
            self.shared.stopping.cancel();
        }
    }
}

fn thread_builder(name: &TaskName) -> thread::Builder {
    thread::Builder::new().name(name.clone().into_owned())
}

/// Spawns `task` on the current runtime, for library code that has no `BackgroundTasks`. The caller can join or abort
/// it with the handle. A panic is logged either way.
pub fn spawn_detached<F>(name: impl Into<TaskName>, task: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    spawn_boxed(name.into(), Box::pin(task))
}

/// Spawns a boxed task, so that tokio's task code is compiled once for each type of output.
fn spawn_boxed<T: Send + 'static>(name: TaskName, task: BoxFuture<'static, T>) -> JoinHandle<T> {
    let panic_log = PanicLog { name, ended: false };
    #[expect(clippy::disallowed_methods, reason = "the only place that may spawn a detached task")]
    tokio::spawn(async move {
        let output = task.await;
        panic_log.end();
        output
    })
}

struct PanicLog {
    name: TaskName,
    ended: bool,
}

impl PanicLog {
    fn end(mut self) {
        self.ended = true;
    }
}

impl Drop for PanicLog {
    fn drop(&mut self) {
        if !self.ended && thread::panicking() {
            error!(task = %self.name, "panicked");
        }
    }
}
