//! Faults that select operations by kind and path, pauses, and the figures that the disk reports.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{EACCES, ENOSPC, Effect, Shared, UnreliableDisk};
use crate::disk::{Disk, Inodes};

/// A kind of disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Creating a file.
    Create,
    /// Opening an existing file.
    Open,
    /// Reading from a file.
    Read,
    /// Writing to a file. [`UnreliableDisk::fail_after`] counts each part of a direct write.
    Write,
    /// Truncating or extending a file.
    SetLength,
    /// Preallocating space.
    Preallocate,
    /// Releasing preallocated space, or punching a hole.
    Release,
    /// Syncing a file.
    Sync,
    /// Renaming. Its path is the new name.
    Rename,
    /// Creating a hard link. Its path is the new name.
    Link,
    /// Removing a file.
    Remove,
    /// Creating a directory.
    CreateDir,
    /// Removing a directory.
    RemoveDir,
    /// Syncing a directory.
    SyncDir,
    /// Listing a directory.
    List,
    /// Locking a directory.
    Lock,
    /// Querying a length or the free space.
    Stat,
}

impl Operation {
    pub(super) fn effect(self) -> Effect {
        match self {
            Self::Open | Self::Read | Self::List | Self::Lock | Self::Stat => Effect::Look,
            Self::Release | Self::Remove | Self::RemoveDir => Effect::NoRoom,
            _ => Effect::Room,
        }
    }
}

struct Rule {
    operation: Operation,
    path_part: String,
    successes_left: u64,
    errno: i32,
}

/// The settings and counters behind the methods of this module.
#[derive(Default)]
pub(super) struct Targeted {
    rules: Vec<Rule>,
    pub(super) space_left: Option<u64>,
    pub(super) inodes: Option<Inodes>,
    pub(super) file_system_id: Option<u64>,
    pub(super) is_uncached: bool,
    held_syncs: Option<PathBuf>,
    holds_direct_writes: bool,
    syncs: u64,
    pub(super) direct_read: u64,
    direct_written: u64,
}

impl Targeted {
    pub(super) fn heal(&mut self) {
        self.rules.clear();
        self.space_left = None;
    }

    /// Counts an operation, and fails if a rule selects it.
    pub(super) fn check(&mut self, operation: Operation, path: &Path) -> io::Result<()> {
        self.syncs += u64::from(matches!(operation, Operation::Sync | Operation::SyncDir));
        for rule in &mut self.rules {
            if rule.operation == operation && path.to_string_lossy().contains(&rule.path_part) {
                let left = rule.successes_left.checked_sub(1);
                rule.successes_left =
                    left.ok_or_else(|| io::Error::from_raw_os_error(rule.errno))?;
            }
        }
        Ok(())
    }

    /// Returns whether a rule denies the permission to open `path`.
    pub(super) fn denies(&self, path: &Path) -> bool {
        self.rules.iter().any(|rule| {
            (rule.operation, rule.errno, rule.successes_left) == (Operation::Open, EACCES, 0)
                && path.to_string_lossy().contains(&rule.path_part)
        })
    }

    pub(super) fn take_space(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(left) = &mut self.space_left {
            *left = left.checked_sub(bytes).ok_or_else(|| io::Error::from_raw_os_error(ENOSPC))?;
        }
        Ok(())
    }
}

impl Shared {
    pub(super) fn wait_to_sync(&self, path: &Path) {
        self.released.wait_while(&mut self.state.lock(), |state| {
            state.targeted.held_syncs.as_ref().is_some_and(|held| path.starts_with(held))
        });
    }

    pub(super) fn wait_to_write_directly(&self, parts: &[&mut [u8]]) {
        let mut state = self.state.lock();
        state.targeted.direct_written += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        self.released.wait_while(&mut state, |state| state.targeted.holds_direct_writes);
    }

    pub(super) fn targeted<T>(&self, access: impl FnOnce(&mut Targeted) -> T) -> T {
        access(&mut self.state.lock().targeted)
    }
}

impl UnreliableDisk {
    /// Returns a clone as a trait object.
    pub fn handle(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// Fails every `operation` whose path contains `path_part` with `errno`, until [`heal`](Self::heal).
    pub fn fail(&self, operation: Operation, path_part: &str, errno: i32) {
        self.fail_after(0, operation, path_part, errno);
    }

    /// Like [`fail`](Self::fail), but lets the first `successes` of those operations succeed.
    pub fn fail_after(&self, successes: u64, operation: Operation, path_part: &str, errno: i32) {
        let path_part = path_part.to_owned();
        let rule = Rule { operation, path_part, successes_left: successes, errno };
        self.shared.targeted(|targeted| targeted.rules.push(rule));
    }

    /// Reports `bytes` of free space, until [`heal`](Self::heal). Every cached write uses up its length, and fails with
    /// [`ENOSPC`] if too little is left.
    pub fn limit_space(&self, bytes: u64) {
        self.shared.targeted(|targeted| targeted.space_left = Some(bytes));
    }

    /// Reports that `available` of a million inodes are free.
    pub fn set_free_inodes(&self, available: u64) {
        let inodes = Inodes { total: 1_000_000, available };
        self.shared.targeted(|targeted| targeted.inodes = Some(inodes));
    }

    /// Reports that all directories are on the file system `id`.
    pub fn set_file_system_id(&self, id: u64) {
        self.shared.targeted(|targeted| targeted.file_system_id = Some(id));
    }

    /// Makes every later read miss the page cache.
    pub fn drop_cache(&self) {
        self.shared.targeted(|targeted| targeted.is_uncached = true);
    }

    /// Blocks every sync of a file until [`release`](Self::release).
    pub fn hold_syncs(&self) {
        self.hold_syncs_below(Path::new(""));
    }

    /// Blocks every sync of a file below `directory` until [`release`](Self::release).
    pub fn hold_syncs_below(&self, directory: &Path) {
        self.shared.targeted(|targeted| targeted.held_syncs = Some(directory.to_owned()));
    }

    /// Blocks every direct write until [`release`](Self::release).
    pub fn hold_direct_writes(&self) {
        self.shared.targeted(|targeted| targeted.holds_direct_writes = true);
    }

    /// Lets blocked syncs and direct writes continue.
    pub fn release(&self) {
        self.shared.targeted(|it| (it.held_syncs, it.holds_direct_writes) = (None, false));
        self.shared.released.notify_all();
    }

    /// The number of syncs of files and directories, including failed ones but not blocked ones.
    pub fn syncs(&self) -> u64 {
        self.shared.targeted(|targeted| targeted.syncs)
    }

    /// The total length of the direct reads that have started.
    pub fn direct_read_bytes(&self) -> u64 {
        self.shared.targeted(|targeted| targeted.direct_read)
    }

    /// The total length of the direct writes that have started, including blocked ones.
    pub fn direct_write_bytes(&self) -> u64 {
        self.shared.targeted(|targeted| targeted.direct_written)
    }
}
