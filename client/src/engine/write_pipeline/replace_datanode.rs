//! Decides when to add replacement datanodes to the pipeline of a block that stays open.
//!
//! A pipeline continues without a failed node, even if that node returns, and a flushed file can stay in one block for
//! days. So a flush periodically asks the namenode for a node to hold the missing replica. If there is one, the
//! pipeline is closed once all sent data is acknowledged, as for an idle writer, and the next write resumes with more
//! nodes. If there is none, as in a small cluster, the pipeline stays open.
//!
//! Only flushes ask, because a block that was never flushed has no durability guarantee yet. A block that is written
//! quickly ends before the first request.

use std::time::Duration;

use doldam_runtime::clock::Uptime;

use super::EXCLUSION_MAX;

/// The initial interval before a flush asks for replacement datanodes. By then, the exclusion of a failed datanode has
/// expired.
const PAUSE_MIN: Duration = EXCLUSION_MAX;
/// The maximum interval between requests for replacement datanodes. It is reached if the pipeline is repeatedly closed
/// to add a datanode without gaining a replica.
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// Schedules the requests for replacement datanodes for one block.
#[derive(Debug, Clone, Copy)]
pub(super) struct DatanodeReplacement {
    /// When the pipeline started, or when the namenode was last asked for more datanodes.
    since: Uptime,
    pause: Duration,
}

impl DatanodeReplacement {
    pub(super) fn new() -> Self {
        Self { since: Uptime::ZERO, pause: PAUSE_MIN }
    }

    /// Records that a new pipeline has started.
    pub(super) fn begun(&mut self, now: Uptime) {
        self.since = now;
    }

    /// Returns whether it is time to ask the namenode for more datanodes, and if so restarts the interval.
    pub(super) fn take_due(&mut self, now: Uptime) -> bool {
        let is_due = now.saturating_sub(self.since) >= self.pause;
        if is_due {
            self.since = now;
        }
        is_due
    }

    /// Records that the pipeline was closed to add datanodes. It is not yet known whether that helps, so the interval
    /// between such requests doubles.
    pub(super) fn left(&mut self) {
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// Records that the pipeline failed after running for `lasted`. If it ran long enough, the interval between
    /// requests for datanodes returns to its minimum.
    pub(super) fn broke(&mut self, lasted: Duration) {
        if lasted >= PAUSE_MIN {
            self.pause = PAUSE_MIN;
        }
    }
}
