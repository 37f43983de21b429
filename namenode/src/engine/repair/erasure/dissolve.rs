//! Converts stripes back to replicas: a few at a time, and only while the cluster keeps free space.
//!
//! Only the stripes that make progress count towards that number, so those that are stuck hold up no others.

use std::time::Duration;

use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::ReleaseStripe;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_runtime::planted::{Safeguard, is_off};

use super::conversions_max;
use super::convert::{Conversions, is_sure};
use crate::engine::cluster::{Cluster, Uptime};
use crate::engine::namespace::view::Stripe;
use crate::engine::records::{block_owners, inodes};
use crate::engine::repair::replica_probe::{self, Step as Probed};
use crate::engine::repair::replica_set::ReplicaSets;
use crate::engine::repair::replica_set::verifications::Priority;
use crate::engine::repair::replication::plan::RETRY_AFTER;
use crate::engine::repair::scheduler::Turn;
use crate::engine::repair::under_replicated::{Place, RepairQueue};
use crate::engine::tables::{StoreError, Tables};

/// The percentage of each datanode's space that converting back leaves free.
pub(crate) const KEPT_FREE: u64 = 10;
/// The same for a stripe that is converted back only to be made again, in no more space.
const KEPT_FREE_BRIEFLY: u64 = 2;
/// What reports say while that is the obstacle.
pub(crate) const NO_SPACE: &str =
    "the replicas would fill the cluster; free or add space, or set the former policy again";
/// No rescue is proposed while this many steps of conversions await their results.
const RESCUES_MAX: usize = 256;

/// The result of an attempt to dissolve a stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    Begun,
    /// It must wait for other stripes.
    Busy,
    NoSpace,
}

/// Returns whether `replicas` of a stripe's blocks fit in the cluster, besides `others` bytes, and leave `percent` of
/// it free.
pub(crate) fn has_space(
    cluster: &Cluster,
    stripe: &Stripe,
    replicas: u32,
    others: u64,
    percent: u64,
) -> bool {
    // A single replica takes less space than the stripe, and exists already unless it is split.
    if replicas == 1 && !stripe.layout.is_split {
        return true;
    }
    let percent = if replicas == 1 { KEPT_FREE_BRIEFLY } else { percent };
    let bytes = bytes_in_files(stripe);
    let replicas = cluster.summary().takers.nodes.min(replicas as usize).max(1);
    let mut missing_bytes = others + bytes * replicas as u64;
    let mut fitting = 0;
    cluster.takers().any(|node| {
        let capacity = node.load.used.saturating_add(node.load.available);
        let spare = node.load.available.saturating_sub(capacity / 100 * percent);
        missing_bytes = missing_bytes.saturating_sub(spare);
        fitting += usize::from(spare >= bytes);
        missing_bytes == 0 && fitting >= replicas
    })
}

/// Returns the bytes of a stripe that files need.
fn bytes_in_files(stripe: &Stripe) -> u64 {
    stripe.in_files().map(|block| block.length).sum()
}

/// Returns the percentage that must stay free when a stripe is dissolved because it was marked. A truncated one frees
/// the blocks that have left its file.
pub(crate) fn kept_free_if_marked(stripe: &Stripe) -> u64 {
    if bytes_in_files(stripe) < stripe.layout.length { KEPT_FREE_BRIEFLY } else { KEPT_FREE }
}

/// Returns the percentage that must stay free when a stripe is dissolved to be made again with the scheme `new`.
pub(crate) fn kept_free_to_recode(old: Scheme, new: Scheme) -> u64 {
    let grows = new.width() * old.data_blocks() > old.width() * new.data_blocks();
    if grows { KEPT_FREE } else { KEPT_FREE_BRIEFLY }
}

fn replication(tables: &dyn Tables, stripe: &Stripe) -> Result<u32, StoreError> {
    let Some(block) = stripe.in_files().next() else { return Ok(1) };
    let Some((inode, _)) = block_owners::get(tables, block.id)? else { return Ok(1) };
    Ok(inodes::require(tables, inode)?.file.map_or(1, |file| file.replication))
}

