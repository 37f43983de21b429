//! [`ErasureCoding`] converts files to stripes and back. Replication repairs their members.
//!
//! - [`assess`] judges a member by the state of its whole stripe.
//! - [`homes`] judges where its members are.
//! - [`repair`] chooses where a member goes, and the sources from which a lost one is rebuilt.
//! - [`scan`] walks the directories with a policy, and [`examine`] finds the blocks to convert in either direction.
//! - [`convert`] takes each stripe through its states, and [`jobs`] has datanodes compute and check its parity.
//! - [`room`] keeps free space for clients while stripes are made.
//! - [`dissolve`] converts stripes back, a few at a time and only while there is space.
//! - [`inherited`] judges the stripes that an earlier leader left unsealed.
//!
//! Guarantees:
//!
//! - A stripe is sealed only after a datanode other than its encoder has read every member from its home, synced and
//!   verified it, and decoded data from all of the parity.
//! - No excess replica of a member is removed while another member has no confirmed replica, or if the stripe would
//!   become more crowded.
//! - Parity is deleted only after the data blocks are replicated again.

pub mod assess;
mod convert;
pub(crate) mod dissolve;
mod examine;
pub mod homes;
pub(crate) mod inherited;
mod jobs;
pub(super) mod repair;
pub(crate) mod room;
mod scan;

use std::time::Duration;

use doldam_proto::id::NodeId;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{self, ErasureCommand};

use self::convert::Conversions;
use self::examine::Round;
use self::scan::FileScan;
use super::ProposalEnd;
use super::replication::Replication;
use super::scheduler::Turn;
use crate::engine::cluster::{Cluster, Uptime};
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::view::{Member, Stripe};
use crate::engine::placement::SeededRng;
use crate::engine::records::{meta, stripes};
use crate::engine::tables::StoreError;

/// The number of stripes that any cluster may convert at a time.
pub(crate) const CONVERSIONS_MIN: usize = 16;
/// A large cluster converts one stripe at a time for this many datanodes.
const NODES_PER_CONVERSION: usize = 4;
/// The interval between two rounds.
const ROUND_EVERY: Duration = Duration::from_millis(20);

/// The conversions in progress, and the search for more. Both advance in *rounds*.
#[derive(Debug, Default)]
pub(super) struct ErasureCoding {
    pub(super) conversions: Conversions,
    pub(super) file_scan: FileScan,
    /// The wall-clock time, by which files age.
    pub(super) wall_ms: u64,
    round_at: Uptime,
}

impl ErasureCoding {
    /// Runs a round, if one is due: advances a batch of the changing stripes, and looks for more.
    pub(super) fn poll(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        if turn.now < self.round_at {
            return Ok(());
        }
        self.round_at = turn.now + ROUND_EVERY;
        let counters = meta::counters(turn.around.tables)?;
        self.file_scan.has_more = false;
        if !counters.erasure_coding {
            return Ok(());
        }
        self.conversions.end_hopeless_jobs(turn);
        self.conversions.forget_finished(turn.around.tables)?;
        if turn.scheduler.is_paused || counters.safe_mode {
            return Ok(());
        }
        self.conversions.advance_batch(turn, replication, rng)?;
        if counters.sealed_stripes > 0 && !stripes::is_upgraded(turn.around.tables)? {
            self.conversions.upgrade_stripes(turn.scheduler);
            return Ok(());
        }
        if RestoreGate::of(turn.around.tables)?.is_closed() {
            return Ok(());
        }
        self.file_scan.advance(&mut Round {
            turn,
            conversions: &mut self.conversions,
            replication,
            counters: &counters,
            wall_ms: self.wall_ms,
            rng,
        })
    }

    /// Handles the result of a proposed step.
    pub(super) fn step_proposed(&mut self, command: &ErasureCommand, end: ProposalEnd) {
        match &command.change {
            Some(Step::UpdateBacklog(_)) => self.file_scan.updates_proposed(end),
            Some(step) => self.conversions.step_proposed(step, end),
            None => {}
        }
    }

    /// Returns whether files are not converted in either direction, because that would fill the cluster.
    pub(super) fn lacks_space(&self) -> bool {
        self.conversions.lacks_space.holds() || self.file_scan.lacks_space.holds()
    }
}

/// Returns the most stripes that are encoded at a time, and the most that are dissolved at a time.
pub(crate) fn conversions_max(cluster: &Cluster) -> usize {
    (cluster.size() / NODES_PER_CONVERSION)
        .min(cluster.automation().conversions_max)
        .max(CONVERSIONS_MIN)
}

/// Describes a member with its replicas on `nodes`.
pub(crate) fn located_member(
    cluster: &Cluster,
    member: &Member,
    nodes: impl IntoIterator<Item = NodeId>,
) -> wire::LocatedBlock {
    let replicas = nodes.into_iter().filter_map(|node| cluster.address(node));
    wire::LocatedBlock {
        block_id: member.id.0,
        generation: member.generation.0,
        index: member.index,
        offset: member.offset,
        length: member.length,
        chaining_value: member.chaining_value.to_bytes(),
        replicas: replicas.map(Into::into).collect(),
        ..wire::LocatedBlock::default()
    }
}

/// Describes a stripe for a datanode that derives from it. The `sources`, each a position and a datanode, are read
/// first. Unless `is_exclusive`, the other replicas on datanodes that are not dead follow.
pub(crate) fn located_stripe(
    cluster: &Cluster,
    stripe: &Stripe,
    sources: &[(usize, NodeId)],
    is_exclusive: bool,
) -> wire::LocatedStripe {
    let located = |(position, member): (usize, &Member)| {
        let is_chosen = |node: &NodeId| sources.contains(&(position, *node));
        let mut nodes = member.good.clone();
        nodes.retain(|node| {
            is_chosen(node) || (!is_exclusive && cluster.standing(*node).is_present())
        });
        nodes.sort_by_key(|node| (!is_chosen(node), !cluster.standing(*node).is_live()));
        located_member(cluster, member, nodes)
    };
    let mut members: Vec<_> = stripe.blocks().enumerate().map(located).collect();
    wire::LocatedStripe {
        data_blocks: stripe.data_blocks() as u32,
        split_blocks: members.split_off(stripe.members.len()),
        members,
        layout: stripe.layout.to_wire(),
        scheme: stripe.scheme.to_wire(),
        preferred: sources.iter().map(|(position, _)| *position as u32).collect(),
    }
}

/// Returns a live replica of each member that has one, except the member at `skipped`.
pub(crate) fn live_sources(
    cluster: &Cluster,
    stripe: &Stripe,
    skipped: usize,
) -> Vec<(usize, NodeId)> {
    let source = |(position, member): (usize, &Member)| {
        let node = member.good.iter().find(|node| cluster.standing(**node).is_live())?;
        (position != skipped).then_some((position, *node))
    };
    stripe.members.iter().enumerate().filter_map(source).collect()
}
