//! The sidecar file, which holds a replica's identity and the hash tree over its 64 KiB groups. It corresponds to the
//! `.meta` file in HDFS. All numbers are little-endian:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | magic `DLDS` |
//! | 4 | 2 | version, 1 |
//! | 6 | 2 | reserved, 0 |
//! | 8 | 8 | block id |
//! | 16 | 8 | generation stamp |
//! | 24 | 8 | length of the block in bytes, 1 to 1 GiB |
//! | 32 | 8 | offset of the block in its file, a multiple of 64 KiB |
//! | 40 | 32 | the block's hash |
//! | 72 | 32 | BLAKE3 hash of all tree nodes |
//! | 104 | 24 | checksum: the first bytes of the BLAKE3 hash of all preceding bytes |
//! | 128 | 32 × (2 × groups − 1) | the nodes of the tree, in the order of [`node_count`] |
//! | | 4 × groups | only in a [layered](crate::blocks::write::layer) replica: the slot of each group |
//! | | 8 × groups | only in an encrypted layered replica: the nonce of each group |
//!
//! The header comes first and has its own checksum, so a small read needs only 128 bytes and a few tree nodes. The
//! client verifies those nodes against the block's hash, which it already knows. The hash of all nodes is checked when
//! the whole tree is read, which detects a corrupt node even if no read has needed it. Inner nodes are stored so that
//! building a Merkle proof takes lookups but no hashing.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use doldam_proto::digest::block::{BlockDigest, node_count};
use doldam_proto::digest::{BlockTree, ChainingValue, VALUE_BYTES};
use doldam_proto::limits::{BLOCK_BYTES_MAX, GROUP_BYTES};
use doldam_runtime::disk::{Disk, DiskFile, OpenMode};

use crate::blocks::StoreError;
use crate::blocks::read::memory_file::MemoryFile;
use crate::engine::replica::ReplicaKey;

/// The length of the sidecar's header.
pub(crate) const SIDECAR_HEADER_BYTES: usize = 128;
/// The version of the sidecar format.
pub(crate) const SIDECAR_VERSION: u16 = 1;
const MAGIC: [u8; 4] = *b"DLDS";
const CHECKED_BYTES: usize = 104;
/// Tree nodes at most this far apart are fetched by a single read, because reading the gap costs no more than a second
/// system call.
const GAP_NODES_MAX: usize = 128;
/// The size of the largest hash tree that an open sidecar caches in memory. It fits the tree of a 128 MiB block.
const CACHED_NODES_BYTES_MAX: usize = 128 << 10;

/// The decoded header of a sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SidecarHeader {
    /// The replica that the sidecar belongs to.
    pub(crate) key: ReplicaKey,
    /// The block's length in bytes.
    pub(crate) length: u64,
    /// The block's offset in its file.
    pub(crate) file_offset: u64,
    /// The block's hash, which is the top of its hash tree.
    pub(crate) value: ChainingValue,
    /// The BLAKE3 hash of all stored tree nodes.
    pub(crate) nodes_hash: [u8; 32],
}

/// The reason why a sidecar is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SidecarError {
    /// The file does not start with the sidecar's magic number.
    #[error("its sidecar is not a sidecar file")]
    NotOurs,
    /// The file was written by a release with a different format version.
    #[error("its sidecar has version {found}, but this release reads {SIDECAR_VERSION}")]
    OtherVersion {
        /// The format version in the file.
        found: u16,
    },
    /// The header fails its checksum or has an invalid field.
    #[error("the header of its sidecar is damaged")]
    Damaged,
    /// The header names a different block, generation stamp or length.
    #[error("its sidecar belongs to another replica")]
    OtherReplica,
    /// The tree nodes do not match their hash in the header.
    #[error("the tree in its sidecar is damaged")]
    DamagedNodes,
}

/// Returns the number of 64 KiB groups in a block of `length` bytes.
pub(crate) fn groups_of(length: u64) -> usize {
    length.div_ceil(GROUP_BYTES) as usize
}

