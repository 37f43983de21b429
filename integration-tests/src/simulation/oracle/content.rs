//! File contents that are generated from an id, so that a reader can verify every byte.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Identifies a file content. Each write uses a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContentId(pub u64);

/// The oracle's record of one file content.
#[derive(Debug, Clone)]
pub struct ContentRecord {
    /// The length in bytes.
    pub length: u64,
    /// The BLAKE3 hash of the whole content, as `b3sum` prints it.
    pub digest: blake3::Hash,
    /// The block size. Only the last block may be shorter.
    pub block_bytes: u64,
    /// The hash of each block's bytes.
    pub blocks: Vec<blake3::Hash>,
    /// The simulated time at which closing the file was acknowledged, if it was.
    pub acknowledged: Option<Duration>,
    /// Whether the file was written with a weak durability level, so that a power failure shortly afterwards may lose
    /// it.
    pub volatile: bool,
    /// Whether a power failure occurred before the content was guaranteed to be durable, so that its blocks may be
    /// lost.
    pub may_be_lost: bool,
    /// The contents that were concatenated to form this one. Empty if it was written directly.
    parts: Vec<ContentId>,
}

/// All file contents that were generated in a run.
#[derive(Debug, Default)]
pub struct Contents {
    facts: BTreeMap<ContentId, ContentRecord>,
    by_digest: BTreeMap<[u8; 32], ContentId>,
    block_hashes: BTreeSet<[u8; 32]>,
}

/// Generates the bytes of a directly written content from its id.
pub fn bytes_of(id: ContentId, length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    blake3::Hasher::new().update(&id.0.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

impl Contents {
    /// Registers a new content and returns its id. [`bytes_of`] generates its bytes.
    pub fn add(&mut self, length: u64, block_bytes: u64, volatile: bool) -> ContentId {
        let id = self.next_id();
        self.insert(id, &bytes_of(id, length), block_bytes, volatile, Vec::new())
    }

    /// Registers the concatenation of `target` and `source`, with the block size and durability of `target`.
    pub fn join(&mut self, target: ContentId, source: ContentId) -> ContentId {
        let bytes = [self.bytes(target), self.bytes(source)].concat();
        let ContentRecord { block_bytes, volatile, may_be_lost, .. } = *self.get(target);
        let parts = vec![target, source];
        let joined = self.insert(self.next_id(), &bytes, block_bytes, volatile, parts);
        if let Some(facts) = self.facts.get_mut(&joined) {
            // If the target's blocks may already be lost, so may the result: concatenation reuses the target's full
            // blocks without reading them.
            facts.may_be_lost |= may_be_lost;
        }
        joined
    }

    fn next_id(&self) -> ContentId {
        ContentId(self.facts.len() as u64 + 1)
    }

    fn insert(
        &mut self,
        id: ContentId,
        bytes: &[u8],
        block_bytes: u64,
        volatile: bool,
        parts: Vec<ContentId>,
    ) -> ContentId {
        let digest = blake3::hash(bytes);
        if let Some(same) = self.by_digest.get(digest.as_bytes()) {
            return *same; // Identical contents, such as all empty files, share one id.
        }
        let blocks: Vec<_> = bytes.chunks(block_bytes as usize).map(blake3::hash).collect();
        self.block_hashes.extend(blocks.iter().map(|hash| *hash.as_bytes()));
        let facts = ContentRecord {
            length: bytes.len() as u64,
            digest,
            block_bytes,
            blocks,
            acknowledged: None,
            volatile,
            may_be_lost: false,
            parts,
        };
        self.facts.insert(id, facts);
        self.by_digest.insert(*digest.as_bytes(), id);
        id
    }

    /// Returns the record of content `id`.
    ///
    /// # Panics
    /// Panics if `id` is not registered.
    pub fn get(&self, id: ContentId) -> &ContentRecord {
        &self.facts[&id]
    }

    /// Returns all bytes of content `id`.
    pub fn bytes(&self, id: ContentId) -> Vec<u8> {
        let facts = self.get(id);
        match &facts.parts[..] {
            [] => bytes_of(id, facts.length),
            parts => parts.iter().flat_map(|part| self.bytes(*part)).collect(),
        }
    }

    /// Records that content `id` is being copied. If it has a weak durability level, a power failure may lose it until
    /// the copy is acknowledged.
    pub fn copies(&mut self, id: ContentId) {
        if let Some(facts) = self.facts.get_mut(&id).filter(|facts| facts.volatile) {
            facts.acknowledged = None;
        }
    }

    /// Records that closing the file with content `id` was acknowledged at time `now`.
    pub fn acknowledge(&mut self, id: ContentId, now: Duration) {
        if let Some(facts) = self.facts.get_mut(&id) {
            facts.acknowledged = Some(now);
        }
    }

    /// Records a power failure. Contents with a weak durability level may be lost, unless they were acknowledged at
    /// least `window` ago.
    pub fn power_lost(&mut self, now: Duration, window: Duration) {
        for facts in self.facts.values_mut().filter(|facts| facts.volatile) {
            facts.may_be_lost |= facts.acknowledged.is_none_or(|at| now < at + window);
        }
    }

    /// Splits `bytes` into blocks and registers each as data that a client wrote, so that replicas with these contents
    /// count as intact.
    pub fn knows(&mut self, bytes: &[u8], block_bytes: u64) {
        let blocks = bytes.chunks(block_bytes as usize).map(blake3::hash);
        self.block_hashes.extend(blocks.map(|hash| *hash.as_bytes()));
    }

    /// Returns whether a client wrote a block with this hash.
    pub fn is_block(&self, hash: &blake3::Hash) -> bool {
        self.block_hashes.contains(hash.as_bytes())
    }

    /// Returns the id of the content with this digest.
    pub fn find(&self, digest: &[u8; 32]) -> Option<ContentId> {
        self.by_digest.get(digest).copied()
    }
}
