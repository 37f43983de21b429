//! Completes unclosed files at the end of the process, and makes it fail if a file was lost.
//!
//! Finalizers may write until the interpreter has ended, and Python cannot see or change the exit status. So this runs
//! as an exit handler of the C library, which `doldam/_ending.py` registers.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError};

use pyo3::prelude::*;

use crate::process::{Local, Process, wait};
use crate::write::Write;

/// The most losses that the final message lists. Each was logged when it occurred.
const LISTED_MAX: usize = 10;

/// Locked only with the GIL or after the interpreter has ended, so no child inherits it locked.
static LEDGER: Mutex<Option<Local<Ledger>>> = Mutex::new(None);

/// The writes of this process whose outcome the program does not know.
#[derive(Default)]
pub(crate) struct Ledger {
    last_id: u64,
    unsettled: BTreeMap<u64, Unsettled>,
    listed_losses: Vec<String>,
    losses: usize,
}

struct Unsettled {
    write: Arc<Write>,
    is_whole: bool,
}

impl Ledger {
    pub(crate) fn with<T>(change: impl FnOnce(&mut Self) -> T) -> T {
        let mut slot = LEDGER.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match slot.as_mut().and_then(Local::own_mut) {
                Some(ledger) => return change(ledger),
                None => *slot = Some(Local::new(Self::default())),
            }
        }
    }

    pub(crate) fn add(&mut self, write: Arc<Write>) -> u64 {
        self.last_id += 1;
        self.unsettled.insert(self.last_id, Unsettled { write, is_whole: false });
        self.last_id
    }

    pub(crate) fn mark_whole(&mut self, id: u64) {
        self.unsettled.entry(id).and_modify(|unsettled| unsettled.is_whole = true);
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.unsettled.remove(&id);
    }

    fn lose(&mut self, path: &str, reason: &str) {
        self.losses += 1;
        if self.listed_losses.len() < LISTED_MAX {
            self.listed_losses.push(format!("{path} was not saved, because {reason}"));
        }
    }

    /// Ends all writes, and returns whether no file was lost.
    async fn close(mut self, is_success: bool) -> bool {
        let mut aborts = Vec::new();
        for Unsettled { write, is_whole } in std::mem::take(&mut self.unsettled).into_values() {
            if write.is_unchanged() {
                continue;
            }
            if !(is_success && is_whole) {
                let ending = if is_success { "ended" } else { "failed" };
                self.lose(&write.path, &format!("the program {ending} before it closed the file"));
                aborts.push(async move { write.abort().await });
            } else if let Err(reason) = write.complete_unclosed().await {
                self.lose(&write.path, &reason);
            }
        }
        futures::future::join_all(aborts).await;
        if self.losses > LISTED_MAX {
            self.listed_losses.push(format!("{} more were not saved", self.losses - LISTED_MAX));
        }
        for loss in &self.listed_losses {
            _ = writeln!(io::stderr(), "doldam: error: {loss}");
        }
        self.losses == 0
    }
}

/// Makes the process fail when it ends.
#[pyfunction]
pub(crate) fn record_loss(path: &str, reason: &str) {
    Ledger::with(|ledger| ledger.lose(path, reason));
}

/// For `os._exit(0)`: ends all writes, and returns whether no file was lost.
#[pyfunction]
pub(crate) fn end_writes(py: Python<'_>) -> PyResult<bool> {
    let ledger = Ledger::with(std::mem::take);
    if ledger.unsettled.is_empty() && ledger.losses == 0 {
        return Ok(true);
    }
    wait(py, async { Ok(ledger.close(true).await) })
}

/// Returns the addresses of the handlers for glibc's `on_exit`, and for `Py_AtExit`, which passes no status.
#[pyfunction]
pub(crate) fn exit_handlers() -> (usize, usize) {
    (on_exit as *const () as usize, at_exit as *const () as usize)
}

extern "C" fn on_exit(status: c_int, _argument: usize) {
    let is_success = status % 256 == 0;
    let ledger = Ledger::with(std::mem::take);
    if ledger.unsettled.is_empty() && ledger.losses == 0 {
        return;
    }
    let is_saved = Process::current().run_at_exit(ledger.close(is_success)).unwrap_or(false);
    if is_success && !is_saved {
        // glibc allows this in a handler. It runs the remaining handlers, and uses the new status.
        std::process::exit(1);
    }
}

extern "C" fn at_exit() {
    on_exit(0, 0);
}
