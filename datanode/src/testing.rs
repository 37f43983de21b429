//! Shared test helpers: blocks with known content, block stores in real directories, and a disk with fault injection.

pub(crate) mod cluster;
pub(crate) mod open;
pub(crate) mod virtual_time;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use doldam_proto::digest::BlockTree;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::Seams;
use doldam_runtime::disk::direct::{ALIGNMENT, is_aligned};
use doldam_runtime::disk::{
    DirEntry, DirLock, Disk, DiskFile, Inodes, OpenMode, RealDisk, Space, Usage,
};
use parking_lot::{Condvar, Mutex};
use tempfile::TempDir;

use crate::blocks::StoreError;
use crate::blocks::format::layout::Layout;
use crate::blocks::startup::{open_layouts, scan};
use crate::blocks::store::BlockStore;
use crate::engine::inventory::Inventory;
use crate::engine::replica::ReplicaKey;
use crate::incremental_block_report::PendingReports;

/// Returns deterministic test data that differs between checksum groups.
pub(crate) fn bytes(length: usize) -> Vec<u8> {
    fn byte(at: usize) -> u8 {
        ((at >> 16) * 37 + at * 31 + at / 251) as u8
    }
    // Cached, because some tests call this a hundred thousand times.
    static FIRST: LazyLock<Vec<u8>> = LazyLock::new(|| (0..1 << 20).map(byte).collect());
    let mut bytes = FIRST[..length.min(FIRST.len())].to_vec();
    bytes.extend((bytes.len()..length).map(byte));
    bytes
}

/// Creates an empty temporary directory, in memory (`/dev/shm`) if possible, for tests that fill thousands of them.
pub(crate) fn folder() -> TempDir {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.unwrap()
}

/// Returns the hash tree and digest of a block with `bytes` that starts at `file_offset` in its file.
pub(crate) fn tree_of(file_offset: u64, bytes: &[u8]) -> (BlockTree, BlockDigest) {
    let mut tree = BlockTree::new(file_offset);
    bytes.chunks(GROUP_BYTES as usize).for_each(|group| {
        tree.push_group(group);
    });
    let digest = tree.digest().unwrap();
    (tree, digest)
}

/// Opens a block store on `dirs`, as datanode startup does.
pub(crate) fn open_store(disk: Arc<dyn Disk>, dirs: &[&Path]) -> Arc<BlockStore> {
    store_over(disk, dirs.iter().map(|dir| Layout::new(dir.to_path_buf())))
}

fn store_over(disk: Arc<dyn Disk>, layouts: impl IntoIterator<Item = Layout>) -> Arc<BlockStore> {
    let (volumes, _) = open_layouts(&Seams { disk, ..Seams::system() }, layouts, 0, true).unwrap();
    let (mut inventory, mut open) = (Inventory::new(), Vec::new());
    for volume in &volumes {
        let found = scan(volume).unwrap();
        for (key, replica) in found.replicas {
            inventory.insert(key, replica);
        }
        open.extend(found.open.into_iter().map(|found| (Arc::clone(volume), found)));
    }
    let store = Arc::new(BlockStore::new(volumes, inventory, Arc::new(PendingReports::default())));
    for (volume, found) in open {
        store.register_open_block(&volume, found);
    }
    store
}

/// Stores `bytes` as a replica.
pub(crate) fn store_block(store: &Arc<BlockStore>, key: ReplicaKey, bytes: &[u8], sync: bool) {
    try_store_block(store, key, bytes, sync).unwrap();
}

/// Stores `bytes` as a replica, and returns any storage error.
pub(crate) fn try_store_block(
    store: &Arc<BlockStore>,
    key: ReplicaKey,
    bytes: &[u8],
    sync: bool,
) -> Result<(), StoreError> {
    let (tree, digest) = tree_of(0, bytes);
    let mut partial = store.begin_write(key, 0, bytes.len() as u64)?;
    partial.write(0, bytes)?;
    partial.publish(&tree, &digest, sync).map(|_durable| ())
}

/// Returns the relative paths of all files in a data directory, except `VERSION`, `LOCK` and `DIRECTORIES`.
pub(crate) fn files(root: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else {
                found.insert(path.strip_prefix(root).unwrap().to_string_lossy().into_owned());
            }
        }
    }
    found
        .into_iter()
        .filter(|name| !["VERSION", "LOCK", "DIRECTORIES"].contains(&name.as_str()))
        .collect()
}

