//! A [`SimDisk`] without a simulator, for tests that choose each fault and each moment of a crash themselves.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_runtime::random::SeededRandom;

use super::content::{Content, Tearing};
use super::names::{Inode, Names};
use super::{Faults, Machine, Observer, Process, SimDisk};

/// Why a sync fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncFailure {
    /// The power fails. Any part of the unsynced data may still reach the disk.
    Power,
    /// The medium rejects the data. It can still be read, but later syncs succeed without storing it.
    Medium,
}

/// The failures that a test has planned.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// How many more changes succeed, and the error of all later ones.
    changes_left: Option<(u64, ErrorKind)>,
    /// How many more syncs of files succeed, and why the next one fails.
    syncs_left: Option<(u64, SyncFailure)>,
    has_sync_failed: bool,
    syncs: u64,
}

impl Plan {
    pub(super) fn count_change(&mut self) -> io::Result<()> {
        match &mut self.changes_left {
            Some((0, kind)) => return Err((*kind).into()),
            Some((left, _)) => *left -= 1,
            None => {}
        }
        Ok(())
    }

    pub(super) fn check_writable(&self) -> io::Result<()> {
        if self.has_sync_failed { Err(io::Error::other("the disk has failed")) } else { Ok(()) }
    }

    pub(super) fn count_sync(&mut self, content: &mut Content) -> io::Result<()> {
        match &mut self.syncs_left {
            Some((0, failure)) => {
                if *failure == SyncFailure::Medium {
                    content.fail_sync();
                }
                self.has_sync_failed = true;
                return self.check_writable();
            }
            Some((left, _)) => *left -= 1,
            None => {}
        }
        self.syncs += 1;
        Ok(())
    }
}

/// Stands in for both the simulator and its process.
#[derive(Debug, Default)]
struct Standalone {
    is_dead: AtomicBool,
}

impl Observer for Standalone {}

impl Process for Standalone {
    fn is_alive(&self) -> bool {
        !self.is_dead.load(Ordering::Acquire)
    }

    fn die(&self) {
        self.is_dead.store(true, Ordering::Release);
    }
}

impl SimDisk {
    /// Creates a disk that contains only the durable, empty directory `path`.
    pub fn with_directory(path: &str) -> Arc<Self> {
        let mut names = Names::default();
        names.create_dirs(Path::new(path)).expect("an empty disk has no file in the way");
        names.make_durable();
        Self::with_names(names)
    }

    fn with_names(names: Names) -> Arc<Self> {
        let host = Arc::new(Standalone::default());
        let machine = Machine::new("", 0, Arc::clone(&host));
        machine.state.lock().names = names;
        Arc::new(machine.disk_of(&host))
    }

    /// Returns the disk that a power failure at this moment would leave. This disk is unaffected.
    ///
    /// Unlike [`Machine::lose_power`], this can also tear a write inside a sector.
    pub fn after_crash(&self, chance: &SeededRandom) -> Arc<Self> {
        let mut names = self.machine.state.lock().names.deep_copy();
        super::lose_power(&mut names, chance, Tearing::AnyByte);
        Self::with_names(names)
    }

    /// Returns a separate disk on which everything that can be read from this one is durable.
    pub fn copy(&self) -> Arc<Self> {
        let mut names = self.machine.state.lock().names.deep_copy();
        names.make_durable();
        names.inodes().for_each(|inode| inode.lock().make_durable());
        Self::with_names(names)
    }

    /// Lets `count` more changes or syncs succeed, and fails all later ones with `kind`. With `StorageFull`, files can
    /// still be removed.
    pub fn fail_after_changes(&self, count: u64, kind: ErrorKind) {
        self.machine.state.lock().plan.changes_left = Some((count, kind));
    }

    /// Lets `count` more syncs of files succeed. The next one fails, and so do all writes and file syncs after it.
    pub fn fail_after_syncs(&self, count: u64, failure: SyncFailure) {
        self.machine.state.lock().plan.syncs_left = Some((count, failure));
    }

    /// Replaces the injected faults, as [`Machine::set_faults`] does.
    pub fn set_faults(&self, faults: Faults) {
        self.machine.set_faults(faults);
    }

    /// Cancels the planned failures. Data that a failed sync discarded stays lost.
    pub fn heal(&self) {
        let plan = &mut self.machine.state.lock().plan;
        *plan = Plan { syncs: plan.syncs, ..Plan::default() };
    }

    /// The number of successful syncs of files.
    pub fn syncs(&self) -> u64 {
        self.machine.state.lock().plan.syncs
    }

    /// Durably flips one bit of the byte at `offset`. A second call restores it.
    pub fn flip(&self, path: &Path, offset: usize) {
        self.existing(path).lock().flip(offset as u64, (offset % 8) as u8);
    }

    /// Durably changes the content of a file, without counting as an operation.
    pub fn damage(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let inode = self.existing(path);
        let mut content = inode.lock();
        let mut bytes = content.to_vec(u64::MAX);
        change(&mut bytes);
        *content = Content::default();
        content.write(&bytes, 0);
        content.sync();
    }

    /// The current content of a file.
    pub fn bytes_of(&self, path: &Path) -> Vec<u8> {
        self.existing(path).lock().to_vec(u64::MAX)
    }

    /// The paths of all files, sorted by directory and then by name.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.machine.files_below(Path::new("/")).into_iter().map(|(path, _)| path).collect()
    }

    fn existing(&self, path: &Path) -> Inode {
        self.machine.inode(path).unwrap_or_else(|| panic!("no file {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use doldam_runtime::disk::{Disk, DiskFile, OpenMode};

    use super::*;

    const FILE: &str = "/file";

    /// A disk whose file durably holds `old!` and has been overwritten with `NEW?`.
    fn overwritten() -> (Arc<SimDisk>, Box<dyn DiskFile>) {
        let disk = SimDisk::with_directory("/");
        let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
        file.write_all_at(b"old!", 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        file.write_all_at(b"NEW?", 0).unwrap();
        (disk, file)
    }

    fn after_crashes(disk: &SimDisk) -> Vec<String> {
        let left = |seed| disk.after_crash(&SeededRandom::new(seed)).bytes_of(Path::new(FILE));
        let distinct: BTreeSet<_> = (0..200).map(left).collect();
        distinct.into_iter().map(|bytes| String::from_utf8(bytes).unwrap()).collect()
    }

    #[test]
    fn a_crash_can_keep_any_prefix_of_a_write_and_a_copy_keeps_all_of_it() {
        let (disk, file) = overwritten();
        assert_eq!(after_crashes(&disk), ["NEW!", "NEW?", "NEd!", "Nld!", "old!"]);
        let copy = disk.copy();
        file.write_all_at(b"late", 0).unwrap();
        assert_eq!(after_crashes(&copy), ["NEW?"]);
    }

    #[test]
    fn only_a_failure_of_the_medium_discards_the_data_of_a_sync() {
        for (failure, left) in [(SyncFailure::Power, "NEW?"), (SyncFailure::Medium, "old!")] {
            let (disk, file) = overwritten();
            disk.fail_after_syncs(0, failure);
            file.sync_data().unwrap_err();
            file.write_all_at(b"late", 0).unwrap_err();
            disk.heal();
            file.sync_data().unwrap();
            assert_eq!(after_crashes(&disk), [left]);
        }
    }
}
