//! An in-memory disk for crash tests. In a crash, unsynced data is lost, kept, or torn sector by sector.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_runtime::disk::{DirEntry, DirLock, Disk, DiskFile, OpenMode, Space};
use doldam_runtime::random::{Random, SeededRandom};
use parking_lot::Mutex;

const SECTOR_BYTES: usize = 512;

/// An in-memory disk that simulates crashes. Clones of the `Arc` share one disk, and a crash produces a new disk.
#[derive(Default)]
pub(crate) struct CrashDisk {
    state: Mutex<State>,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Default)]
struct State {
    folders: BTreeSet<PathBuf>,
    names: BTreeMap<PathBuf, Arc<Mutex<Content>>>,
    durable_names: BTreeMap<PathBuf, Arc<Mutex<Content>>>,
    unsynced_names: Vec<NameChange>,
}

#[derive(Clone)]
enum NameChange {
    Set(PathBuf, Arc<Mutex<Content>>),
    Remove(PathBuf),
}

/// The kinds of simulated sync failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A power failure: unsynced data may still reach the disk, in part.
    Power,
    /// A write-back error: unsynced data never reaches the disk, although it can still be read, and later syncs succeed
    /// without it.
    Medium,
}

#[derive(Default)]
struct Faults {
    /// The number of syncs that succeed before one fails, and the kind of failure. All later writes and syncs fail too.
    pending: Option<(u64, Fault)>,
    failed: bool,
    /// The number of successful file syncs.
    syncs: u64,
    /// The number of writes, syncs and directory changes that succeed before all fail, and the error that they fail
    /// with.
    changes_left: Option<(u64, ErrorKind)>,
}

impl Faults {
    fn count_change(&mut self) -> io::Result<()> {
        match &mut self.changes_left {
            Some((0, kind)) => return Err((*kind).into()),
            Some((left, _)) => *left -= 1,
            None => {}
        }
        Ok(())
    }
}

#[derive(Default)]
struct Content {
    current: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
}

enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write(offset, written) => {
                let end = offset + written.len();
                bytes.resize(bytes.len().max(end), 0);
                bytes[*offset..end].copy_from_slice(written);
            }
            Self::Length(length) => bytes.resize(*length, 0),
        }
    }

    /// Applies a random part of the change: a subset of its sectors, or a prefix.
    fn apply_torn(&self, bytes: &mut Vec<u8>, chaos: &SeededRandom) {
        let Self::Write(offset, written) = self else {
            if rng(chaos, 2) {
                self.apply(bytes);
            }
            return;
        };
        if rng(chaos, 2) {
            let kept = below(chaos, written.len() + 1);
            return Self::Write(*offset, written[..kept].to_vec()).apply(bytes);
        }
        let mut start = 0;
        while start < written.len() {
            let end = written.len().min(start + SECTOR_BYTES - (offset + start) % SECTOR_BYTES);
            if rng(chaos, 2) {
                Self::Write(offset + start, written[start..end].to_vec()).apply(bytes);
            }
            start = end;
        }
    }
}

fn below(chaos: &SeededRandom, bound: usize) -> usize {
    chaos.below(bound as u64) as usize
}

fn rng(chaos: &SeededRandom, one_in: usize) -> bool {
    below(chaos, one_in) == 0
}

impl CrashDisk {
    /// Creates a disk that durably contains only this empty directory.
    pub(crate) fn with_folder(folder: &str) -> Arc<Self> {
        let disk = Self::default();
        disk.state.lock().folders.insert(folder.into());
        Arc::new(disk)
    }

    /// Returns a new disk with the contents that could remain after a power failure at this moment. Further use of the
    /// old disk does not affect it.
    pub(crate) fn after_crash(&self, chaos: &SeededRandom) -> Arc<Self> {
        let state = self.state.lock();
        let mut names = state.durable_names.clone();
        let kept = below(chaos, state.unsynced_names.len() + 1);
        for change in &state.unsynced_names[..kept] {
            change.apply(&mut names);
        }
        // All files lose power at the same moment, also while other threads are writing.
        let mut frozen = BTreeMap::new();
        for content in names.values() {
            frozen.entry(Arc::as_ptr(content)).or_insert_with(|| content.lock());
        }
        let names: BTreeMap<_, _> = names
            .iter()
            .map(|(path, content)| {
                let content = frozen[&Arc::as_ptr(content)].after_crash(chaos);
                (path.clone(), Arc::new(Mutex::new(content)))
            })
            .collect();
        let state = State {
            folders: state.folders.clone(),
            durable_names: names.clone(),
            names,
            unsynced_names: Vec::new(),
        };
        Arc::new(Self { state: Mutex::new(state), faults: Arc::default() })
    }

