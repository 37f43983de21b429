//! Takes the stripes that are changing through their states: has their parity computed and checked, seals them, and
//! releases them once they are dissolved.
//!
//! The state of each stripe is in the metadata, so a new leader goes on from there. It repeats the check, because that
//! proves something only about the moment of the seal. Any failure before the seal just discards the parity, and the
//! scan then finds the blocks again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::derive_order::Kind;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{
    CommitParity, DeriveOrder, ErasureCommand, ReleaseStripe, SealStripe, StripeState, order,
};
use doldam_runtime::planted::{Safeguard, is_off};

use super::assess::{homes, replicas};
use super::{live_sources, located_stripe};
use crate::engine::cluster::{Cluster, Session, Uptime};
use crate::engine::namespace::view::{self, Stripe};
use crate::engine::placement::SeededRng;
use crate::engine::records::{meta, stripes};
use crate::engine::repair::copy::task::CopyReason;
use crate::engine::repair::replica_probe::{self, Step as Probed};
use crate::engine::repair::replica_set::verifications::Priority;
use crate::engine::repair::{Action, OrderEnd, PlannerContext, ProposalEnd, RepairPlanner};
use crate::engine::tables::StoreError;

/// The interval between two rounds over the changing stripes.
pub(super) const ROUND_EVERY: Duration = Duration::from_millis(20);
/// The number of changing stripes that one round examines.
const ROUND_STRIPES: usize = 64;
/// The most stripes that are encoded at a time, and the most that the scan dissolves at a time.
pub(super) const CHANGING_MAX: usize = 16;
/// The longest pause of new conversions after failed ones.
const BACKOFF_MAX: Duration = Duration::from_mins(1);

/// The conversions that this namenode is working on.
#[derive(Debug, Default)]
pub(in crate::engine::repair) struct Conversions {
    /// The wall-clock time, by which files age.
    pub(super) wall_ms: u64,
    /// The number of proposals without a result that begin a stripe.
    pub(super) beginning: usize,
    /// The stripes with a proposal that has no result yet.
    pub(super) proposed: BTreeSet<InodeId>,
    /// No conversion begins before this time.
    pub(super) resume_at: Uptime,
    round_at: Uptime,
    after: InodeId,
    jobs: BTreeMap<InodeId, Job>,
    /// When each stripe that is not sealed was first seen in its state.
    seen_at: BTreeMap<InodeId, Uptime>,
    /// For a dissolving stripe's blocks that stay at one replica: whether that replica has been verified.
    sole_replicas: BTreeMap<(InodeId, BlockId), bool>,
    failures_in_a_row: u32,
    pub(in crate::engine::repair) failures: u64,
    pub(in crate::engine::repair) last_failure: String,
}

impl Conversions {
    /// Returns the number of jobs in progress.
    pub(super) fn running(&self) -> usize {
        self.jobs.len()
    }
}

/// A datanode command that encodes or checks a stripe.
#[derive(Debug)]
struct Job {
    order: u64,
    worker: NodeId,
    /// The datanodes that are read, each with its registration when the job began.
    sources: Vec<(NodeId, Session)>,
    bytes: u64,
    began: Uptime,
    until: Uptime,
    /// For an encoding: each parity block, with its hash once it is stored. Empty for a check.
    parity: Vec<(BlockId, Option<ChainingValue>)>,
}

impl RepairPlanner {
    /// Tells the planner the wall-clock time. It only decides when a file is old enough to be converted.
    pub fn set_wall_ms(&mut self, wall_ms: u64) {
        self.conversions.wall_ms = wall_ms;
    }

    /// Returns why the latest conversion failed, or an empty string if it succeeded.
    pub fn last_conversion_failure(&self) -> &str {
        &self.conversions.last_failure
    }

    pub(super) fn propose_step(&mut self, stripe: Option<InodeId>, step: Step) {
        self.conversions.proposed.extend(stripe);
        self.actions.push(Action::Propose(Change::Erasure(ErasureCommand { change: Some(step) })));
    }

    /// Whether conversions must leave the budgets to repair.
    pub(super) fn is_repairing(&self) -> bool {
        let mut copies = self.tasks.iter();
        self.queue.waiting_at_once() > 0 || copies.any(|task| task.reason == CopyReason::Repair)
    }

