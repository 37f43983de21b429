//! A fault-injecting wrapper around the real disk, for tests. It counts disk operations, and can make any one of them
//! fail, report a full disk or crash the process.
//!
//! A test runs its scenario once to count the disk operations, and then once more for each operation with a fault
//! injected there:
//!
//! - An **error** fails one operation, or that one and all later ones. Data that a failed sync should have persisted
//!   stays readable, but is lost in a power failure even if a later sync succeeds.
//! - A **crash** performs only half of a write and fails every later operation. So the files stay as they were at that
//!   moment, whatever the dying process still attempts.
//! - A **power failure** after that discards the unsynced changes ([`UnreliableDisk::lose_power`]).
//!
//! [`survival`] tracks which changes survive a power failure. It loses as much as the contract of [`Disk`] allows.
//!
//! A test can also select operations by kind and path ([`UnreliableDisk::fail`]), or block syncs and direct writes.

mod survival;
mod targeted;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
pub use survival::{Bytes, Names};
use survival::{FileId, Survival};
pub use targeted::Operation;
use targeted::Targeted;

use super::direct::{ALIGNMENT, is_aligned};
use super::{DirEntry, DirLock, Disk, DiskFile, OpenMode, RealDisk, Space, Usage};

/// The error number `EIO`: an I/O error.
pub const EIO: i32 = 5;
/// The error number `EACCES`: permission denied.
pub const EACCES: i32 = 13;
/// The error number `ENOSPC`: the disk is full.
pub const ENOSPC: i32 = 28;

/// The reported disk capacity. It is fixed, so that decisions based on free space do not depend on the test machine.
const TOTAL_BYTES: u64 = 1 << 40;

/// A fault to inject. Operations are numbered from 0, starting when the fault is planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// One operation fails with `errno`. `ENOSPC` affects only operations that may need space.
    Once {
        /// The number of the operation that fails.
        at: u64,
        /// The operating system error number to return.
        errno: i32,
    },
    /// One operation and all later ones fail with `errno`.
    From {
        /// The number of the first operation that fails.
        at: u64,
        /// The operating system error number to return.
        errno: i32,
    },
    /// The process crashes. Only operations that modify the disk are counted, because a crash at a read is equivalent
    /// to a crash at the next modification.
    Crash {
        /// The number of the first modification that is not performed. If it is a write, half of it is performed.
        at: u64,
    },
}

/// Classifies a disk operation, to decide which faults can affect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The operation only reads.
    Look,
    /// The operation modifies the disk and may need free space.
    Room,
    /// The operation removes something, so it needs no free space.
    NoRoom,
}

/// The result of checking an operation against the planned fault.
enum Verdict {
    Pass,
    /// Half of the write is performed, and then this error is returned.
    Torn(io::Error),
}

/// A directory tree on the real disk, with fault injection. Clones share all state.
#[derive(Clone)]
pub struct UnreliableDisk {
    shared: Arc<Shared>,
}

struct Shared {
    /// The directory whose durable state is tracked, if any.
    root: Option<PathBuf>,
    state: Mutex<State>,
    /// Wakes blocked syncs and direct writes.
    released: Condvar,
}

struct State {
    /// Only operations under this directory are counted and can fail.
    below: PathBuf,
    /// The free space in bytes that the disk reports.
    available: u64,
    operations: u64,
    /// The number of operations so far that modified the disk.
    changes: u64,
    /// The planned fault, with its operation number counted from the creation of this disk.
    fault: Option<Fault>,
    crashed: bool,
    survival: Survival,
    targeted: Targeted,
}

