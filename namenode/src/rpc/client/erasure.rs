//! Handlers for erasure coding policies, and the cluster's report on stripes.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, ErasurePolicy, erasure_command};

use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::erasure::policy::Goal;
use crate::engine::namespace::view;
use crate::engine::placement::stripe::obstacle;
use crate::engine::records::{inodes, meta, stripes};
use crate::engine::repair::Event;
use crate::engine::tables::{StoreError, Tables};
use crate::rpc::admin::managed::may_find;
use crate::rpc::{Leader, request_of};

/// The block size that a policy gives its directory. Full stripes of small blocks need no splitting.
const POLICY_BLOCK_BYTES: u64 = 16 << 20;
/// The number of policies that one page of the listing, or one cluster report, examines.
const POLICIES_PER_PAGE: usize = 256;
/// The maximum number of blocked policies in a cluster report.
const BLOCKED_MAX: usize = 10;

/// Sets and describes erasure coding policies.
pub(in crate::rpc) struct ErasurePolicies {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    config: Arc<NamenodeConfig>,
}

impl ErasurePolicies {
    pub(in crate::rpc) fn new(leader: &Leader) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            config: Arc::clone(&leader.config),
        }
    }

    pub(super) async fn set_erasure_policy(
        &self,
        caller: Caller,
        request: wire::SetErasurePolicyRequest,
    ) -> Result<wire::SetErasurePolicyResponse, FsError> {
        let asked = request.policy.unwrap_or_default();
        if asked.ignore_topology && !caller.superuser {
            let what = "let a policy ignore hosts and racks".to_owned();
            return Err(FsError::SuperuserOnly { user: caller.user, what });
        }
        let (context, _) = request_of(caller, request.request)?;
        self.driver.propose(Some(context), self.policy_change(request.path, asked)).await?;
        self.policy_changed(asked).await;
        Ok(wire::SetErasurePolicyResponse {})
    }

    /// Returns the change that gives `path` the policy `asked`.
    pub(in crate::rpc) fn policy_change(&self, path: String, asked: ErasurePolicy) -> Change {
        let is_larger = self.config.default_block_bytes.0 > POLICY_BLOCK_BYTES;
        let block_bytes = if is_larger { POLICY_BLOCK_BYTES } else { 0 };
        let set =
            wire::SetErasurePolicy { path, policy: Some(ErasurePolicy { block_bytes, ..asked }) };
        Change::Erasure(wire::ErasureCommand {
            change: Some(erasure_command::Change::SetPolicy(set)),
        })
    }

    /// Tells the datanodes and the repair planner that such a change was applied.
    pub(in crate::rpc) async fn policy_changed(&self, asked: ErasurePolicy) {
        if asked.scheme != 0 {
            self.cluster_state.note_erasure_coding();
        }
        self.cluster_state.tell(Event::ErasurePolicyChanged).await;
    }

    pub(in crate::rpc) async fn get_erasure_policy(
        &self,
        caller: Caller,
        request: wire::GetErasurePolicyRequest,
    ) -> Result<wire::GetErasurePolicyResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        let read = self.driver.read(|tables| {
            access::check(tables, &caller, Protocol::Native, Operation::Stat, &path)?;
            let status = view::stat_for(tables, &caller, &path)?;
            let mut response = wire::GetErasurePolicyResponse::default();
            if !status.is_dir() || status.below.is_some() {
                (response.coded_bytes, response.saved_bytes) = view::coded_bytes(tables, &path)?;
            }
            if let Some(record) =
                inodes::get(tables, status.inode)?.filter(|_| !path.has_snapshot())
                && let Goal::Policy(id, _, policy) = Goal::of(tables, status.inode, &record)?
            {
                response.policy = self.described(tables, id, policy)?;
            }
            Ok(response)
        });
        read.await
    }

    pub(super) async fn list_erasure_policies(
        &self,
        caller: Caller,
        request: wire::ListErasurePoliciesRequest,
    ) -> Result<wire::ListErasurePoliciesResponse, FsError> {
        let read = self.driver.read(|tables| {
            let found = stripes::policies(tables, InodeId(request.after), POLICIES_PER_PAGE)?;
            let last = found.last().filter(|_| found.len() == POLICIES_PER_PAGE);
            let mut policies = Vec::new();
            let next = last.map_or(0, |(id, _)| id.0);
            for (id, policy) in found.into_iter().filter(|(_, policy)| policy.scheme != 0) {
                if let Some(described) = self.described(tables, id, policy)?
                    && may_find(tables, &caller, &described.path)?
                {
                    policies.push(described);
                }
            }
            Ok(wire::ListErasurePoliciesResponse { policies, next })
        });
        read.await
    }

    /// Describes the policy of `inode`, unless that was deleted.
    fn described(
        &self,
        tables: &dyn Tables,
        inode: InodeId,
        policy: ErasurePolicy,
    ) -> Result<Option<wire::DirectoryErasurePolicy>, StoreError> {
        let scheme =
            Scheme::from_wire(policy.scheme).filter(|scheme| *scheme != Scheme::Replicated);
        let blocked =
            |scheme| obstacle(&self.cluster_state.cluster(), scheme, policy.ignore_topology);
        let policy = Some(policy);
        let obstacle = scheme.and_then(blocked).unwrap_or_default();
        let path = view::path_of(tables, inode)?;
        Ok(path.map(|path| wire::DirectoryErasurePolicy { path, policy, obstacle }))
    }

    /// Returns the cluster report's part on erasure coding, or `None` if no policy was ever set.
    pub(in crate::rpc) fn erasure_report(
        &self,
        tables: &dyn Tables,
    ) -> Result<Option<wire::ErasureReport>, NamespaceError> {
        let counters = meta::counters(tables)?;
        if !counters.erasure_coding {
            return Ok(None);
        }
        let mut blocked = Vec::new();
        for (id, policy) in stripes::policies(tables, InodeId(0), POLICIES_PER_PAGE)? {
            let described = self.described(tables, id, policy)?;
            blocked.extend(described.filter(|policy| !policy.obstacle.is_empty()));
        }
        blocked.truncate(BLOCKED_MAX);
        let (coded_bytes, saved_bytes) = view::coded_bytes(tables, &FsPath::root())?;
        let repair = self.cluster_state.repair();
        Ok(Some(wire::ErasureReport {
            stripes: counters.sealed_stripes,
            degraded_stripes: repair.counts.degraded_stripes,
            encoding_stripes: counters.encoding_stripes,
            dissolving_stripes: counters.dissolving_stripes,
            coded_bytes,
            saved_bytes,
            failed_conversions: repair.failed_conversions,
            last_failure: self.cluster_state.conversion_failure.lock().clone(),
            blocked,
            misplaced_stripes: repair.counts.misplaced_stripes,
            lacks_space: repair.lacks_space,
        }))
    }
}
