//! Aborts abandoned multipart uploads. Like the trash, they age only while the namenode runs.

use std::time::Duration;

use doldam_proto::wire::command::Change;
use doldam_proto::wire::{ExpireUploads, ObjectCommand, object_command};
use doldam_runtime::clock::Uptime;

use super::trash::round_interval;

/// Schedules the rounds of upload expiry.
#[derive(Default)]
pub(crate) struct UploadKeeper {
    keep: Duration,
    /// The uptime at which the uploads were last aged.
    aged_to: Uptime,
}

impl UploadKeeper {
    /// Creates a schedule that keeps uploads for `keep`, or forever if `keep` is 0.
    pub(super) fn new(keep: Duration, now: Uptime) -> Self {
        Self { keep, aged_to: now }
    }

    /// Returns the first command of a round, if a round is due and `has_uploads` finds any.
    pub(super) fn tick(
        &mut self,
        now: Uptime,
        has_uploads: impl FnOnce() -> bool,
    ) -> Option<Change> {
        let (passed, every) = (now.saturating_sub(self.aged_to), round_interval(self.keep));
        if self.keep.is_zero() || passed < every {
            return None;
        }
        self.aged_to = now;
        has_uploads().then(|| self.batch(passed.min(2 * every)))
    }

    /// Returns a command that ages the uploads by `passed`, and aborts a batch of the expired ones.
    pub(super) fn batch(&self, passed: Duration) -> Change {
        // An upload ages from the round before it began, which is up to two intervals too early.
        let keep = self.keep.saturating_add(2 * round_interval(self.keep));
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let expire = ExpireUploads { passed_ms: passed.as_millis() as u64, keep_ms };
        Change::Object(Box::new(ObjectCommand {
            name: None,
            change: Some(object_command::Change::ExpireUploads(expire)),
        }))
    }
}
