//! Takes over the lease of a writer that has been unresponsive for long enough.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::ClientId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{BeginRecoveryCommand, Outcome, outcome};
use tracing::info;

use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::driver::RequestContext;
use crate::engine::namespace::view::{self, WriteView};
use crate::rpc::Leader;

/// The retry delay in seconds that is suggested to a client while a file is under lease recovery.
const RECOVERY_SECS: u64 = 1;
/// The maximum number of writes that can block one path: a write to the existing file, and a write of a new file that
/// will replace it.
const CONFLICTING_WRITES_MAX: usize = 2;

fn seconds_rounded_up(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}

/// Takes files from writers whose leases have expired.
pub(in crate::rpc) struct LeaseTakeover {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
}

impl LeaseTakeover {
    pub(in crate::rpc) fn new(leader: &Leader) -> Self {
        Self { driver: leader.driver.clone(), cluster_state: Arc::clone(&leader.cluster_state) }
    }

    /// Proposes a change that takes a path's lease. If another client holds the lease and its soft limit has expired,
    /// that client's write is aborted if it is still invisible. If the file is visible, lease recovery starts and the
    /// caller is told to retry.
    pub(super) async fn propose_or_take_over(
        &self,
        asked: RequestContext,
        client: ClientId,
        path: &FsPath,
        change: impl Fn(bool) -> Change,
    ) -> Result<Outcome, FsError> {
        let propose = |take_over| self.driver.propose(Some(asked.clone()), change(take_over));
        self.take_lease(Some(client), path, propose).await
    }

    /// Like `propose_or_take_over`, but with a custom `propose` function. A lease held by the client `own` is taken
    /// over without waiting for the soft limit.
    pub(in crate::rpc) async fn take_lease<F: Future<Output = Result<Outcome, FsError>>>(
        &self,
        own: Option<ClientId>,
        path: &FsPath,
        propose: impl Fn(bool) -> F,
    ) -> Result<Outcome, FsError> {
        let mut take_over = false;
        for _ in 0..=CONFLICTING_WRITES_MAX {
            let tried = propose(take_over).await;
            let Err(FsError::LeaseHeld { path: held, holder, .. }) = tried else { return tried };
            let refuse = |ends_in_secs| {
                let path = held.clone();
                let holder = holder.clone();
                Err(FsError::LeaseHeld { path, holder, ends_in_secs })
            };
            let writer = self.driver.read(|tables| view::writer_of_path(tables, path)).await?;
            let Some(writer) = writer else { continue }; // The other write has just ended.
            if writer.is_in_recovery() {
                return refuse(RECOVERY_SECS);
            }
            let left = if Some(writer.client) == own {
                Duration::ZERO
            } else {
                self.cluster_state.leases().soft_left(writer.client, self.cluster_state.now())
            };
            if !left.is_zero() {
                return refuse(seconds_rounded_up(left));
            }
            if !writer.visible {
                take_over = true;
            } else if self.begin_recovery(&writer).await? {
                return refuse(RECOVERY_SECS);
            }
        }
        Err(FsError::Unavailable { why: "other writers keep reopening this path".to_owned() })
    }

    /// Fills in the remaining lease time of a `LeaseHeld` error. The engine cannot, because it has no clock.
    pub(super) async fn with_lease_time(&self, mut error: FsError) -> FsError {
        if let FsError::LeaseHeld { path, ends_in_secs, .. } = &mut error
            && let Ok(path) = view::parse_path(path)
            && let Ok(Some(writer)) =
                self.driver.read(|tables| view::writer_of_path(tables, &path)).await
        {
            let now = self.cluster_state.now();
            let left = self.cluster_state.leases().soft_left(writer.client, now);
            *ends_in_secs = seconds_rounded_up(left);
        }
        error
    }

    /// Starts lease recovery of a visible file. Returns whether the caller must wait for block recovery.
    pub(in crate::rpc) async fn begin_recovery(&self, writer: &WriteView) -> Result<bool, FsError> {
        info!(
            inode = %writer.inode, path = writer.path, client = %writer.client,
            "fencing a writer and recovering its file"
        );
        let command = BeginRecoveryCommand { inode_id: writer.inode.0 };
        let outcome = self.driver.propose(None, Change::BeginRecovery(command)).await?;
        self.cluster_state.note_abandoned();
        match outcome.kind {
            Some(outcome::Kind::Recovery(begun)) => Ok(begun.block_id != 0),
            _ => Err(super::wrong_outcome()),
        }
    }
}
