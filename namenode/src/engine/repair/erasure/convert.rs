//! Takes the stripes that are changing through their states: has their pieces and parity computed and checked, seals
//! them, and releases them once they are dissolved.
//!
//! The state of each stripe is in the metadata, so a new leader goes on from there. It repeats the check, because that
//! proves something only about the moment of the seal. Any failure before the seal just discards the parity, and the
//! scan then finds the blocks again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::derive_order::Kind;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{
    CommitParity, DeriveOrder, ErasureCommand, ReleaseStripe, SealStripe, SetStripeRules,
    StripeState, UpgradeStripes, order,
};

use super::assess::{is_whole, replicas};
use super::dissolve::{Attempt, kept_free_if_marked};
use super::homes::{homes_to_seal, may_be_home};
use super::scan::Finding;
use super::{CONVERSIONS_MIN, conversions_max, located_stripe};
use crate::engine::cluster::{Cluster, Session, Uptime};
use crate::engine::namespace::view::{self, Stripe};
use crate::engine::placement::SeededRng;
use crate::engine::records::{meta, stripes};
use crate::engine::repair::copy::task::CopyReason;
use crate::engine::repair::replica_probe::{self, Step as Probed};
use crate::engine::repair::{Action, OrderEnd, PlannerContext, ProposalEnd, RepairPlanner};
use crate::engine::tables::StoreError;

/// The interval between two rounds over the changing stripes.
pub(super) const ROUND_EVERY: Duration = Duration::from_millis(20);
/// The number of changing stripes that one round examines.
const ROUND_STRIPES: usize = 64;
/// The longest pause of new conversions after failed ones.
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// A stripe is no longer active if it has made no progress for this long.
const ACTIVE_FOR: Duration = Duration::from_secs(2);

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
    /// The highest id of a changing stripe that a round has seen.
    newest: InodeId,
    /// The stripes that make progress, which every round examines. Each has the time at which it stops counting as
    /// active, and the bytes that it still needs for replicas.
    active: BTreeMap<InodeId, (Uptime, u64)>,
    /// The limit of `active` in a large cluster.
    active_max: usize,
    /// Whether a marked stripe was not dissolved for lack of space.
    lacks_space: Finding,
    is_upgrading: bool,
    jobs: BTreeMap<InodeId, Job>,
    /// When each stripe that is not sealed was first seen in its state.
    seen_at: BTreeMap<InodeId, Uptime>,
    /// For a dissolving stripe's blocks that stay at one replica: whether that replica has been verified.
    pub(super) sole_replicas: BTreeMap<(InodeId, BlockId), bool>,
    failures_in_a_row: u32,
    pub(in crate::engine::repair) failures: u64,
    pub(in crate::engine::repair) last_failure: String,
}

impl Conversions {
    /// Returns the number of jobs in progress.
    pub(super) fn running(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn note_active(&mut self, now: Uptime, stripe: InodeId, needed: u64) {
        if self.active.len() < self.active_max.max(ROUND_STRIPES)
            || self.active.contains_key(&stripe)
        {
            self.active.insert(stripe, (now + ACTIVE_FOR, needed));
        }
    }

    pub(super) fn is_active(&self, stripe: InodeId) -> bool {
        self.active.contains_key(&stripe)
    }

    pub(super) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Returns the number of active stripes that are being dissolved, and the bytes that they still need.
    pub(super) fn dissolving(&self) -> (usize, u64) {
        let needed = self.active.values().map(|(_, needed)| *needed).filter(|needed| *needed > 0);
        (needed.clone().count(), needed.sum())
    }

    /// Whether conversions have kept failing until recently.
    pub(super) fn is_failing(&self, now: Uptime) -> bool {
        self.failures_in_a_row > 0 && now < self.resume_at + BACKOFF_MAX
    }
}

/// A datanode command that splits, encodes or checks a stripe.
#[derive(Debug)]
struct Job {
    order: u64,
    worker: NodeId,
    /// The datanodes that are read, each with its registration when the job began.
    sources: Vec<(NodeId, Session)>,
    bytes: u64,
    began: Uptime,
    until: Uptime,
    /// Each piece or parity block that the job stores, with its hash once it is stored. Empty for a check.
    outputs: Vec<(BlockId, Option<ChainingValue>)>,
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

