//! Handlers for erasure coding policies, and the reports of how files are stored.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, ErasurePolicy, StripeState, erasure_command};

use crate::engine::cluster::Cluster;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::erasure::policy::{Exemption, Goal};
use crate::engine::namespace::view::{self, Block, Stripe};
use crate::engine::placement::stripe::obstacle;
use crate::engine::records::{inodes, meta, stripes};
use crate::engine::repair::Event;
use crate::engine::repair::erasure::assess::{is_whole, margin};
use crate::engine::repair::erasure::located_member;
use crate::engine::tables::{StoreError, Tables};
use crate::rpc::admin::managed::may_find;
use crate::rpc::{Context, request_of};

/// The block size that a policy gives its directory. Smaller blocks let smaller files fill a stripe.
const POLICY_BLOCK_BYTES: u64 = 16 << 20;
/// The number of policies that one page of the listing, or one cluster report, examines.
const POLICIES_PER_PAGE: usize = 256;
/// The maximum number of blocked policies in a cluster report.
const BLOCKED_MAX: usize = 10;
/// The maximum number of stripes listed for one file. Further stripes are only counted.
const STRIPES_LISTED_MAX: usize = 2000;

impl Context {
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
        let is_larger = self.config.default_block_bytes.0 > POLICY_BLOCK_BYTES;
        let block_bytes = if is_larger { POLICY_BLOCK_BYTES } else { 0 };
        let policy = Some(ErasurePolicy { block_bytes, ..asked });
        let set = wire::SetErasurePolicy { path: request.path, policy };
        let command =
            wire::ErasureCommand { change: Some(erasure_command::Change::SetPolicy(set)) };
        self.driver.propose(Some(context), Change::Erasure(command)).await?;
        if asked.scheme != 0 {
            self.cluster_state.note_erasure_coding();
        }
        self.cluster_state.tell(Event::ErasurePolicyChanged).await;
        Ok(wire::SetErasurePolicyResponse {})
    }

    pub(super) async fn get_erasure_policy(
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
            let (mut policies, next) = (Vec::new(), last.map_or(0, |(id, _)| id.0));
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
        let scheme = Scheme::from_wire(policy.scheme).filter(|it| *it != Scheme::Replicated);
        let blocked = |it| obstacle(&self.cluster_state.cluster(), it, policy.ignore_topology);
        let (policy, obstacle) = (Some(policy), scheme.and_then(blocked).unwrap_or_default());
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
            blocked.extend(described.filter(|it| !it.obstacle.is_empty()));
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
        }))
    }
}

/// Sums up how one file is stored, from its blocks in order.
pub(in crate::rpc) struct FileSurvey {
    goal: Goal,
    /// The scheme to which the file's replicated blocks are due to be converted.
    due: Option<Scheme>,
    /// The number of full, replicated blocks since the last member of a stripe.
    run: usize,
    block_bytes: u64,
    last_stripe: Option<Arc<Stripe>>,
    summary: wire::FileErasure,
}

impl FileSurvey {
    /// Starts the survey of the file `inode` at or below `path`. Returns `None` if no policy was ever set.
    pub(in crate::rpc) fn begin(
        context: &Context,
        tables: &dyn Tables,
        path: &FsPath,
        inode: InodeId,
    ) -> Result<Option<Self>, NamespaceError> {
        if !meta::counters(tables)?.erasure_coding {
            return Ok(None);
        }
        let mut survey = Self {
            goal: Goal::Keep,
            due: None,
            run: 0,
            block_bytes: 0,
            last_stripe: None,
            summary: wire::FileErasure::default(),
        };
        let record = inodes::get(tables, inode)?.filter(|_| !path.has_snapshot());
        if let Some(record) = record.filter(|record| record.parent_id != 0)
            && let Some(file) = &record.file
        {
            (survey.goal, survey.block_bytes) =
                (Goal::of(tables, inode, &record)?, file.block_bytes);
            (survey.summary.coded_bytes, survey.summary.saved_bytes) = view::coded_bytes_of(file);
            match survey.goal.due(&record, file, context.seams.clock.wall_ms()) {
                Ok((scheme, policy)) => {
                    let cluster = context.cluster_state.cluster();
                    let obstacle = obstacle(&cluster, scheme, policy.ignore_topology);
                    survey.due = Some(scheme);
                    survey.summary.why_replicated = obstacle.unwrap_or_default();
                }
                Err(Exemption::NoPolicy) if file.coded_bytes > 0 => {}
                Err(exemption) => survey.summary.why_replicated = exemption.to_string(),
            }
        }
        Ok(Some(survey))
    }

    /// Adds the next block. Its stripe is listed if `lists` says so, given whether the stripe is degraded.
    pub(in crate::rpc) fn add(
        &mut self,
        block: &Block,
        cluster: &Cluster,
        lists: impl Fn(bool) -> bool,
    ) {
        let Some(stripe) = &block.stripe else {
            self.run += usize::from(block.length == self.block_bytes);
            return;
        };
        self.end_run();
        let is_final = stripe.state == StripeState::Sealed && !stripe.must_dissolve;
        if !is_final || !self.goal.allows(stripe.scheme) {
            self.summary.pending_bytes += block.length;
        }
        if self.last_stripe.replace(Arc::clone(stripe)).is_some_and(|last| last.id == stripe.id) {
            return;
        }
        let is_degraded = stripe.is_protected() && !is_whole(cluster, stripe);
        self.summary.stripes += u32::from(stripe.is_protected());
        self.summary.degraded_stripes += u32::from(is_degraded);
        if lists(is_degraded) && self.summary.listed.len() < STRIPES_LISTED_MAX {
            let members = stripe.members.iter();
            self.summary.listed.push(wire::StripeReport {
                stripe_id: stripe.id.0,
                scheme: stripe.scheme.to_wire(),
                state: stripe.state.into(),
                margin: margin(cluster, stripe, |it| cluster.standing(it).is_live())
                    .map(|it| it as u32),
                members: members.map(|it| located_member(cluster, it, it.good.clone())).collect(),
            });
        }
    }

    fn end_run(&mut self) {
        let mut run = std::mem::take(&mut self.run);
        while let Some(size) = self.due.map(|scheme| scheme.next_stripe(run)).filter(|it| *it > 0) {
            self.summary.pending_bytes += size as u64 * self.block_bytes;
            run -= size;
        }
    }

    pub(in crate::rpc) fn finish(mut self) -> wire::FileErasure {
        self.end_run();
        // A converted file is not waiting for the cluster, even if no new file could be converted now.
        if self.due.is_some() && self.summary.pending_bytes == 0 {
            self.summary.why_replicated.clear();
        }
        self.summary.is_blocked = self.due.is_some() && !self.summary.why_replicated.is_empty();
        self.summary
    }
}
