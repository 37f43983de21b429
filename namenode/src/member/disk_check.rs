//! Checks that a member's disk can store the next log entry, even while no entry is written.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::Seams;
use doldam_runtime::clock::Uptime;
use doldam_runtime::disk::{Disk, OpenMode, Space};
use doldam_runtime::planted::{Safeguard, is_off};
use doldam_runtime::tasks::run_blocking;
use parking_lot::Mutex;
use tracing::warn;

use crate::driver::DriverOptions;

/// The file that is written and synced. Its content has no meaning.
const CHECK_FILE: &str = "CHECK";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A disk that takes this long for one write has stalled.
pub(super) const DISK_STALL: Duration = Duration::from_secs(2);
/// Log entries that only other members need must leave space for this many more segments, and for a checkpoint that
/// writes this many times the size of the changes in memory.
const RESERVED_SEGMENTS: u64 = 3;
const CHECKPOINT_GROWTH: u64 = 8;

/// The results of the checks.
#[derive(Debug, Default)]
pub(super) struct DiskCheck(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    running_since: Option<Uptime>,
    /// Whether the last finished check failed or was slow.
    has_failed: bool,
    space: Option<Space>,
}

impl DiskCheck {
    pub(super) fn is_stalled(&self, now: Uptime) -> bool {
        let state = self.0.lock();
        state.has_failed || state.running_since.is_some_and(|since| now >= since + DISK_STALL)
    }

    /// Returns the disk's size and free space, or `None` before the first check has finished.
    pub(super) fn space(&self) -> Option<Space> {
        self.0.lock().space
    }

    /// Checks the disk of `dir` periodically, until the future is dropped.
    pub(super) async fn run(&self, seams: Seams, dir: PathBuf) {
        loop {
            let disk = Arc::clone(&seams.disk);
            let path = dir.clone();
            let started = seams.clock.now();
            self.0.lock().running_since = Some(started);
            let checked = run_blocking(move || check(disk.as_ref(), &path)).await;
            let checked = checked.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
            self.finish(checked, seams.clock.now().saturating_sub(started));
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn finish(&self, checked: io::Result<Space>, took: Duration) {
        let mut state = self.0.lock();
        let has_failed = checked.is_err() || took >= DISK_STALL;
        if has_failed && !state.has_failed {
            let cause = checked.as_ref().err().map(ToString::to_string);
            warn!(?took, cause, "a test write to this member's disk stalled or failed");
        }
        *state = State { running_since: None, has_failed, space: checked.ok().or(state.space) };
    }
}

fn check(disk: &dyn Disk, dir: &Path) -> io::Result<Space> {
    let (space, path) = (disk.space(dir)?, dir.join(CHECK_FILE));
    let write = || {
        let file = match disk.open(&path, OpenMode::Write) {
            Err(cause) if cause.kind() == ErrorKind::NotFound => {
                disk.open(&path, OpenMode::CreateNew)?
            }
            opened => opened?,
        };
        file.write_all_at(&[0], 0)?;
        file.sync_data()
    };
    match write() {
        Err(cause) if cause.kind() == ErrorKind::StorageFull => Ok(Space { available: 0, ..space }),
        written => written.map(|()| space),
    }
}

/// Returns by how many segments the log may grow on a disk with `space`. A negative number means that it must shrink.
pub(super) fn spare_segments(space: Space, options: &DriverOptions) -> isize {
    if is_off(Safeguard::LogYieldsSpace) {
        return isize::MAX;
    }
    let for_checkpoint = CHECKPOINT_GROWTH.saturating_mul(options.overlay_bytes as u64);
    let spare = i128::from(space.available) - i128::from(for_checkpoint);
    let segments = spare.div_euclid(options.journal.segment_bytes.into());
    (segments - i128::from(RESERVED_SEGMENTS)) as isize
}