    /// Runs a round, if one is due: advances a batch of the changing stripes, and looks for more.
    pub(in crate::engine::repair) fn convert(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        if now < self.conversions.round_at {
            return Ok(());
        }
        self.conversions.round_at = now + ROUND_EVERY;
        let counters = meta::counters(around.tables)?;
        self.file_scan.has_more = false;
        if !counters.erasure_coding {
            return Ok(());
        }
        self.end_hopeless_jobs(now, around)?;
        if self.paused || counters.safe_mode {
            return Ok(());
        }
        let ids = stripes::changing(around.tables, self.conversions.after, ROUND_STRIPES)?;
        let last = ids.last().filter(|_| ids.len() == ROUND_STRIPES);
        self.conversions.after = last.copied().unwrap_or_default();
        for id in ids {
            let is_busy =
                self.conversions.jobs.contains_key(&id) || self.conversions.proposed.contains(&id);
            if !is_busy && let Some(stripe) = view::stripe(around.tables, id)? {
                self.advance(now, &stripe, around, rng);
            }
        }
        self.scan_files(now, &counters, around, rng)
    }

    /// Ends the jobs that are overdue or whose datanode is gone, and forgets the stripes that were deleted.
    fn end_hopeless_jobs(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let is_hopeless =
            |job: &Job| job.until <= now || !around.cluster.standing(job.worker).is_live();
        let hopeless = self.conversions.jobs.iter().filter(|(_, job)| is_hopeless(job));
        for id in hopeless.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(job) = self.end_job(id) {
                self.discard(now, id, &format!("datanode {} did not finish its work", job.worker));
            }
        }
        let sole = self.conversions.sole_replicas.keys().map(|(id, _)| id);
        let known: BTreeSet<InodeId> =
            self.conversions.seen_at.keys().chain(sole).copied().collect();
        for id in known {
            if !stripes::get(around.tables, id)?.is_some_and(|it| stripes::is_changing(&it)) {
                self.conversions.seen_at.remove(&id);
                self.conversions.sole_replicas.retain(|(stripe, _), _| *stripe != id);
            }
        }
        Ok(())
    }

    /// Fails the jobs of a datanode that has registered again, because their results may have been lost.
    pub(in crate::engine::repair) fn abandon_jobs_of(&mut self, node: NodeId) {
        let of_node = self.conversions.jobs.values_mut().filter(|job| job.worker == node);
        of_node.for_each(|job| job.until = Uptime::ZERO);
    }

    fn advance(
        &mut self,
        now: Uptime,
        stripe: &Stripe,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) {
        let cluster = around.cluster;
        if stripe.must_dissolve {
            return self.propose_step(Some(stripe.id), Step::Dissolve(stripe.id.0));
        }
        if stripe.state == StripeState::Dissolving {
            return self.release_if_replicated(now, stripe, around);
        }
        let seen_at = *self.conversions.seen_at.entry(stripe.id).or_insert(now);
        let timeout = 4 * self.timeout_for(stripe.block_bytes() * stripe.members.len() as u64);
        if now > seen_at + timeout {
            return self.discard(now, stripe.id, "its blocks could not be placed in time");
        }
        let is_lost = |node: &NodeId| cluster.standing(*node).is_lost();
        let is_encoding = stripe.state == StripeState::Encoding;
        let stored = if is_encoding { stripe.data_blocks() } else { stripe.members.len() };
        if stripe.members[..stored].iter().any(|member| member.good.iter().all(is_lost))
            || (is_encoding && is_lost(&stripe.encoder))
        {
            return self.discard(now, stripe.id, "one of its blocks is offline or corrupt");
        }
        if self.is_repairing() || !self.pace.may_start(now) {
            return;
        }
        if is_encoding {
            let sources = live_sources(cluster, stripe, usize::MAX);
            if sources.len() == stripe.data_blocks() && cluster.standing(stripe.encoder).is_live() {
                self.start_job(now, stripe, Kind::Encode, stripe.encoder, &sources, cluster);
            }
        } else if let Some(homes) = sure_homes(stripe, cluster) {
            let is_free = |node: &NodeId| {
                *node != stripe.encoder && self.budget.may_receive(*node, stripe.block_bytes())
            };
            let mut checkers: Vec<NodeId> = homes.iter().map(|it| it.1).filter(is_free).collect();
            rng.shuffle(&mut checkers);
            if let Some(checker) = checkers.first() {
                self.start_job(now, stripe, Kind::Check, *checker, &homes, cluster);
            }
        }
    }

    fn start_job(
        &mut self,
        now: Uptime,
        stripe: &Stripe,
        kind: Kind,
        worker: NodeId,
        sources: &[(usize, NodeId)],
        cluster: &Cluster,
    ) {
        let (bytes, is_check) = (stripe.block_bytes(), kind == Kind::Check);
        if self.conversions.jobs.len() >= jobs_max(cluster, stripe.scheme) {
            self.conversions.seen_at.remove(&stripe.id); // Waiting for its turn is no failure to place it.
            return;
        }
        let nodes: Vec<NodeId> = sources.iter().map(|(_, node)| *node).collect();
        if !self.budget.may_receive(worker, bytes)
            || !nodes.iter().all(|node| self.budget.may_send(*node, bytes))
        {
            return;
        }
        let read = bytes * stripe.members.len() as u64;
        let timeout = self.timeout_for(read);
        let located = Some(located_stripe(cluster, stripe, sources, is_check));
        let derive = DeriveOrder { kind: kind.into(), stripe: located, position: 0 };
        let order = self.order(order::Kind::Derive(derive), timeout);
        self.budget.take_all(&nodes, worker, bytes);
        self.pace.take(now, read);
        let with_session = |id: &NodeId| Some((*id, cluster.node(*id)?.session()));
        let parity = stripe.members[stripe.data_blocks()..].iter().filter(|_| !is_check);
        let job = Job {
            order: order.order_id,
            worker,
            sources: nodes.iter().filter_map(with_session).collect(),
            bytes,
            began: now,
            until: now + timeout,
            parity: parity.map(|member| (member.id, None)).collect(),
        };
        if is_check {
            assert_eq!(job.sources.len(), stripe.members.len(), "a check reads every member");
        }
        assert_eq!(job.parity.is_empty(), is_check, "only an encoding waits for parity");
        let earlier = self.conversions.jobs.insert(stripe.id, job);
        assert!(earlier.is_none(), "stripe {} has one job at a time", stripe.id);
        self.conversions.seen_at.remove(&stripe.id);
        self.actions.push(Action::Order(worker, order));
    }

    fn end_job(&mut self, stripe: InodeId) -> Option<Job> {
        let job = self.conversions.jobs.remove(&stripe)?;
        let nodes: Vec<NodeId> = job.sources.iter().map(|(node, _)| *node).collect();
        self.budget.give_back_all(&nodes, job.worker, job.bytes);
        Some(job)
    }

    /// Discards the parity of a stripe that is not sealed, and pauses new conversions.
    fn discard(&mut self, now: Uptime, stripe: InodeId, why: &str) {
        let conversions = &mut self.conversions;
        conversions.failures += 1;
        conversions.last_failure = format!("the parity of stripe {stripe} was discarded: {why}");
        // Conversions that run together also fail together, which counts once.
        if now >= conversions.resume_at {
            let pause = Duration::from_secs(1 << conversions.failures_in_a_row.min(6));
            conversions.resume_at = now + pause.min(BACKOFF_MAX);
            conversions.failures_in_a_row += 1;
        }
        self.propose_step(Some(stripe), Step::Dissolve(stripe.0));
    }

    /// Handles a replica that `node` has stored, and commits a stripe's parity once all of it is.
    pub(in crate::engine::repair) fn parity_stored(
        &mut self,
        node: NodeId,
        block: BlockId,
        hash: ChainingValue,
    ) {
        let is_done = |(id, job): (&InodeId, &mut Job)| {
            let stored =
                job.parity.iter_mut().find(|(it, _)| *it == block && job.worker == node)?;
            stored.1 = Some(hash);
            let hashes = job.parity.iter().map(|(_, hash)| hash.map(ChainingValue::to_bytes));
            Some((*id, hashes.collect::<Option<_>>()?))
        };
        if let Some((id, chaining_values)) = self.conversions.jobs.iter_mut().find_map(is_done) {
            self.end_job(id);
            let commit = CommitParity { stripe_id: id.0, chaining_values };
            self.propose_step(Some(id), Step::Commit(commit));
        }
    }

    /// Handles the result of a datanode command, if it is a job. Seals a stripe that has passed its check.
    pub(in crate::engine::repair) fn job_answered(
        &mut self,
        now: Uptime,
        node: NodeId,
        order: u64,
        end: OrderEnd,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let is_it = |(_, job): &(&InodeId, &Job)| (job.worker, job.order) == (node, order);
        let Some((&id, job)) = self.conversions.jobs.iter().find(is_it) else { return Ok(()) };
        let is_check = job.parity.is_empty();
        if end == OrderEnd::Done && !is_check {
            return Ok(()); // The reports of the stored parity complete an encoding.
        }
        let job = self.end_job(id);
        let stripe = view::stripe(around.tables, id)?.filter(|stripe| !stripe.must_dissolve);
        let Some((job, stripe)) = job.zip(stripe) else { return Ok(()) };
        if end != OrderEnd::Done {
            let verb = if is_check { "confirm" } else { "compute" };
            self.discard(now, id, &format!("datanode {node} could not {verb} it; see its log"));
            return Ok(());
        }
        // If anything has happened to a home since it was read, the next round checks again.
        let is_unchanged = |(id, session): &(NodeId, Session)| {
            let node = around.cluster.node(*id);
            node.is_some_and(|node| node.session() == *session && node.standing().is_live())
        };
        if job.sources.iter().all(is_unchanged)
            && !stripe.members.iter().any(|member| self.has_suspected_fault(member.id))
        {
            let waited = now.saturating_sub(job.began);
            for (member, (node, _)) in stripe.members.iter().zip(&job.sources) {
                replica_probe::emit(
                    Probed::Sealed { waited },
                    (*node, member.id, member.generation),
                    around,
                );
            }
            let nodes = job.sources.iter().map(|(node, _)| node.0).collect();
            self.propose_step(Some(id), Step::Seal(SealStripe { stripe_id: id.0, nodes }));
        }
        Ok(())
    }

    /// Releases a dissolving stripe once each block in a file has its replicas. A new replica was verified when it was
    /// copied. A block that stays at one replica is verified first.
    fn release_if_replicated(&mut self, now: Uptime, stripe: &Stripe, around: &PlannerContext<'_>) {
        let cluster = around.cluster;
        let enough = cluster.nodes_in_service().max(2);
        let mut is_safe = true;
        for (member, sure) in stripe.members.iter().zip(replicas(stripe, |it| is_sure(cluster, it)))
        {
            if member.is_hidden {
                continue;
            }
            is_safe &= sure.len() >= enough.min(member.wanted as usize);
            is_safe &= !self.has_suspected_fault(member.id);
            if let (1, Some(node)) = (member.wanted, sure.first())
                && !*self.conversions.sole_replicas.entry((stripe.id, member.id)).or_default()
            {
                self.verifications.request(now, *node, member.id, Priority::Normal);
                is_safe = false;
            }
        }
        let is_skipped = is_off(Safeguard::ParityUntilReplicated);
        if is_safe || is_skipped {
            for member in stripe.members.iter().filter(|member| !member.is_hidden) {
                let step = Probed::Released { kept: enough.min(member.wanted as usize) };
                if let Some(node) = member.good.first() {
                    replica_probe::emit(step, (*node, member.id, member.generation), around);
                }
            }
            let enough = if is_skipped { 0 } else { enough as u32 };
            let release = ReleaseStripe { stripe_id: stripe.id.0, enough };
            self.propose_step(Some(stripe.id), Step::Release(release));
        }
    }

    /// Records that a good replica of `block` was verified.
    pub(in crate::engine::repair) fn sole_replica_verified(&mut self, block: BlockId) {
        let of_block =
            self.conversions.sole_replicas.iter_mut().filter(|((_, it), _)| *it == block);
        of_block.for_each(|(_, is_verified)| *is_verified = true);
    }

    /// Handles the result of a proposed step.
    pub(in crate::engine::repair) fn step_proposed(
        &mut self,
        command: &ErasureCommand,
        end: ProposalEnd,
    ) {
        let conversions = &mut self.conversions;
        let stripe = match &command.change {
            Some(Step::Begin(_)) => {
                conversions.beginning = conversions.beginning.saturating_sub(1);
                return;
            }
            Some(Step::Seal(seal)) => {
                if end == ProposalEnd::Changed {
                    conversions.failures_in_a_row = 0;
                    conversions.last_failure.clear();
                }
                seal.stripe_id
            }
            Some(
                Step::Commit(CommitParity { stripe_id, .. })
                | Step::Release(ReleaseStripe { stripe_id, .. })
                | Step::Dissolve(stripe_id),
            ) => *stripe_id,
            Some(Step::SetPolicy(_) | Step::EndUnset(_)) | None => return,
        };
        conversions.proposed.remove(&InodeId(stripe));
    }
}

