//! The `VERSION` file, which identifies the datanode and cluster that own a data directory. It has 48 bytes, and all
//! numbers are little-endian:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | magic `DLDV` |
//! | 4 | 2 | version: 4 if encrypted, 3 if it may have layered replicas, 2 if it may have packs, and otherwise 1 |
//! | 6 | 2 | flags: bit 0, the datanode has joined a cluster |
//! | 8 | 16 | UUID of the datanode |
//! | 24 | 16 | id of the cluster; zeros without bit 0 |
//! | 40 | 8 | checksum: the first bytes of the BLAKE3 hash of all preceding bytes |

use doldam_proto::id::{ClusterId, NodeUuid};

/// The length of the `VERSION` file.
pub(crate) const VERSION_FILE_BYTES: usize = 48;
/// The newest version of the on-disk layout of a whole data directory.
pub(crate) const LAYOUT_VERSION: u16 = ENCRYPTED_VERSION;
/// The layout version of encrypted directories, and of no others.
pub(crate) const ENCRYPTED_VERSION: u16 = 4;
/// The first layout version with layered replicas.
pub(crate) const LAYERS_VERSION: u16 = 3;
/// The first layout version with packs.
pub(crate) const PACKS_VERSION: u16 = 2;
const MAGIC: [u8; 4] = *b"DLDV";
const FLAG_JOINED: u16 = 1;
const CHECKED_BYTES: usize = 40;

/// The datanode and cluster that own a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectoryIdentity {
    /// The datanode's self-assigned UUID.
    pub(crate) node: NodeUuid,
    /// The datanode's cluster, once it has joined one. It never joins another.
    pub(crate) cluster: Option<ClusterId>,
}

/// The reason why a `VERSION` file is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VersionFileError {
    /// The file was not written by a Doldam datanode.
    #[error("not the VERSION file of a Doldam data directory")]
    NotOurs,
    /// The file was written by a release with a different layout version.
    #[error("the data directory has layout version {found}, but this release reads {expected}")]
    OtherVersion {
        /// The layout version that this release supports.
        expected: u16,
        /// The layout version in the file.
        found: u16,
    },
    /// The file has a wrong length, a wrong checksum or an invalid field.
    #[error("the VERSION file is damaged")]
    Damaged,
}

impl DirectoryIdentity {
    /// Encodes the identity as the contents of a `VERSION` file.
    pub(crate) fn encode(&self, version: u16) -> [u8; VERSION_FILE_BYTES] {
        let mut bytes = [0; VERSION_FILE_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&version.to_le_bytes());
        bytes[8..24].copy_from_slice(&self.node.0);
        if let Some(cluster) = self.cluster {
            bytes[6..8].copy_from_slice(&FLAG_JOINED.to_le_bytes());
            bytes[24..40].copy_from_slice(&cluster.0);
        }
        let checksum = checksum(&bytes);
        bytes[CHECKED_BYTES..].copy_from_slice(&checksum);
        bytes
    }

    /// Returns the layout version in the `bytes` that [`decode`](Self::decode) has accepted.
    pub(crate) fn version(bytes: &[u8]) -> u16 {
        u16::from_le_bytes([bytes[4], bytes[5]])
    }

    /// Decodes a `VERSION` file written by [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// Fails if the magic number, version, length, checksum or flags are wrong.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, VersionFileError> {
        if bytes.len() < 6 || bytes[..4] != MAGIC {
            return Err(VersionFileError::NotOurs);
        }
        let found = Self::version(bytes);
        // Check the version before the checksum, because another version may have a different length.
        if !(1..=LAYOUT_VERSION).contains(&found) {
            return Err(VersionFileError::OtherVersion { expected: LAYOUT_VERSION, found });
        }
        if bytes.len() != VERSION_FILE_BYTES || checksum(bytes) != bytes[CHECKED_BYTES..] {
            return Err(VersionFileError::Damaged);
        }
        let flags = u16::from_le_bytes([bytes[6], bytes[7]]);
        let (Some(node), Some(cluster)) =
            (NodeUuid::from_slice(&bytes[8..24]), ClusterId::from_slice(&bytes[24..40]))
        else {
            return Err(VersionFileError::Damaged);
        };
        match flags {
            0 => Ok(Self { node, cluster: None }),
            FLAG_JOINED => Ok(Self { node, cluster: Some(cluster) }),
            _ => Err(VersionFileError::Damaged),
        }
    }
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    let hash = blake3::hash(&bytes[..CHECKED_BYTES]);
    let mut checksum = [0; 8];
    checksum.copy_from_slice(&hash.as_bytes()[..8]);
    checksum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster: Option<ClusterId>) -> DirectoryIdentity {
        DirectoryIdentity { node: NodeUuid([7; 16]), cluster }
    }

    #[test]
    fn the_version_file_round_trips() {
        for cluster in [None, Some(ClusterId([9; 16])), Some(ClusterId([0; 16]))] {
            let identity = identity(cluster);
            for version in 1..=LAYOUT_VERSION {
                assert_eq!(DirectoryIdentity::decode(&identity.encode(version)), Ok(identity));
            }
        }
    }

    #[test]
    fn one_flipped_bit_at_any_place_is_refused() {
        let bytes = identity(Some(ClusterId([9; 16]))).encode(1);
        for place in 0..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes;
                flipped[place] ^= 1 << bit;
                assert!(DirectoryIdentity::decode(&flipped).is_err(), "byte {place}, bit {bit}");
            }
        }
    }

    #[test]
    fn another_version_is_refused_with_both_numbers() {
        let mut bytes = identity(None).encode(1);
        bytes[4] = 5;
        let other = VersionFileError::OtherVersion { expected: 4, found: 5 };
        assert_eq!(DirectoryIdentity::decode(&bytes), Err(other.clone()));
        assert_eq!(DirectoryIdentity::decode(&bytes[..10]), Err(other));
    }

    #[test]
    fn a_truncated_version_file_is_rejected() {
        let bytes = identity(None).encode(1);
        for length in 0..bytes.len() {
            assert!(DirectoryIdentity::decode(&bytes[..length]).is_err());
        }
    }
}
