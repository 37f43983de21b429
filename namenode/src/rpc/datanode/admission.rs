//! Checks datanode registrations with [`crate::engine::cluster::admission`], and describes refused registrations for
//! logs and reports.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::{ClusterId, NodeUuid};
use doldam_proto::wire::{self, RefusalCause};
use parking_lot::Mutex;
use tracing::error;

use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::cluster::Cluster;
use crate::engine::cluster::admission::{Claim, Conflict, Refusal};
use crate::rpc::Leader;

/// The datanode UUIDs and addresses whose stored records are being changed. Each entry acts as a lock.
///
/// Admission is checked before the journal write and takes effect after it. Without this lock, two conflicting datanode
/// processes could both pass the check. Unrelated registrations still share a journal sync.
#[derive(Default)]
pub(in crate::rpc) struct PendingClaims(Mutex<Vec<(NodeUuid, String)>>);

/// Holds an entry of [`PendingClaims`] until it is dropped.
pub(in crate::rpc) struct ClaimGuard<'a> {
    claims: &'a PendingClaims,
    uuid: NodeUuid,
}

impl PendingClaims {
    /// Locks a datanode's UUID and address. If either is already locked, fails with a retryable error.
    pub(in crate::rpc) fn lock(
        &self,
        uuid: NodeUuid,
        address: &str,
    ) -> Result<ClaimGuard<'_>, FsError> {
        let mut pending = self.0.lock();
        if pending.iter().any(|(other, at)| *other == uuid || at == address) {
            let why = format!("another request for the datanode at {address} is in progress");
            return Err(FsError::Unavailable { why });
        }
        pending.push((uuid, address.to_owned()));
        Ok(ClaimGuard { claims: self, uuid })
    }
}

impl Drop for ClaimGuard<'_> {
    fn drop(&mut self) {
        self.claims.0.lock().retain(|(uuid, _)| *uuid != self.uuid);
    }
}

/// Decides which datanode processes may register, and describes those that may not.
pub(in crate::rpc) struct Admission {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    config: Arc<NamenodeConfig>,
    pub(in crate::rpc) claims: PendingClaims,
}

impl Admission {
    pub(in crate::rpc) fn new(leader: &Leader) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            config: Arc::clone(&leader.config),
            claims: PendingClaims::default(),
        }
    }

    /// Checks whether a datanode process may register. `cluster` is the cluster id in its data directories, if any.
    pub(in crate::rpc) fn admit(
        &self,
        claim: &Claim,
        cluster: Option<ClusterId>,
    ) -> Result<ClaimGuard<'_>, FsError> {
        let ours = self.driver.cluster_id();
        if let Some(theirs) = cluster.filter(|theirs| *theirs != ours) {
            self.log_refusal(claim, &self.cluster_state.refuse_foreign(claim, theirs));
            let expected = ours.to_string();
            let found = theirs.to_string();
            return Err(FsError::WrongCluster { expected, found });
        }
        let guard = self.claims.lock(claim.uuid, &claim.address)?;
        let Err(refusal) = self.cluster_state.admit(claim) else { return Ok(guard) };
        let described = self.log_refusal(claim, &refusal);
        let path = format!("datanode at {}", claim.address);
        let reason = described.reason;
        Err(match refusal.confirmed_at {
            Some(_) => FsError::NotAllowed {
                path,
                why: format!("{reason}; {}", described.next_step),
                cause: None,
            },
            None => FsError::Unavailable {
                why: format!("the {path} is refused until the other process is gone: {reason}"),
            },
        })
    }

    /// Describes a refused registration. Also logs it, but only for the attempt that first confirms the conflict with
    /// another datanode.
    fn log_refusal(&self, claim: &Claim, refusal: &Refusal) -> wire::RefusedDatanode {
        let described = self.describe(&self.cluster_state.cluster(), claim, refusal);
        if refusal.confirmed_at == Some(refusal.last_at) {
            let wire::RefusedDatanode { address, reason, next_step, .. } = &described;
            error!(address, uuid = %claim.uuid, "refused a datanode: {reason}; {next_step}");
        }
        described
    }

    /// Returns the datanodes whose registration was refused, for the cluster report.
    pub(in crate::rpc) fn refused_datanodes(&self) -> Vec<wire::RefusedDatanode> {
        let cluster = self.cluster_state.cluster();
        let mut refused: Vec<_> = cluster.refused().collect();
        // A datanode that restarted has one entry for each process. Report it only once.
        refused.dedup_by_key(|(claim, _)| (claim.uuid, claim.address.clone()));
        refused
            .into_iter()
            .map(|(claim, refusal)| self.describe(&cluster, claim, refusal))
            .collect()
    }

    fn describe(
        &self,
        cluster: &Cluster,
        claim: &Claim,
        refusal: &Refusal,
    ) -> wire::RefusedDatanode {
        let name = |id| {
            cluster
                .address(id)
                .map_or_else(|| format!("datanode {id}"), |address| address.to_string())
        };
        let (cause, reason, next_step) = match refusal.conflict {
            Conflict::DuplicateIdentity(id) => (
                RefusalCause::DuplicateIdentity,
                format!(
                    "it has the same identity as {}, which happens when a data directory is copied or cloned",
                    name(id)
                ),
                "stop the datanode that runs on the copy, and give it a new data directory of its own; if the refused \
                 datanode is the original, restart it after stopping the other",
            ),
            Conflict::AddressInUse(id) => (
                RefusalCause::AddressInUse,
                format!("{} already uses the same address", name(id)),
                "give each datanode an address of its own with --listen or --advertise",
            ),
            Conflict::ForeignCluster(theirs) => (
                RefusalCause::ForeignCluster,
                format!(
                    "it belongs to another cluster ({theirs}); this namenode serves cluster {} from {}",
                    self.driver.cluster_id(),
                    self.config.dir.display()
                ),
                "check that the namenode's --dir is the right directory and is mounted, and that the datanode's \
                 --namenode is right; keep the datanode's data directories unchanged",
            ),
        };
        wire::RefusedDatanode {
            address: claim.address.clone(),
            node_uuid: claim.uuid.to_bytes(),
            cause: cause as i32,
            reason,
            next_step: next_step.to_owned(),
            refused_ms: self.cluster_state.now().saturating_sub(refusal.since).as_millis() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_request_at_a_time_holds_an_identity_or_an_address() {
        let claims = PendingClaims::default();
        let first = NodeUuid([1; 16]);
        let second = NodeUuid([2; 16]);
        let held = claims.lock(first, "a:1").unwrap();
        assert!(claims.lock(first, "b:1").is_err());
        assert!(claims.lock(second, "a:1").is_err());
        assert!(claims.lock(second, "b:1").is_ok());
        drop(held);
        assert!(claims.lock(second, "a:1").is_ok());
    }
}
