//! Walks the directories that have an erasure coding policy, and finds the blocks to convert in either direction.
//!
//! The walk does a bounded amount of work per round. It stops while enough stripes are changing, so conversions never
//! queue up in memory, and only a few stripes at a time take the space of both replicas and parity.

use std::collections::VecDeque;
use std::time::Duration;

use doldam_proto::erasure::{DATA_BLOCKS_MAX, Scheme, parity_length};
use doldam_proto::id::{InodeId, NodeId};
use doldam_proto::path::FsPath;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{
    BeginStripe, BlockRecord, CountersRecord, EndUnset, ErasurePolicy, StripeState,
};

use super::convert::{CHANGING_MAX, is_sure, jobs_max};
use crate::engine::cluster::Uptime;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::erasure::policy::Goal;
use crate::engine::namespace::view::{self, WalkCursor};
use crate::engine::placement::stripe::{Rule, obstacle};
use crate::engine::placement::{PlacementRequest, RackAware, SeededRng, place};
use crate::engine::records::{BREAK, CONTINUE, blocks, inodes, stripes};
use crate::engine::repair::{PlannerContext, RepairPlanner};
use crate::engine::tables::{StoreError, Tables};

/// The number of directory entries and blocks that one round examines.
const ROUND_ITEMS: usize = 2048;
/// The number of directory entries, or of a file's blocks, that are read at a time.
const BATCH: usize = 256;
/// The walk leaves a directory for the next pass if it has waited this long for other stripes, while no job ran.
const WAIT_MAX: Duration = Duration::from_mins(1);
/// The shortest and the longest pause between two passes. In between, it is ten times as long as a pass.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(10));

/// The progress of a pass over all directories with a policy.
#[derive(Debug, Default)]
pub(in crate::engine::repair) struct FileScan {
    /// The last directory that this pass has entered.
    after: InodeId,
    walk: Option<Walk>,
    next_pass_at: Uptime,
    /// The number of rounds in which this pass has used its whole budget.
    rounds: u32,
    /// Whether a policy has changed during this pass.
    is_outdated: bool,
    /// Whether the last round ended only because its budget was used up.
    pub(in crate::engine::repair) has_more: bool,
}

/// The progress of the walk below one directory.
#[derive(Debug)]
struct Walk {
    policy: ErasurePolicy,
    path: FsPath,
    /// Where the listing continues, unless it is at its start or its end.
    cursor: Option<WalkCursor>,
    is_listed: bool,
    files: VecDeque<InodeId>,
    /// The next block of the first of `files`.
    index: u32,
    moved_at: Uptime,
    /// Whether the walk has met a stripe that must go.
    is_unfinished: bool,
}

/// The result of examining a batch of a file's blocks.
enum Examined {
    /// The walk continues at this block.
    UpTo(u32),
    /// The walk waits at this block until fewer stripes are changing.
    Waits(u32),
    Done,
}

impl FileScan {
    /// Makes the next pass start without a pause, because a policy has changed.
    pub(in crate::engine::repair) fn hurry(&mut self) {
        (self.next_pass_at, self.is_outdated) = (Uptime::ZERO, self.walk.is_some());
    }

    /// Starts the walk below the next directory, or else ends the pass. Returns whether the pass goes on.
    fn enter_next(&mut self, now: Uptime, tables: &dyn Tables) -> Result<bool, StoreError> {
        let Some((id, policy)) = stripes::policies(tables, self.after, 1)?.pop() else {
            let pause = (super::convert::ROUND_EVERY * 10 * self.rounds).clamp(PAUSE.0, PAUSE.1);
            let next_pass_at = if self.is_outdated { now } else { now + pause };
            *self = Self { next_pass_at, ..Self::default() };
            return Ok(false);
        };
        self.after = id;
        let path = view::path_of(tables, id)?.and_then(|path| view::parse_path(&path).ok());
        self.walk = path.map(|path| Walk {
            policy,
            path,
            cursor: None,
            is_listed: false,
            files: VecDeque::new(),
            index: 0,
            moved_at: now,
            is_unfinished: false,
        });
        Ok(true)
    }
}

