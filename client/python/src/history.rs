//! The operations on a cluster's history.

use std::future::ready;
use std::time::Duration;

use doldam_client::history::{self, ChangeFilter, PastChange, RestoreEvent, RestoreOptions, When};
use futures::TryStreamExt;
use pyo3::prelude::*;

use crate::process::{Local, wait};

/// Whether the milliseconds count back from now, instead of from the Unix epoch.
type Time = (bool, u64);
type Change = (String, String, u64, String, &'static str, bool, u64);
/// The restored, the removed and the skipped paths, whether history has given up entries, and the number of copies that
/// lack their owner.
type Restored = (Vec<String>, Vec<String>, Vec<(String, String)>, bool, u64);

fn when(time: Time) -> When {
    let (is_ago, milliseconds) = time;
    if is_ago { When::Ago(Duration::from_millis(milliseconds)) } else { When::At(milliseconds) }
}

#[pyclass(frozen, module = "doldam._native")]
pub(crate) struct History(pub(crate) Local<history::History>);

#[pymethods]
impl History {
    fn changes(
        &self,
        py: Python<'_>,
        path: &str,
        recursive: bool,
        since: Option<Time>,
        by: Option<String>,
    ) -> PyResult<Vec<Change>> {
        let changes =
            self.0.get()?.changes(path, ChangeFilter { recursive, since: since.map(when), by });
        let tuple = |found: PastChange| {
            let PastChange { path, version, time_ms, user, change, is_directory, length, .. } =
                found;
            (path, version, time_ms, user, change.as_str(), is_directory, length)
        };
        wait(py, changes.map_ok(tuple).try_collect())
    }

    fn restore(
        &self,
        py: Python<'_>,
        path: &str,
        time: Time,
        by: Option<&str>,
        dry_run: bool,
    ) -> PyResult<Restored> {
        let (history, options) = (self.0.get()?, RestoreOptions { dry_run });
        let events = match by {
            Some(user) => history.undo(path, user, when(time), options),
            None => history.restore(path, when(time), options),
        };
        let add = |mut all: Restored, event| {
            match event {
                RestoreEvent::Restored(path) => all.0.push(path.to_string()),
                RestoreEvent::Removed(path) => all.1.push(path.to_string()),
                RestoreEvent::Skipped(path, error) => {
                    all.2.push((path.to_string(), error.to_string()));
                }
                RestoreEvent::Incomplete { .. } => all.3 = true,
                RestoreEvent::OwnershipLost(_) => all.4 += 1,
                _ => {}
            }
            ready(Ok(all))
        };
        wait(py, events.try_fold(Restored::default(), add))
    }

    fn purge(&self, py: Python<'_>, path: &str) -> PyResult<(u64, Vec<String>)> {
        wait(py, self.0.get()?.purge(path)).map(|purged| (purged.changes, purged.remaining))
    }
}
