//! Renews this client's lease while it has files open for writing.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::wire;
use doldam_runtime::tasks::spawn_detached;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::calls::call;
use super::{Metadata, Timeouts};

/// The minimum renewal interval, so that a tiny lease period from the namenode cannot cause a busy loop.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The number of open writes, and the task that renews the lease for all of them.
#[derive(Debug, Default)]
pub(super) struct Leases {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    writes: usize,
    renewal: Option<JoinHandle<()>>,
}

/// A guard for one open write. The lease is renewed as long as any guard exists.
#[derive(Debug)]
pub(crate) struct Lease {
    metadata: Arc<Metadata>,
}

impl Lease {
    /// Registers an open write, and starts the renewal task if necessary. Must be called within a tokio runtime.
    pub(crate) fn hold(metadata: &Arc<Metadata>) -> Self {
        let mut state = metadata.leases.state.lock();
        state.writes += 1;
        // The runtime that ran the previous renewal task may have shut down.
        if state.renewal.as_ref().is_none_or(JoinHandle::is_finished) {
            // Boxed, because spawning would otherwise copy this large future several times for each written file.
            let renew = Box::pin(renew(Arc::clone(metadata)));
            state.renewal = Some(spawn_detached("lease renewal", renew));
        }
        Self { metadata: Arc::clone(metadata) }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.metadata.leases.state.lock();
        state.writes -= 1;
        if state.writes == 0
            && let Some(renewal) = state.renewal.take()
        {
            renewal.abort();
        }
    }
}

async fn renew(metadata: Arc<Metadata>) {
    let metadata = &*metadata;
    let Some(hello) = metadata.hello.get() else { return };
    let interval = (hello.lease_soft / 3).max(INTERVAL_MIN);
    let timeouts = Timeouts { total: interval, placement: Duration::ZERO };
    let client_id = metadata.requests.client().to_bytes();
    loop {
        tokio::time::sleep(interval).await;
        let request = wire::RenewLeaseRequest { client_id: client_id.clone() };
        let trace = metadata.new_trace();
        let renewed = call!(metadata.RENEW_LEASE("renew lease", timeouts, &trace, request)).await;
        if let Err(error) = renewed {
            // If the lease is lost, each write gets that error from its next namenode call.
            tracing::warn!(%error, "the lease could not be renewed");
        }
    }
}