impl Walk {
    /// Lists the next files. Returns false at the end of the walk.
    fn list(&mut self, tables: &dyn Tables) -> Result<bool, StoreError> {
        if std::mem::replace(&mut self.is_listed, true) {
            return Ok(false);
        }
        match view::walk(tables, &self.path, self.cursor.take(), BATCH) {
            Ok(slice) => {
                let large = slice.files.iter().filter(|it| it.length / 2 >= it.block_bytes);
                self.files.extend(large.map(|file| file.inode));
                (self.is_listed, self.cursor) = (slice.next.is_none(), slice.next);
            }
            Err(NamespaceError::Refused(_)) => self.is_unfinished = true,
            Err(NamespaceError::Store(error)) => return Err(error),
        }
        Ok(true)
    }
}

impl RepairPlanner {
    /// Continues the pass for one round.
    pub(super) fn scan_files(
        &mut self,
        now: Uptime,
        counters: &CountersRecord,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        let mut left = ROUND_ITEMS;
        while now >= self.file_scan.next_pass_at {
            if left == 0 {
                self.file_scan.has_more = true;
                self.file_scan.rounds += 1;
                break;
            }
            left -= 1;
            let Some(mut walk) = self.file_scan.walk.take() else {
                if self.file_scan.enter_next(now, around.tables)? {
                    continue;
                }
                break;
            };
            if walk.files.is_empty() {
                left = left.saturating_sub(BATCH);
                if walk.list(around.tables)? {
                    self.file_scan.walk = Some(walk);
                } else if walk.policy.scheme == 0 && !walk.is_unfinished {
                    let end =
                        EndUnset { inode_id: self.file_scan.after.0, set_ms: walk.policy.set_ms };
                    self.propose_step(None, Step::EndUnset(end));
                }
                continue;
            }
            let from = walk.index;
            match self.examine(now, &mut walk, &mut left, counters, around, rng)? {
                Examined::UpTo(index) => (walk.index, walk.moved_at) = (index, now),
                Examined::Done => {
                    walk.files.pop_front();
                    (walk.index, walk.moved_at) = (0, now);
                }
                Examined::Waits(index) => {
                    if index != from || self.conversions.running() > 0 {
                        (walk.index, walk.moved_at) = (index, now);
                    }
                    self.file_scan.walk = (now < walk.moved_at + WAIT_MAX).then_some(walk);
                    break;
                }
            }
            self.file_scan.walk = Some(walk);
        }
        Ok(())
    }