    /// Returns a new disk with this one's current contents, all of them durable.
    pub(crate) fn copy(&self) -> Arc<Self> {
        let state = self.state.lock();
        let copy = |content: &Mutex<Content>| {
            let current = content.lock().current.clone();
            Arc::new(Mutex::new(Content {
                durable: current.clone(),
                current,
                unsynced: Vec::new(),
            }))
        };
        let names: BTreeMap<_, _> =
            state.names.iter().map(|(path, content)| (path.clone(), copy(content))).collect();
        let state = State {
            folders: state.folders.clone(),
            durable_names: names.clone(),
            names,
            unsynced_names: Vec::new(),
        };
        Arc::new(Self { state: Mutex::new(state), faults: Arc::default() })
    }

    /// Makes all writes, syncs and directory changes fail with `kind` after `count` more. With `StorageFull`, files can
    /// still be removed.
    pub(crate) fn fail_after_changes(&self, count: u64, kind: ErrorKind) {
        self.faults.lock().changes_left = Some((count, kind));
    }

    /// Durably flips one bit of the byte at `offset`. A second call restores it.
    pub(crate) fn flip(&self, path: &Path, offset: usize) {
        let content = Arc::clone(&self.state.lock().names[path]);
        let Content { current, durable, .. } = &mut *content.lock();
        for byte in [current.get_mut(offset), durable.get_mut(offset)].into_iter().flatten() {
            *byte ^= 1 << (offset % 8);
        }
    }

    /// Lets `count` more syncs succeed. The next one fails, as do all writes and syncs after it.
    pub(crate) fn fail_after_syncs(&self, count: u64, fault: Fault) {
        self.faults.lock().pending = Some((count, fault));
    }

    /// Makes writes and syncs succeed again. Lost data stays lost.
    pub(crate) fn heal(&self) {
        let mut faults = self.faults.lock();
        (faults.pending, faults.failed) = (None, false);
    }

    /// Returns the number of successful file syncs.
    pub(crate) fn syncs(&self) -> u64 {
        self.faults.lock().syncs
    }

    /// Modifies a file's contents directly and durably, to simulate corruption.
    pub(crate) fn damage(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let content = Arc::clone(&self.state.lock().names[path]);
        let mut content = content.lock();
        change(&mut content.current);
        content.durable = content.current.clone();
        content.unsynced.clear();
    }

    /// Returns a file's current contents.
    pub(crate) fn bytes_of(&self, path: &Path) -> Vec<u8> {
        self.state.lock().names[path].lock().current.clone()
    }

    /// Returns the paths of all files.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        self.state.lock().names.keys().cloned().collect()
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<PathBuf, Arc<Mutex<Content>>>) {
        match self {
            Self::Set(path, content) => {
                names.retain(|_, other| !Arc::ptr_eq(other, content));
                names.insert(path.clone(), Arc::clone(content));
            }
            Self::Remove(path) => {
                names.remove(path);
            }
        }
    }
}

impl Content {
    fn after_crash(&self, chaos: &SeededRandom) -> Self {
        let mut bytes = self.durable.clone();
        for change in &self.unsynced {
            match below(chaos, 3) {
                0 => {}
                1 => change.apply(&mut bytes),
                _ => change.apply_torn(&mut bytes, chaos),
            }
        }
        Self { current: bytes.clone(), durable: bytes, unsynced: Vec::new() }
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.unsynced.push(change);
    }
}

impl State {
    fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    fn check_folder_of(&self, path: &Path) -> io::Result<()> {
        match path.parent() {
            Some(folder) if self.folders.contains(folder) => Ok(()),
            _ => Err(ErrorKind::NotFound.into()),
        }
    }
}

