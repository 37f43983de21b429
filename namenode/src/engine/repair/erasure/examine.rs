//! Examines the blocks of one file, and proposes the changes that its erasure coding policy asks for.
//!
//! Blocks stay replicated while so many of their replicas are [shared](crate::engine::cluster::sharing) that a stripe
//! would take more space than it frees.
//!
//! A stripe that must be made again is dissolved only if the cluster can make the new one, and only just before that.
//! So a change of the scheme needs space for a few stripes, and not for the replicas of all files.

use doldam_proto::erasure::{DATA_BLOCKS_MAX, Layout, Scheme};
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{
    BeginStripe, BlockRecord, CountersRecord, SetStripeRules, StripeRecord, StripeState,
};

use super::conversions_max;
use super::convert::{Conversions, is_sure};
use super::dissolve::{Attempt, KEPT_FREE, kept_free_to_recode};
use super::homes::{may_be_home, rule_to_seal};
use super::jobs::has_room_for_job;
use super::room::Room;
use super::scan::BATCH;
use crate::engine::cluster::Node;
use crate::engine::namespace::erasure::policy::{Exemption, Goal};
use crate::engine::namespace::erasure::shape::Shape;
use crate::engine::namespace::view;
use crate::engine::placement::stripe::obstacle;
use crate::engine::placement::{
    PlacementPolicy, PlacementRequest, RackAware, SeededRng, explain, sample,
};
use crate::engine::records::{BREAK, CONTINUE, blocks, inodes, stripes};
use crate::engine::repair::PlannerContext;
use crate::engine::repair::replication::Replication;
use crate::engine::repair::scheduler::Turn;
use crate::engine::tables::StoreError;

/// No stripe is dissolved to be made again while this many are changing.
const RECODING_MAX: usize = 8;

/// What the files of one round are examined with.
pub(super) struct Round<'a, 'b> {
    pub(super) turn: &'a mut Turn<'b>,
    pub(super) conversions: &'a mut Conversions,
    pub(super) replication: &'a Replication,
    pub(super) counters: &'a CountersRecord,
    pub(super) wall_ms: u64,
    pub(super) rng: &'a mut SeededRng,
}

/// What the walk below one directory has found so far.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The next block of the current file.
    pub(super) index: u32,
    /// Whether the walk has met a stripe that must be converted back.
    pub(super) is_unfinished: bool,
    /// Whether no datanode could take a new stripe.
    pub(super) has_failed: bool,
    /// Whether a stripe was not made or dissolved for lack of space.
    pub(super) lacks_space: bool,
    /// The wall-clock time at which the current file must be examined again, even if it does not change.
    pub(super) again_ms: Option<u64>,
}

/// The result of examining a batch of a file's blocks.
pub(super) enum Examined {
    /// The walk continues at this block.
    UpTo(u32),
    /// The walk waits at this block for other stripes.
    Waits(u32),
    Done,
}

/// What the policy asks of the file.
struct Plan {
    goal: Goal,
    /// How the file is converted, if it is due and the cluster can do that.
    due: Option<Shape>,
    is_strict: bool,
    block_bytes: u64,
    /// When the file may become due, if it waits for its age or for the cluster.
    again_ms: Option<u64>,
}

impl Plan {
    fn changes_rules_of(&self, record: &StripeRecord) -> bool {
        self.goal.coding().is_some_and(|(scheme, _)| scheme.to_wire() == record.scheme)
            && record.state() == StripeState::Sealed
            && record.is_strict != self.is_strict
    }
}

/// What becomes of a stripe that the walk has reached, or could begin.
#[derive(PartialEq)]
enum Fate {
    /// The walk passes it.
    Passed,
    /// The walk waits for it: its blocks will soon be free for a new stripe, or it must wait for its turn.
    Awaited,
}

