//! Takes the stripes that are changing through their states: has their pieces and parity computed and checked, seals
//! them, and releases them once they are dissolved.
//!
//! The state of each stripe is in the metadata, so a new leader goes on from there. It repeats the check, because that
//! proves something only about the moment of the seal. Any failure before the seal just discards the parity, and the
//! scan then finds the blocks again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::derive_order::Kind;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{
    CommitParity, ErasureCommand, ReleaseStripe, SetStripeRules, StripeState, UpgradeStripes,
};

use super::assess::{is_whole, replicas};
use super::conversions_max;
use super::dissolve::{Attempt, kept_free_if_marked};
use super::homes::{homes_to_seal, may_be_home};
use super::jobs::{Job, positions};
use super::scan::Finding;
use crate::engine::cluster::{Cluster, Uptime};
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::view::{self, Stripe};
use crate::engine::placement::SeededRng;
use crate::engine::records::stripes;
use crate::engine::repair::ProposalEnd;
use crate::engine::repair::replication::Replication;
use crate::engine::repair::scheduler::{Scheduler, Turn};
use crate::engine::tables::{StoreError, Tables};

/// The number of changing stripes that one round examines.
const ROUND_STRIPES: usize = 64;
/// The longest pause of new conversions after failed ones.
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// A stripe is no longer active if it has made no progress for this long.
const ACTIVE_FOR: Duration = Duration::from_secs(2);

/// The conversions that this namenode is working on.
#[derive(Debug, Default)]
pub(in crate::engine::repair) struct Conversions {
    /// The number of proposals without a result that begin a stripe.
    pub(super) beginning: usize,
    /// The most [room](super::room) that a stripe has needed since all were last sealed.
    pub(super) largest_bytes: u64,
    /// The stripes with a proposal that has no result yet.
    pub(super) proposed: BTreeSet<InodeId>,
    /// No conversion begins before this time.
    pub(super) resume_at: Uptime,
    /// The last stripe of the previous round's batch.
    after: InodeId,
    /// The highest id of a changing stripe that a round has seen.
    newest: InodeId,
    /// The stripes that make progress, which every round examines. Each has the time at which it stops counting as
    /// active, and the bytes that it still needs for replicas.
    active: BTreeMap<InodeId, (Uptime, u64)>,
    /// The limit of `active` in a large cluster.
    active_max: usize,
    /// Whether a marked stripe was not dissolved for lack of space.
    pub(super) lacks_space: Finding,
    is_upgrading: bool,
    pub(super) jobs: BTreeMap<InodeId, Job>,
    /// When each stripe that is not sealed was first seen in its state.
    pub(super) seen_at: BTreeMap<InodeId, Uptime>,
    /// For a dissolving stripe's blocks that stay at one replica: whether that replica has been verified.
    pub(super) sole_replicas: BTreeMap<(InodeId, BlockId), bool>,
    failures_in_a_row: u32,
    pub(crate) failures: u64,
    pub(crate) last_failure: String,
}

impl Conversions {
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

    pub(super) fn propose_step(
        &mut self,
        scheduler: &mut Scheduler,
        stripe: Option<InodeId>,
        step: Step,
    ) {
        self.proposed.extend(stripe);
        scheduler.propose(Change::Erasure(ErasureCommand { change: Some(step) }));
    }

    /// Proposes to bring the stored stripes to the current format, unless that is in flight.
    pub(super) fn upgrade_stripes(&mut self, scheduler: &mut Scheduler) {
        if !std::mem::replace(&mut self.is_upgrading, true) {
            self.propose_step(scheduler, None, Step::Upgrade(UpgradeStripes {}));
        }
    }

    /// Advances the active stripes, the new ones, and the next batch of the other changing ones.
    pub(super) fn advance_batch(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        let Turn { now, around, .. } = *turn;
        let ids = stripes::changing(around.tables, self.after, ROUND_STRIPES)?;
        let last = ids.last().filter(|_| ids.len() == ROUND_STRIPES);
        self.after = last.copied().unwrap_or_default();
        let mut ids = BTreeSet::from_iter(ids);
        let changing_max = conversions_max(around.cluster);
        self.active_max = 4 * changing_max;
        ids.extend(stripes::changing(around.tables, self.newest, changing_max)?);
        self.newest = self.newest.max(ids.last().copied().unwrap_or_default());
        self.active.retain(|_, (until, _)| now < *until);
        ids.extend(self.active.keys());
        for id in ids {
            if self.jobs.contains_key(&id) {
                self.note_active(now, id, 0);
            } else if !self.proposed.contains(&id) {
                match view::stripe(around.tables, id)? {
                    Some(stripe) => self.advance(turn, replication, &stripe, rng)?,
                    None => _ = self.active.remove(&id),
                }
            }
        }
        if self.after == InodeId::default() {
            self.lacks_space.end_pass();
        }
        Ok(())
    }

    /// Forgets the stripes that were deleted or are no longer changing.
    pub(super) fn forget_finished(&mut self, tables: &dyn Tables) -> Result<(), StoreError> {
        let sole = self.sole_replicas.keys().map(|(id, _)| id);
        let known: BTreeSet<InodeId> = self.seen_at.keys().chain(sole).copied().collect();
        for id in known {
            if !stripes::get(tables, id)?.is_some_and(|record| stripes::is_changing(&record)) {
                self.seen_at.remove(&id);
                self.sole_replicas.retain(|(stripe, _), _| *stripe != id);
            }
        }
        Ok(())
    }

