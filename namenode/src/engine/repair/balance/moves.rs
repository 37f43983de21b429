//! Runs the balancer: chooses the blocks to move, copies them, and has the source replicas removed.
//!
//! The balancer runs only while no block is waiting for repair. A move is an ordinary copy. Once it is confirmed, the
//! block has an excess replica, and the one on the source node is removed. If a restart forgets a move, the ordinary
//! rule for over-replicated blocks chooses the replica to remove.
//!
//! A run ends only while no move is in progress and every node in service is either live or dead. It reports that no
//! block fits only after it has examined all blocks under those conditions. Until then the usage figures are only
//! bounds, and blocks that are merely busy get skipped.
//!
//! An [`automatic`] run gives up sooner, because another follows, and leaves out slow nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::id::{BlockId, NodeId};
use doldam_runtime::limit::Limit;

use super::automatic::{self, NodePaces, Schedule};
use super::rotation::{Fit, LOOK_EVERY, Rotation};
use super::{Balance, Fill, Side};
use crate::engine::cluster::capacity::ReservedSpace;
use crate::engine::cluster::{Cluster, Node, Uptime};
use crate::engine::namespace::view::{self, Block};
use crate::engine::records::meta;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::balance;
use crate::engine::repair::copy::budget::Resource;
use crate::engine::repair::copy::progress::Copied;
use crate::engine::repair::copy::task::CopyReason;
use crate::engine::repair::copy::throttle::RateLimiter;
use crate::engine::repair::policy::rack_repair;
use crate::engine::repair::{PlannerContext, RepairPlanner};
use crate::engine::tables::StoreError;

/// The maximum number of blocks examined per source node in one poll.
const SLICE_BLOCKS: Limit = Limit::new("namenode.balancer_scan", 128);
/// An automatic run gives up on a source node after this many batches in a row without a movable block.
const FRUITLESS_BATCHES_MAX: usize = 8;
/// An automatic run gives up on a pair of nodes after this many failed moves in a row.
const FAILURES_MAX: usize = 3;
/// The longest time until a node's reported usage reflects a finished move.
const SETTLES_WITHIN: Duration = Duration::from_secs(3);
/// A move that is never reported as finished is forgotten this long after its copy's timeout.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(2);

/// The reason why a balancer run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BalanceEnd {
    /// Every node's utilization is within the threshold of the mean.
    Reached,
    /// An administrator stopped the balancer.
    Stopped,
    /// Every movable block is too large for the remaining imbalance, or no target node can take it.
    NothingFits,
}

/// The status of the current or latest balancer run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BalanceStatus {
    /// Whether the balancer is running.
    pub is_running: bool,
    /// Why the latest run ended; `None` while it is running, or if there was none.
    pub ended: Option<BalanceEnd>,
    /// How far a node's utilization may be from the mean, in parts per million.
    pub threshold_ppm: u64,
    /// The cluster-wide rate limit of moves, in bytes per second; 0 means unlimited.
    pub bytes_per_sec: u64,
    /// The number of moves in progress.
    pub moves_running: usize,
    /// The replicas and bytes that this run has moved.
    pub moved: Copied,
    /// The duration of the run so far, or until it ended.
    pub elapsed: Duration,
    /// The current imbalance or, for a run that finished by itself, the imbalance at its end.
    pub balance: Balance,
}

/// The state of the current or latest balancer run.
#[derive(Debug)]
pub(crate) struct Balancing {
    threshold_ppm: u64,
    pace: RateLimiter,
    is_automatic: bool,
    /// Empty unless the run is automatic.
    node_paces: NodePaces,
    /// The failed moves in a row, by source and target. Empty unless the run is automatic.
    failures: BTreeMap<(NodeId, NodeId), usize>,
    started: Uptime,
    look_at: Uptime,
    rotation: Option<Rotation>,
    ended: Option<(Uptime, BalanceEnd)>,
    /// The imbalance when the run finished by itself. It is saved because a run stops right at the threshold, so later
    /// usage figures could soon contradict its result.
    at_end: Option<Balance>,
    moved: Copied,
    /// The scan position in each source node's blocks.
    cursors: BTreeMap<NodeId, Cursor>,
    /// The source nodes on which a full scan has found no block to move, since the last move started.
    fruitless: BTreeSet<NodeId>,
    /// Whether other work was in progress during the scan. If so, the nodes in `fruitless` may have movable blocks
    /// after all.
    is_inconclusive: bool,
}

