//! Decides when to add replacement datanodes to the pipeline of a block that stays open.
//!
//! A pipeline continues without a failed node, even if that node returns, and a flushed file can stay in one block for
//! days. So a flush periodically asks the namenode for a node to hold the missing replica. If there is one, the
//! pipeline is closed once nothing is unacknowledged, as for an idle writer, and the next write resumes with more
//! nodes. Otherwise nothing changes, however small the cluster is.
//!
//! An unflushed block guarantees nothing yet, and a block that is written quickly ends before the first request.

use std::time::Duration;

use doldam_runtime::clock::Uptime;

use super::EXCLUSION_MAX;

/// First pause before a flush asks: by then whoever failed may serve again.
const PAUSE_MIN: Duration = EXCLUSION_MAX;
/// Longest pause, if pipelines are left in vain.
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// For one block.
#[derive(Debug, Clone, Copy)]
pub(super) struct DatanodeReplacement {
    /// When its pipeline was begun, or the namenode was asked.
    since: Uptime,
    pause: Duration,
}

impl DatanodeReplacement {
    pub(super) fn new() -> Self {
        Self { since: Uptime::ZERO, pause: PAUSE_MIN }
    }

    /// A pipeline is begun.
    pub(super) fn begun(&mut self, now: Uptime) {
        self.since = now;
    }

    /// Whether the namenode is to be asked now; it then counts as asked.
    pub(super) fn take_due(&mut self, now: Uptime) -> bool {
        let is_due = now.saturating_sub(self.since) >= self.pause;
        if is_due {
            self.since = now;
        }
        is_due
    }

    /// The pipeline is left. Whether that was worth it only time can tell: until then the pauses grow.
    pub(super) fn left(&mut self) {
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// The pipeline broke after it had `lasted` for so long.
    pub(super) fn broke(&mut self, lasted: Duration) {
        if lasted >= PAUSE_MIN {
            self.pause = PAUSE_MIN;
        }
    }
}