/// Returns the size of the sidecar for a block of `length` bytes.
pub(crate) fn sidecar_bytes(length: u64) -> u64 {
    (SIDECAR_HEADER_BYTES + VALUE_BYTES * node_count(groups_of(length))) as u64
}

/// Where a group of a layered replica is in its data file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Placement {
    pub(crate) slot: u32,
    /// The nonce that the group is encrypted with. 0 in a plain file, and if the file's header has the nonce.
    pub(crate) nonce: u64,
}

impl Placement {
    /// Returns the placements of a replica of `length` bytes that is not layered.
    pub(crate) fn in_order(length: u64) -> Vec<Self> {
        (0..groups_of(length) as u32).map(|slot| Self { slot, nonce: 0 }).collect()
    }

    /// Appends the list of `placements` to a sidecar.
    pub(crate) fn encode(placements: &[Self], sidecar: &mut Vec<u8>) {
        sidecar.extend(placements.iter().flat_map(|it| it.slot.to_le_bytes()));
        if placements.iter().any(|it| it.nonce != 0) {
            sidecar.extend(placements.iter().flat_map(|it| it.nonce.to_le_bytes()));
        }
    }
}

/// Returns whether a sidecar of `bytes` lists the placements of a replica of `length` bytes.
pub(crate) fn is_layered_sidecar(bytes: u64, length: u64) -> bool {
    let list = bytes.saturating_sub(sidecar_bytes(length)) as usize;
    [size_of::<u32>(), size_of::<u32>() + size_of::<u64>()]
        .map(|it| it * groups_of(length))
        .contains(&list)
}

/// Encodes the complete sidecar of a block: the header, followed by the tree nodes.
pub(crate) fn encode_sidecar(key: ReplicaKey, tree: &BlockTree, digest: &BlockDigest) -> Vec<u8> {
    let nodes = tree.nodes();
    let mut bytes = vec![0; SIDECAR_HEADER_BYTES];
    bytes.reserve_exact(nodes.len() * VALUE_BYTES);
    for node in &nodes {
        bytes.extend_from_slice(&node.0);
    }
    let header = SidecarHeader {
        key,
        length: tree.length(),
        file_offset: tree.file_offset(),
        value: digest.chaining_value,
        nodes_hash: *blake3::hash(&bytes[SIDECAR_HEADER_BYTES..]).as_bytes(),
    };
    bytes[..SIDECAR_HEADER_BYTES].copy_from_slice(&header.encode());
    bytes
}

impl SidecarHeader {
    /// Encodes the header, including its checksum.
    pub(crate) fn encode(&self) -> [u8; SIDECAR_HEADER_BYTES] {
        let mut bytes = [0; SIDECAR_HEADER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&SIDECAR_VERSION.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.key.block.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.key.generation.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.length.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.file_offset.to_le_bytes());
        bytes[40..72].copy_from_slice(&self.value.0);
        bytes[72..104].copy_from_slice(&self.nodes_hash);
        let hash = blake3::hash(&bytes[..CHECKED_BYTES]);
        bytes[CHECKED_BYTES..].copy_from_slice(&hash.as_bytes()[..24]);
        bytes
    }

    /// Decodes a header written by [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// Fails if the magic number, version or checksum is wrong, or a field is out of range.
    pub(crate) fn decode(bytes: &[u8; SIDECAR_HEADER_BYTES]) -> Result<Self, SidecarError> {
        if bytes[..4] != MAGIC {
            return Err(SidecarError::NotOurs);
        }
        let found = u16::from_le_bytes([bytes[4], bytes[5]]);
        if found != SIDECAR_VERSION {
            return Err(SidecarError::OtherVersion { found });
        }
        let hash = blake3::hash(&bytes[..CHECKED_BYTES]);
        if hash.as_bytes()[..24] != bytes[CHECKED_BYTES..] || bytes[6..8] != [0, 0] {
            return Err(SidecarError::Damaged);
        }
        let number = |offset: usize| {
            let mut number = [0; 8];
            number.copy_from_slice(&bytes[offset..offset + 8]);
            u64::from_le_bytes(number)
        };
        let value32 = |offset: usize| {
            let mut value = [0; 32];
            value.copy_from_slice(&bytes[offset..offset + 32]);
            value
        };
        let header = Self {
            key: ReplicaKey::new(number(8), number(16)),
            length: number(24),
            file_offset: number(32),
            value: ChainingValue(value32(40)),
            nodes_hash: value32(72),
        };
        let in_range = (1..=BLOCK_BYTES_MAX).contains(&header.length)
            && header.file_offset.is_multiple_of(GROUP_BYTES)
            && header.file_offset.checked_add(header.length).is_some();
        if in_range { Ok(header) } else { Err(SidecarError::Damaged) }
    }
}