impl Balancing {
    /// Ends the run once no source node is left and no move is in progress. If the scan was inconclusive, scans all
    /// source nodes again instead.
    fn conclude(&mut self, now: Uptime, balance: Balance) {
        let end = if balance.is_reached() { BalanceEnd::Reached } else { BalanceEnd::NothingFits };
        if end == BalanceEnd::NothingFits
            && !self.is_automatic
            && std::mem::take(&mut self.is_inconclusive)
        {
            self.fruitless.clear();
            self.cursors.clear();
        } else {
            (self.ended, self.at_end) = (Some((now, end)), Some(balance));
        }
    }
}

/// The progress of the scan over one source node's blocks.
#[derive(Debug, Clone, Copy, Default)]
struct Cursor {
    after: Option<BlockId>,
    /// Whether this scan has moved a block, or found one that will be moved later.
    has_moved: bool,
    /// The number of batches since the last movable block.
    fruitless_batches: usize,
}

/// The result of trying to move a block.
enum Try {
    Moved,
    /// The block is too large, or no target node can take it.
    Unfit,
    /// Another member of its stripe is being copied or removed, or its targets are deleting it.
    Busy,
    /// The block is movable, but must wait for the copy or rate limits.
    Later,
}

/// A block that the balancer is moving between two nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Move {
    from: NodeId,
    to: NodeId,
    bytes: u64,
    /// The time until which the two nodes' reported usage may not reflect the move.
    until: Uptime,
}

impl RepairPlanner {
    pub(crate) fn start_balance(&mut self, now: Uptime, threshold_ppm: u64, bytes_per_sec: u64) {
        self.balancing = Some(Balancing {
            threshold_ppm,
            pace: RateLimiter::new(bytes_per_sec),
            is_automatic: false,
            node_paces: NodePaces::default(),
            failures: BTreeMap::new(),
            started: now,
            look_at: now,
            rotation: None,
            ended: None,
            at_end: None,
            moved: Copied::default(),
            cursors: BTreeMap::new(),
            fruitless: BTreeSet::new(),
            is_inconclusive: false,
        });
    }

    /// Ends any pause of automatic balancing, or ends an automatic run.
    pub(crate) fn switch_balance(&mut self, now: Uptime, on: bool) {
        if !on && self.is_run_automatic() {
            self.stop_balance(now);
        }
        self.balance_schedule = Schedule::new(now);
    }

    fn is_run_automatic(&self) -> bool {
        self.balancing.as_ref().is_some_and(|it| it.is_automatic)
    }

    /// Starts an automatic run if one is due and a node is beyond the threshold.
    fn start_if_due(&mut self, now: Uptime, around: &PlannerContext<'_>) -> Result<(), StoreError> {
        if self.balancing.as_ref().is_some_and(|it| it.ended.is_none())
            || !self.balance_schedule.take_check(now)
            || !automatic::is_on(around.cluster, around.tables)?
        {
            return Ok(());
        }
        let settings = around.cluster.automation();
        let fills = self.fills(around.cluster, true);
        if balance::weigh(&fills, settings.balance_threshold_ppm).left_bytes > 0 {
            // Continue the scans, or each run would give up on the same blocks.
            let cursors = self.balancing.take().map(|it| it.cursors).unwrap_or_default();
            self.start_balance(now, settings.balance_threshold_ppm, settings.balance_bytes_per_sec);
            self.balancing =
                self.balancing.take().map(|run| Balancing { is_automatic: true, cursors, ..run });
        }
        Ok(())
    }

    pub(crate) fn stop_balance(&mut self, now: Uptime) {
        self.balance_schedule.stopped(now);
        if let Some(balancing) = &mut self.balancing {
            balancing.ended.get_or_insert((now, BalanceEnd::Stopped));
        }
    }

    /// Returns the source node of a move of `block`, whose replica should be the one removed.
    pub(crate) fn moved_from(&self, block: BlockId) -> Option<NodeId> {
        self.moves.get(&block).map(|moved| moved.from)
    }