impl Round<'_, '_> {
    /// Examines the next blocks of the file `id`, and charges them to `left`.
    pub(super) fn examine(
        &mut self,
        id: InodeId,
        progress: &mut Progress,
        left: &mut usize,
    ) -> Result<Examined, StoreError> {
        let tables = self.turn.around.tables;
        let Some(plan) = self.plan_for(id)? else { return Ok(Examined::Done) };
        progress.again_ms = progress.again_ms.into_iter().chain(plan.again_ms).min();
        let mut batch: Vec<(u32, BlockRecord)> = Vec::new();
        blocks::scan(tables, id, progress.index, &mut |index, block| {
            batch.push((index, block));
            if batch.len() == BATCH { BREAK } else { CONTINUE }
        })?;
        *left = left.saturating_sub(batch.len());
        // The size of a stripe depends on the blocks after it, so the last ones of a full batch are read again.
        let end = if batch.len() == BATCH { BATCH - 2 * DATA_BLOCKS_MAX } else { batch.len() };
        let mut at = 0;
        while let Some((index, block)) = batch.get(at).filter(|_| at < end) {
            let rest = batch[at..].iter().map(|(_, block)| block);
            if block.stripe_id != 0 {
                if self.judge(&plan, InodeId(block.stripe_id), progress)? == Fate::Awaited {
                    return Ok(Examined::Waits(*index));
                }
                at += rest.take_while(|next| next.stripe_id == block.stripe_id).count();
                continue;
            }
            let Some(shape) = plan.due else {
                at += 1;
                continue;
            };
            let run: Vec<_> =
                rest.take_while(|block| block.stripe_id == 0).take(2 * DATA_BLOCKS_MAX).collect();
            let offset = u64::from(*index) * plan.block_bytes;
            let range = offset..offset + run.iter().map(|block| block.length).sum::<u64>();
            if let Some((_, next)) = batch.get(at + run.len()).filter(|_| !shape.is_decided(&range))
                && self.judge(&plan, InodeId(next.stripe_id), progress)? == Fate::Awaited
            {
                return Ok(Examined::Waits(*index));
            }
            let Some(layout) = shape.next_stripe(range) else {
                at += run.len();
                continue;
            };
            progress.again_ms = Some(0);
            let held = &run[..layout.length.div_ceil(plan.block_bytes) as usize];
            if self.convert(shape, plan.is_strict, &layout, held, progress) == Fate::Awaited {
                return Ok(Examined::Waits(*index));
            }
            at += held.len();
        }
        Ok(match batch.last().filter(|_| batch.len() == BATCH) {
            Some((last, _)) => Examined::UpTo(batch.get(at).map_or(last + 1, |(index, _)| *index)),
            None => Examined::Done,
        })
    }

    fn plan_for(&self, id: InodeId) -> Result<Option<Plan>, StoreError> {
        let PlannerContext { tables, cluster, .. } = *self.turn.around;
        let record = inodes::get(tables, id)?.filter(|record| record.parent_id != 0);
        let Some((record, file)) =
            record.as_ref().and_then(|record| Some((record, record.file.as_ref()?)))
        else {
            return Ok(None);
        };
        let goal = Goal::of(tables, id, record)?;
        let is_strict = goal.coding().is_some_and(|(_, policy)| !policy.ignore_topology);
        let due = goal.due(record, file, self.wall_ms);
        let exemption = due.err();
        let due = due
            .ok()
            .map(|(shape, _)| shape)
            .filter(|shape| obstacle(cluster, shape.scheme, !is_strict).is_none());
        let again_ms = goal.coding().and_then(|(_, policy)| match exemption {
            Some(Exemption::TooNew(_)) => Some(record.modified_ms.saturating_add(policy.after_ms)),
            Some(_) => None,
            None => due.is_none().then_some(0),
        });
        Ok(Some(Plan { goal, due, is_strict, block_bytes: file.block_bytes, again_ms }))
    }