/// Copies a directory recursively, preserving hard links, to capture the disk state that a crash would leave.
pub(crate) fn copy_tree(from: &Path, to: &Path) {
    copy_below(from, to, &mut BTreeMap::new());
}

fn copy_below(from: &Path, to: &Path, known: &mut BTreeMap<u64, PathBuf>) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir_all(&target).unwrap();
            copy_below(&entry.path(), &target, known);
        } else if let Some(same) = known.get(&entry.ino()) {
            std::fs::hard_link(same, target).unwrap();
        } else {
            std::fs::copy(entry.path(), &target).unwrap();
            known.insert(entry.ino(), target);
        }
    }
}

/// Returns a disk without faults, whose syncs are free and whose free space does not depend on the machine.
pub(crate) fn healthy_disk() -> Arc<dyn Disk> {
    let disk = FaultyDisk::default();
    disk.set_available(1 << 39);
    disk.handle()
}

/// A disk operation into which a fault can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    /// Opening an existing file.
    Open,
    Write,
    SetLength,
    Read,
    Sync,
    Rename,
    Link,
    SyncDir,
    Remove,
    List,
}

/// An injected fault: `operation` fails with `errno` after `after` matching calls have succeeded.
#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub(crate) operation: Operation,
    /// The fault applies to paths that contain this substring.
    pub(crate) path: &'static str,
    pub(crate) after: u64,
    pub(crate) errno: i32,
}

/// A wrapper around the real disk that injects faults.
#[derive(Default)]
pub(crate) struct FaultyDisk {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    faults: Mutex<Vec<Fault>>,
    /// The simulated free space in bytes, if it is limited. It is both reported and enforced.
    available: Mutex<Option<u64>>,
    inodes: Mutex<Option<Inodes>>,
    file_system_id: Mutex<Option<u64>>,
    syncs: AtomicU64,
    /// If set, syncs of files under this path block.
    held: Mutex<Option<PathBuf>>,
    released: Condvar,
    /// Direct writes wait while this is true.
    holds_direct_writes: Mutex<bool>,
    direct_writes_released: Condvar,
    direct_written: AtomicU64,
    direct_read: AtomicU64,
    is_uncached: AtomicBool,
}

impl FaultyDisk {
    /// Injects a fault, which stays active until `heal` is called.
    pub(crate) fn fail(&self, fault: Fault) {
        self.shared.faults.lock().push(fault);
    }

    /// Removes all injected faults and the limit on free space.
    pub(crate) fn heal(&self) {
        self.shared.faults.lock().clear();
        *self.shared.available.lock() = None;
    }

    /// Sets the disk's free space to `bytes`.
    pub(crate) fn set_available(&self, bytes: u64) {
        *self.shared.available.lock() = Some(bytes);
    }

    /// Sets the disk's free inodes to `available`, out of a million.
    pub(crate) fn set_free_inodes(&self, available: u64) {
        *self.shared.inodes.lock() = Some(Inodes { total: 1_000_000, available });
    }

    /// Puts all directories on one file system.
    pub(crate) fn set_file_system_id(&self, id: u64) {
        *self.shared.file_system_id.lock() = Some(id);
    }

    /// Blocks every file sync until [`release_syncs`](Self::release_syncs).
    pub(crate) fn hold_syncs(&self) {
        self.hold_syncs_below(Path::new(""));
    }

    /// Blocks syncs of the files under `folder` until `release_syncs` is called.
    pub(crate) fn hold_syncs_below(&self, folder: &Path) {
        *self.shared.held.lock() = Some(folder.to_owned());
    }

    /// Unblocks all syncs.
    pub(crate) fn release_syncs(&self) {
        *self.shared.held.lock() = None;
        self.shared.released.notify_all();
    }

    /// Makes every direct write wait until [`release_direct_writes`](Self::release_direct_writes).
    pub(crate) fn hold_direct_writes(&self) {
        *self.shared.holds_direct_writes.lock() = true;
    }

    /// Lets direct writes continue.
    pub(crate) fn release_direct_writes(&self) {
        *self.shared.holds_direct_writes.lock() = false;
        self.shared.direct_writes_released.notify_all();
    }

    /// Returns the bytes of all direct writes started so far if `operation` is `Write`, and of direct reads otherwise.
    pub(crate) fn direct_bytes(&self, operation: Operation) -> u64 {
        let Shared { direct_written, direct_read, .. } = &*self.shared;
        if operation == Operation::Write { direct_written } else { direct_read }
            .load(Ordering::Relaxed)
    }

