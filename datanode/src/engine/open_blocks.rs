//! Tracks unfinalized blocks and their writers, and decides which writer may resume a block.
//!
//! A block that is being received is *open* (a replica being written, in HDFS terms). When its writer disconnects, the
//! verified prefix stays open without a writer. It remains until a writer with a newer generation stamp takes it over,
//! or the namenode commands its deletion or finalization. An operation *claims* a block and generation stamp for
//! exclusive use: no other operation touches it meanwhile.
//!
//! The newest generation stamp that this datanode has seen for a block is a *fence*: requests with an older stamp are
//! rejected. Most fences follow from the replicas that are stored here. The others are remembered for a limited number
//! of blocks.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};

use doldam_proto::id::{BlockId, Generation};
use doldam_runtime::limit::Limit;

use super::replica::ReplicaKey;

/// Maximum number of blocks whose newest generation stamp is remembered independently of any local replica.
const FENCES_MAX: Limit = Limit::new("datanode.fences", 100_000);

/// The purpose for which a block is exclusively claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claimed<S> {
    /// A writer is writing the block. The signal tells the writer to stop.
    Writer(S),
    /// A re-replication copy of the block is being received.
    Copy,
    /// The block is being deleted, recovered or converted to another state.
    Taken,
}

/// The reason why a block cannot be claimed with a given generation stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// This datanode has seen a newer generation stamp.
    Newer(Generation),
    /// Another operation has claimed the block.
    Claimed,
    /// A writer already wrote to the block with this generation stamp, and abandoned it.
    Left,
}

/// A local copy of a block, open or finalized, with one generation stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Held {
    /// The copy's generation stamp.
    pub(crate) generation: Generation,
    /// The number of verified bytes.
    pub(crate) length: u64,
    /// Whether the copy is still open rather than finalized.
    pub(crate) is_open: bool,
}

/// The blocks that are open (unfinalized) or claimed. `F` is the I/O layer's state for an open block, and `S` is the
/// signal that tells a writer to stop.
#[derive(Debug)]
pub(crate) struct OpenBlocks<F, S> {
    open: BTreeMap<ReplicaKey, F>,
    claims: BTreeMap<ReplicaKey, Claimed<S>>,
    fences: BTreeMap<BlockId, Generation>,
    /// The keys of `fences` in insertion order, so that the oldest can be evicted.
    fenced: VecDeque<BlockId>,
    /// The paths of open blocks that exist on disk but could not be loaded at startup.
    unloadable: BTreeMap<BlockId, PathBuf>,
}

impl<F, S> Default for OpenBlocks<F, S> {
    fn default() -> Self {
        let (open, claims) = (BTreeMap::new(), BTreeMap::new());
        let (fences, unloadable) = (BTreeMap::new(), BTreeMap::new());
        Self { open, claims, fences, fenced: VecDeque::new(), unloadable }
    }
}

impl<F, S> OpenBlocks<F, S> {
    /// Returns the newest generation stamp seen for `key`'s block, if it is newer than `key`'s. `stored` is the newest
    /// stamp among the finalized replicas.
    pub(crate) fn newer_than(
        &self,
        key: ReplicaKey,
        stored: Option<Generation>,
    ) -> Option<Generation> {
        let last = |newest: Option<(&ReplicaKey, _)>| newest.map(|(key, ())| key.generation);
        let open = last(self.open.range(all_of(key.block)).next_back().map(|(key, _)| (key, ())));
        let claimed =
            last(self.claims.range(all_of(key.block)).next_back().map(|(key, _)| (key, ())));
        let fence = self.fences.get(&key.block).copied();
        let newest = stored.max(open).max(claimed).max(fence);
        newest.filter(|newest| *newest > key.generation)
    }

    /// Like `newer_than`, but for a re-replication copy. Only finalized replicas and other copies count, because an
    /// open block may never be finalized.
    pub(crate) fn newer_than_copy(
        &self,
        key: ReplicaKey,
        stored: Option<Generation>,
    ) -> Option<Generation> {
        let copies =
            self.claims.range(all_of(key.block)).filter_map(|(key, claimed)| match claimed {
                Claimed::Copy => Some(key.generation),
                Claimed::Writer(_) | Claimed::Taken => None,
            });
        stored.max(copies.max()).filter(|newest| *newest > key.generation)
    }