    /// Begins a stripe for the blocks `held`, if it saves space and the cluster has room for it.
    fn convert(
        &mut self,
        shape: Shape,
        is_strict: bool,
        layout: &Layout,
        held: &[&BlockRecord],
        progress: &mut Progress,
    ) -> Fate {
        let Some(shared_bytes) = self.shared_bytes(held) else { return Fate::Awaited };
        if shape.enlarges(layout, shared_bytes) {
            return Fate::Passed;
        }
        if !self.may_begin(shape.scheme) {
            return Fate::Awaited;
        }
        let PlannerContext { cluster, reserved, .. } = *self.turn.around;
        let alone = Room::to_encode(shape.scheme, layout);
        if !alone.is_free(cluster, reserved) {
            progress.lacks_space = true;
            return Fate::Passed;
        }
        let others = self.unsealed();
        let largest = if others == 0 { 0 } else { self.conversions.largest_bytes };
        let room = alone.besides(others, largest);
        if !room.is_free(cluster, reserved) {
            return Fate::Awaited;
        }
        self.conversions.largest_bytes = largest.max(alone.bytes);
        progress.has_failed |= !self.begin(shape.scheme, is_strict, layout, held, room);
        Fate::Passed
    }

    /// Returns the bytes of the shared replicas of `blocks`, or `None` while their datanodes are being asked.
    fn shared_bytes(&mut self, blocks: &[&BlockRecord]) -> Option<u64> {
        let mut bytes = 0;
        for block in blocks {
            let nodes = block.replicas.iter().copied().map(NodeId);
            match self.turn.around.cluster.shared_replicas(BlockId(block.block_id), nodes) {
                Ok(shared) => bytes += shared * block.length,
                Err(questions) => {
                    self.turn.scheduler.ask(self.turn.now, questions);
                    return None;
                }
            }
        }
        Some(bytes)
    }

    fn may_begin(&self, scheme: Scheme) -> bool {
        let cluster = self.turn.around.cluster;
        let running = self.conversions.jobs.len() + self.conversions.beginning;
        self.unsealed() < conversions_max(cluster)
            && has_room_for_job(cluster, scheme, running)
            && self.turn.now >= self.conversions.resume_at
            && !self.replication.is_repairing(self.turn.scheduler)
    }

    /// Proposes to dissolve the stripe `id` if the policy asks for that, and otherwise updates its rules.
    fn judge(
        &mut self,
        plan: &Plan,
        id: InodeId,
        progress: &mut Progress,
    ) -> Result<Fate, StoreError> {
        let record = stripes::require(self.turn.around.tables, id)?;
        let Some(scheme) = Scheme::from_wire(record.scheme) else { return Ok(Fate::Passed) };
        let data_blocks = record.blocks.len().saturating_sub(scheme.parity_blocks());
        let is_split = !record.split_blocks.is_empty();
        let new = plan.due.filter(|shape| shape.replaces(scheme, data_blocks, is_split));
        let awaited_if = |is_awaited| if is_awaited { Fate::Awaited } else { Fate::Passed };
        progress.is_unfinished |= plan.goal.wants_replicas();
        if plan.goal.wants_replicas()
            || new.is_some()
            || stripes::is_changing(&record)
            || plan.changes_rules_of(&record)
            || self.conversions.proposed.contains(&id)
        {
            progress.again_ms = Some(0);
        }
        let is_dissolving = record.must_dissolve || record.state() == StripeState::Dissolving;
        if is_dissolving || self.conversions.proposed.contains(&id) {
            let frees_blocks = plan.due.is_some() && (is_dissolving || new.is_some());
            return Ok(awaited_if(frees_blocks && self.conversions.is_active(id)));
        }
        let percent = match new {
            _ if plan.goal.wants_replicas() => KEPT_FREE,
            None => return Ok(self.update_rules(plan, id, &record)),
            Some(_) if progress.has_failed || self.conversions.is_failing(self.turn.now) => {
                return Ok(Fate::Passed);
            }
            Some(_) if self.changing() >= RECODING_MAX => return Ok(Fate::Awaited),
            Some(shape) => kept_free_to_recode(scheme, shape.scheme),
        };
        let Some(stripe) = view::stripe(self.turn.around.tables, id)? else {
            return Ok(Fate::Passed);
        };
        if let Some(shape) = new {
            let PlannerContext { cluster, reserved, .. } = *self.turn.around;
            let alone = Room::to_recode(shape.scheme, stripe.layout.length);
            let is_free = alone.is_free(cluster, reserved);
            if !alone.besides(self.changing(), alone.bytes).is_free(cluster, reserved) {
                progress.lacks_space |= !is_free;
                return Ok(awaited_if(is_free));
            }
        }
        let attempt = self.conversions.try_to_dissolve(self.turn, &stripe, percent)?;
        progress.lacks_space |= attempt == Attempt::NoSpace;
        Ok(awaited_if(attempt == Attempt::Busy || (attempt == Attempt::Begun && new.is_some())))
    }