    fn advance(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        stripe: &Stripe,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        match stripe.state {
            _ if stripe.must_dissolve && may_be_last_copy(stripe, turn.around.cluster) => {}
            _ if stripe.must_dissolve => {
                let attempt = self.try_to_dissolve(turn, stripe, kept_free_if_marked(stripe))?;
                self.lacks_space.note(attempt == Attempt::NoSpace);
            }
            StripeState::Encoding | StripeState::Encoded => {
                if !RestoreGate::of(turn.around.tables)?.is_closed() {
                    self.encode(turn, replication, stripe, rng);
                }
            }
            StripeState::Sealed => _ = self.active.remove(&stripe.id),
            StripeState::Dissolving => {
                self.note_progress(turn.now, replication.queue(), stripe);
                self.release_if_replicated(turn, &mut replication.replicas, stripe);
            }
        }
        Ok(())
    }

    /// Starts the next job for a stripe that is not sealed, or discards its parity.
    fn encode(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &Replication,
        stripe: &Stripe,
        rng: &mut SeededRng,
    ) {
        let now = turn.now;
        let cluster = turn.around.cluster;
        if may_be_last_copy(stripe, cluster) {
            self.seen_at.remove(&stripe.id);
            if stripe.state != StripeState::Encoded || !is_whole(cluster, stripe) {
                return;
            }
        }
        self.note_active(now, stripe.id, 0);
        let seen_at = *self.seen_at.entry(stripe.id).or_insert(now);
        let stripe_bytes = stripe.layout.member_bytes * stripe.members.len() as u64;
        let timeout = 4 * turn.scheduler.timeout_for(stripe_bytes);
        if now > seen_at + timeout {
            return self.discard(turn, stripe.id, "its blocks could not be placed in time");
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
            return self.discard(turn, stripe.id, "one of its blocks is offline or corrupt");
        }
        if replication.is_repairing(turn.scheduler) || !turn.scheduler.pace.may_start(now) {
            return;
        }
        if is_encoding {
            let is_live = |node: &&NodeId| cluster.standing(**node).is_live();
            let sources = inputs().map(|(at, block)| Some((at, *block.good.iter().find(is_live)?)));
            if let Some(sources) = sources.collect::<Option<Vec<_>>>()
                && cluster.standing(stripe.encoder).is_live()
            {
                self.start_job(turn, stripe, kind, stripe.encoder, &sources);
            }
        } else if let Some(homes) = sure_homes(stripe, cluster) {
            let is_free = |node: &NodeId| {
                *node != stripe.encoder
                    && turn.scheduler.budget.may_receive(*node, stripe.layout.member_bytes)
            };
            let mut checkers: Vec<NodeId> =
                homes.iter().map(|(_, node)| *node).filter(is_free).collect();
            rng.shuffle(&mut checkers);
            if let Some(checker) = checkers.first() {
                self.start_job(turn, stripe, Kind::Check, *checker, &homes);
            }
        }
    }

    /// Discards the parity of a stripe that is not sealed, and pauses new conversions.
    pub(super) fn discard(&mut self, turn: &mut Turn<'_>, stripe: InodeId, why: &str) {
        self.failures += 1;
        self.last_failure = format!("the parity of stripe {stripe} was discarded: {why}");
        // Conversions that run together also fail together, which counts once.
        if turn.now >= self.resume_at {
            let pause = Duration::from_secs(1 << self.failures_in_a_row.min(6));
            self.resume_at = turn.now + pause.min(BACKOFF_MAX);
            self.failures_in_a_row += 1;
        }
        self.propose_step(turn.scheduler, Some(stripe), Step::Dissolve(stripe.0));
    }

    /// Handles the result of a proposed step.
    pub(super) fn step_proposed(&mut self, step: &Step, end: ProposalEnd) {
        let stripe = match step {
            Step::Begin(_) => {
                self.beginning = self.beginning.saturating_sub(1);
                return;
            }
            Step::Upgrade(_) => {
                self.is_upgrading = false;
                return;
            }
            Step::Seal(seal) => {
                if end == ProposalEnd::Changed {
                    self.failures_in_a_row = 0;
                    self.last_failure.clear();
                }
                seal.stripe_id
            }
            Step::Commit(CommitParity { stripe_id, .. })
            | Step::Release(ReleaseStripe { stripe_id, .. })
            | Step::SetRules(SetStripeRules { stripe_id, .. })
            | Step::Dissolve(stripe_id)
            | Step::Rescue(stripe_id) => *stripe_id,
            Step::SetPolicy(_)
            | Step::EndUnset(_)
            | Step::Adopt(_)
            | Step::Salvage(_)
            | Step::UpdateBacklog(_) => return,
        };
        self.proposed.remove(&InodeId(stripe));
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

/// Whether `node` is live and not draining, and a block report has confirmed its replicas.
pub(super) fn is_sure(cluster: &Cluster, node: NodeId) -> bool {
    let node = cluster.node(node).filter(|node| node.confirmed && !node.mode.is_draining());
    node.is_some_and(|node| node.standing().is_live())
}

/// Returns the position and home of each member, if all have a confirmed one.
fn sure_homes(stripe: &Stripe, cluster: &Cluster) -> Option<Vec<(usize, NodeId)>> {
    let is_fit = |node| is_sure(cluster, node) && may_be_home(cluster, node);
    let homes = homes_to_seal(cluster, stripe, &replicas(stripe, is_fit));
    homes.nodes.into_iter().enumerate().map(|(position, home)| Some((position, home?))).collect()
}
