//! Injects bit rot into the store and journal of a namenode that is not in a group.
//!
//! A namenode with damaged files may stop or refuse to start, but every response that it sends must still be correct,
//! which the usual oracles check. The simulated operator repairs the files after a while, and the cluster must then
//! recover.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use doldam_runtime::disk::Disk;
use doldam_runtime::random::{Random, SeededRandom};

use super::Violation;
use super::settings::NAMENODE_DIR;
use super::world::World;
use crate::invariant;

/// The maximum number of bits flipped in one injection. Most of a small store is free pages, where a flip has no
/// effect.
const BITS_MAX: u64 = 4;

/// A substring of the error that a metadata read returns when it detects damage.
pub(crate) const DAMAGED: &str = "the metadata store is damaged: ";

/// Tracks the bit rot that was injected into the namenode's metadata files.
#[derive(Debug, Default)]
pub struct MetadataRot {
    is_rotten: Cell<bool>,
    /// Whether the store's checksum file was damaged. Such damage cannot be undone, because the namenode rewrites that
    /// file in whole blocks, including the flipped bits.
    hit_checksums: Cell<bool>,
    must_remove_checksums: Cell<bool>,
}

impl MetadataRot {
    /// With a probability of one in three, damages the metadata files, or repairs them if they are already damaged.
    pub fn step(&self, world: &World, chance: &SeededRandom) {
        if chance.below(3) > 0 {
            return;
        }
        if self.is_rotten.get() {
            return self.repair(world);
        }
        let files = files(world, 0);
        let Some(path) = files.get(chance.below(files.len().max(1) as u64) as usize) else {
            return;
        };
        // The database is the largest file, so choose it at least half of the time.
        let path = if chance.below(2) == 0 { &store_file("tables.redb") } else { path };
        self.is_rotten.set(true);
        self.hit_checksums.set(*path == store_file("tables.sums"));
        for _ in 0..=chance.below(BITS_MAX) {
            world.servers.borrow()[0].machine.rot(path, chance);
        }
        // Usually force a restart, so that the flipped bits are read. A running namenode has this small store entirely
        // in its cache, and only its scrubber reads the disk.
        if chance.below(3) > 0 {
            world.kill(0, false, Duration::ZERO);
        }
    }

    /// Undoes the rot and restarts the namenode. A damaged checksum file is removed, as the error message advises.
    pub fn repair(&self, world: &World) {
        if !self.is_rotten.take() {
            return;
        }
        world.trace.line("world", format_args!("repairs the metadata"));
        for path in files(world, 0) {
            world.servers.borrow()[0].machine.undo_rot(&path);
        }
        if self.hit_checksums.take() {
            self.must_remove_checksums.set(true);
        }
        world.kill(0, false, Duration::ZERO);
    }

    /// Runs before the namenode starts, and removes the damaged checksum file if a repair requires it.
    ///
    /// # Errors
    /// Fails on a disk error. The next start tries again.
    pub fn before_start(&self, disk: &dyn Disk) -> io::Result<()> {
        if self.must_remove_checksums.get() {
            let path = store_file("tables.sums");
            if disk.file_bytes(&path)?.is_some() {
                disk.remove_file(&path)?;
            }
            disk.sync_dir(&store_file(""))?;
            self.must_remove_checksums.set(false);
        }
        Ok(())
    }
}

/// Checks the simulation's invariants. While bit rot is injected into the metadata, failing to read the namenode's
/// state is not a violation.
///
/// # Errors
/// Returns the first violated invariant.
pub fn check_invariants(world: &World) -> Result<(), Violation> {
    let is_rotten = world.metadata_rot.is_rotten.get();
    match invariant::check(world) {
        Err(broken) if is_rotten && broken.what.contains(DAMAGED) => Ok(()),
        checked => checked,
    }
}

pub(super) fn store_file(name: &str) -> PathBuf {
    Path::new(NAMENODE_DIR).join("store").join(name)
}

/// Returns the paths of the store files and journal segments on `server`.
pub(super) fn files(world: &World, server: usize) -> Vec<PathBuf> {
    let files = world.servers.borrow()[server].machine.files_below(Path::new(NAMENODE_DIR));
    let is_metadata = |path: &PathBuf| {
        path.extension().is_some_and(|it| it == "redb" || it == "sums" || it == "journal")
    };
    files.into_iter().map(|(path, _)| path).filter(is_metadata).collect()
}