impl Disk for CrashDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.check_folder_of(path)?;
        let content = match (mode, state.names.get(path)) {
            (OpenMode::CreateNew, Some(_)) => return Err(ErrorKind::AlreadyExists.into()),
            (OpenMode::CreateNew, None) => {
                self.faults.lock().count_change()?;
                let content = Arc::<Mutex<Content>>::default();
                state.change_name(NameChange::Set(path.to_owned(), Arc::clone(&content)));
                content
            }
            (OpenMode::Read | OpenMode::Write, None) => return Err(ErrorKind::NotFound.into()),
            (OpenMode::Read | OpenMode::Write, Some(content)) => Arc::clone(content),
        };
        let faults = Arc::clone(&self.faults);
        Ok(Box::new(CrashFile { content, faults, writable: mode != OpenMode::Read }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.faults.lock().count_change()?;
        let mut state = self.state.lock();
        let content = state.names.get(from).cloned().ok_or(ErrorKind::NotFound)?;
        state.change_name(NameChange::Set(to.to_owned(), content));
        Ok(())
    }

    fn hard_link(&self, _original: &Path, _link: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        match self.faults.lock().count_change() {
            Err(cause) if cause.kind() != ErrorKind::StorageFull => return Err(cause),
            Ok(()) | Err(_) => {}
        }
        let mut state = self.state.lock();
        if !state.names.contains_key(path) {
            return Err(ErrorKind::NotFound.into());
        }
        state.change_name(NameChange::Remove(path.to_owned()));
        Ok(())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.state.lock().folders.insert(path.to_owned());
        Ok(())
    }

    fn remove_dir_all(&self, _path: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        self.faults.lock().count_change()?;
        let mut state = self.state.lock();
        state.durable_names = state.names.clone();
        state.unsynced_names.clear();
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state.lock();
        let inside = state.names.iter().filter(|(name, _)| name.parent() == Some(path));
        Ok(inside
            .filter_map(|(name, content)| {
                let name = name.file_name()?.to_str()?.to_owned();
                Some(DirEntry { name, is_dir: false, bytes: content.lock().current.len() as u64 })
            })
            .collect())
    }

    fn space(&self, _path: &Path) -> io::Result<Space> {
        Ok(Space { total: 1 << 40, available: 1 << 40 })
    }

    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        let state = self.state.lock();
        Ok(state.names.get(path).map(|content| content.lock().current.len() as u64))
    }

    fn lock_dir(&self, _path: &Path) -> io::Result<DirLock> {
        Ok(Box::new(()))
    }
}

struct CrashFile {
    content: Arc<Mutex<Content>>,
    faults: Arc<Mutex<Faults>>,
    writable: bool,
}

impl CrashFile {
    fn check_alive(&self) -> io::Result<()> {
        let mut faults = self.faults.lock();
        if faults.failed {
            Err(io::Error::other("the disk has failed"))
        } else {
            faults.count_change()
        }
    }

    fn change(&self, change: Change) -> io::Result<()> {
        if !self.writable {
            return Err(ErrorKind::PermissionDenied.into());
        }
        self.check_alive()?;
        self.content.lock().change(change);
        Ok(())
    }
}

impl DiskFile for CrashFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = self.content.lock();
        let rest = content.current.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.change(Change::Write(offset as usize, bytes.to_vec()))
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.change(Change::Length(bytes as usize))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.content.lock().current.len() as u64)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.check_alive()?;
        let mut content = self.content.lock();
        let unsynced = std::mem::take(&mut content.unsynced);
        let mut faults = self.faults.lock();
        match &mut faults.pending {
            Some((0, fault)) => {
                // After a write-back error the kernel marks the pages clean, so only a power failure keeps them
                // pending.
                if *fault == Fault::Power {
                    content.unsynced = unsynced;
                }
                faults.failed = true;
                return Err(io::Error::other("the disk fails"));
            }
            Some((left, _)) => *left -= 1,
            None => {}
        }
        faults.syncs += 1;
        for change in unsynced {
            change.apply(&mut content.durable);
        }
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}
