//! Fuzzes the parser of sidecars, the files that hold a replica's identity and hash tree.

use doldam_proto::digest::BlockTree;
use doldam_proto::limits::{BLOCK_BYTES_MAX, GROUP_BYTES};

const HEADER_BYTES: usize = 128;
/// Flags in the first input byte that make the harness fix the hash of the tree nodes or the header checksum.
const FIX_NODES: u8 = 1;
const FIX_HEADER: u8 = 2;

/// Parses a sidecar. An accepted sidecar must describe a valid block and have the size that the block's length
/// requires.
///
/// Random mutations would rarely pass the checksums, so the first input byte selects which checksums the harness fixes.
pub fn sidecar(bytes: &[u8]) {
    let Some((fixes, bytes)) = bytes.split_first() else { return };
    let mut file = bytes.to_vec();
    if file.len() >= HEADER_BYTES {
        if fixes & FIX_NODES != 0 {
            let hash = blake3::hash(&file[HEADER_BYTES..]);
            file[72..104].copy_from_slice(hash.as_bytes());
        }
        if fixes & FIX_HEADER != 0 {
            let hash = blake3::hash(&file[..104]);
            file[104..HEADER_BYTES].copy_from_slice(&hash.as_bytes()[..24]);
        }
    }
    if let Ok(facts) = doldam_datanode::inspect::sidecar(&file) {
        assert!((1..=BLOCK_BYTES_MAX).contains(&facts.length));
        let groups = facts.length.div_ceil(GROUP_BYTES) as usize;
        assert_eq!(file.len(), HEADER_BYTES + 32 * (2 * groups - 1));
        assert_eq!(file[40..72], facts.value.0);
        assert!(facts.file_offset.is_multiple_of(GROUP_BYTES));
    }
}

pub(super) fn sidecar_seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for length in [1, 65_536, 65_537, 300_000] {
        let mut tree = BlockTree::new(1 << 20);
        for group in vec![7; length].chunks(GROUP_BYTES as usize) {
            tree.push_group(group);
        }
        let Some(digest) = tree.digest() else { continue };
        let mut file = b"DLDS\x01\0\0\0".to_vec();
        for number in [9, 1, length as u64, 1 << 20] {
            file.extend(u64::to_le_bytes(number));
        }
        file.extend(digest.chaining_value.0);
        file.resize(HEADER_BYTES, 0);
        file.extend(tree.nodes().into_iter().flat_map(|node| node.0));
        seeds.push([&[FIX_NODES | FIX_HEADER][..], &file].concat());
    }
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_with_fixed_checksums_is_accepted_and_a_corrupt_hash_node_is_not() {
        for seed in sidecar_seeds() {
            let mut file = seed[1..].to_vec();
            let hash = blake3::hash(&file[HEADER_BYTES..]);
            file[72..104].copy_from_slice(hash.as_bytes());
            let hash = blake3::hash(&file[..104]);
            file[104..HEADER_BYTES].copy_from_slice(&hash.as_bytes()[..24]);
            assert_eq!(doldam_datanode::inspect::sidecar(&file).unwrap().block.0, 9);
            let last = file.len() - 1;
            file[last] ^= 1;
            assert!(doldam_datanode::inspect::sidecar(&file).is_err());
        }
    }
}
