//! A machine's disks, simulated in memory, with fault injection.
//!
//! A [`Machine`] outlives the processes on it. Each process accesses it through its own [`SimDisk`], which stops
//! working when the process is killed, so a killed process cannot change anything. Killing a process preserves the page
//! cache. A power failure preserves synced data and a random part of the rest: file data is kept or lost per sector,
//! and directory entries per change. See [`Faults`] for the other faults.
//!
//! The simulator drives it through [`Process`] and [`Observer`]. Other tests use [`SimDisk::with_directory`].

mod content;
mod file;
mod host;
mod names;
mod seen;
mod standalone;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::disk::{DirEntry, DirLock, Disk, DiskFile, OpenMode, Space};
use doldam_runtime::random::{Random, SeededRandom};
use parking_lot::{Mutex, MutexGuard};

pub use self::content::Journal;
use self::content::{Content, Tearing};
use self::file::SimFile;
pub use self::host::{Event, Observer, Process};
use self::names::{Entry, Inode, Names};
pub use self::seen::Seen;
use self::standalone::Plan;
pub use self::standalone::SyncFailure;

/// The free space of a disk that is not simulated as full.
const ROOM_BYTES: u64 = 16 << 30;
/// The name of the lock file that `lock_dir` creates, as on a real disk.
const LOCK_NAME: &str = "LOCK";

/// The faults that are currently injected into a machine's disk.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// How many reads in a thousand fail.
    pub read_errors: u64,
    /// How many more file syncs succeed before one fails. The data of the failed sync never becomes durable.
    pub sync_fails_after: Option<u64>,
    /// Whether reads stop returning the data of the failed sync, because its pages are evicted.
    pub evicts_after_failed_sync: bool,
    /// How many more bytes can be written before the disk is full.
    pub room: Option<u64>,
    /// Whether the bytes that a process frees are added to `room`. Otherwise other programs take that space.
    pub regains_room: bool,
    /// The extra time that each sync takes.
    pub slow: Duration,
    /// How many more modifying disk operations succeed before the process crashes.
    pub crash_after: Option<u64>,
}

impl Faults {
    fn regain(&mut self, freed: u64) {
        if self.regains_room {
            self.room = self.room.map(|room| room + freed);
        }
    }
}

/// A simulated machine, whose disk contents persist across process restarts.
#[derive(Debug)]
pub struct Machine {
    name: String,
    state: Mutex<State>,
    chance: SeededRandom,
    observer: Arc<dyn Observer>,
}

#[derive(Debug, Default)]
struct State {
    names: Names,
    locks: BTreeMap<PathBuf, Arc<dyn Process>>,
    faults: Faults,
    plan: Plan,
    has_failed: bool,
}

impl Machine {
    /// Creates a machine with an empty disk.
    pub fn new(name: &str, seed: u64, observer: Arc<impl Observer>) -> Arc<Self> {
        let machine = Self {
            name: name.to_owned(),
            state: Mutex::default(),
            chance: SeededRandom::new(seed),
            observer,
        };
        // The root directory always exists.
        let _ = machine.state.lock().names.create_dirs(Path::new("/"));
        machine.state.lock().names.make_durable();
        Arc::new(machine)
    }

    /// Returns a machine with an image of this one's disk, including the data that is only cached.
    #[must_use]
    pub fn image(&self) -> Arc<Self> {
        let mut names = self.state.lock().names.deep_copy();
        names.make_durable();
        names.inodes().for_each(|inode| inode.lock().make_durable());
        Arc::new(Self {
            name: self.name.clone(),
            state: Mutex::new(State { names, ..State::default() }),
            chance: SeededRandom::new(self.chance.next_u64()),
            observer: Arc::clone(&self.observer),
        })
    }

    /// Returns the handle through which `process` accesses this machine's disk.
    pub fn disk_of(self: &Arc<Self>, process: &Arc<impl Process>) -> SimDisk {
        SimDisk { machine: Arc::clone(self), process: Arc::clone(process) as _ }
    }

