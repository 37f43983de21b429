//! `DIRECTORIES`: the paths of all data directories of this datanode. All numbers are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | magic `DLDD` |
//! | 2 | version, 1 |
//! | any | absolute paths, each followed by a zero byte |
//! | 8 | checksum: the first bytes of the BLAKE3 hash of everything before it |

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Longest file that is read.
pub(crate) const FILE_BYTES_MAX: u64 = 16 << 20;
const HEADER: &[u8] = b"DLDD\x01\x00";
const CHECKSUM_BYTES: usize = 8;

/// Encodes `paths` as the contents of a `DIRECTORIES` file.
pub(crate) fn encode(paths: &BTreeSet<PathBuf>) -> Vec<u8> {
    let mut bytes = HEADER.to_vec();
    for path in paths {
        bytes.extend_from_slice(path.as_os_str().as_bytes());
        bytes.push(0);
    }
    let hash = blake3::hash(&bytes);
    bytes.extend_from_slice(&hash.as_bytes()[..CHECKSUM_BYTES]);
    bytes
}

/// Decodes the paths in a `DIRECTORIES` file. Returns `None` if it is corrupt or has another version.
pub(crate) fn decode(bytes: &[u8]) -> Option<BTreeSet<PathBuf>> {
    let (checked, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    if blake3::hash(checked).as_bytes()[..CHECKSUM_BYTES] != *checksum {
        return None;
    }
    let paths = checked.strip_prefix(HEADER)?.split(|byte| *byte == 0);
    Some(paths.filter(|path| !path.is_empty()).map(|path| OsStr::from_bytes(path).into()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_read_back_and_every_flip_or_truncation_is_refused() {
        let paths = BTreeSet::from(["/disk 1\n".into(), OsStr::from_bytes(b"/\xff").into()]);
        let bytes = encode(&paths);
        assert_eq!(decode(&bytes), Some(paths));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!((decode(&flipped), decode(&bytes[..at])), (None, None), "byte {at}");
        }
    }
}
