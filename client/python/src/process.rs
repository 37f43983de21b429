//! The runtime of this process, and blocking calls into it.
//!
//! The calling thread polls its own future, so it can borrow Python's bytes, and Python threads work in parallel. The
//! runtime's workers serve sockets, timers and background tasks, and never touch Python.
//!
//! Two rules make `fork` safe:
//!
//! - A Python thread runs the library only while it holds the GIL or is inside the [`Gate`]. A thread that forks holds
//!   the GIL and has closed the gate.
//! - A child starts its own [`Process`]. It neither uses nor drops inherited objects: see [`Local`].

use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use doldam_client::ClientError;
use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use crate::error;
use crate::gate::Gate;

/// How often a waiting call runs Python's signal handlers.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(100);

/// Locked only with the GIL, so no child inherits it locked.
static CURRENT: Mutex<Option<&'static Process>> = Mutex::new(None);

#[derive(Default)]
pub(crate) struct Process {
    id: u32,
    /// Whether an ancestor had loaded this module before it forked.
    pub(crate) is_child: bool,
    gate: Gate,
    limits: OnceLock<Limits>,
    runtime: OnceLock<Runtime>,
    /// Held while the runtime starts. A start that fails, for example for lack of descriptors, can be repeated.
    starting: Mutex<()>,
    /// The bytes that all writers may be retaining.
    pub(crate) retained_bytes: AtomicU64,
}

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    threads: usize,
    pub(crate) retained_bytes: u64,
}

impl Process {
    /// The caller must hold the GIL.
    pub(crate) fn current() -> &'static Self {
        let id = std::process::id();
        let mut current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
        let is_child = current.take_if(|process| process.id != id).is_some();
        current.get_or_insert_with(|| Box::leak(Box::new(Self { id, is_child, ..Self::default() })))
    }

    /// Takes the GIL's token, because Python changes the environment while it holds the GIL.
    pub(crate) fn limits(&self, _py: Python<'_>) -> PyResult<Limits> {
        if let Some(limits) = self.limits.get() {
            return Ok(*limits);
        }
        let threads = variable("DOLDAM_THREADS", 2, 1024)? as usize;
        let retained_bytes = variable("DOLDAM_WRITE_MEMORY_MIB", 512, 1 << 20)? << 20;
        Ok(*self.limits.get_or_init(|| Limits { threads, retained_bytes }))
    }

    fn runtime(&self, threads: usize) -> io::Result<&Runtime> {
        let _starting = self.runtime.get().is_none().then(|| self.starting.lock());
        if let Some(runtime) = self.runtime.get() {
            return Ok(runtime);
        }
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(threads).thread_name("doldam").enable_all().build()?;
        Ok(self.runtime.get_or_init(|| runtime))
    }

    /// Runs `work` after the interpreter has ended, on a new thread: this one has lost its thread-local variables.
    pub(crate) fn run_at_exit<T: Send>(&self, work: impl Future<Output = T> + Send) -> Option<T> {
        let run = || Some(self.runtime(1).ok()?.block_on(work));
        thread::scope(|scope| thread::Builder::new().spawn_scoped(scope, run).ok()?.join().ok()?)
    }

    /// Polls `work` until it is ready, or signals are due.
    fn advance<T>(
        &self,
        threads: usize,
        mut work: Pin<&mut (dyn Future<Output = T> + Send + '_)>,
    ) -> io::Result<Poll<T>> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let due = Instant::now() + SIGNAL_INTERVAL;
        loop {
            let entered = self.gate.enter();
            // `block_on` applies Tokio's budget, which ends a poll even if its socket always has data.
            let poll = async { work.as_mut().poll(&mut Context::from_waker(&waker)) };
            let polled = self.runtime(threads)?.block_on(poll);
            drop(entered);
            let left = due.saturating_duration_since(Instant::now());
            if polled.is_ready() || left.is_zero() {
                return Ok(polled);
            }
            thread::park_timeout(left);
        }
    }
}

fn variable(name: &str, default: u64, max: u64) -> PyResult<u64> {
    let text = std::env::var_os(name).unwrap_or_default();
    match text.to_string_lossy().trim() {
        "" => Ok(default),
        text => text.parse().ok().filter(|number| (1..=max).contains(number)).ok_or_else(|| {
            PyValueError::new_err(format!("invalid {name} {text:?}: expected 1 to {max}"))
        }),
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs `work` without the GIL. If a signal handler raises an exception, `work` is dropped.
pub(crate) fn wait<T: Send>(
    py: Python<'_>,
    work: impl Future<Output = Result<T, ClientError>> + Send,
) -> PyResult<T> {
    wait_and_report(py, work, || Ok(()))
}

/// Like [`wait`], and regularly calls `report` with the GIL.
pub(crate) fn wait_and_report<T: Send>(
    py: Python<'_>,
    work: impl Future<Output = Result<T, ClientError>> + Send,
    report: impl Fn() -> PyResult<()>,
) -> PyResult<T> {
    // A signal handler may fork, and return here in the child.
    let mut local = Local::new(Box::pin(work));
    let process = local.process;
    let threads = process.limits(py)?.threads;
    loop {
        let work = local.own_mut().ok_or_else(inherited)?.as_mut();
        if let Poll::Ready(result) = py.detach(|| process.advance(threads, work))? {
            return result.map_err(|error| error::of_client(&error));
        }
        py.check_signals()?;
        report()?;
    }
}

/// Like [`wait`], but keeps the GIL if `work` need not wait. Taking it back from a busy thread costs milliseconds.
pub(crate) fn wait_if_needed<T: Send>(
    py: Python<'_>,
    work: impl Future<Output = Result<T, ClientError>> + Send,
) -> PyResult<T> {
    let mut work = Box::pin(work);
    let entered = Process::current().runtime.get().map(Runtime::enter);
    let polled = work.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    drop(entered);
    match polled {
        Poll::Ready(result) => result.map_err(|error| error::of_client(&error)),
        Poll::Pending => wait(py, work),
    }
}

/// Prepares this process for `fork`.
#[pyfunction]
pub(crate) fn pause() {
    let process = Process::current();
    process.gate.close();
    if let Some(runtime) = process.runtime.get() {
        process.gate.pause_workers(runtime);
    }
}

/// Continues in the parent after `fork`.
#[pyfunction]
pub(crate) fn resume() {
    Process::current().gate.open();
}

/// A value that only the process that created it may use. It must be created, accessed and dropped with the GIL.
///
/// A child leaks it. Dropping a socket would remove it from the `epoll` instance that the parent still uses.
pub(crate) struct Local<T> {
    process: &'static Process,
    value: Option<T>,
}

impl<T> Local<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process: Process::current(), value: Some(value) }
    }

    pub(crate) fn is_inherited(&self) -> bool {
        !std::ptr::eq(self.process, Process::current())
    }

    pub(crate) fn get(&self) -> PyResult<&T> {
        self.value.as_ref().filter(|_| !self.is_inherited()).ok_or_else(inherited)
    }

    /// Returns `None` if the value is inherited.
    pub(crate) fn own_mut(&mut self) -> Option<&mut T> {
        if self.is_inherited() { None } else { self.value.as_mut() }
    }
}

fn inherited() -> PyErr {
    let why = "the operation belongs to the parent process; start it again in this process";
    PyOSError::new_err((rustix::io::Errno::BADF.raw_os_error(), why))
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        } else {
            // Destructors spawn their cleanup.
            let _entered = self.process.runtime.get().map(Runtime::enter);
            self.value = None;
        }
    }
}