impl UnreliableDisk {
    /// Wraps the existing directory `root`. Its current contents count as synced.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn over(root: &Path) -> io::Result<Self> {
        Ok(Self::new(Some(root.to_owned()), Survival::of(root)?))
    }

    /// Creates a disk for any directory that does not track what is durable. Its syncs cost nothing, but it cannot
    /// [lose power](Self::lose_power). It does not support preallocation, and panics on unaligned direct I/O.
    pub fn untracked() -> Self {
        Self::new(None, Survival::default())
    }

    fn new(root: Option<PathBuf>, survival: Survival) -> Self {
        let state = State {
            below: root.clone().unwrap_or_default(),
            available: TOTAL_BYTES / 2,
            operations: 0,
            changes: 0,
            fault: None,
            crashed: false,
            survival,
            targeted: Targeted::default(),
        };
        Self {
            shared: Arc::new(Shared { root, state: Mutex::new(state), released: Condvar::new() }),
        }
    }

    /// Restricts operation counting and fault injection to the directory `folder` and its descendants.
    pub fn strike_below(&self, folder: &Path) {
        folder.clone_into(&mut self.shared.state.lock().below);
    }

    /// Sets the reported free space. Writes do not reduce it.
    pub fn set_available(&self, bytes: u64) {
        self.shared.state.lock().available = bytes;
    }

    /// Returns the number of operations so far.
    pub fn operations(&self) -> u64 {
        self.shared.state.lock().operations
    }

    /// Returns the number of operations so far that modified the disk.
    pub fn changes(&self) -> u64 {
        self.shared.state.lock().changes
    }

    /// Schedules `fault`, replacing any earlier one. Its operation number counts from this call.
    pub fn plan(&self, fault: Fault) {
        let mut state = self.shared.state.lock();
        let now = state.operations;
        state.fault = Some(match fault {
            Fault::Once { at, errno } => Fault::Once { at: now + at, errno },
            Fault::From { at, errno } => Fault::From { at: now + at, errno },
            Fault::Crash { at } => Fault::Crash { at: state.changes + at },
        });
    }

    /// Removes the planned fault, so that operations succeed again. This does not undo a crash.
    pub fn heal(&self) {
        let mut state = self.shared.state.lock();
        state.fault = None;
        state.targeted.heal();
    }

    /// Returns whether the planned crash has happened.
    pub fn has_crashed(&self) -> bool {
        self.shared.state.lock().crashed
    }

    /// Simulates a power failure: rewrites the real directory so that it holds only the surviving data. This disk
    /// cannot be used afterwards.
    ///
    /// # Errors
    /// Fails if the real disk fails, or this disk is [untracked](Self::untracked).
    pub fn lose_power(&self, names: Names, bytes: Bytes) -> io::Result<()> {
        let root = self.shared.root.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let mut state = self.shared.state.lock();
        state.crashed = true;
        state.survival.leave(root, names, bytes)
    }
}

/// Flips one bit of a file on the real disk.
///
/// # Errors
/// Fails if the file cannot be opened or has no byte at that offset.
pub fn flip_bit(path: &Path, byte: u64, bit: u8) -> io::Result<()> {
    let file = RealDisk.open(path, OpenMode::Write)?;
    let mut found = [0];
    file.read_exact_at(&mut found, byte)?;
    file.write_all_at(&[found[0] ^ (1 << (bit % 8))], byte)
}

impl Shared {
    fn enter(&self, path: &Path, operation: Operation) -> io::Result<()> {
        match self.judge(path, operation)? {
            Verdict::Pass => Ok(()),
            Verdict::Torn(cause) => Err(cause),
        }
    }

    fn judge(&self, path: &Path, operation: Operation) -> io::Result<Verdict> {
        let mut state = self.state.lock();
        if state.crashed {
            return Err(crash());
        }
        state.targeted.check(operation, path)?;
        if !path.starts_with(&state.below) {
            return Ok(Verdict::Pass);
        }
        let (number, effect) = (state.operations, operation.effect());
        state.operations += 1;
        let change = (effect != Effect::Look).then_some(state.changes);
        state.changes += u64::from(change.is_some());
        let strikes = |errno| errno != ENOSPC || effect == Effect::Room;
        match state.fault {
            Some(Fault::Once { at, errno }) if at == number && strikes(errno) => {
                Err(io::Error::from_raw_os_error(errno))
            }
            Some(Fault::From { at, errno }) if at <= number && strikes(errno) => {
                Err(io::Error::from_raw_os_error(errno))
            }
            Some(Fault::Crash { at }) if change == Some(at) => {
                state.crashed = true;
                Ok(Verdict::Torn(crash()))
            }
            Some(Fault::Once { .. } | Fault::From { .. } | Fault::Crash { .. }) | None => {
                Ok(Verdict::Pass)
            }
        }
    }

