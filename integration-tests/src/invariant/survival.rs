//! The survival oracle: computes from the simulated disks how many failures each file survives.
//!
//! The namespace says of which blocks a file consists ([`listing`]). Everything else comes from the bytes on the disks,
//! and from trying every combination of failures. The oracle shares no code with the repair planner, and ignores the
//! namenode's replica locations.

pub(super) mod disks;
pub mod listing;

use std::collections::{BTreeMap, BTreeSet};

use doldam_client::{BlockId, FileDigest};

pub use self::disks::BlockHashes;
use self::listing::{ListedBlock, ListedFile};
use crate::simulation::oracle::tree::snapshot_of;
use crate::simulation::topology::{Datanodes, Domain, Topology};
use crate::simulation::world::World;
use crate::simulation::{Violation, held_files};

/// The lowest replication factor to which a client changes a file.
const LOWERED_FACTOR: usize = 2;

/// Where the bytes of all files are.
#[derive(Debug)]
pub struct Survey {
    /// The files that are not empty, including those in snapshots.
    pub files: Vec<StoredFile>,
}

/// Where the bytes of a file are.
#[derive(Debug)]
pub struct StoredFile {
    /// The file's path.
    pub path: String,
    /// The hash of the file's bytes.
    pub digest: Option<FileDigest>,
    /// The file's blocks, in order.
    pub blocks: Vec<StoredBlock>,
}

/// Where the bytes of a block are.
#[derive(Debug, Clone)]
pub struct StoredBlock {
    /// The block's id.
    pub id: BlockId,
    /// The number of replicas that the block must have, unless it is in a stripe.
    pub factor: usize,
    /// Whether the block is the last one of an open file.
    pub is_open: bool,
    /// The datanodes whose disks have the block's bytes.
    pub holders: Datanodes,
    /// The sealed stripe from which the block can be decoded.
    pub stripe: Option<StoredStripe>,
    /// If that stripe is split: for each piece with bytes of the block, the datanodes that have it.
    pub pieces: Vec<Datanodes>,
}

/// Where the members of a stripe are.
#[derive(Debug, Clone)]
pub struct StoredStripe {
    /// The stripe's id.
    pub id: u64,
    /// The number of members that are needed to decode the others.
    pub data_blocks: usize,
    /// For each member, the datanodes whose disks have its bytes.
    pub members: Vec<Datanodes>,
}

/// Data that some sets of datanodes can serve.
pub trait Stored {
    /// Whether the data can be read from the datanodes `online`.
    fn is_readable(&self, online: &Datanodes) -> bool;

    /// Returns how many failures of a `domain` the data survives, whichever ones fail. Returns `None` if it is
    /// unreadable already.
    fn survives(&self, topology: &Topology, domain: Domain, online: &Datanodes) -> Option<usize> {
        let groups = topology.split(domain, online);
        let is_fatal = |failed: &u32| {
            let left = groups.iter().enumerate().filter(|(bit, _)| failed >> bit & 1 == 0);
            !self.is_readable(&left.flat_map(|(_, group)| group).copied().collect())
        };
        let fewest = (0..1 << groups.len()).filter(is_fatal).map(u32::count_ones).min()?;
        (fewest as usize).checked_sub(1)
    }
}

impl Stored for StoredStripe {
    fn is_readable(&self, online: &Datanodes) -> bool {
        self.members.len() - self.lost_members(online) >= self.data_blocks
    }
}

impl Stored for StoredBlock {
    fn is_readable(&self, online: &Datanodes) -> bool {
        let has_pieces =
            !self.pieces.is_empty() && self.pieces.iter().all(|it| !it.is_disjoint(online));
        self.copies(online) > 0
            || has_pieces
            || self.stripe.as_ref().is_some_and(|it| it.is_readable(online))
    }
}

impl Stored for StoredFile {
    fn is_readable(&self, online: &Datanodes) -> bool {
        self.blocks.iter().all(|block| block.is_readable(online))
    }
}

impl StoredStripe {
    /// Returns how many members have no copy on `datanodes`.
    pub fn lost_members(&self, datanodes: &Datanodes) -> usize {
        self.members.iter().filter(|holders| holders.is_disjoint(datanodes)).count()
    }

    /// Returns a kind of failure that the stripe survives less often than it could on the datanodes `possible`.
    pub fn weakness(
        &self,
        topology: &Topology,
        possible: &Datanodes,
        online: &Datanodes,
    ) -> Option<Domain> {
        let (width, parity) = (self.members.len(), self.parity_blocks());
        let racks = topology.split(Domain::Rack, possible);
        let hosts = racks.iter().map(|rack| topology.split(Domain::Host, rack).len());
        let promises = [
            (Domain::Rack, 1, hosts.clone().map(|hosts| hosts.min(parity)).sum::<usize>() >= width),
            (Domain::Host, parity, hosts.sum::<usize>() >= width),
            (Domain::Datanode, parity, true),
        ];
        let mut broken = promises.into_iter().filter(|(domain, failures, is_possible)| {
            *is_possible && self.survives(topology, *domain, online) < Some(*failures)
        });
        broken.next().map(|(domain, ..)| domain)
    }

    /// Returns the number of parity blocks.
    pub fn parity_blocks(&self) -> usize {
        self.members.len() - self.data_blocks
    }
}

