//! Shared test helpers: blocks with known content, block stores in real directories, and a disk with fault injection.

pub(crate) mod cluster;
pub(crate) mod encrypted;
pub(crate) mod open;
pub(crate) mod virtual_time;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use doldam_proto::digest::BlockTree;
use doldam_proto::digest::block::BlockDigest;
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::Seams;
use doldam_runtime::disk::Disk;
pub(crate) use doldam_runtime::disk::unreliable::{Operation, UnreliableDisk};
use doldam_test_support::noise;
use tempfile::TempDir;

use crate::blocks::StoreError;
use crate::blocks::format::layout::Layout;
use crate::blocks::format::version_file::DirectoryIdentity;
use crate::blocks::opening::{self, Refused};
use crate::blocks::pack::Packs;
use crate::blocks::startup::scan;
use crate::blocks::storage::Storage;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::engine::inventory::Inventory;
use crate::engine::replica::{ReplicaKey, VolumeIndex};

/// Returns deterministic test data that differs between checksum groups.
pub(crate) fn bytes(length: usize) -> Vec<u8> {
    // Cached, because some tests call this a hundred thousand times.
    static FIRST: LazyLock<Vec<u8>> = LazyLock::new(|| noise(0, 1 << 20));
    FIRST.get(..length).map_or_else(|| noise(0, length), <[u8]>::to_vec)
}

/// Creates an empty temporary directory, in memory (`/dev/shm`) if possible, for tests that fill thousands of them.
pub(crate) fn temp_dir() -> TempDir {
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
    store_over(disk, dirs.iter().map(|dir| Layout::new(dir.to_path_buf())), 0, 0)
}

/// Like [`open_store`], for a store that packs small blocks.
pub(crate) fn open_packing_store(
    disk: Arc<dyn Disk>,
    dir: &Path,
    pack_bytes: u64,
) -> Arc<BlockStore> {
    store_over(disk, [Layout::new(dir.to_owned())], pack_bytes, 0)
}

/// Like [`open_store`], for a store that keeps `reserve_bytes` free.
pub(crate) fn open_reserving_store(
    disk: Arc<dyn Disk>,
    dir: &Path,
    reserve_bytes: u64,
) -> Arc<BlockStore> {
    store_over(disk, [Layout::new(dir.to_owned())], 0, reserve_bytes)
}

/// Returns the packs of the first data directory.
pub(crate) fn packs_of(store: &BlockStore) -> &Packs {
    &store.disks.storage(VolumeIndex(0)).packs
}

/// Compacts and deletes packs until none is due or the disk is full.
pub(crate) fn reclaim_all(store: &BlockStore) {
    for volume in store.disks.volumes() {
        volume.space();
        store.replicas.reclaim_all(store.disks.storage(volume.index()));
    }
}

/// Opens, unlocks and formats data directories, as start-up does.
pub(crate) fn open_layouts(
    seams: &Seams,
    layouts: impl IntoIterator<Item = Layout>,
    reserve_bytes: u64,
    auto_format: bool,
) -> Result<(Vec<Arc<Volume>>, DirectoryIdentity), Refused> {
    let keys = encrypted::keys();
    let opened = opening::open_layouts(seams, layouts, reserve_bytes, auto_format)?;
    opened.volumes.iter().for_each(|volume| keys.unlock(volume).unwrap());
    opened.format(&keys)
}

/// Like [`open_layouts`], with the default layout and automatic formatting.
pub(crate) fn open_directories(
    seams: &Seams,
    dirs: &[PathBuf],
    reserve_bytes: u64,
) -> Result<(Vec<Arc<Volume>>, DirectoryIdentity), Refused> {
    open_layouts(seams, dirs.iter().cloned().map(Layout::new), reserve_bytes, true)
}

fn store_over(
    disk: Arc<dyn Disk>,
    layouts: impl IntoIterator<Item = Layout>,
    pack_bytes: u64,
    reserve_bytes: u64,
) -> Arc<BlockStore> {
    let (volumes, _) =
        open_layouts(&Seams { disk, ..Seams::system() }, layouts, reserve_bytes, true).unwrap();
    let (mut inventory, mut open) = (Inventory::new(), Vec::new());
    let storages: Vec<_> = volumes.iter().map(Storage::of).collect();
    for storage in &storages {
        storage.packs.configure(pack_bytes, 7);
        let found = scan(storage).unwrap();
        for (key, replica) in found.replicas {
            inventory.insert(key, replica);
        }
        for (original, link) in found.shared {
            inventory.share(storage.volume.index(), original, link);
        }
        open.extend(found.open.into_iter().map(|found| (Arc::clone(&storage.volume), found)));
    }
    let store = Arc::new(BlockStore::new(storages, inventory));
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

/// Returns the relative paths of all files in a data directory, except those of the directory itself.
pub(crate) fn files(root: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut directories = vec![root.to_path_buf()];
    while let Some(dir) = directories.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else {
                found.insert(path.strip_prefix(root).unwrap().to_string_lossy().into_owned());
            }
        }
    }
    found
        .into_iter()
        .filter(|name| {
            !["VERSION", "LOCK", "DIRECTORIES", "SPARE", "KEY", "KEY.copy", "KEYID"]
                .contains(&name.as_str())
        })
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
    UnreliableDisk::untracked().handle()
}