/// A replica's sidecar (checksum file), opened for reading.
pub(crate) struct Sidecar {
    path: PathBuf,
    file: Box<dyn DiskFile>,
    header: SidecarHeader,
    /// Whether tree nodes have been requested at least once.
    was_requested: AtomicBool,
    /// A cache of all tree nodes, filled on the second request.
    nodes: OnceLock<Vec<u8>>,
}

impl Sidecar {
    /// Opens a sidecar, and checks that it belongs to the replica `key` of `length` bytes.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Damaged`] if the header is invalid or names another replica, and [`StoreError::Disk`] if
    /// the file cannot be read.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: &Path,
        key: ReplicaKey,
        length: u64,
    ) -> Result<Self, StoreError> {
        let file =
            disk.open(path, OpenMode::Read).map_err(StoreError::disk(path, "opening a sidecar"))?;
        let mut bytes = [0; SIDECAR_HEADER_BYTES];
        file.read_exact_at(&mut bytes, 0).map_err(StoreError::disk(path, "reading a sidecar"))?;
        let header = SidecarHeader::decode(&bytes).and_then(|header| {
            let is_ours = header.key == key && header.length == length;
            if is_ours { Ok(header) } else { Err(SidecarError::OtherReplica) }
        });
        let header =
            header.map_err(|cause| StoreError::Damaged { key, what: cause.to_string() })?;
        let was_requested = AtomicBool::new(false);
        let nodes = OnceLock::new();
        Ok(Self { path: path.to_owned(), file, header, was_requested, nodes })
    }

    /// Builds the sidecar of a block that has a single group, whose hash is therefore its whole tree.
    pub(crate) fn of_one_group(
        key: ReplicaKey,
        length: u64,
        file_offset: u64,
        value: ChainingValue,
    ) -> Self {
        let nodes_hash = *blake3::hash(&value.0).as_bytes();
        let header = SidecarHeader { key, length, file_offset, value, nodes_hash };
        let mut bytes = vec![0; SIDECAR_HEADER_BYTES + VALUE_BYTES]; // The header is never read from the file.
        bytes[SIDECAR_HEADER_BYTES..].copy_from_slice(&value.0);
        let file = Box::new(MemoryFile(bytes));
        let was_requested = AtomicBool::new(false);
        Self { path: PathBuf::new(), file, header, was_requested, nodes: OnceLock::new() }
    }

    /// Returns the decoded header.
    pub(crate) fn header(&self) -> &SidecarHeader {
        &self.header
    }

    /// Returns the placement of each group, if the sidecar lists them. A wrong one shows in the hash of its group.
    ///
    /// # Errors
    ///
    /// Fails if the sidecar cannot be read.
    pub(crate) fn placements(&self) -> Result<Option<Vec<Placement>>, StoreError> {
        let length = self.header.length;
        let read = || {
            let bytes = self.file.len()?;
            if !is_layered_sidecar(bytes, length) {
                return Ok(None);
            }
            let mut list = vec![0; (bytes - sidecar_bytes(length)) as usize];
            self.file.read_exact_at(&mut list, sidecar_bytes(length))?;
            let (slots, nonces) = list.split_at(size_of::<u32>() * groups_of(length));
            let mut nonces = nonces.as_chunks().0.iter().copied().map(u64::from_le_bytes);
            let placement = |slot: &[u8; 4]| Placement {
                slot: u32::from_le_bytes(*slot),
                nonce: nonces.next().unwrap_or(0),
            };
            Ok(Some(slots.as_chunks().0.iter().map(placement).collect()))
        };
        read().map_err(StoreError::disk(&self.path, "reading a sidecar"))
    }

    /// Appends the tree nodes at the indexes `places`, which may be in any order, to `buffer`. The nodes are not
    /// verified here: the recipient verifies them against the block's hash.
    ///
    /// # Errors
    ///
    /// Fails if the sidecar cannot be read.
    pub(crate) fn read_nodes(
        &self,
        places: &[usize],
        buffer: &mut BytesMut,
    ) -> Result<(), StoreError> {
        buffer.reserve(places.len() * VALUE_BYTES);
        if let Some(nodes) = self.cached_nodes()? {
            for place in places {
                buffer.extend_from_slice(&nodes[place * VALUE_BYTES..][..VALUE_BYTES]);
            }
            return Ok(());
        }
        let mut sorted = places.to_vec();
        sorted.sort_unstable();
        // Group nearby indexes into runs, and fetch each run with a single read.
        let mut runs: Vec<(usize, Vec<u8>)> = Vec::new();
        for run in sorted.chunk_by(|place, next| next - place <= GAP_NODES_MAX) {
            let first = run[0];
            let last = run[run.len() - 1];
            let mut nodes = vec![0; (last - first + 1) * VALUE_BYTES];
            self.read_at(&mut nodes, first)?;
            runs.push((first, nodes));
        }
        for place in places {
            let run = runs.partition_point(|(first, _)| first <= place) - 1;
            let (first, nodes) = &runs[run];
            let start = (place - first) * VALUE_BYTES;
            buffer.extend_from_slice(&nodes[start..start + VALUE_BYTES]);
        }
        Ok(())
    }

    /// Returns all tree nodes from the in-memory cache, loading them if necessary. Returns `None` on the first request,
    /// or if the tree is too large to cache.
    fn cached_nodes(&self) -> Result<Option<&[u8]>, StoreError> {
        let bytes = node_count(groups_of(self.header.length)) * VALUE_BYTES;
        if !self.was_requested.swap(true, Ordering::Relaxed) || bytes > CACHED_NODES_BYTES_MAX {
            return Ok(None);
        }
        if let Some(nodes) = self.nodes.get() {
            return Ok(Some(nodes));
        }
        let mut nodes = vec![0; bytes];
        self.read_at(&mut nodes, 0)?;
        Ok(Some(self.nodes.get_or_init(|| nodes)))
    }

    /// Reads all tree nodes and verifies them against their hash in the header.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Damaged`] if the file's length or the hash is wrong, and [`StoreError::Disk`] if the file
    /// cannot be read.
    pub(crate) fn read_all_nodes(&self) -> Result<Vec<u8>, StoreError> {
        let found = self.file.len();
        let expected = sidecar_bytes(self.header.length);
        let found = found.map_err(StoreError::disk(&self.path, "reading a sidecar"))?;
        if found != expected && !is_layered_sidecar(found, self.header.length) {
            let what = format!("its sidecar has {found} bytes instead of {expected}");
            return Err(StoreError::Damaged { key: self.header.key, what });
        }
        let mut nodes = vec![0; node_count(groups_of(self.header.length)) * VALUE_BYTES];
        self.read_at(&mut nodes, 0)?;
        if *blake3::hash(&nodes).as_bytes() != self.header.nodes_hash {
            let what = SidecarError::DamagedNodes.to_string();
            return Err(StoreError::Damaged { key: self.header.key, what });
        }
        Ok(nodes)
    }

    fn read_at(&self, nodes: &mut [u8], first: usize) -> Result<(), StoreError> {
        let offset = (SIDECAR_HEADER_BYTES + first * VALUE_BYTES) as u64;
        let read = self.file.read_exact_at(nodes, offset);
        read.map_err(StoreError::disk(&self.path, "reading a sidecar"))
    }
}

#[cfg(test)]
mod tests;