    /// Replaces the injected disk faults. Pass the default value to clear them.
    pub fn set_faults(&self, faults: Faults) {
        self.observer.line(&self.name, format_args!("disk faults: {faults:?}"));
        let mut state = self.state.lock();
        state.has_failed |= faults.read_errors > 0 || faults.sync_fails_after.is_some();
        state.has_failed |= faults.room.is_some();
        state.faults = faults;
    }

    /// Returns whether a fault was ever injected that could make a server mark the disk as failed.
    pub fn has_failed(&self) -> bool {
        self.state.lock().has_failed
    }

    /// Simulates a power failure, which may lose any data that is not durable. No process may be running on the
    /// machine.
    pub fn lose_power(&self) {
        if lose_power(&mut self.state.lock().names, &self.chance, Tearing::BetweenSectors) {
            self.observer.met(Event::PowerLoss);
        }
    }

    /// Simulates a power failure just after a journal commit: all names survive, and no cached data does.
    pub fn lose_page_cache(&self, journal: Journal) {
        let names = &mut self.state.lock().names;
        names.make_durable();
        for inode in names.inodes().filter(|inode| !inode.lock().is_durable()) {
            inode.lock().lose_page_cache(journal);
            self.observer.met(Event::PowerLoss);
        }
    }

    /// Returns the sorted paths of all files under `folder`. Each comes with a file id and version, which are equal
    /// only if the bytes are.
    pub fn files_below(&self, folder: &Path) -> Vec<(PathBuf, (u64, u64))> {
        let mut found = Vec::new();
        let is_below = |path: &Path| path.starts_with(folder);
        self.each_file(is_below, |file| found.push((file.path(), file.version())));
        found
    }

    /// Calls `see` for each file in the directories that `is_wanted` selects, in sorted order. It copies nothing,
    /// because it runs after every simulation step.
    pub fn each_file(&self, is_wanted: impl Fn(&Path) -> bool, mut see: impl FnMut(&Seen<'_>)) {
        let state = self.state.lock();
        // Most directories are empty, so filter those out first.
        let filled = state.names.folders().filter(|(_, names)| !names.is_empty());
        for (folder, names) in filled.filter(|(folder, _)| is_wanted(folder)) {
            for (name, entry) in names {
                if let Entry::File(inode) = entry {
                    see(&Seen { folder, name, content: &inode.lock() });
                }
            }
        }
    }

    /// Flips a random bit of the file at `path`. Returns false if the file is missing or empty.
    pub fn flip(&self, path: &Path) -> bool {
        self.flip_within(path, 0..u64::MAX)
    }

    /// Like [`flip`](Self::flip), for a bit in `range`.
    pub fn flip_within(&self, path: &Path, range: std::ops::Range<u64>) -> bool {
        let Some(inode) = self.inode(path) else { return false };
        let mut content = inode.lock();
        let count = range.end.min(content.len()).saturating_sub(range.start);
        if count == 0 {
            return false;
        }
        let (offset, bit) = (range.start + self.chance.below(count), self.chance.below(8) as u8);
        self.observer.line(
            &self.name,
            format_args!("flips bit {bit} of byte {offset} of {}", path.display()),
        );
        self.observer.met(Event::Flip);
        content.flip(offset, bit);
        true
    }

    /// Makes a bit of the file at `path` read as flipped until [`undo_rot`](Self::undo_rot).
    pub fn rot(&self, path: &Path, chance: &SeededRandom) {
        if let Some(offset) = self.inode(path).and_then(|inode| inode.lock().rot(chance)) {
            self.observer
                .line(&self.name, format_args!("byte {offset} of {} rots", path.display()));
        }
    }

    /// Undoes all bit rot in the file at `path`.
    pub fn undo_rot(&self, path: &Path) {
        if let Some(inode) = self.inode(path) {
            inode.lock().undo_rot();
        }
    }

    fn inode(&self, path: &Path) -> Option<Inode> {
        match self.state.lock().names.get(path)? {
            Entry::File(inode) => Some(Arc::clone(inode)),
            Entry::Folder => None,
        }
    }
}

/// Applies a power failure to all names and files. Returns whether a surviving file had unsynced changes.
fn lose_power(names: &mut Names, chance: &SeededRandom, tearing: Tearing) -> bool {
    names.lose_power(chance);
    let mut had_unsynced = false;
    for inode in names.inodes() {
        let mut content = inode.lock();
        if !content.is_durable() {
            had_unsynced = true;
            content.lose_power(chance, tearing);
        }
    }
    had_unsynced
}

/// The handle through which one process accesses its machine's disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    machine: Arc<Machine>,
    process: Arc<dyn Process>,
}

