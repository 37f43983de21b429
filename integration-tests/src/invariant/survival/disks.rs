//! Finds the datanodes whose disks have the bytes of a block: in a replica file, in a pack or in an open block.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use doldam_client::BlockId;
use doldam_datanode::inspect;
use doldam_proto::digest::block::subtree_value;

use super::listing::ListedBlock;
use crate::invariant::contents::each_file;
use crate::invariant::stored_replicas::{
    Found, each_open_block, each_replica, group_hashes, is_in,
};
use crate::simulation::topology::Datanodes;
use crate::simulation::world::{Server, World};

/// The plain hash of a replica, the block's offset and its length.
type HashKey = ([u8; 32], u64, u64);

/// A cache of block hashes.
#[derive(Debug, Default)]
pub struct BlockHashes(RefCell<BTreeMap<HashKey, String>>);

impl BlockHashes {
    /// Whether `replica` starts with the bytes of `block`. It is longer if the file has grown since a snapshot.
    fn matches(&self, replica: &Found<'_>, block: &ListedBlock) -> bool {
        let mut hashes = self.0.borrow_mut();
        let key = (*replica.hash.as_bytes(), block.offset, block.length);
        let hash = hashes.entry(key).or_insert_with(|| {
            let bytes = replica.bytes();
            let prefix = bytes.get(..block.length as usize).unwrap_or_default();
            let hash = subtree_value(&group_hashes(block.offset, prefix));
            hash.map_or_default(|it| it.to_string())
        });
        *hash == block.hash
    }
}

/// Returns, for each of `blocks`, the datanodes that have its bytes.
pub(super) fn holders_of_blocks(world: &World, blocks: &[&ListedBlock]) -> Vec<Datanodes> {
    let mut positions: BTreeMap<BlockId, Vec<usize>> = BTreeMap::new();
    for (position, block) in blocks.iter().enumerate() {
        positions.entry(block.id).or_default().push(position);
    }
    let mut holders = vec![Datanodes::new(); blocks.len()];
    each_usable_copy(world, |datanode, copy| {
        for position in copy.block().and_then(|id| positions.get(&id)).into_iter().flatten() {
            if world.block_hashes.matches(copy, blocks[*position]) {
                holders[*position].insert(datanode);
            }
        }
    });
    holders
}

/// Returns the datanodes that have each replica, by its name and the plain hash of its bytes.
pub(super) fn holders_of_replicas(world: &World) -> BTreeMap<(String, [u8; 32]), Datanodes> {
    let mut holders: BTreeMap<_, Datanodes> = BTreeMap::new();
    each_usable_copy(world, |datanode, copy| {
        holders.entry((copy.name.to_owned(), *copy.hash.as_bytes())).or_default().insert(datanode);
    });
    holders
}

/// Calls `see` for each copy that a datanode could serve, if its bytes are right.
fn each_usable_copy(world: &World, mut see: impl FnMut(usize, &Found<'_>)) {
    let servers = world.servers.borrow();
    for (datanode, server) in servers.iter().filter(|it| it.is_datanode()).enumerate() {
        let sidecars = valid_sidecars(server);
        each_replica(world, server, |copy| {
            let is_usable = match copy.packed {
                Some(record) => !record.is_quarantined,
                None => sidecars.contains(&copy.file().path().with_extension("")),
            };
            if is_usable {
                see(datanode, copy);
            }
        });
        each_open_block(server, |copy| see(datanode, copy));
    }
}

/// Returns the paths, without their extensions, of the valid sidecars outside the quarantine.
pub(in crate::invariant) fn valid_sidecars(server: &Server) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    each_file(server, is_in(&["blocks"]), |file| {
        let is_sidecar =
            matches!(file.stored.name.rsplit_once('.'), Some((_, "side" | "unsynced")));
        if is_sidecar && inspect::sidecar(&file.bytes(u64::MAX)).is_ok() {
            paths.insert(file.stored.path().with_extension(""));
        }
    });
    paths
}