    /// Returns whether stripes are not converted back, because that would fill the cluster.
    pub(in crate::engine::repair) fn lacks_space(&self) -> bool {
        self.conversions.lacks_space.holds() || self.file_scan.lacks_space.holds()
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
        let mut ids = BTreeSet::from_iter(ids);
        let changing_max = conversions_max(around.cluster);
        self.conversions.active_max = 4 * changing_max;
        ids.extend(stripes::changing(around.tables, self.conversions.newest, changing_max)?);
        self.conversions.newest =
            self.conversions.newest.max(ids.last().copied().unwrap_or_default());
        self.conversions.active.retain(|_, (until, _)| now < *until);
        ids.extend(self.conversions.active.keys());
        for id in ids {
            if self.conversions.jobs.contains_key(&id) {
                self.conversions.note_active(now, id, 0);
            } else if !self.conversions.proposed.contains(&id) {
                match view::stripe(around.tables, id)? {
                    Some(stripe) => self.advance(now, &stripe, around, rng)?,
                    None => _ = self.conversions.active.remove(&id),
                }
            }
        }
        if self.conversions.after == InodeId::default() {
            self.conversions.lacks_space.end_pass();
        }
        if counters.sealed_stripes > 0 && !stripes::is_upgraded(around.tables)? {
            if !std::mem::replace(&mut self.conversions.is_upgrading, true) {
                self.propose_step(None, Step::Upgrade(UpgradeStripes {}));
            }
            return Ok(());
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
    ) -> Result<(), StoreError> {
        match stripe.state {
            _ if stripe.must_dissolve && may_be_last_copy(stripe, around.cluster) => {}
            _ if stripe.must_dissolve => {
                let attempt =
                    self.try_to_dissolve(now, stripe, kept_free_if_marked(stripe), around)?;
                self.conversions.lacks_space.note(attempt == Attempt::NoSpace);
            }
            StripeState::Encoding | StripeState::Encoded => {
                self.encode(now, stripe, around.cluster, rng);
            }
            StripeState::Sealed => _ = self.conversions.active.remove(&stripe.id),
            StripeState::Dissolving => {
                self.note_progress(now, stripe);
                self.release_if_replicated(now, stripe, around);
            }
        }
        Ok(())
    }

    /// Starts the next job for a stripe that is not sealed, or discards its parity.
    fn encode(&mut self, now: Uptime, stripe: &Stripe, cluster: &Cluster, rng: &mut SeededRng) {
        if may_be_last_copy(stripe, cluster) {
            self.conversions.seen_at.remove(&stripe.id);
            if stripe.state != StripeState::Encoded || !is_whole(cluster, stripe) {
                return;
            }
        }
        self.conversions.note_active(now, stripe.id, 0);
        let seen_at = *self.conversions.seen_at.entry(stripe.id).or_insert(now);
        let timeout =
            4 * self.timeout_for(stripe.layout.member_bytes * stripe.members.len() as u64);
        if now > seen_at + timeout {
            return self.discard(now, stripe.id, "its blocks could not be placed in time");
        }
        let is_lost = |node: &NodeId| cluster.standing(*node).is_lost();
        let kind = match stripe.state {
            StripeState::Encoding if stripe.members[0].chaining_value == ChainingValue([0; 32]) => {
                Kind::Split
            }
            StripeState::Encoding => Kind::Encode,
            StripeState::Encoded | StripeState::Sealed | StripeState::Dissolving => Kind::Check,
        };
        let inputs =
            || stripe.blocks().enumerate().filter(|(at, _)| positions(stripe, kind).0.contains(at));
        let is_encoding = kind != Kind::Check;
        if inputs().any(|(_, block)| block.good.iter().all(is_lost))
            || (is_encoding && is_lost(&stripe.encoder))
        {
            return self.discard(now, stripe.id, "one of its blocks is offline or corrupt");
        }
        if self.is_repairing() || !self.pace.may_start(now) {
            return;
        }
        if is_encoding {
            let is_live = |node: &&NodeId| cluster.standing(**node).is_live();
            let sources = inputs().map(|(at, block)| Some((at, *block.good.iter().find(is_live)?)));
            if let Some(sources) = sources.collect::<Option<Vec<_>>>()
                && cluster.standing(stripe.encoder).is_live()
            {
                self.start_job(now, stripe, kind, stripe.encoder, &sources, cluster);
            }
        } else if let Some(homes) = sure_homes(stripe, cluster) {
            let is_free = |node: &NodeId| {
                *node != stripe.encoder
                    && self.budget.may_receive(*node, stripe.layout.member_bytes)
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
        let (bytes, is_check) = (stripe.layout.member_bytes, kind == Kind::Check);
        if !has_room_for_job(cluster, stripe.scheme, self.conversions.jobs.len()) {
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
        let outputs = stripe.members[positions(stripe, kind).1].iter();
        let job = Job {
            order: order.order_id,
            worker,
            sources: nodes.iter().filter_map(with_session).collect(),
            bytes,
            began: now,
            until: now + timeout,
            outputs: outputs.map(|member| (member.id, None)).collect(),
        };
        if is_check {
            assert_eq!(job.sources.len(), stripe.members.len(), "a check reads every member");
        }
        assert_eq!(job.outputs.is_empty(), is_check, "only a check stores nothing");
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

    /// Handles a replica that `node` has stored, and commits a stripe's pieces or parity once all are.
    pub(in crate::engine::repair) fn parity_stored(
        &mut self,
        node: NodeId,
        block: BlockId,
        hash: ChainingValue,
    ) {
        let is_done = |(id, job): (&InodeId, &mut Job)| {
            let stored =
                job.outputs.iter_mut().find(|(it, _)| *it == block && job.worker == node)?;
            stored.1 = Some(hash);
            let hashes = job.outputs.iter().map(|(_, hash)| hash.map(ChainingValue::to_bytes));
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
        let is_check = job.outputs.is_empty();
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
                && may_be_home(around.cluster, *id)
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
            Some(Step::Upgrade(_)) => {
                conversions.is_upgrading = false;
                return;
            }
            Some(Step::UpdateBacklog(_)) => return self.file_scan.updates_proposed(end),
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
                | Step::SetRules(SetStripeRules { stripe_id, .. })
                | Step::Dissolve(stripe_id)
                | Step::Rescue(stripe_id),
            ) => *stripe_id,
            Some(Step::SetPolicy(_) | Step::EndUnset(_) | Step::Adopt(_) | Step::Salvage(_))
            | None => return,
        };
        conversions.proposed.remove(&InodeId(stripe));
    }
}

/// Whether a stripe that is not sealed may be all that is left of one of its blocks. It must then stay.
fn may_be_last_copy(stripe: &Stripe, cluster: &Cluster) -> bool {
    let has_replica = |node: &NodeId| {
        cluster.node(*node).is_some_and(|node| node.confirmed && node.standing().is_live())
    };
    stripe.layout.has_manifest
        && !stripe.is_protected()
        && stripe.in_files().any(|block| !block.good.iter().any(has_replica))
}

/// Returns the positions of the blocks that a job reads, and of those that it stores.
fn positions(stripe: &Stripe, kind: Kind) -> (Range<usize>, Range<usize>) {
    let (data, width) = (stripe.data_blocks(), stripe.members.len());
    match kind {
        Kind::Split => (width..width + stripe.split_blocks.len(), 0..data),
        Kind::Encode => (0..data, data..width),
        Kind::Check | Kind::Rebuild | Kind::Unspecified => (0..width, 0..0),
    }
}

/// Whether a job may join the `running` ones. A job reads from a whole stripe of datanodes, so throttling each datanode
/// is not enough: one that yields to its clients takes part in one job on average.
pub(super) fn has_room_for_job(cluster: &Cluster, scheme: Scheme, running: usize) -> bool {
    let summary = cluster.summary();
    let parts = summary.yielding + (summary.takers.nodes - summary.yielding) * CONVERSIONS_MIN;
    running < (parts / scheme.width()).clamp(1, conversions_max(cluster))
}

/// Whether `node` is live and not draining, and a block report has confirmed its replicas.
pub(super) fn is_sure(cluster: &Cluster, node: NodeId) -> bool {
    let node = cluster.node(node).filter(|node| node.confirmed && !node.mode.is_draining());
    node.is_some_and(|node| node.standing().is_live())
}

/// Returns the position and home of each member, if all have a confirmed one on a datanode that can be checked.
fn sure_homes(stripe: &Stripe, cluster: &Cluster) -> Option<Vec<(usize, NodeId)>> {
    let is_fit = |node| is_sure(cluster, node) && may_be_home(cluster, node);
    let homes = homes_to_seal(cluster, stripe, &replicas(stripe, is_fit));
    homes.nodes.into_iter().enumerate().map(|(position, home)| Some((position, home?))).collect()
}