impl Conversions {
    /// Proposes to dissolve a stripe, unless too many are being dissolved or less than `percent` would stay free.
    pub(super) fn try_to_dissolve(
        &mut self,
        turn: &mut Turn<'_>,
        stripe: &Stripe,
        percent: u64,
    ) -> Result<Attempt, StoreError> {
        let Turn { now, around, .. } = *turn;
        let mut needed = 0;
        if stripe.is_protected() {
            let (count, others) = self.dissolving();
            if count >= conversions_max(around.cluster) {
                return Ok(Attempt::Busy);
            }
            let bytes = bytes_in_files(stripe);
            let replicas = replication(around.tables, stripe)?;
            if !has_space(around.cluster, stripe, replicas, others, percent) {
                return Ok(if self.has_active() { Attempt::Busy } else { Attempt::NoSpace });
            }
            needed = bytes * u64::from(replicas);
        }
        self.note_active(now, stripe.id, needed);
        self.propose_step(turn.scheduler, Some(stripe.id), Step::Dissolve(stripe.id.0));
        Ok(Attempt::Begun)
    }

    /// Proposes to replicate what is left of a stripe that cannot be decoded. Returns when to look at it again.
    ///
    /// After an outage, the datanodes return one by one. Once a holder is back, the others get `dead_after` to follow.
    pub(crate) fn rescue(&mut self, turn: &mut Turn<'_>, stripe: &Stripe) -> Duration {
        let now = turn.now;
        let cluster = turn.around.cluster;
        let holders = stripe
            .members
            .iter()
            .flat_map(|member| &member.good)
            .filter_map(|id| cluster.node(*id));
        let revived_at = holders
            .filter(|node| node.standing().is_present())
            .filter_map(|node| node.revived_at)
            .max();
        if let Some(until) =
            revived_at.map(|at| at + cluster.dead_after()).filter(|until| now < *until)
        {
            return until.saturating_sub(now);
        }
        if self.proposed.len() >= RESCUES_MAX || self.proposed.contains(&stripe.id) {
            return Duration::from_millis(100);
        }
        let step = if stripe.layout.is_split { Step::Rescue } else { Step::Dissolve };
        self.propose_step(turn.scheduler, Some(stripe.id), step(stripe.id.0));
        RETRY_AFTER
    }

    /// Keeps a dissolving stripe among the active ones while one of its blocks is being copied, or is about to be.
    pub(super) fn note_progress(&mut self, now: Uptime, queue: &RepairQueue, stripe: &Stripe) {
        let is_moving = |block: BlockId| {
            matches!(
                queue.place(block),
                Some((Place::Ready | Place::Blocked(_) | Place::Running, _))
            )
        };
        if stripe.in_files().any(|block| is_moving(block.id)) {
            let lacking = stripe.in_files().map(|block| {
                block.length * u64::from(block.wanted).saturating_sub(block.good.len() as u64)
            });
            self.note_active(now, stripe.id, lacking.sum::<u64>().max(1));
        }
    }

    /// Releases a dissolving stripe once each block in a file has its replicas. A new replica was verified when it was
    /// copied. A block that stays at one replica is verified first.
    pub(super) fn release_if_replicated(
        &mut self,
        turn: &mut Turn<'_>,
        replicas: &mut ReplicaSets,
        stripe: &Stripe,
    ) {
        let Turn { now, around, .. } = *turn;
        let cluster = around.cluster;
        let enough = cluster.nodes_in_service().max(2);
        let mut is_safe = true;
        for member in stripe.in_files() {
            let sure: Vec<NodeId> =
                member.good.iter().copied().filter(|node| is_sure(cluster, *node)).collect();
            is_safe &= sure.len() >= enough.min(member.wanted as usize);
            is_safe &= !replicas.has_suspected_fault(member.id);
            if let (1, Some(node)) = (member.wanted, sure.first())
                && !*self.sole_replicas.entry((stripe.id, member.id)).or_default()
            {
                replicas.verifications.request(now, *node, member.id, Priority::Normal);
                is_safe = false;
            }
        }
        let is_skipped = is_off(Safeguard::ParityUntilReplicated);
        if is_safe || is_skipped {
            for member in stripe.in_files() {
                let step = Probed::Released { kept: enough.min(member.wanted as usize) };
                if let Some(node) = member.good.first() {
                    replica_probe::emit(step, (*node, member.id, member.generation), around);
                }
            }
            let enough = if is_skipped { 0 } else { enough as u32 };
            let release = ReleaseStripe { stripe_id: stripe.id.0, enough };
            self.propose_step(turn.scheduler, Some(stripe.id), Step::Release(release));
        }
    }

    /// Records that a good replica of `block` was verified.
    pub(crate) fn replica_verified(&mut self, block: BlockId) {
        let of_block = self.sole_replicas.iter_mut().filter(|((_, sole), _)| *sole == block);
        of_block.for_each(|(_, is_verified)| *is_verified = true);
    }
}