    fn is_tracked(&self) -> bool {
        self.root.is_some()
    }

    fn survival<T>(&self, change: impl FnOnce(&mut Survival) -> T) -> Option<T> {
        self.is_tracked().then(|| change(&mut self.state.lock().survival))
    }
}

/// Returns the error for every operation after a crash. Its kind is `Other`, so that it cannot be mistaken for a
/// meaningful result such as `NotFound`.
fn crash() -> io::Error {
    io::Error::other("the process has crashed")
}

impl Disk for UnreliableDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let operation =
            if mode == OpenMode::CreateNew { Operation::Create } else { Operation::Open };
        self.shared.enter(path, operation)?;
        let file = RealDisk.open(path, mode)?;
        let id = self.shared.survival(|survival| match mode {
            OpenMode::CreateNew => survival.created(path),
            OpenMode::Read | OpenMode::Write => survival.opened(path),
        });
        let (path, shared) = (path.to_owned(), Arc::clone(&self.shared));
        Ok(Box::new(UnreliableFile { file, path, id: id.unwrap_or_default(), shared }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.shared.enter(to, Operation::Rename)?;
        RealDisk.rename(from, to)?;
        self.shared.survival(|survival| survival.renamed(from, to));
        Ok(())
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        self.shared.enter(link, Operation::Link)?;
        RealDisk.hard_link(original, link)?;
        self.shared.survival(|survival| survival.linked(original, link));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.shared.enter(path, Operation::Remove)?;
        RealDisk.remove_file(path)?;
        self.shared.survival(|survival| survival.removed(path));
        Ok(())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.shared.enter(path, Operation::CreateDir)?;
        RealDisk.create_dir_all(path)?;
        self.shared.survival(|survival| survival.dir_created(path));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.shared.enter(path, Operation::RemoveDir)?;
        RealDisk.remove_dir_all(path)?;
        self.shared.survival(|survival| survival.dir_removed(path));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.shared.enter(path, Operation::SyncDir)?;
        std::fs::metadata(path)?; // Fails like a real directory sync, without its cost.
        self.shared.survival(|survival| survival.dir_synced(path));
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.shared.enter(path, Operation::List)?;
        RealDisk.list(path)
    }

    fn list_with_denied(&self, path: &Path) -> io::Result<(Vec<DirEntry>, Vec<String>)> {
        let entries = self.list(path)?;
        let names = entries.iter().map(|entry| entry.name.clone());
        let denied = names.filter(|name| self.shared.targeted(|it| it.denies(&path.join(name))));
        let denied = denied.collect();
        Ok((entries, denied))
    }

    fn explain_denial(&self, path: &Path, root: &Path) -> String {
        RealDisk.explain_denial(path, root)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.shared.enter(path, Operation::Stat)?;
        RealDisk.space(path)?; // Fails if the real call would.
        let state = self.shared.state.lock();
        let available = state.targeted.space_left.unwrap_or(state.available);
        Ok(Space { total: TOTAL_BYTES, available })
    }

    fn usage(&self, path: &Path) -> io::Result<Usage> {
        let (space, inodes) = (self.space(path)?, self.shared.targeted(|targeted| targeted.inodes));
        Ok(Usage { space, used: space.total.saturating_sub(space.available), inodes })
    }

    fn file_system_id(&self, _path: &Path) -> io::Result<Option<u64>> {
        Ok(self.shared.targeted(|targeted| targeted.file_system_id))
    }

    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        self.shared.enter(path, Operation::Stat)?;
        RealDisk.file_bytes(path)
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        self.shared.enter(path, Operation::Lock)?;
        RealDisk.lock_dir(path)
    }
}

