//! When a block that stays open gets back the replicas that it lost.
//!
//! A pipeline that lost a node goes on without it, also if the node is back a moment later, and a file that is flushed
//! may stay in one block for days. So now and then a flush asks the namenode whether there is a node for a replica that
//! is missing. If there is, the pipeline is left when it owes nothing, like one whose application pauses, and what is
//! written next goes on with more nodes. If there is none nothing happens, however small the cluster is.
//!
//! A block that is not flushed promises nothing yet, and one that is written fast is finished before anybody asks.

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
