//! The invariants of a simulation. They are checked with direct access to all simulated servers and disks.
//!
//! | Invariant | Module |
//! |---|---|
//! | Every block of an acknowledged file has an intact copy on some disk | [`acknowledged_bytes_exist`] |
//! | Removals leave enough intact replicas, and forged ones never count; a probe | [`good_replicas_remain`] |
//! | Each namenode's tables agree with each other | [`namenode_state_is_sound`] |
//! | Members agree on votes, leaders, committed entries and tables; checked at each event | [`members_agree`] |
//! | A deposed leader registers no datanode; checked by a probe | [`deposed_leaders_are_fenced`] |
//! | No server accumulates tasks without bound | [`work_is_bounded`] |
//! | After recovery, the disks hold exactly the replicas that the namenode lists | [`replicas_converge`] |

pub mod acknowledged_bytes_exist;
pub mod deposed_leaders_are_fenced;
pub mod good_replicas_remain;
pub mod members_agree;
pub mod namenode_state_is_sound;
pub mod replicas_converge;
pub mod work_is_bounded;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::simulation::Violation;
use crate::simulation::disk::Seen;
use crate::simulation::world::World;

/// Checks the invariants that must hold after every step.
///
/// # Errors
/// Returns the first violated invariant.
pub fn check(world: &World) -> Result<(), Violation> {
    namenode_state_is_sound::check(world)?;
    work_is_bounded::check(world)?;
    acknowledged_bytes_exist::check(world)
}

/// One replica's data file on a simulated disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copy {
    /// The index in `World::servers` of the datanode that stores the file.
    pub server: usize,
    /// The path of the data file.
    pub path: PathBuf,
    /// The file's inode id, which all hard links to the file share.
    pub file: u64,
    /// The hash of the replica's bytes.
    pub hash: blake3::Hash,
    /// Whether the bytes match a block that a client wrote.
    pub is_good: bool,
    /// Whether the bytes would survive a power failure.
    pub is_durable: bool,
}

/// Returns the hashes of all blocks in the small-block logs of all datanodes.
pub fn logged_copies(world: &World) -> BTreeSet<[u8; 32]> {
    let mut logged = BTreeSet::new();
    let mut known = world.logged.borrow_mut();
    for server in world.servers.borrow().iter().filter(|server| server.is_datanode()) {
        let see = |seen: &Seen<'_>| {
            if !seen.name.starts_with("LOG.") {
                return;
            }
            let (file, version) = seen.version();
            if known.get(&file).is_none_or(|(before, _)| *before != version) {
                let blocks = doldam_datanode::inspect::log_segment(&seen.bytes(u64::MAX));
                let hashes = blocks.iter().map(|block| *blake3::hash(&block.data).as_bytes());
                known.insert(file, (version, hashes.collect()));
            }
            logged.extend(known.get(&file).into_iter().flat_map(|(_, hashes)| hashes));
        };
        server.machine.each_file(|_| true, see);
    }
    logged
}

/// Returns the hashes of all replica files on all disks, including quarantined ones.
pub fn replica_hashes(world: &World) -> BTreeSet<[u8; 32]> {
    let mut hashes = BTreeSet::new();
    each_replica(world, |_, _, _, hash| _ = hashes.insert(*hash.as_bytes()));
    hashes
}

/// Returns all replica files on all disks, including quarantined ones, grouped by file name without extension.
pub fn replica_copies(world: &World) -> BTreeMap<String, Vec<Copy>> {
    let mut copies: BTreeMap<String, Vec<Copy>> = BTreeMap::new();
    let contents = world.contents.borrow();
    each_replica(world, |server, seen, length, hash| {
        copies.entry(seen.name.trim_end_matches(".data").to_owned()).or_default().push(Copy {
            server,
            path: seen.path(),
            file: seen.version().0,
            hash,
            is_good: contents.is_block(&hash),
            is_durable: seen.is_durable(length),
        });
    });
    copies
}

/// Calls `see` for each replica with its server index, its file, its length and the hash of its bytes.
fn each_replica(world: &World, mut see: impl FnMut(usize, &Seen<'_>, u64, blake3::Hash)) {
    let has_replicas = |folder: &Path| {
        folder.iter().nth(2).is_some_and(|place| place == "blocks" || place == "quarantine")
    };
    let mut cache = world.hashes.borrow_mut();
    for (index, server) in
        world.servers.borrow().iter().enumerate().filter(|(_, it)| it.is_datanode())
    {
        server.machine.each_file(has_replicas, |seen| {
            let Some(stem) = seen.name.strip_suffix(".data") else { return };
            // Take the length from the file name, because an append may have added bytes to the same file after the
            // replica's end.
            let length = stem.rsplit('_').next().and_then(|length| length.parse().ok());
            let length: u64 = length.unwrap_or(u64::MAX);
            let (file, version) = seen.version();
            let known = cache.entry((file, version, length));
            see(index, seen, length, *known.or_insert_with(|| blake3::hash(&seen.bytes(length))));
        });
    }
}
