//! Connects the parts of the planner: gives each its events, and polls them in order of priority.

use doldam_proto::id::NodeId;
use doldam_proto::wire::command::Change;

use super::balance::moves::Balancer;
use super::erasure::ErasureCoding;
use super::replication::scanner::Scanner;
use super::replication::{Notice, Replication};
use super::retirement::Retirement;
use super::scheduler::{Scheduler, Turn};
use super::{Event, ProposalEnd, RepairLimits};
use crate::engine::cluster::{Mode, Uptime};
use crate::engine::placement::SeededRng;
use crate::engine::tables::StoreError;

/// The parts of the planner. The [module comment](super) describes them.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) replication: Replication,
    pub(super) scanner: Scanner,
    pub(super) retirement: Retirement,
    pub(super) erasure: ErasureCoding,
    pub(super) balancer: Balancer,
}

impl Parts {
    pub(super) fn new(limits: &RepairLimits, now: Uptime) -> Self {
        Self {
            replication: Replication::new(limits.tracked_max),
            scanner: Scanner::new(now),
            retirement: Retirement::default(),
            erasure: ErasureCoding::default(),
            balancer: Balancer::new(now),
        }
    }

    /// Lets each part do a bounded amount of work. An earlier one gets the scheduler's budget first.
    pub(super) fn poll(
        &mut self,
        turn: &mut Turn<'_>,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        self.replication.expire(turn)?;
        self.replication.unblock(turn);
        self.scan(turn)?;
        if !turn.scheduler.is_paused {
            self.replication.plan_due(
                turn,
                |block| self.balancer.moved_from(block),
                |turn, stripe| self.erasure.conversions.rescue(turn, stripe),
                rng,
            )?;
        } else if self.replication.replicas.pending_removals.clear() {
            self.scanner.rescan_queue();
        }
        self.erasure.poll(turn, &mut self.replication, rng)?;
        self.replication.replicas.issue_commands(turn)?;
        self.balancer.poll(turn, &mut self.replication)
    }

    /// Returns whether another poll has work to do immediately.
    pub(super) fn has_backlog(&self, scheduler: &Scheduler) -> bool {
        let has_plans = self.replication.has_plans(scheduler) || self.erasure.file_scan.has_more;
        self.scanner.has_work() || self.retirement.has_work() || (!scheduler.is_paused && has_plans)
    }

    /// Assesses the next batch of each scan.
    pub(super) fn scan(&mut self, turn: &mut Turn<'_>) -> Result<(), StoreError> {
        self.scanner.survey(turn, &mut self.replication)?;
        self.deliver_notices(turn.now);
        // The batch is chosen before the other scans fill the queue, so that they cannot starve it.
        let batch = self.retirement.next_batch(turn, self.replication.queue())?;
        self.scanner.scan(turn, &mut self.replication)?;
        let needy =
            batch.as_ref().map_or(Ok(0), |batch| batch.assess(turn, &mut self.replication))?;
        self.deliver_notices(turn.now);
        if let Some(batch) = batch {
            self.retirement.passed(turn.now, &batch, needy);
        }
        Ok(())
    }

    /// Tells the other parts what replication has done.
    fn deliver_notices(&mut self, now: Uptime) {
        for notice in self.replication.take_notices() {
            match notice {
                Notice::CopyAdded(task) => self.balancer.copy_added(&task),
                Notice::CopyFailed(block) => self.balancer.copy_failed(block),
                Notice::RemovalEnded(block, node) => self.balancer.removal_ended(now, block, node),
                Notice::Verified(block) => self.erasure.conversions.replica_verified(block),
                Notice::StillNeeded(node) => self.retirement.still_needed(node),
            }
        }
    }

