//! Bit rot in a lone namenode's store and journal.
//!
//! A namenode with rotten files may stop or refuse to start, but every answer that it gives must still be right: the
//! usual oracles judge that. The operator repairs the files after a while, and the cluster must then heal.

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

/// Bits that rot at once. Most of a small store is free pages, where rot has no effect.
const BITS_MAX: u64 = 4;

/// Part of the error of a read that finds rot.
pub(crate) const DAMAGED: &str = "the metadata store is damaged: ";

/// See the module.
#[derive(Debug, Default)]
pub struct MetadataRot {
    is_rotten: Cell<bool>,
    /// The namenode writes checksums back in blocks, which makes rot in them permanent.
    hit_checksums: Cell<bool>,
    must_remove_checksums: Cell<bool>,
}

impl MetadataRot {
    /// Damages the files, repairs them, or does nothing.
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
        // The database is the largest file and gets half of the rot.
        let path = if chance.below(2) == 0 { &store_file("tables.redb") } else { path };
        self.is_rotten.set(true);
        self.hit_checksums.set(*path == store_file("tables.sums"));
        for _ in 0..=chance.below(BITS_MAX) {
            world.servers.borrow()[0].machine.rot(path, chance);
        }
        // A running namenode has so small a store in its cache, where only the scrub meets the rot.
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

    /// The part of a repair that needs a stopped namenode.
    ///
    /// # Errors
    /// If the disk fails. The next start tries again.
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

/// Checks the invariants. While the metadata is rotten, the namenode may refuse to read its state for that.
///
/// # Errors
/// The first invariant that does not hold.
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

/// The store's files and the journal's segments on a server.
pub(super) fn files(world: &World, server: usize) -> Vec<PathBuf> {
    let files = world.servers.borrow()[server].machine.files_below(Path::new(NAMENODE_DIR));
    let is_metadata = |path: &PathBuf| {
        path.extension().is_some_and(|it| it == "redb" || it == "sums" || it == "journal")
    };
    files.into_iter().map(|(path, _)| path).filter(is_metadata).collect()
}