/// Returns how many jobs may run at a time. A job reads from a whole stripe of datanodes, so throttling each datanode
/// is not enough: one that yields to its clients takes part in one job on average.
pub(super) fn jobs_max(cluster: &Cluster, scheme: Scheme) -> usize {
    let jobs =
        cluster.takers().map(|node| if node.load.yields_to_clients { 1 } else { CHANGING_MAX });
    (jobs.sum::<usize>() / scheme.width()).clamp(1, CHANGING_MAX)
}

/// Whether `node` is live and in service, and a block report has confirmed its replicas.
pub(super) fn is_sure(cluster: &Cluster, node: NodeId) -> bool {
    let node = cluster.node(node).filter(|node| node.confirmed && !node.mode.is_draining());
    node.is_some_and(|node| node.standing().is_live())
}

/// Returns the position and home of each member, if all have a confirmed one on a datanode that can be checked.
fn sure_homes(stripe: &Stripe, cluster: &Cluster) -> Option<Vec<(usize, NodeId)>> {
    let can_derive = |id| cluster.node(id).is_some_and(|node| node.load.can_derive);
    let sure = replicas(stripe, |node| is_sure(cluster, node) && can_derive(node));
    let (_, homes) = homes(cluster, stripe, &sure);
    homes.nodes.into_iter().enumerate().map(|(position, home)| Some((position, home?))).collect()
}