impl SimDisk {
    fn read(&self) -> io::Result<MutexGuard<'_, State>> {
        self.process.check()?;
        Ok(self.machine.state.lock())
    }

    /// Starts a change, unless the process dies first or a planned failure prevents it.
    fn change(&self, what: std::fmt::Arguments<'_>) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.change_unless_dead(what)?;
        state.plan.count_change()?;
        Ok(state)
    }

    /// Locks the disk state for a modifying operation. If `crash_after` has run out, the process crashes here, and
    /// neither this operation nor any later one takes effect.
    fn change_unless_dead(
        &self,
        what: std::fmt::Arguments<'_>,
    ) -> io::Result<MutexGuard<'_, State>> {
        self.process.check()?;
        let mut state = self.machine.state.lock();
        if let Some(left) = &mut state.faults.crash_after {
            if *left == 0 {
                state.faults.crash_after = None;
                self.machine.observer.line(&self.machine.name, format_args!("dies before: {what}"));
                self.machine.observer.met(Event::DeathAtDisk);
                self.process.die();
                return Err(io::Error::other("this process is dead"));
            }
            *left -= 1;
        }
        self.machine.observer.line(&self.machine.name, what);
        Ok(state)
    }

    /// Charges the delay of a slow disk to the task that syncs.
    fn wait_for_sync(&self, slow: Duration) {
        if !slow.is_zero() {
            self.machine.observer.met(Event::SlowSync);
            self.machine.observer.delay(slow);
        }
    }

    fn file(&self, inode: &Inode, path: &Path, mode: OpenMode) -> Box<dyn DiskFile> {
        Box::new(SimFile {
            disk: self.clone(),
            inode: Arc::clone(inode),
            path: path.to_owned(),
            writable: mode != OpenMode::Read,
        })
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        if mode != OpenMode::CreateNew {
            let state = self.read()?;
            return match state.names.get(path) {
                Some(Entry::File(inode)) => Ok(self.file(inode, path, mode)),
                Some(Entry::Folder) => Err(ErrorKind::IsADirectory.into()),
                None => Err(ErrorKind::NotFound.into()),
            };
        }
        let mut state = self.change(format_args!("create {}", path.display()))?;
        if state.names.get(path).is_some() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let inode = Arc::new(Mutex::new(Content::default()));
        state.names.set(path, Entry::File(Arc::clone(&inode)))?;
        Ok(self.file(&inode, path, mode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if let Some(inode) = self.machine.inode(from).filter(|_| self.process.is_alive()) {
            let content = inode.lock();
            let is_published = to.iter().any(|part| part == "blocks");
            let has_spare = content.allocated_to() > content.len();
            assert!(!(is_published && has_spare), "{} keeps preallocated space", to.display());
        }
        self.change(format_args!("rename {} {}", from.display(), to.display()))?
            .names
            .rename(from, to)
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        self.change(format_args!("link {} {}", original.display(), link.display()))?
            .names
            .link(original, link)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.change_unless_dead(format_args!("remove {}", path.display()))?;
        match state.plan.count_change() {
            Err(cause) if cause.kind() != ErrorKind::StorageFull => return Err(cause),
            Ok(()) | Err(_) => {} // A full disk still removes files.
        }
        match state.names.get(path) {
            Some(Entry::File(inode)) => {
                let freed = inode.lock().stored_bytes();
                state.faults.regain(freed);
                state.names.remove(path)
            }
            Some(Entry::Folder) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(format_args!("create folder {}", path.display()))?.names.create_dirs(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(format_args!("remove folder {}", path.display()))?.names.remove_dirs(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.change(format_args!("sync folder {}", path.display()))?;
        self.wait_for_sync(state.faults.slow);
        state.names.sync(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.read()?;
        let folder = state.names.folder(path)?;
        let entries = folder.iter().map(|(name, entry)| match entry {
            Entry::File(inode) => {
                let link_id = Some(Arc::as_ptr(inode).addr() as u64);
                DirEntry { name: name.clone(), is_dir: false, bytes: inode.lock().len(), link_id }
            }
            Entry::Folder => DirEntry { name: name.clone(), is_dir: true, bytes: 0, link_id: None },
        });
        Ok(entries.collect())
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let state = self.read()?;
        state.names.folder(path)?;
        if state.faults.room.is_some() {
            self.machine.observer.met(Event::FullDisk);
        }
        Ok(Space { total: ROOM_BYTES, available: state.faults.room.unwrap_or(ROOM_BYTES) })
    }

    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        let state = self.read()?;
        if state.names.folder(path).is_ok() {
            return Ok(Some(0));
        }
        Ok(match state.names.get(path) {
            Some(Entry::File(inode)) => Some(inode.lock().len()),
            Some(Entry::Folder) | None => None,
        })
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        let mut state = self.change(format_args!("lock {}", path.display()))?;
        state.names.folder(path)?;
        if state.locks.get(path).is_some_and(|holder| holder.is_alive()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        let file = path.join(LOCK_NAME);
        if state.names.get(&file).is_none() {
            state.names.set(&file, Entry::File(Arc::default()))?;
        }
        state.locks.insert(path.to_owned(), Arc::clone(&self.process));
        Ok(Box::new(Lock { disk: self.clone(), path: path.to_owned() }))
    }
}

struct Lock {
    disk: SimDisk,
    path: PathBuf,
}

impl Drop for Lock {
    fn drop(&mut self) {
        let locks = &mut self.disk.machine.state.lock().locks;
        // If this process was killed, a later process may hold the lock by now.
        if locks.get(&self.path).is_some_and(|holder| Arc::ptr_eq(holder, &self.disk.process)) {
            locks.remove(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_simulated_disk_conforms() {
        let disk = SimDisk::with_directory("/data");
        doldam_runtime::disk::conformance::check(&*disk, Path::new("/data"));
    }

    #[test]
    fn a_name_that_was_not_synced_may_be_lost_and_one_that_was_is_not() {
        let mut lost = 0;
        for seed in 0..50 {
            let disk = SimDisk::with_directory("/");
            let path = |name: &str| Path::new("/").join(name);
            disk.open(&path("synced"), OpenMode::CreateNew).unwrap();
            disk.sync_dir(Path::new("/")).unwrap();
            disk.open(&path("other"), OpenMode::CreateNew).unwrap();
            disk.rename(&path("synced"), &path("renamed")).unwrap();
            let disk = disk.after_crash(&SeededRandom::new(seed));
            let is_there = |name| disk.file_bytes(&path(name)).unwrap().is_some();
            assert!(is_there("synced") || is_there("renamed"), "a rename lost its file");
            lost += u32::from(!is_there("other"));
        }
        assert!((10..40).contains(&lost), "{lost} of 50");
    }

    #[test]
    fn a_file_renamed_twice_is_not_lost_by_a_sync_of_its_first_directory() {
        for seed in 0..50 {
            let disk = SimDisk::with_directory("/");
            let (first, second) = (Path::new("/first"), Path::new("/second"));
            for folder in [first, second] {
                disk.create_dir_all(folder).unwrap();
            }
            disk.sync_dir(Path::new("/")).unwrap();
            disk.open(&first.join("a"), OpenMode::CreateNew).unwrap();
            disk.rename(&first.join("a"), &second.join("b")).unwrap();
            disk.sync_dir(second).unwrap();
            disk.rename(&second.join("b"), &second.join("c")).unwrap();
            disk.sync_dir(first).unwrap();
            let disk = disk.after_crash(&SeededRandom::new(seed));
            let is_there = |name| disk.file_bytes(&second.join(name)).unwrap().is_some();
            assert!(is_there("b") || is_there("c"), "a rename lost its file");
        }
    }
}
