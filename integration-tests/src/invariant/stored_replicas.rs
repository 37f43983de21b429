//! Finds the replicas on the simulated disks, as files and in packs, including quarantined ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

use doldam_datanode::inspect::{self, PackedReplica};
use doldam_proto::digest::ChainingValue;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::limits::GROUP_BYTES;

use super::contents::{Contents, each_file};
use crate::simulation::disk::Seen;
use crate::simulation::world::{Server, World};

/// One replica on a simulated disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copy {
    /// The index in `World::servers` of the datanode that stores the file.
    pub server: usize,
    /// The path of the data file or the pack.
    pub path: PathBuf,
    /// The file's inode id, which all hard links to the file share.
    pub file: u64,
    /// The position of the record, if the file is a pack.
    pub record: Option<Range<u64>>,
    /// The hash of the replica's bytes.
    pub hash: blake3::Hash,
    /// Whether the bytes match a block that a client wrote, and are not quarantined in a pack.
    pub is_good: bool,
    /// Whether the bytes would survive a power failure.
    pub is_durable: bool,
}

/// The replicas that were last found in a pack, and the versions of its three files at that time.
#[derive(Debug, Default)]
pub struct KnownPack {
    versions: Vec<(u64, u64)>,
    /// Each replica with its name and the hash of its bytes.
    replicas: Vec<(String, PackedReplica, blake3::Hash)>,
}

/// A replica, while its file is being visited.
pub(super) struct Found<'a> {
    /// `BLOCK_GENERATION_LENGTH`, or `BLOCK_GENERATION@OFFSET` for an open block.
    pub(super) name: &'a str,
    contents: &'a Contents<'a>,
    pub(super) packed: Option<&'a PackedReplica>,
    end: u64,
    /// The bytes of a layered replica, which are not in order in its file.
    layered: Option<Vec<u8>>,
    pub(super) hash: blake3::Hash,
}

impl Found<'_> {
    pub(super) fn block(&self) -> Option<BlockId> {
        u64::from_str_radix(self.name.get(..16)?, 16).ok().map(BlockId)
    }

    pub(super) fn file(&self) -> &Seen<'_> {
        self.contents.stored
    }

    pub(super) fn is_durable(&self) -> bool {
        self.contents.is_durable(self.end)
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        if let Some(bytes) = &self.layered {
            return bytes.clone();
        }
        let start = self.packed.map_or(0, |packed| packed.data.start);
        self.contents.bytes(self.end).get(start..).unwrap_or_default().to_vec()
    }
}

/// Returns the name that [`Found`] has for a replica.
pub(super) fn replica_name(block: BlockId, generation: Generation, length: u64) -> String {
    format!("{:016x}_{}_{length}", block.0, generation.0)
}

/// Returns the hash of each checksum group of a block at `offset` of its file.
pub(super) fn group_hashes(offset: u64, bytes: &[u8]) -> Vec<ChainingValue> {
    let groups = (offset..).step_by(GROUP_BYTES as usize).zip(bytes.chunks(GROUP_BYTES as usize));
    groups.map(|(offset, group)| group_chaining_value(offset, group)).collect()
}

/// Returns the hashes of all replicas on all disks.
pub fn replica_hashes(world: &World) -> BTreeSet<[u8; 32]> {
    let mut hashes = BTreeSet::new();
    for server in world.servers.borrow().iter().filter(|server| server.is_datanode()) {
        each_replica(world, server, |found| _ = hashes.insert(*found.hash.as_bytes()));
    }
    hashes
}

/// Returns all replicas on all disks, grouped by name.
pub fn replica_copies(world: &World) -> BTreeMap<String, Vec<Copy>> {
    let mut copies: BTreeMap<String, Vec<Copy>> = BTreeMap::new();
    let (contents, servers) = (world.contents.borrow(), world.servers.borrow());
    for (index, server) in servers.iter().enumerate().filter(|(_, it)| it.is_datanode()) {
        each_replica(
            world,
            server,
            |&Found { name, contents: file, packed, end, hash, .. }| {
                copies.entry(name.to_owned()).or_default().push(Copy {
                    server: index,
                    path: file.stored.path(),
                    file: file.stored.version().0,
                    record: packed.map(|packed| packed.header as u64..end),
                    hash,
                    is_good: contents.is_block(&hash) && packed.is_none_or(|it| !it.is_quarantined),
                    is_durable: file.is_durable(end),
                });
            },
        );
    }
    copies
}

