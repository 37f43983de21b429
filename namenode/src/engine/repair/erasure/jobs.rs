//! The datanode commands that split, encode and check a stripe. Each stripe has at most one such *job* at a time.

use std::ops::Range;

use doldam_proto::digest::ChainingValue;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire::derive_order::Kind;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{CommitParity, DeriveOrder, SealStripe, order};

use super::convert::Conversions;
use super::homes::may_be_home;
use super::{CONVERSIONS_MIN, conversions_max, located_stripe};
use crate::engine::cluster::{Cluster, Session, Uptime};
use crate::engine::namespace::view::{self, Stripe};
use crate::engine::repair::OrderEnd;
use crate::engine::repair::replica_probe::{self, Step as Probed};
use crate::engine::repair::replica_set::ReplicaSets;
use crate::engine::repair::scheduler::{Scheduler, Turn};
use crate::engine::tables::StoreError;

/// A datanode command that splits, encodes or checks a stripe.
#[derive(Debug)]
pub(super) struct Job {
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

impl Conversions {
    /// Has `worker` read the `sources`, each a position and a datanode, if the limits allow that.
    pub(super) fn start_job(
        &mut self,
        turn: &mut Turn<'_>,
        stripe: &Stripe,
        kind: Kind,
        worker: NodeId,
        sources: &[(usize, NodeId)],
    ) {
        let now = turn.now;
        let cluster = turn.around.cluster;
        let scheduler = &mut *turn.scheduler;
        let bytes = stripe.layout.member_bytes;
        let is_check = kind == Kind::Check;
        if !has_room_for_job(cluster, stripe.scheme, self.jobs.len()) {
            self.seen_at.remove(&stripe.id); // Waiting for its turn is no failure to place it.
            return;
        }
        let nodes: Vec<NodeId> = sources.iter().map(|(_, node)| *node).collect();
        if !scheduler.budget.may_receive(worker, bytes)
            || !nodes.iter().all(|node| scheduler.budget.may_send(*node, bytes))
        {
            return;
        }
        let read = bytes * stripe.members.len() as u64;
        let timeout = scheduler.timeout_for(read);
        let located = Some(located_stripe(cluster, stripe, sources, is_check));
        let derive = DeriveOrder { kind: kind.into(), stripe: located, position: 0 };
        let order = scheduler.send(worker, order::Kind::Derive(derive), timeout);
        scheduler.budget.take_all(&nodes, worker, bytes);
        scheduler.pace.take(now, read);
        let with_session = |id: &NodeId| Some((*id, cluster.node(*id)?.session()));
        let outputs = stripe.members[positions(stripe, kind).1].iter();
        let job = Job {
            order,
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
        let earlier = self.jobs.insert(stripe.id, job);
        assert!(earlier.is_none(), "stripe {} has one job at a time", stripe.id);
        self.seen_at.remove(&stripe.id);
    }

    fn end_job(&mut self, scheduler: &mut Scheduler, stripe: InodeId) -> Option<Job> {
        let job = self.jobs.remove(&stripe)?;
        let nodes: Vec<NodeId> = job.sources.iter().map(|(node, _)| *node).collect();
        scheduler.budget.give_back_all(&nodes, job.worker, job.bytes);
        Some(job)
    }

    /// Ends the jobs that are overdue or whose datanode is gone.
    pub(super) fn end_hopeless_jobs(&mut self, turn: &mut Turn<'_>) {
        let is_hopeless = |job: &Job| {
            job.until <= turn.now || !turn.around.cluster.standing(job.worker).is_live()
        };
        let hopeless = self.jobs.iter().filter(|(_, job)| is_hopeless(job));
        for id in hopeless.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(job) = self.end_job(turn.scheduler, id) {
                self.discard(turn, id, &format!("datanode {} did not finish its work", job.worker));
            }
        }
    }

    /// Fails the jobs of a datanode that has registered again, because their results may have been lost.
    pub(crate) fn abandon_jobs_of(&mut self, node: NodeId) {
        let of_node = self.jobs.values_mut().filter(|job| job.worker == node);
        of_node.for_each(|job| job.until = Uptime::ZERO);
    }

    /// Handles a replica that `node` has stored, and commits a stripe's pieces or parity once all are.
    pub(crate) fn parity_stored(
        &mut self,
        scheduler: &mut Scheduler,
        node: NodeId,
        block: BlockId,
        hash: ChainingValue,
    ) {
        let is_done = |(id, job): (&InodeId, &mut Job)| {
            let stored = job
                .outputs
                .iter_mut()
                .find(|(output, _)| *output == block && job.worker == node)?;
            stored.1 = Some(hash);
            let hashes = job.outputs.iter().map(|(_, hash)| hash.map(ChainingValue::to_bytes));
            Some((*id, hashes.collect::<Option<_>>()?))
        };
        if let Some((id, chaining_values)) = self.jobs.iter_mut().find_map(is_done) {
            self.end_job(scheduler, id);
            let commit = CommitParity { stripe_id: id.0, chaining_values };
            self.propose_step(scheduler, Some(id), Step::Commit(commit));
        }
    }

    /// Handles the result of a datanode command, if it is a job. Seals a stripe that has passed its check.
    pub(crate) fn job_answered(
        &mut self,
        turn: &mut Turn<'_>,
        replicas: &ReplicaSets,
        node: NodeId,
        order: u64,
        end: OrderEnd,
    ) -> Result<(), StoreError> {
        let Turn { now, around, .. } = *turn;
        let is_answered = |(_, job): &(&InodeId, &Job)| (job.worker, job.order) == (node, order);
        let Some((&id, job)) = self.jobs.iter().find(is_answered) else { return Ok(()) };
        let is_check = job.outputs.is_empty();
        if end == OrderEnd::Done && !is_check {
            return Ok(()); // The reports of the stored parity complete an encoding.
        }
        let job = self.end_job(turn.scheduler, id);
        let stripe = view::stripe(around.tables, id)?.filter(|stripe| !stripe.must_dissolve);
        let Some((job, stripe)) = job.zip(stripe) else { return Ok(()) };
        if end != OrderEnd::Done {
            let verb = if is_check { "confirm" } else { "compute" };
            self.discard(turn, id, &format!("datanode {node} could not {verb} it; see its log"));
            return Ok(());
        }
        // If anything has happened to a home since it was read, the next round checks again.
        let is_unchanged = |(id, session): &(NodeId, Session)| {
            let node = around.cluster.node(*id);
            node.is_some_and(|node| node.session() == *session && node.standing().is_live())
                && may_be_home(around.cluster, *id)
        };
        if job.sources.iter().all(is_unchanged)
            && !stripe.members.iter().any(|member| replicas.has_suspected_fault(member.id))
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
            self.propose_step(
                turn.scheduler,
                Some(id),
                Step::Seal(SealStripe { stripe_id: id.0, nodes }),
            );
        }
        Ok(())
    }
}

/// Returns the positions of the blocks that a job reads, and of those that it stores.
pub(super) fn positions(stripe: &Stripe, kind: Kind) -> (Range<usize>, Range<usize>) {
    let data = stripe.data_blocks();
    let width = stripe.members.len();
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
