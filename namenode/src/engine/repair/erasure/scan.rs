//! Walks the directories that have an erasure coding policy, and finds the blocks to convert in either direction.
//!
//! The walk does a bounded amount of work per round. It stops while enough stripes are changing, so conversions never
//! queue up in memory, and only a few stripes at a time take the space of both replicas and parity.

use std::collections::VecDeque;
use std::time::Duration;

use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::{CountersRecord, EndUnset, ErasurePolicy};

use super::examine::{Examined, Progress, Round};
use crate::engine::cluster::Uptime;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::erasure::shape::split_bytes_min;
use crate::engine::namespace::view::{self, WalkCursor};
use crate::engine::placement::SeededRng;
use crate::engine::records::stripes;
use crate::engine::repair::{PlannerContext, RepairPlanner};
use crate::engine::tables::{StoreError, Tables};

/// The number of directory entries and blocks that one round examines.
const ROUND_ITEMS: usize = 2048;
/// The number of directory entries, or of a file's blocks, that are read at a time.
pub(super) const BATCH: usize = 256;
/// The walk leaves a directory for the next pass if it has waited this long for other stripes, while none was active.
const WAIT_MAX: Duration = Duration::from_mins(1);
/// The shortest and the longest pause between two passes. In between, it is ten times as long as a pass.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(10));

/// Something that a repeated pass may find. It holds until a whole pass has not found it.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Finding {
    in_last_pass: bool,
    in_this_pass: bool,
}

impl Finding {
    pub(super) fn note(&mut self, is_found: bool) {
        self.in_this_pass |= is_found;
    }

    pub(super) fn end_pass(&mut self) {
        self.in_last_pass = std::mem::take(&mut self.in_this_pass);
    }

    pub(super) fn holds(self) -> bool {
        self.in_last_pass || self.in_this_pass
    }
}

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
    /// Whether a stripe was not dissolved for lack of space.
    pub(super) lacks_space: Finding,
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
    moved_at: Uptime,
    progress: Progress,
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
            self.lacks_space.end_pass();
            *self = Self { next_pass_at, lacks_space: self.lacks_space, ..Self::default() };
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
            moved_at: now,
            progress: Progress::default(),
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
                // A truncated file may have only one block left of its stripe.
                let large = slice.files.iter();
                let large = large
                    .filter(|it| it.length >= it.block_bytes.min(split_bytes_min(it.block_bytes)));
                self.files.extend(large.map(|file| file.inode));
                (self.is_listed, self.cursor) = (slice.next.is_none(), slice.next);
            }
            Err(NamespaceError::Refused(_)) => self.progress.is_unfinished = true,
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
        can_split: bool,
        around: &PlannerContext<'_>,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        let round = Round { now, encoding: counters.encoding_stripes as usize, can_split, around };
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
                } else if walk.policy.scheme == 0 && !walk.progress.is_unfinished {
                    let end =
                        EndUnset { inode_id: self.file_scan.after.0, set_ms: walk.policy.set_ms };
                    self.propose_step(None, Step::EndUnset(end));
                }
                continue;
            }
            let from = walk.progress.index;
            match self.examine(&round, walk.files[0], &mut walk.progress, &mut left, rng)? {
                Examined::UpTo(index) => (walk.progress.index, walk.moved_at) = (index, now),
                Examined::Done => {
                    walk.files.pop_front();
                    (walk.progress.index, walk.moved_at) = (0, now);
                }
                Examined::Waits(index) => {
                    if index != from || self.conversions.has_active() {
                        (walk.progress.index, walk.moved_at) = (index, now);
                    }
                    self.file_scan.walk = (now < walk.moved_at + WAIT_MAX).then_some(walk);
                    break;
                }
            }
            self.file_scan.walk = Some(walk);
        }
        Ok(())
    }
}