/// Calls `see` for each replica of a datanode.
pub(super) fn each_replica(world: &World, server: &Server, mut see: impl FnMut(&Found<'_>)) {
    read_packs(world, server);
    let slots = read_slots(server);
    let (mut hashes, packs) = (world.hashes.borrow_mut(), world.packs.borrow());
    each_file(server, is_in(&["blocks", "quarantine", "packs"]), |contents| {
        let file = contents.stored;
        if let Some(name) = file.name.strip_suffix(".data") {
            // Take the length from the name, because an append may have added bytes after the replica's end.
            let end = name.rsplit('_').next().and_then(|it| it.parse().ok()).unwrap_or(u64::MAX);
            if contents.length() > end
                && let Some(slots) = slots.get(&file.path().with_extension("side"))
            {
                let group = GROUP_BYTES as usize;
                let changed = slots.iter().filter(|it| it.nonce != 0);
                let extents: Vec<_> =
                    changed.map(|it| (it.start, it.start + group, it.nonce)).collect();
                let mut all = contents.bytes_with(u64::MAX, &extents);
                let used = slots.iter().map(|it| it.start + group).max().unwrap_or(0);
                all.resize(used, 0);
                let groups = slots.iter().flat_map(|slot| &all[slot.start..][..group]);
                let bytes: Vec<u8> = groups.copied().take(end as usize).collect();
                let (hash, end) = (blake3::hash(&bytes), used as u64);
                return see(&Found {
                    name,
                    contents,
                    packed: None,
                    end,
                    layered: Some(bytes),
                    hash,
                });
            }
            let (id, version) = file.version();
            let known = hashes.entry((id, version, end));
            let hash = *known.or_insert_with(|| blake3::hash(&contents.bytes(end)));
            see(&Found { name, contents, packed: None, end, layered: None, hash });
        } else if let Some(pack) = file.name.strip_suffix(".pack").and_then(|it| packs.get(it)) {
            for (name, packed, hash) in &pack.replicas {
                let end = packed.data.end as u64;
                see(&Found {
                    name,
                    contents,
                    packed: Some(packed),
                    end,
                    layered: None,
                    hash: *hash,
                });
            }
        }
    });
}

/// Where a group of a layered replica starts in its file, and any nonce of its own.
struct Slot {
    start: usize,
    nonce: u64,
}

/// Returns the slots in the sidecars of layered replicas. They follow a header and a tree over the groups.
fn read_slots(server: &Server) -> BTreeMap<PathBuf, Vec<Slot>> {
    let mut slots = BTreeMap::new();
    each_file(server, is_in(&["blocks", "quarantine"]), |file| {
        let length =
            file.stored.name.strip_suffix(".side").and_then(|name| name.rsplit('_').next());
        let Some(length) = length.and_then(|it| it.parse::<u64>().ok()) else { return };
        let groups = length.div_ceil(GROUP_BYTES);
        let start = 96 + 64 * groups;
        if [start + 4 * groups, start + 12 * groups].contains(&file.length()) {
            let bytes = file.bytes(u64::MAX);
            let (numbers, nonces) = bytes[start as usize..].split_at(4 * groups as usize);
            let slot = |(index, number): (usize, &[u8; 4])| Slot {
                // A flipped bit must not make the replica huge.
                start: u32::from_le_bytes(*number).min(999) as usize * GROUP_BYTES as usize,
                nonce: nonces.as_chunks().0.get(index).copied().map_or(0, u64::from_le_bytes),
            };
            slots.insert(
                file.stored.path(),
                numbers.as_chunks().0.iter().enumerate().map(slot).collect(),
            );
        }
    });
    slots
}

/// Calls `see` for each open block of a datanode.
pub(super) fn each_open_block(server: &Server, mut see: impl FnMut(&Found<'_>)) {
    each_file(server, is_in(&["writing"]), |contents| {
        if let Some(name) = contents.stored.name.strip_suffix(".data") {
            let hash = blake3::hash(&contents.bytes(u64::MAX));
            see(&Found { name, contents, packed: None, end: u64::MAX, layered: None, hash });
        }
    });
}

/// Parses the packs that have changed. Their random names are unique among all directories.
fn read_packs(world: &World, server: &Server) {
    let mut versions: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
    server.machine.each_file(is_in(&["packs"]), |file| {
        let (stem, _) = file.name.split_once('.').unwrap_or_default();
        versions.entry(stem.to_owned()).or_default().push(file.version());
    });
    for (stem, versions) in versions {
        let mut packs = world.packs.borrow_mut();
        if packs.get(&stem).is_some_and(|known| known.versions == versions) {
            continue;
        }
        let names = ["pack", "index", "marks"].map(|extension| format!("{stem}.{extension}"));
        let mut files: [Vec<u8>; 3] = Default::default();
        let mut data = Vec::new();
        each_file(server, is_in(&["packs"]), |file| {
            if let Some(kind) = names.iter().position(|name| name == file.stored.name) {
                files[kind] = file.stored.bytes(u64::MAX);
            }
            if names[0] == file.stored.name {
                data = file.bytes(u64::MAX);
            }
        });
        let [records, index, marks] = &files;
        let replicas = inspect::pack(&names[0], records, index, marks).into_iter().map(|it| {
            let name = replica_name(it.block, it.generation, it.data.len() as u64);
            let hash = blake3::hash(data.get(it.data.clone()).unwrap_or_default());
            (name, it, hash)
        });
        packs.insert(stem, KnownPack { versions, replicas: replicas.collect() });
    }
}

/// Returns a test for the subdirectories `places` of any data directory.
pub(super) fn is_in(places: &[&str]) -> impl Fn(&Path) -> bool {
    move |directory| {
        directory.iter().nth(2).is_some_and(|it| places.iter().any(|place| it == *place))
    }
}