    /// Claims a block and generation stamp for exclusive use, until [`release`](Self::release).
    ///
    /// # Errors
    /// Fails if a newer generation stamp was seen, or if `key` is already claimed.
    pub(crate) fn claim(
        &mut self,
        key: ReplicaKey,
        claimed: Claimed<S>,
        stored: Option<Generation>,
    ) -> Result<(), Refusal> {
        let newer = match claimed {
            Claimed::Writer(_) | Claimed::Taken => self.newer_than(key, stored),
            Claimed::Copy => self.newer_than_copy(key, stored),
        };
        if let Some(newer) = newer {
            return Err(Refusal::Newer(newer));
        }
        self.take(key, claimed)
    }

    /// Claims a block without checking for newer generation stamps.
    ///
    /// # Errors
    /// Fails if `key` is already claimed.
    pub(crate) fn take(&mut self, key: ReplicaKey, claimed: Claimed<S>) -> Result<(), Refusal> {
        if self.claims.contains_key(&key) {
            return Err(Refusal::Claimed);
        }
        self.claims.insert(key, claimed);
        Ok(())
    }

    /// Like [`claim`](Self::claim), for a writer that sends the block from its first byte.
    ///
    /// # Errors
    /// Fails as `claim` does, and also if an abandoned open block has the same generation stamp.
    pub(crate) fn claim_for_new_write(
        &mut self,
        key: ReplicaKey,
        signal: S,
        stored: Option<Generation>,
    ) -> Result<(), Refusal> {
        if self.open.contains_key(&key) && !self.claims.contains_key(&key) {
            return Err(Refusal::Left);
        }
        self.claim(key, Claimed::Writer(signal), stored)
    }

    /// Releases the claim on a block.
    pub(crate) fn release(&mut self, key: ReplicaKey) {
        self.claims.remove(&key);
    }

    /// Fences the block: generation stamps older than `key`'s are rejected from here on.
    pub(crate) fn fence(&mut self, key: ReplicaKey) {
        let known = self.fences.get(&key.block).copied();
        if known.is_none() {
            if self.fenced.len() >= FENCES_MAX.get()
                && let Some(oldest) = self.fenced.pop_front()
            {
                self.fences.remove(&oldest);
            }
            self.fenced.push_back(key.block);
        }
        self.fences.insert(key.block, known.unwrap_or_default().max(key.generation));
    }

    /// Returns the stop signals of the writers of `key`'s block that have older generation stamps.
    pub(crate) fn writers_below(&self, key: ReplicaKey) -> impl Iterator<Item = &S> {
        self.claims.range(older_than(key)).filter_map(|(_, claimed)| match claimed {
            Claimed::Writer(signal) => Some(signal),
            Claimed::Copy | Claimed::Taken => None,
        })
    }

    /// Returns whether `key`'s block is claimed with an older generation stamp. Re-replication copies do not count.
    pub(crate) fn is_claimed_below(&self, key: ReplicaKey) -> bool {
        self.claims.range(older_than(key)).any(|(_, claimed)| match claimed {
            Claimed::Writer(_) | Claimed::Taken => true,
            Claimed::Copy => false,
        })
    }

    /// Returns whether `block` is claimed with any generation stamp.
    pub(crate) fn is_in_use(&self, block: BlockId) -> bool {
        self.claims.range(all_of(block)).next().is_some()
    }

    /// Returns the open blocks below the directory `root` that could not be loaded.
    pub(crate) fn unloadable_in(&self, root: &Path) -> impl Iterator<Item = BlockId> {
        self.unloadable
            .iter()
            .filter(move |(_, path)| path.starts_with(root))
            .map(|(block, _)| *block)
    }

    /// Returns the current claim on `key`, if any.
    pub(crate) fn claimed(&self, key: ReplicaKey) -> Option<&Claimed<S>> {
        self.claims.get(&key)
    }