    /// Makes every read miss the page cache.
    pub(crate) fn drop_cache(&self) {
        self.shared.is_uncached.store(true, Ordering::Relaxed);
    }

    /// Returns the number of file and directory syncs so far.
    pub(crate) fn syncs(&self) -> u64 {
        self.shared.syncs.load(Ordering::Relaxed)
    }

    pub(crate) fn handle(&self) -> Arc<dyn Disk> {
        Arc::new(Self { shared: Arc::clone(&self.shared) })
    }
}

impl Shared {
    fn check(&self, operation: Operation, path: &Path) -> io::Result<()> {
        if matches!(operation, Operation::Sync | Operation::SyncDir) {
            self.syncs.fetch_add(1, Ordering::Relaxed);
        }
        let path = path.to_string_lossy();
        for fault in &mut *self.faults.lock() {
            if fault.operation == operation && path.contains(fault.path) {
                if fault.after == 0 {
                    return Err(io::Error::from_raw_os_error(fault.errno));
                }
                fault.after -= 1;
            }
        }
        Ok(())
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let is_new = mode == OpenMode::CreateNew;
        self.shared.check(if is_new { Operation::Create } else { Operation::Open }, path)?;
        let file = RealDisk.open(path, mode)?;
        Ok(Box::new(FaultyFile { file, path: path.to_owned(), shared: Arc::clone(&self.shared) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.shared.check(Operation::Rename, to)?;
        RealDisk.rename(from, to)
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        self.shared.check(Operation::Link, link)?;
        RealDisk.hard_link(original, link)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.shared.check(Operation::Remove, path)?;
        RealDisk.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.shared.check(Operation::SyncDir, path)?;
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.shared.check(Operation::List, path)?;
        RealDisk.list(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        match *self.shared.available.lock() {
            Some(available) => Ok(Space { total: 1 << 40, available }),
            None => RealDisk.space(path),
        }
    }

    fn usage(&self, path: &Path) -> io::Result<Usage> {
        let (space, inodes) = (self.space(path)?, *self.shared.inodes.lock());
        Ok(Usage { space, used: space.total - space.available, inodes })
    }

    fn file_system_id(&self, _path: &Path) -> io::Result<Option<u64>> {
        Ok(*self.shared.file_system_id.lock())
    }

    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        RealDisk.file_bytes(path)
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        RealDisk.lock_dir(path)
    }
}

struct FaultyFile {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    shared: Arc<Shared>,
}

impl DiskFile for FaultyFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.shared.check(Operation::Read, &self.path)?;
        self.file.read_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.shared.check(Operation::Write, &self.path)?;
        if let Some(available) = &mut *self.shared.available.lock() {
            *available = available
                .checked_sub(bytes.len() as u64)
                .ok_or_else(|| io::Error::from_raw_os_error(28))?;
        }
        self.file.write_all_at(bytes, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        if self.shared.is_uncached.load(Ordering::Relaxed) {
            return Ok(false);
        }
        self.read_exact_at(buffer, offset).map(|()| true)
    }

    fn read_direct_at(&self, buffer: &mut [u8], count: usize, offset: u64) -> io::Result<()> {
        assert!(is_aligned(&buffer[..count.next_multiple_of(ALIGNMENT)], offset));
        self.shared.direct_read.fetch_add(count as u64, Ordering::Relaxed);
        self.shared.check(Operation::Read, &self.path)?;
        self.file.read_direct_at(buffer, count, offset)
    }

    fn write_direct_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let count: usize = parts.iter().map(|part| part.len()).sum();
        self.shared.direct_written.fetch_add(count as u64, Ordering::Relaxed);
        let mut held = self.shared.holds_direct_writes.lock();
        self.shared.direct_writes_released.wait_while(&mut held, |held| *held);
        drop(held);
        for part in parts {
            assert!(is_aligned(part, offset));
            self.shared.check(Operation::Write, &self.path)?;
        }
        self.file.write_direct_at(parts, offset)
    }

    fn release_preallocated(&self) -> io::Result<()> {
        self.file.release_preallocated()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.shared.check(Operation::SetLength, &self.path)?;
        self.file.set_len(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut held = self.shared.held.lock();
        let waits = |held: &mut Option<PathBuf>| {
            held.as_ref().is_some_and(|folder| self.path.starts_with(folder))
        };
        self.shared.released.wait_while(&mut held, waits);
        drop(held);
        self.shared.check(Operation::Sync, &self.path)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.shared.check(Operation::Sync, &self.path)
    }
}