    /// Returns the number of stripes that are not sealed yet, including the proposed ones.
    fn unsealed(&self) -> usize {
        self.counters.encoding_stripes as usize + self.conversions.beginning
    }

    fn changing(&self) -> usize {
        self.unsealed() + self.conversions.dissolving().0
    }

    /// Records in a sealed stripe whether its policy waives the host and rack rules.
    fn update_rules(&mut self, plan: &Plan, id: InodeId, record: &StripeRecord) -> Fate {
        if plan.changes_rules_of(record) {
            if self.conversions.proposed.len() >= 4 * conversions_max(self.turn.around.cluster) {
                return Fate::Awaited;
            }
            let rules = SetStripeRules { stripe_id: id.0, is_strict: plan.is_strict };
            self.conversions.propose_step(self.turn.scheduler, Some(id), Step::SetRules(rules));
        }
        Fate::Passed
    }

    /// Proposes a stripe for the blocks `held`, with an encoder that can be the home of a member that it stores.
    /// Returns false if no datanode can be the encoder.
    fn begin(
        &mut self,
        scheme: Scheme,
        is_strict: bool,
        layout: &Layout,
        held: &[&BlockRecord],
        room: Room,
    ) -> bool {
        assert!(layout.fits(scheme), "{scheme} cannot have {layout:?}");
        let PlannerContext { cluster, reserved, .. } = *self.turn.around;
        let sure = |block: &&BlockRecord| {
            let nodes = block.replicas.iter().copied().map(NodeId);
            nodes.filter(|node| is_sure(cluster, *node)).collect::<Vec<_>>()
        };
        let mut replicas: Vec<_> = held.iter().map(sure).collect();
        if replicas.iter().any(Vec::is_empty) {
            return true;
        }
        for nodes in &mut replicas {
            nodes.retain(|node| !layout.is_split && may_be_home(cluster, *node));
        }
        let width = layout.data_blocks() + scheme.parity_blocks();
        let homes = rule_to_seal(cluster, scheme, width, is_strict).arrange(&replicas);
        let bytes = Room::to_encode(scheme, layout).bytes;
        let request = PlacementRequest { replicas: 1, bytes, ..Default::default() };
        let suitable = |nodes: Vec<_>| {
            let roomy =
                nodes.into_iter().filter(|node: &&Node| room.is_free_on(node, cluster, reserved));
            let mut candidates = explain::candidates(roomy, reserved, &request);
            candidates.retain(|candidate| homes.admit(candidate.node));
            candidates
        };
        let candidates = sample::scattered(cluster, None, self.rng)
            .map(suitable)
            .filter(|candidates| candidates.len() >= sample::targets_min())
            .unwrap_or_else(|| suitable(cluster.nodes().collect()));
        let chosen = RackAware.choose(cluster, candidates, &request, self.rng);
        let Some(encoder) = chosen.first() else {
            "no datanode can take the parity: each is offline, unsuitable, or has failed or full disks"
                .clone_into(&mut self.conversions.last_failure);
            return false;
        };
        self.conversions.beginning += 1;
        let begin = BeginStripe {
            blocks: held.iter().map(|block| block.block_id).collect(),
            scheme: scheme.to_wire(),
            encoder: encoder.0,
            has_manifest: layout.has_manifest,
            is_split: layout.is_split,
            is_strict,
        };
        self.conversions.propose_step(self.turn.scheduler, None, Step::Begin(begin));
        true
    }
}