impl StoredBlock {
    /// Returns how many of `datanodes` have the block.
    pub fn copies(&self, datanodes: &Datanodes) -> usize {
        self.holders.intersection(datanodes).count()
    }

    /// Whether a replica, or a member of the block's stripe, is not `online`.
    pub fn is_degraded(&self, online: &Datanodes) -> bool {
        match &self.stripe {
            Some(stripe) => stripe.lost_members(online) > 0,
            None => self.copies(online) < self.factor,
        }
    }
}

impl Survey {
    /// Searches the disks for the blocks of `files`.
    ///
    /// # Errors
    /// Fails if the blocks of a file do not add up to its length, or if it relies on a stripe that was never sealed.
    pub fn new(world: &World, files: &[ListedFile]) -> Result<Self, Violation> {
        let blocks: Vec<&ListedBlock> = files.iter().flat_map(|file| &file.blocks).collect();
        let mut holders = disks::holders_of_blocks(world, &blocks).into_iter();
        let stripes = stripes(world, &blocks);
        let factors = factors(files);
        let open = files.iter().filter(|file| file.is_open).filter_map(|file| file.blocks.last());
        let open: BTreeSet<BlockId> = open.map(|block| block.id).collect();
        let mut stored = Vec::new();
        for file in files {
            let has_stripes =
                |it: &ListedBlock| it.stripe.is_none_or(|id| stripes.contains_key(&id));
            if file.blocks.iter().map(|block| block.length).sum::<u64>() != file.length
                || !file.blocks.iter().all(has_stripes)
            {
                return Err(Violation::new("files consist of their blocks", format!("{file:?}")));
            }
            let blocks = file.blocks.iter().zip(&mut holders).map(|(block, holders)| StoredBlock {
                id: block.id,
                factor: factors[&block.id],
                is_open: open.contains(&block.id),
                holders,
                stripe: block.stripe.map(|id| stripes[&id].clone()),
                pieces: pieces(world, block, &stripes),
            });
            let blocks = blocks.collect();
            stored.push(StoredFile { path: file.path.clone(), digest: file.digest, blocks });
        }
        Ok(Self { files: stored })
    }

    /// Returns each block with its file. A block appears again for each snapshot that has it.
    pub fn blocks(&self) -> impl Iterator<Item = (&StoredFile, &StoredBlock)> {
        self.files.iter().flat_map(|file| file.blocks.iter().map(move |block| (file, block)))
    }

    /// Counts the distinct blocks that satisfy `is_counted`.
    pub fn count_blocks(&self, is_counted: impl Fn(&StoredBlock) -> bool) -> u64 {
        let counted = self.blocks().filter(|(_, block)| is_counted(block));
        counted.map(|(_, block)| block.id).collect::<BTreeSet<_>>().len() as u64
    }

    /// Returns each stripe once.
    pub fn stripes(&self) -> impl Iterator<Item = &StoredStripe> {
        let stripes = self.blocks().filter_map(|(_, block)| block.stripe.as_ref());
        stripes.map(|stripe| (stripe.id, stripe)).collect::<BTreeMap<_, _>>().into_values()
    }
}

/// Locates the members of the stripes of `blocks`. Their bytes were computed independently when they were sealed.
fn stripes(world: &World, blocks: &[&ListedBlock]) -> BTreeMap<u64, StoredStripe> {
    let ids: BTreeSet<u64> = blocks.iter().filter_map(|block| block.stripe).collect();
    if ids.is_empty() {
        return BTreeMap::new();
    }
    let holders = disks::holders_of_replicas(world);
    let locate = |id| {
        let sealed = world.mixed.stripes.get(id)?;
        let members = sealed.members.into_iter().map(|(name, hash)| (name, *hash.as_bytes()));
        let members = members.map(|it| holders.get(&it).cloned().unwrap_or_default()).collect();
        Some((id, StoredStripe { id, data_blocks: sealed.data_blocks, members }))
    };
    ids.into_iter().filter_map(locate).collect()
}

/// Returns the holders of each piece that has bytes of `block`.
fn pieces(
    world: &World,
    block: &ListedBlock,
    stripes: &BTreeMap<u64, StoredStripe>,
) -> Vec<Datanodes> {
    let Some((id, sealed)) = block.stripe.and_then(|id| Some((id, world.mixed.stripes.get(id)?)))
    else {
        return Vec::new();
    };
    let pieces = sealed.pieces.iter().zip(&stripes[&id].members);
    let holding =
        pieces.filter(|(it, _)| it.start < block.offset + block.length && block.offset < it.end);
    holding.map(|(_, holders)| holders.clone()).collect()
}

/// Returns the replication factor of each block.
///
/// A block follows the latest factor of its file, whatever a snapshot shows. If only snapshots have the block, a client
/// may have lowered that factor before it deleted the file. No client does that to the [`held_files`].
fn factors(files: &[ListedFile]) -> BTreeMap<BlockId, usize> {
    let (past, current): (Vec<_>, Vec<_>) =
        files.iter().partition(|file| snapshot_of(&file.path).is_some());
    let mut factors = BTreeMap::new();
    for file in past {
        let is_exact = file.path.starts_with(held_files::DIRECTORY);
        let factor = if is_exact { file.replication } else { file.replication.min(LOWERED_FACTOR) };
        factors.extend(file.blocks.iter().map(|block| (block.id, factor)));
    }
    for file in current {
        factors.extend(file.blocks.iter().map(|block| (block.id, file.replication)));
    }
    factors
}
