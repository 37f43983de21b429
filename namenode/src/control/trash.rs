//! Deletes expired trash in batches.
//!
//! Trash ages only while the namenode runs, by its monotonic clock. So neither a jump of the wall clock nor a long
//! downtime deletes anything.

use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{ExpireTrashCommand, ExpireTrashOutcome, Outcome};
use doldam_runtime::clock::Uptime;
use tracing::info;

/// The maximum number of trash directories that one command examines.
const DIRECTORIES_PER_COMMAND: u32 = 200;
/// The number of expiry rounds per retention period. `EVERY` bounds the resulting interval.
const ROUNDS: u32 = 72;
const EVERY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_mins(10));

/// Returns the interval between the rounds that expire something after `keep`.
pub(super) fn round_interval(keep: Duration) -> Duration {
    (keep / ROUNDS).clamp(EVERY.0, EVERY.1)
}

/// Schedules the rounds of trash expiry.
pub(super) struct TrashKeeper {
    keep: Duration,
    every: Duration,
    /// The uptime at which the trash was last aged.
    told_at: Uptime,
    /// The time that the current round adds to the age of each trash.
    passed: Duration,
    /// Whether the current round has finished Doldam's own trash, and is at that of Hadoop clients.
    of_hadoop: bool,
    running: bool,
}

impl TrashKeeper {
    /// Creates a schedule that keeps trash for `keep`, or forever if `keep` is 0.
    pub(super) fn new(keep: Duration, now: Uptime) -> Self {
        let every = round_interval(keep);
        Self { keep, every, told_at: now, passed: Duration::ZERO, of_hadoop: false, running: false }
    }

    /// Returns the first command of an expiry round, if a round is due.
    pub(super) fn tick(&mut self, now: Uptime) -> Option<Change> {
        let passed = now.saturating_sub(self.told_at);
        if self.keep.is_zero() || self.running || passed < self.every {
            return None;
        }
        (self.told_at, self.passed, self.of_hadoop, self.running) = (now, passed, false, true);
        Some(self.slice(passed, String::new(), String::new()))
    }

    /// Handles the outcome of one batch. Returns the command for the next batch, unless the round is over.
    pub(super) fn done(&mut self, outcome: &Result<Outcome, FsError>) -> Option<Change> {
        self.running = false;
        let Ok(Outcome { kind: Some(Kind::ExpireTrash(slice)), .. }) = outcome else {
            return None; // The failed command did not age the trash, so it is kept longer.
        };
        let ExpireTrashOutcome { more, after_user, after_name, expired } = slice.clone();
        if expired > 0 {
            info!(directories = expired, "permanently deleted expired trash entries");
        }
        if !more && !self.of_hadoop {
            (self.of_hadoop, self.running) = (true, true);
            return Some(self.slice(self.passed, String::new(), String::new()));
        }
        self.running = more;
        more.then(|| self.slice(Duration::ZERO, after_user, after_name))
    }

    fn slice(&self, passed: Duration, after_user: String, after_name: String) -> Change {
        // An entry ages from the last expiry round before it was moved to the trash, which is up to one interval too
        // early. So keep it for one more interval.
        let keep = self.keep + self.every;
        Change::ExpireTrash(ExpireTrashCommand {
            passed_ms: passed.as_millis() as u64,
            keep_ms: keep.as_millis() as u64,
            after_user,
            after_name,
            max_items: DIRECTORIES_PER_COMMAND,
            of_hadoop: self.of_hadoop,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(change: Option<Change>) -> Option<ExpireTrashCommand> {
        match change {
            Some(Change::ExpireTrash(command)) => Some(command),
            None => None,
            other => panic!("{other:?}"),
        }
    }

    fn outcome(slice: ExpireTrashOutcome) -> Outcome {
        Outcome { kind: Some(Kind::ExpireTrash(slice)), ..Outcome::default() }
    }

    #[test]
    fn an_expiry_round_counts_elapsed_time_once_and_resumes_after_the_last_batch() {
        let secs = Duration::from_secs;
        let mut trash = TrashKeeper::new(secs(7200), secs(5));
        assert_eq!(command(trash.tick(secs(104))), None);
        let first = command(trash.tick(secs(106))).unwrap();
        assert_eq!((first.passed_ms, first.keep_ms), (101_000, 7_300_000));
        assert_eq!(command(trash.tick(secs(500))), None, "one round at a time");
        let (after_user, after_name) = ("ann".to_owned(), "when".to_owned());
        let slice = ExpireTrashOutcome { more: true, after_user, after_name, expired: 0 };
        let next = command(trash.done(&Ok(outcome(slice)))).unwrap();
        assert_eq!((next.passed_ms, &*next.after_user, &*next.after_name), (0, "ann", "when"));
        let hadoop = command(trash.done(&Ok(outcome(ExpireTrashOutcome::default())))).unwrap();
        assert_eq!((hadoop.of_hadoop, hadoop.passed_ms), (true, 101_000));
        assert_eq!(command(trash.done(&Ok(outcome(ExpireTrashOutcome::default())))), None);
        assert_eq!(command(trash.tick(secs(500))).unwrap().passed_ms, 394_000);
    }

    #[test]
    fn trash_expiry_never_runs_with_unlimited_retention() {
        let mut trash = TrashKeeper::new(Duration::ZERO, Duration::ZERO);
        assert_eq!(command(trash.tick(Duration::from_hours(1000))), None);
    }
}
