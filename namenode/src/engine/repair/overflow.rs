//! Accounts for the blocks that do not fit in the repair queue.
//!
//! Only their sums are kept, so that memory does not depend on their number. Each [survey](super::survey) counts them
//! again. Between two surveys the sums follow the blocks that enter and leave the queue. Where a block may or may not
//! have been counted, it is counted again: the sums may be too high until the next survey.

use super::assess::Health;
use super::tally::Tally;

/// The reason why a block is assessed. It tells whether the block has been counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The block has changed, so its fault may be new.
    Change,
    /// The running survey has reached the block. That happens once in each survey.
    Survey,
    /// The scan of the placement of all blocks has reached the block. That happens once in each of these scans.
    Placement,
    /// Another scan has reached the block, or it was planned.
    Revisit,
}

/// What is known about the blocks outside the repair queue.
#[derive(Debug, Default)]
pub struct Overflow {
    /// The sums of the last complete survey, with the changes since.
    tally: Tally,
    /// The sums of the blocks that the running survey has passed.
    recount: Tally,
    /// The number of the latest survey. The first is 1.
    survey: u64,
    has_blocks: bool,
    /// Whether a block was left out since the latest survey began.
    has_new_blocks: bool,
    /// The fewest live replicas of a plannable block that was left out since the latest survey began.
    most_urgent: Option<usize>,
    has_misplaced: bool,
    /// The misplaced stripes that were left out since the latest placement scan began. No survey finds them.
    misplaced_stripes: u64,
    /// While that scan is running: their number before it.
    misplaced_before: u64,
}

impl Overflow {
    /// Returns the sums of the blocks outside the queue.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns whether a block that needs attention may be outside the queue.
    pub fn has_blocks(&self) -> bool {
        self.has_blocks
    }

    /// Returns the live replicas of the most urgent block that only lacked a place in the queue to be planned. Covers
    /// the time since the latest survey began.
    pub fn most_urgent(&self) -> Option<usize> {
        self.most_urgent
    }

    /// Returns whether a block was left out since the last call that only a scan of all blocks finds again.
    pub fn take_misplaced(&mut self) -> bool {
        std::mem::take(&mut self.has_misplaced)
    }

    /// Returns the number of misplaced stripes outside the queue. It may be too high until the next placement scan.
    pub fn misplaced_stripes(&self) -> u64 {
        self.misplaced_stripes.max(self.misplaced_before)
    }

    /// Starts to count the misplaced stripes again.
    pub fn begin_placement_scan(&mut self) {
        self.misplaced_before = std::mem::take(&mut self.misplaced_stripes);
    }

    /// Ends that count.
    pub fn end_placement_scan(&mut self) {
        self.misplaced_before = 0;
    }

    /// Starts to count the blocks again.
    pub fn begin_survey(&mut self) {
        self.survey += 1;
        self.recount = Tally::default();
        self.has_new_blocks = false;
        self.most_urgent = None;
    }

    /// Replaces the sums with those of the survey, which has passed every block.
    pub fn end_survey(&mut self) {
        self.tally = std::mem::take(&mut self.recount);
        self.has_blocks = self.has_new_blocks;
    }

    /// Returns the number of the latest survey.
    pub(super) fn survey(&self) -> u64 {
        self.survey
    }

    /// Records that a block has entered the queue.
    pub(super) fn admitted(&mut self, health: Health, origin: Origin) {
        if origin != Origin::Change {
            self.tally.remove(health);
        }
    }

    /// Records that the queue has refused or evicted a block.
    pub(super) fn left_out(&mut self, block: LeftOut) {
        let health = block.health;
        self.has_blocks = true;
        self.has_new_blocks = true;
        self.has_misplaced |= health.is_misplaced;
        let is_new = block.is_uncounted || block.origin == Origin::Placement;
        self.misplaced_stripes += u64::from(health.counts_misplaced && is_new);
        if block.is_work {
            self.most_urgent = Some(self.most_urgent.unwrap_or(usize::MAX).min(health.live));
        }
        if block.is_uncounted {
            self.tally.add(health);
        }
        if block.surveyed_in == self.survey {
            self.recount.add(health);
        }
    }
}

/// A block that the queue has refused or evicted.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeftOut {
    pub(super) health: Health,
    /// Whether the block could have been planned.
    pub(super) is_work: bool,
    /// Whether the sums lack the block, because it was in the queue or its fault is new.
    pub(super) is_uncounted: bool,
    /// The last survey that may have passed the block; 0 if there is none.
    pub(super) surveyed_in: u64,
    /// Why the block, or the one that displaced it, was assessed.
    pub(super) origin: Origin,
}