    /// Counts a move whose new replica has been confirmed.
    pub(crate) fn move_arrived(&mut self, bytes: u64) {
        if let Some(balancing) = &mut self.balancing {
            balancing.moved.copies += 1;
            balancing.moved.bytes = balancing.moved.bytes.saturating_add(bytes);
        }
    }

    /// Records that a moved block's source replica was removed from its locations.
    pub(crate) fn move_left(&mut self, now: Uptime, block: BlockId, node: NodeId) {
        if let Some(moved) = self.moves.get_mut(&block).filter(|moved| moved.from == node) {
            moved.until = now + SETTLES_WITHIN;
            if let Some(balancing) = &mut self.balancing {
                balancing.failures.remove(&(moved.from, moved.to));
            }
        }
    }

    /// Forgets the move of a block whose copy failed.
    pub(crate) fn move_failed(&mut self, block: BlockId) {
        if let Some(moved) = self.moves.remove(&block)
            && let Some(balancing) = self.balancing.as_mut().filter(|it| it.is_automatic)
        {
            *balancing.failures.entry((moved.from, moved.to)).or_default() += 1;
        }
    }

    fn keeps_failing(&self, from: NodeId, to: NodeId) -> bool {
        let failures = self.balancing.as_ref().and_then(|it| it.failures.get(&(from, to)));
        failures.is_some_and(|count| *count >= FAILURES_MAX)
    }

    /// Returns the status of the current or latest balancer run.
    pub fn balance_status(&self, now: Uptime, cluster: &Cluster) -> BalanceStatus {
        let Some(balancing) = &self.balancing else { return BalanceStatus::default() };
        let end = balancing.ended.map_or(now, |(at, _)| at);
        let weigh = || {
            balance::weigh(&self.fills(cluster, balancing.is_automatic), balancing.threshold_ppm)
        };
        BalanceStatus {
            is_running: balancing.ended.is_none(),
            ended: balancing.ended.map(|(_, end)| end),
            threshold_ppm: balancing.threshold_ppm,
            bytes_per_sec: balancing.pace.bytes_per_sec(),
            moves_running: self.tasks.moves(),
            moved: balancing.moved,
            elapsed: end.saturating_sub(balancing.started),
            balance: balancing.at_end.clone().unwrap_or_else(weigh),
        }
    }

    /// Starts balancer moves, unless repair is paused or blocks are waiting for it.
    pub(crate) fn balance(
        &mut self,
        now: Uptime,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let rotation = self.balancing.as_ref().and_then(|it| it.rotation.as_ref());
        if rotation.is_none_or(|it| it.until <= now) {
            self.moves.retain(|_, moved| moved.until > now);
        }
        self.start_if_due(now, around)?;
        let is_due = |each: &&Balancing| each.ended.is_none() && each.look_at <= now;
        let Some(balancing) = self.balancing.as_ref().filter(is_due) else { return Ok(()) };
        if self.paused || self.queue.waiting_at_once() > 0 || self.is_ahead_of_journal() {
            return Ok(());
        }
        let is_automatic = balancing.is_automatic;
        if is_automatic && !automatic::is_on(around.cluster, around.tables)? {
            self.switch_balance(now, false);
            return Ok(());
        }
        if is_automatic && meta::counters(around.tables)?.safe_mode {
            return Ok(());
        }
        self.start_moves(now, around)
    }