struct UnreliableFile {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    id: FileId,
    shared: Arc<Shared>,
}

impl UnreliableFile {
    fn sync(&self) -> io::Result<()> {
        self.shared.wait_to_sync(&self.path);
        if let Err(cause) = self.shared.enter(&self.path, Operation::Sync) {
            self.shared.survival(|survival| survival.sync_failed(self.id));
            return Err(cause);
        }
        if self.shared.is_tracked() {
            let mut content = vec![0; self.file.len()? as usize];
            self.file.read_exact_at(&mut content, 0)?;
            self.shared.survival(|survival| survival.file_synced(self.id, content));
        }
        Ok(())
    }
}

impl DiskFile for UnreliableFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.shared.enter(&self.path, Operation::Read)?;
        self.file.read_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.shared.judge(&self.path, Operation::Write)? {
            Verdict::Pass => {
                self.shared.targeted(|targeted| targeted.take_space(bytes.len() as u64))?;
                self.file.write_all_at(bytes, offset)
            }
            Verdict::Torn(cause) => {
                self.file.write_all_at(&bytes[..bytes.len() / 2], offset)?;
                Err(cause)
            }
        }
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        if self.shared.targeted(|targeted| targeted.is_uncached) {
            return Ok(false);
        }
        self.read_exact_at(buffer, offset).map(|()| true)
    }

    fn read_direct_at(&self, buffer: &mut [u8], count: usize, offset: u64) -> io::Result<()> {
        let padded = count.next_multiple_of(ALIGNMENT);
        assert!(self.shared.is_tracked() || is_aligned(&buffer[..padded], offset));
        self.shared.targeted(|targeted| targeted.direct_read += count as u64);
        self.shared.enter(&self.path, Operation::Read)?;
        self.file.read_direct_at(buffer, count, offset)
    }

    fn write_direct_at(&self, parts: &mut [&mut [u8]], offset: u64) -> io::Result<()> {
        assert!(self.shared.is_tracked() || parts.iter().all(|part| is_aligned(part, offset)));
        self.shared.wait_to_write_directly(parts);
        for _ in 1..parts.len() {
            self.shared.targeted(|targeted| targeted.check(Operation::Write, &self.path))?;
        }
        let (torn, written) = match self.shared.judge(&self.path, Operation::Write)? {
            Verdict::Pass => (None, self.file.write_direct_at(parts, offset)),
            Verdict::Torn(cause) => {
                let mut bytes = parts.concat();
                bytes.truncate(bytes.len() / 2);
                self.file.write_all_at(&bytes, offset)?;
                (Some(bytes), Err(cause))
            }
        };
        self.shared.survival(|survival| {
            survival.written_directly(self.id, offset, torn.unwrap_or_else(|| parts.concat()));
        });
        written
    }

    fn preallocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.shared.enter(&self.path, Operation::Preallocate)?;
        if !self.shared.is_tracked() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.file.preallocate(offset, bytes)
    }

    fn release_preallocated(&self) -> io::Result<()> {
        self.shared.enter(&self.path, Operation::Release)?;
        self.file.release_preallocated()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.shared.enter(&self.path, Operation::SetLength)?;
        self.file.set_len(bytes)
    }

    fn punch_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.shared.enter(&self.path, Operation::Release)?;
        self.file.punch_hole(offset, bytes)
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        self.shared.enter(path, Operation::Stat)?;
        self.file.is_at(path)
    }

    fn is_shared(&self) -> io::Result<bool> {
        self.shared.enter(&self.path, Operation::Stat)?;
        self.file.is_shared()
    }

    fn len(&self) -> io::Result<u64> {
        self.shared.enter(&self.path, Operation::Stat)?;
        self.file.len()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }
}

#[cfg(test)]
mod tests;
