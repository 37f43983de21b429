//! Separates the decision to write a checkpoint from writing it.
//!
//! [`CheckpointPolicy`] only decides. A [`FlushJob`] writes the frozen overlay: the in-memory changes up to the start
//! of the checkpoint. It needs no lock on the store, which keeps accepting commits and serving reads meanwhile.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::JournalIndex;

use super::database::{Database, Snapshot};
use super::overlay::Overlay;
use crate::engine::tables::StoreError;

/// The default size of the in-memory changes (the active overlay) at which a checkpoint starts.
pub const OVERLAY_BYTES_DEFAULT: usize = 64 << 20;
/// The default time after which a checkpoint starts, however few changes there are.
pub const CHECKPOINT_INTERVAL_DEFAULT: Duration = Duration::from_mins(5);

/// The state of a store's in-memory changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreLoad {
    /// The memory used by the changes since the last checkpoint started (the active overlay).
    pub active_bytes: usize,
    /// Whether there are commands that are not in the last checkpoint.
    pub unwritten: bool,
    /// Whether a checkpoint is being written, or is written but not yet used for reads.
    pub flush_running: bool,
    /// Whether the next checkpoint raises the format version. Until it is written, the journal may have records that
    /// are newer than the stored version.
    pub raises_format: bool,
}

impl StoreLoad {
    /// Whether changes will soon have to wait for the running checkpoint, because they fill `overlay_bytes_max`.
    pub(crate) const fn is_nearly_full(&self, overlay_bytes_max: usize) -> bool {
        self.flush_running && self.active_bytes >= overlay_bytes_max / 4 * 3
    }
}

/// The checkpoint action that the policy calls for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckpointStep {
    /// No checkpoint needs to start.
    CarryOn,
    /// Start a checkpoint: freeze the in-memory changes and write them to the database.
    Freeze,
    /// The memory for changes is full: accept no commits until the running checkpoint is written and installed.
    HoldCommits,
}

/// The limits that bound the memory for unwritten changes, and the journal replay at a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// The size of the in-memory changes at which a checkpoint starts. New changes accumulate while it is written, so
    /// up to twice this much memory is used.
    pub overlay_bytes_max: usize,
    /// The time after which a new checkpoint is written, however few changes there are.
    pub interval: Duration,
}

impl Default for CheckpointPolicy {
    fn default() -> Self {
        Self { overlay_bytes_max: OVERLAY_BYTES_DEFAULT, interval: CHECKPOINT_INTERVAL_DEFAULT }
    }
}

impl CheckpointPolicy {
    /// Decides the next step for a store with `load`, whose last checkpoint started `since_freeze` ago.
    pub const fn decide(&self, load: StoreLoad, since_freeze: Duration) -> CheckpointStep {
        let full = load.active_bytes >= self.overlay_bytes_max;
        let is_old = since_freeze.as_nanos() >= self.interval.as_nanos();
        let due = load.unwritten && (is_old || load.raises_format);
        match (load.flush_running, full, due) {
            (true, true, _) => CheckpointStep::HoldCommits,
            (true, false, _) | (false, false, false) => CheckpointStep::CarryOn,
            (false, true, _) | (false, _, true) => CheckpointStep::Freeze,
        }
    }
}

/// A job that writes one checkpoint: a frozen set of in-memory changes (an overlay), to the database.
#[derive(Debug)]
#[must_use = "only a job that is run writes anything"]
pub struct FlushJob {
    database: Arc<Database>,
    frozen: Arc<Overlay>,
    previous: JournalIndex,
}

impl FlushJob {
    pub(super) const fn new(
        database: Arc<Database>,
        frozen: Arc<Overlay>,
        previous: JournalIndex,
    ) -> Self {
        Self { database, frozen, previous }
    }

    /// Returns the last command in the overlay. It must be durable in the journal before [`run`](Self::run).
    pub fn applied_index(&self) -> JournalIndex {
        self.frozen.applied()
    }

    /// Writes the overlay and its index in one durable transaction, and blocks until that is done.
    ///
    /// # Errors
    /// If the disk fails. The store is then unusable.
    ///
    /// # Panics
    /// If `durable`, the last command that is durable in the journal, is before [`applied_index`](Self::applied_index).
    /// After a crash, the state would then contain commands that the journal lacks.
    pub fn run(self, durable: JournalIndex) -> Result<Flushed, StoreError> {
        assert!(
            durable >= self.frozen.applied(),
            "a checkpoint at {} would overtake the journal, durable up to {durable}",
            self.frozen.applied(),
        );
        self.database.flush(&self.frozen, self.previous)?;
        let snapshot = self.database.snapshot()?;
        Ok(Flushed { frozen: self.frozen, snapshot })
    }
}

/// A checkpoint that was written but is not yet used for reads. See [`Store::install`](super::Store::install).
#[derive(Debug)]
#[must_use = "the store holds the overlay until this is installed"]
pub struct Flushed {
    pub(super) frozen: Arc<Overlay>,
    pub(super) snapshot: Snapshot,
}

/// The in-memory changes and the database snapshot that a new checkpoint replaced. Dropping them frees their memory,
/// which takes time.
#[derive(Debug)]
pub struct Retired {
    _overlay: Arc<Overlay>,
    _snapshot: Snapshot,
}

impl Retired {
    pub(super) const fn new(overlay: Arc<Overlay>, snapshot: Snapshot) -> Self {
        Self { _overlay: overlay, _snapshot: snapshot }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: CheckpointPolicy =
        CheckpointPolicy { overlay_bytes_max: 100, interval: Duration::from_mins(1) };

    fn step(active_bytes: usize, flush_running: bool, age_secs: u64) -> CheckpointStep {
        let load = StoreLoad { active_bytes, unwritten: true, flush_running, raises_format: false };
        POLICY.decide(load, Duration::from_secs(age_secs))
    }

    #[test]
    fn a_full_overlay_is_frozen_and_a_small_one_waits() {
        assert_eq!(step(99, false, 0), CheckpointStep::CarryOn);
        assert_eq!(step(100, false, 0), CheckpointStep::Freeze);
    }

    #[test]
    fn only_a_running_checkpoint_makes_the_store_nearly_full() {
        for (active_bytes, flush_running, expected) in
            [(74, true, false), (75, true, true), (99, false, false)]
        {
            let load =
                StoreLoad { active_bytes, unwritten: true, flush_running, raises_format: false };
            assert_eq!(load.is_nearly_full(100), expected);
        }
    }

    #[test]
    fn an_old_overlay_is_frozen_however_small() {
        assert_eq!(step(1, false, 59), CheckpointStep::CarryOn);
        assert_eq!(step(1, false, 60), CheckpointStep::Freeze);
    }

    #[test]
    fn a_new_format_version_is_checkpointed_immediately() {
        let load = StoreLoad {
            active_bytes: 1,
            unwritten: true,
            flush_running: false,
            raises_format: true,
        };
        assert_eq!(POLICY.decide(load, Duration::ZERO), CheckpointStep::Freeze);
    }

    #[test]
    fn nothing_is_written_where_nothing_changed() {
        let load = StoreLoad {
            active_bytes: 0,
            unwritten: false,
            flush_running: false,
            raises_format: false,
        };
        assert_eq!(POLICY.decide(load, Duration::from_hours(1)), CheckpointStep::CarryOn);
    }

    #[test]
    fn commits_are_held_when_a_second_overlay_fills_before_the_first_is_written() {
        assert_eq!(step(99, true, 3600), CheckpointStep::CarryOn);
        assert_eq!(step(100, true, 0), CheckpointStep::HoldCommits);
    }
}