    /// Returns the highest id of any block that is open, claimed, fenced or failed to load.
    pub(crate) fn last_block(&self) -> Option<BlockId> {
        let open = self.open.last_key_value().map(|(key, _)| key.block);
        let claimed = self.claims.last_key_value().map(|(key, _)| key.block);
        let fenced = self.fences.last_key_value().map(|(block, _)| *block);
        let unloadable = self.unloadable.last_key_value().map(|(block, _)| *block);
        open.max(claimed).max(fenced).max(unloadable)
    }

    /// Registers an open block, and returns the entry that it replaces, if any.
    pub(crate) fn insert(&mut self, key: ReplicaKey, file: F) -> Option<F> {
        self.open.insert(key, file)
    }

    /// Records an open block at `path` that could not be loaded, so its contents are unknown.
    pub(crate) fn mark_unloadable(&mut self, block: BlockId, path: PathBuf) {
        self.unloadable.insert(block, path);
    }

    /// Returns the path of the block's open file if that file could not be loaded.
    pub(crate) fn unloadable(&self, block: BlockId) -> Option<&Path> {
        self.unloadable.get(&block).map(PathBuf::as_path)
    }

    /// Unregisters an open block, and returns its state.
    pub(crate) fn remove(&mut self, key: ReplicaKey) -> Option<F> {
        self.open.remove(&key)
    }

    /// Returns the open block with the given id and generation stamp.
    pub(crate) fn get(&self, key: ReplicaKey) -> Option<&F> {
        self.open.get(&key)
    }

    /// Returns the open copies of a block, oldest generation stamp first.
    pub(crate) fn of_block(&self, block: BlockId) -> impl Iterator<Item = (ReplicaKey, &F)> {
        self.open.range(all_of(block)).map(|(key, file)| (*key, file))
    }

    /// Number of open blocks, with or without a writer.
    pub(crate) fn count(&self) -> usize {
        self.open.len()
    }

    /// Returns all open blocks, in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ReplicaKey, &F)> {
        self.open.iter().map(|(key, file)| (*key, file))
    }

    /// Returns the open blocks that are not claimed, in key order.
    pub(crate) fn without_writer(&self) -> impl Iterator<Item = (ReplicaKey, &F)> {
        self.iter().filter(|(key, _)| !self.claims.contains_key(key))
    }
}

fn all_of(block: BlockId) -> std::ops::RangeInclusive<ReplicaKey> {
    let key = |generation| ReplicaKey { block, generation: Generation(generation) };
    key(0)..=key(u64::MAX)
}

fn older_than(key: ReplicaKey) -> std::ops::Range<ReplicaKey> {
    ReplicaKey { generation: Generation(0), ..key }..key
}

/// Returns the local copies from which a writer with `generation` may resume after the first `length` bytes. The newest
/// come first and, within one generation stamp, the open copy comes first.
pub(crate) fn sources(mut held: Vec<Held>, generation: Generation, length: u64) -> Vec<Held> {
    held.retain(|it| it.generation <= generation && it.length >= length);
    held.sort_unstable_by_key(|it| std::cmp::Reverse((it.generation, it.is_open)));
    held
}

/// Returns whether the data file of `source` may be written in place from offset `length`. The other local copies of
/// the block in `held` may be hard links to the same file, and none of their bytes may change.
pub(crate) fn may_share_file(held: &[Held], source: Held, length: u64) -> bool {
    held.iter().all(|it| (*it == source && it.is_open) || (!it.is_open && it.length <= length))
}

/// Chooses the local copy from which to read the first `length` bytes of a block. Prefers the requested generation
/// stamp, then the newest, and a finalized replica over an open block.
pub(crate) fn to_read(held: &[Held], asked: Generation, length: u64) -> Option<Held> {
    let long_enough = held.iter().filter(|it| it.length >= length);
    long_enough.max_by_key(|it| (it.generation == asked, it.generation, !it.is_open)).copied()
}

/// Returns the non-empty local copies that block recovery may report. The newest come first and, within one generation
/// stamp, the open copy comes first.
pub(crate) fn to_recover(held: Vec<Held>, below: Generation) -> Vec<Held> {
    sources(held, below, 1)
}

#[cfg(test)]
mod tests;