    /// Gives the next source nodes their turn, or ends the run.
    fn start_moves(&mut self, now: Uptime, around: &PlannerContext<'_>) -> Result<(), StoreError> {
        let cluster = around.cluster;
        let kept = self.balancing.as_mut().and_then(|it| it.rotation.take());
        let kept = kept.filter(|it| now < it.until);
        let Some(balancing) = &self.balancing else { return Ok(()) };
        let is_automatic = balancing.is_automatic;
        let is_fresh = kept.is_none();
        let mut rotation = kept.unwrap_or_else(|| {
            let fills = self.fills(cluster, is_automatic);
            Rotation::new(now, balance::weigh(&fills, balancing.threshold_ppm), cluster.size())
        });
        let is_given = |node| !balancing.fruitless.contains(&node);
        // Sources at their limits leave their turn to others, so that the rate grows with the cluster.
        let is_ready = |node| {
            is_given(node)
                && self.budget.room(Resource::Sends(node)) > 0
                && self.has_pace(now, node)
        };
        let givers = rotation.givers(now, is_ready);
        let moves_before = self.moves.len();
        let are_all_known = cluster.summary().takers.nodes == cluster.nodes_in_service();
        let is_calm = self.moves.is_empty() && (are_all_known || is_automatic);
        let is_done = is_calm
            && is_fresh
            && !rotation.balance.givers.iter().any(|giver| is_given(giver.node));
        for giver in givers {
            self.move_batch_from(now, giver, &mut rotation, around)?;
        }
        let Some(balancing) = self.balancing.as_mut() else { return Ok(()) };
        balancing.is_inconclusive |= !is_calm;
        if is_done {
            self.balance_schedule.run_ended(now, is_automatic && balancing.moved.copies == 0);
            balancing.conclude(now, rotation.balance);
            return Ok(());
        }
        balancing.rotation = Some(rotation);
        if self.moves.len() == moves_before {
            balancing.look_at = now + LOOK_EVERY;
        }
        Ok(())
    }

    fn has_pace(&self, now: Uptime, node: NodeId) -> bool {
        self.balancing.as_ref().is_some_and(|it| it.node_paces.may_start(now, node))
    }

    /// Examines a batch of one source node's blocks, and starts moves for those that fit.
    fn move_batch_from(
        &mut self,
        now: Uptime,
        giver: usize,
        rotation: &mut Rotation,
        around: &PlannerContext<'_>,
    ) -> Result<(), StoreError> {
        let from = rotation.balance.givers[giver].node;
        let Some(balancing) = self.balancing.as_ref() else { return Ok(()) };
        if balancing.fruitless.contains(&from) {
            return Ok(());
        }
        let mut cursor = balancing.cursors.get(&from).copied().unwrap_or_default();
        let blocks = view::blocks_of_node(around.tables, from, cursor.after, SLICE_BLOCKS.get())?;
        let (mut is_stopped, mut met_busy) = (false, false);
        let moves_before = self.moves.len();
        for id in &blocks {
            if self.is_busy(*id) {
                met_busy = true;
            } else if let Some(block) = movable(*id, self.is_run_automatic(), around)? {
                match self.try_move(now, &block, giver, rotation, around) {
                    Try::Moved => cursor.has_moved = true,
                    Try::Busy => met_busy = true,
                    Try::Unfit => {}
                    Try::Later => {
                        // The node still has a movable block. The next scan resumes with it.
                        (cursor.has_moved, is_stopped) = (true, true);
                        break;
                    }
                }
            }
            cursor.after = Some(*id);
        }
        let is_at_end = blocks.len() < SLICE_BLOCKS.get() && !is_stopped;
        if let Some(balancing) = self.balancing.as_mut() {
            balancing.is_inconclusive |= met_busy;
            let has_found = is_stopped || self.moves.len() > moves_before;
            cursor.fruitless_batches = if has_found { 0 } else { cursor.fruitless_batches + 1 };
            let gives_up =
                balancing.is_automatic && cursor.fruitless_batches >= FRUITLESS_BATCHES_MAX;
            if gives_up || (is_at_end && !cursor.has_moved) {
                cursor.fruitless_batches = 0;
                balancing.fruitless.insert(from);
            }
            let cursor = if is_at_end { Cursor::default() } else { cursor };
            balancing.cursors.insert(from, cursor);
        }
        Ok(())
    }

    /// Returns whether a copy or removal of the block is in progress, so that it cannot be moved yet.
    fn is_busy(&self, id: BlockId) -> bool {
        self.tasks.of_block(id).next().is_some()
            || self.removing.contains_key(&id)
            || self.moves.contains_key(&id)
            || self.has_suspected_fault(id)
    }