    /// Examines the next blocks of the walk's first file, and proposes the changes that its policy asks for.
    fn examine(
        &mut self,
        now: Uptime,
        walk: &mut Walk,
        left: &mut usize,
        counters: &CountersRecord,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<Examined, StoreError> {
        let (id, tables) = (walk.files[0], around.tables);
        let record = inodes::get(tables, id)?.filter(|record| record.parent_id != 0);
        let Some((record, file)) = record.as_ref().and_then(|it| Some((it, it.file.as_ref()?)))
        else {
            return Ok(Examined::Done);
        };
        let goal = Goal::of(tables, id, record)?;
        let mut batch: Vec<(u32, BlockRecord)> = Vec::new();
        blocks::scan(tables, id, walk.index, &mut |index, block| {
            batch.push((index, block));
            if batch.len() == BATCH { BREAK } else { CONTINUE }
        })?;
        *left = left.saturating_sub(batch.len());
        let is_free = |it: &BlockRecord| it.stripe_id == 0 && it.length == file.block_bytes;
        let due =
            goal.due(record, file, self.conversions.wall_ms).ok().filter(|(scheme, policy)| {
                batch.iter().any(|(_, block)| is_free(block))
                    && obstacle(around.cluster, *scheme, policy.ignore_topology).is_none()
            });
        // The size of a stripe depends on the blocks after it, so the last ones of a full batch are read again.
        let end = if batch.len() == BATCH { BATCH - 2 * DATA_BLOCKS_MAX } else { batch.len() };
        let mut at = 0;
        while let Some((index, block)) = batch.get(at).filter(|_| at < end) {
            let rest = batch[at..].iter().map(|(_, block)| block);
            if block.stripe_id != 0 {
                let stripe = InodeId(block.stripe_id);
                if !self.dissolve_unless_allowed(stripe, goal, walk, counters, tables)? {
                    return Ok(Examined::Waits(*index));
                }
                at += rest.take_while(|next| next.stripe_id == stripe.0).count();
                continue;
            }
            let run: Vec<_> = rest.take_while(|it| is_free(it)).take(2 * DATA_BLOCKS_MAX).collect();
            let size = due.map_or(0, |(scheme, _)| scheme.next_stripe(run.len()));
            if let Some((scheme, _)) = due.filter(|_| size > 0) {
                let beginning = self.conversions.beginning;
                if counters.encoding_stripes as usize + beginning >= CHANGING_MAX
                    || self.conversions.running() + beginning >= jobs_max(around.cluster, scheme)
                    || now < self.conversions.resume_at
                    || self.is_repairing()
                {
                    return Ok(Examined::Waits(*index));
                }
                self.begin(scheme, &run[..size], around, rng);
            }
            at += size.max(1);
        }
        Ok(match batch.last().filter(|_| batch.len() == BATCH) {
            Some((last, _)) => Examined::UpTo(batch.get(at).map_or(last + 1, |(index, _)| *index)),
            None => Examined::Done,
        })
    }

    /// Proposes to dissolve a stripe that `goal` does not allow. Returns false if too many are being dissolved.
    fn dissolve_unless_allowed(
        &mut self,
        id: InodeId,
        goal: Goal,
        walk: &mut Walk,
        counters: &CountersRecord,
        tables: &dyn Tables,
    ) -> Result<bool, StoreError> {
        let stripe = stripes::require(tables, id)?;
        if Scheme::from_wire(stripe.scheme).is_some_and(|scheme| goal.allows(scheme)) {
            return Ok(true);
        }
        walk.is_unfinished = true;
        if stripe.state() == StripeState::Dissolving || self.conversions.proposed.contains(&id) {
            return Ok(true);
        }
        if counters.dissolving_stripes as usize + self.conversions.proposed.len() >= CHANGING_MAX {
            return Ok(false);
        }
        self.propose_step(Some(id), Step::Dissolve(id.0));
        Ok(true)
    }

    /// Proposes a stripe of the blocks `data`, with an encoder that can be the home of a parity block.
    fn begin(
        &mut self,
        scheme: Scheme,
        data: &[&BlockRecord],
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) {
        let sizes = scheme.parity_blocks()..=scheme.data_blocks();
        assert!(sizes.contains(&data.len()), "{scheme} cannot have {} data blocks", data.len());
        let cluster = around.cluster;
        let sure = |block: &&BlockRecord| {
            let nodes = block.replicas.iter().copied().map(NodeId);
            nodes.filter(|node| is_sure(cluster, *node)).collect::<Vec<_>>()
        };
        let replicas: Vec<_> = data.iter().map(sure).collect();
        if replicas.iter().any(Vec::is_empty) {
            return;
        }
        let parity_blocks = scheme.parity_blocks();
        let homes = Rule::best(cluster, scheme, data.len() + parity_blocks).arrange(&replicas);
        let nodes = cluster.nodes().map(|node| node.identity.id);
        let excluded: Vec<NodeId> = nodes.filter(|node| !homes.admit(*node)).collect();
        let bytes = parity_blocks as u64 * parity_length(data.len(), data[0].length);
        let request =
            PlacementRequest { replicas: 1, bytes, excluded: &excluded, ..Default::default() };
        let chosen = place(&RackAware, cluster, around.reserved, &request, rng).unwrap_or_default();
        let Some(encoder) = chosen.first() else {
            "no datanode can take the parity: each is offline, unsuitable, or has failed or full disks"
                .clone_into(&mut self.conversions.last_failure);
            return;
        };
        let blocks = data.iter().map(|block| block.block_id).collect();
        self.conversions.beginning += 1;
        let begin = BeginStripe { blocks, scheme: scheme.to_wire(), encoder: encoder.0 };
        self.propose_step(None, Step::Begin(begin));
    }
}