    /// Gives an event to the parts that need it.
    pub(super) fn handle_event(
        &mut self,
        turn: &mut Turn<'_>,
        event: Event,
    ) -> Result<(), StoreError> {
        let now = turn.now;
        let Self { replication, scanner, erasure, balancer, .. } = self;
        let replicas = &mut replication.replicas;
        match event {
            Event::NodeLive(node) => scanner.node_live(node, replication.queue()),
            Event::NodeSuspect(node) => self.node_lost(turn, node)?,
            Event::NodeDead(node) => {
                replicas.deletions.forget_waiting(node);
                self.node_lost(turn, node)?;
            }
            Event::NodeRegistered(node) => {
                scanner.node_returned(node);
                erasure.conversions.abandon_jobs_of(node);
                replication.node_registered(turn, node)?;
            }
            Event::ModeChanged(node) => {
                self.mode_changed(now, node, turn.around.cluster.mode(node));
            }
            Event::NodeConfirmed(_) | Event::RepairResumed => {
                scanner.reconsider_all(replication.queue());
            }
            Event::Overflowed => scanner.changes_missed(),
            Event::BalanceStarted { threshold_ppm, bytes_per_sec } => {
                balancer.start(now, threshold_ppm, bytes_per_sec);
            }
            Event::BalanceStopped => balancer.stop(now),
            Event::AutoBalanceSet(on) => balancer.switch_automatic(now, on),
            Event::ErasurePolicyChanged => erasure.file_scan.hurry(),
            Event::BlocksChanged(blocks) => {
                blocks.into_iter().try_for_each(|block| replication.consider(turn, block))?;
            }
            Event::OrphanReplicas(orphans) => {
                orphans.into_iter().try_for_each(|key| replication.orphaned(turn, key))?;
            }
            Event::Stored(node, replica, hash) => {
                erasure.conversions.parity_stored(turn.scheduler, node, replica.block, hash);
                replication.stored(turn, node, &replica, hash)?;
            }
            Event::Dropped(node, block, generation) => {
                replication.dropped(turn, (node, block, generation))?;
            }
            Event::Open(node, block, generation) => {
                replicas.open(turn, (node, block, generation))?;
            }
            Event::Bad(node, block, generation) => {
                replicas.quarantined(turn, (node, block, generation))?;
            }
            Event::Intact(node, replica, hash) => replicas.intact(turn, node, replica, hash)?,
            Event::Suspected(node, block, generation) => {
                replicas.verify(turn, (node, block, generation))?;
            }
            Event::Found(node, finding) => replicas.found(turn, node, finding)?,
            Event::BlockReportConfirmed { node, at } => replicas.pending_removals.shown(node, at),
            Event::Answered(node, order, end) => {
                erasure.conversions.job_answered(turn, replicas, node, order, end)?;
                replication.answered(turn, node, order, end)?;
            }
            Event::Proposed(change, end) => self.proposed(turn, &change, end)?,
        }
        self.deliver_notices(now);
        Ok(())
    }

    fn node_lost(&mut self, turn: &mut Turn<'_>, node: NodeId) -> Result<(), StoreError> {
        self.replication.end_copies_of(turn, node)?;
        self.scanner.node_lost(turn, node)
    }

    fn mode_changed(&mut self, now: Uptime, node: NodeId, mode: Mode) {
        self.retirement.mode_changed(now, node, mode);
        self.scanner.mode_changed(node, mode, self.replication.queue());
    }

    /// Gives the result of a change to the part that proposed it.
    fn proposed(
        &mut self,
        turn: &mut Turn<'_>,
        change: &Change,
        end: ProposalEnd,
    ) -> Result<(), StoreError> {
        match change {
            Change::AddReplica(command) => self.replication.addition_ended(turn, command, end),
            Change::RemoveReplica(command) => self.replication.removal_ended(turn, command, end),
            Change::MarkBadReplica(command) => self.replication.marking_ended(turn, command, end),
            Change::Erasure(command) => {
                self.erasure.step_proposed(command, end);
                Ok(())
            }
            Change::Mkdir(_)
            | Change::Create(_)
            | Change::CreateWhole(_)
            | Change::Entry(_)
            | Change::Trash(_)
            | Change::ExpireTrash(_)
            | Change::Concat(_)
            | Change::BeginPatch(_)
            | Change::SetLocks(_)
            | Change::AllocateBlock(_)
            | Change::CommitBlocks(_)
            | Change::Complete(_)
            | Change::RecoverBlock(_)
            | Change::Flush(_)
            | Change::Append(_)
            | Change::BeginRecovery(_)
            | Change::FinishRecovery(_)
            | Change::CatchUp(_)
            | Change::Abandon(_)
            | Change::ExpireLease(_)
            | Change::Rename(_)
            | Change::Delete(_)
            | Change::SetReplication(_)
            | Change::SetTimes(_)
            | Change::RegisterNode(_)
            | Change::CollectGarbage(_)
            | Change::ForgetRequests(_)
            | Change::SetNodeMode(_)
            | Change::SkipBlocks(_)
            | Change::DiscardUnknown(_)
            | Change::Hadoop(_)
            | Change::Security(_)
            | Change::SetAttributes(_)
            | Change::SetXattr(_)
            | Change::RemoveXattr(_)
            | Change::NoteClock(_)
            | Change::NoteGeneration(_)
            | Change::NoteReads(_)
            | Change::SetPolicy(_)
            | Change::CountTotals(_)
            | Change::Census(_)
            | Change::IndexCrowded(_)
            | Change::AdoptOpenBlocks(_)
            | Change::Object(_)
            | Change::SetUserQuota(_)
            | Change::ChangeAcl(_)
            | Change::SetAutoBalance(_)
            | Change::SetSafeMode(_)
            | Change::CreateSnapshot(_)
            | Change::DeleteSnapshot(_)
            | Change::Snapshot(_)
            | Change::AgeHistory(_)
            | Change::History(_)
            | Change::Format(_) => Ok(()),
        }
    }
}