    fn try_move(
        &mut self,
        now: Uptime,
        block: &Block,
        giver: usize,
        rotation: &mut Rotation,
        around: &PlannerContext<'_>,
    ) -> Try {
        let Side { node: from, bytes: excess } = rotation.balance.givers[giver];
        let bytes = block.length;
        if bytes > excess {
            return Try::Unfit;
        }
        // The members of a stripe move one at a time, or two could choose the same target.
        let mut members = block.stripe.iter().flat_map(|stripe| &stripe.members);
        if members.any(|member| self.is_busy(member.id)) {
            return Try::Busy;
        }
        let cluster = around.cluster;
        let may_be_home = self.home_test(block, cluster);
        let has_space = |node: &Node| {
            let available = node.load.available;
            available.saturating_sub(around.reserved.on(node.identity.id, available)) >= bytes
        };
        let found = rotation.taker(|Side { node: to, bytes: deficit }| {
            let fits = deficit >= bytes
                && cluster.node(to).is_some_and(|node| node.is_taker() && has_space(node))
                && !block.good.contains(&to)
                && may_be_home(to)
                && !self.keeps_failing(from, to)
                && rack_repair::keeps_spread(&block.good, from, to, cluster);
            if !fits {
                Fit::Never
            } else if self.drops.is_ordered(to, block.id) {
                Fit::Deleting
            } else if self.budget.may_receive(to, bytes) && self.has_pace(now, to) {
                Fit::Now
            } else {
                Fit::Later
            }
        });
        let may_start = self.balancing.as_ref().is_some_and(|each| each.pace.may_start(now))
            && self.has_pace(now, from)
            && self.budget.may_send(from, bytes);
        let taker = match found {
            Ok(taker) if may_start => &mut rotation.balance.takers[taker],
            Err(Fit::Never) => return Try::Unfit,
            Err(Fit::Deleting) => return Try::Busy,
            Ok(_) | Err(_) => return Try::Later,
        };
        let to = taker.node;
        taker.bytes -= bytes;
        rotation.balance.givers[giver].bytes -= bytes;
        let until = now + self.timeout_for(bytes) + FORGOTTEN_AFTER;
        self.moves.insert(block.id, Move { from, to, bytes, until });
        if let Some(balancing) = &mut self.balancing {
            balancing.pace.take(now, bytes);
            if balancing.is_automatic {
                balancing.node_paces.take(now, from, bytes, cluster);
                balancing.node_paces.take(now, to, bytes, cluster);
            } else {
                balancing.fruitless.clear();
            }
        }
        self.start_copy(now, block, from, to, CopyReason::Balance, cluster);
        Try::Moved
    }

    /// Returns the disk usage of the nodes that take part in balancing: those that are live and in service.
    fn fills(&self, cluster: &Cluster, is_automatic: bool) -> Vec<Fill> {
        let mut moving: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
        for each in self.moves.values() {
            let (coming, _) = moving.entry(each.to).or_default();
            *coming = coming.saturating_add(each.bytes);
            let (_, going) = moving.entry(each.from).or_default();
            *going = going.saturating_add(each.bytes);
        }
        let fill = |node: &Node| {
            let id = node.identity.id;
            let (coming, going) = moving.get(&id).copied().unwrap_or_default();
            let used = node.load.used;
            Fill { node: id, used, coming, going, room: used.saturating_add(node.load.available) }
        };
        let takes_part = |it: &Fill| !is_automatic || (it.room > 0 && !cluster.is_slow(it.node));
        cluster.takers().map(fill).filter(takes_part).collect()
    }
}

/// Returns the block if the balancer may move it: it is not empty, not deleted and needs no repair.
fn movable(
    id: BlockId,
    is_automatic: bool,
    around: &PlannerContext<'_>,
) -> Result<Option<Block>, StoreError> {
    let block = view::block(around.tables, id)?.filter(|block| !block.unlinked);
    let is_settled = |block: &Block| {
        let assessment = Assessment::of(block, around.cluster);
        // During maintenance, the source would keep its replica.
        (!is_automatic || assessment.leaving.is_empty())
            && assessment.is_settled()
            && assessment.stripe.is_none_or(|it| it.is_protected && it.is_whole)
    };
    // The rating of homes ignores a member on a draining node, although it still fails with its rack and host.
    let has_draining_member = |block: &Block| {
        let members = block.stripe.iter().flat_map(|stripe| &stripe.members);
        members.flat_map(|it| &it.good).any(|node| around.cluster.mode(*node).is_draining())
    };
    Ok(block.filter(|block| block.length > 0 && is_settled(block) && !has_draining_member(block)))
}

#[cfg(test)]
mod tests;
