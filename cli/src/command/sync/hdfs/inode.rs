//! The status of a file or directory in HDFS, reduced to what a sync needs.

use doldam_hadoop::convert::{ACL_BIT, ACL_FLAG};
use doldam_hadoop::wire::{self, file_status::Kind};
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, HdfsFailure};

const ENCRYPTED_BIT: u32 = 1 << 13;
const ENCRYPTED_FLAG: u32 = 2;

/// Why an entry cannot be copied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::command::sync) enum Obstacle {
    Symlink,
    Encrypted,
    /// The file is open for writing, so HDFS may report a length that is too small.
    Open,
    /// The name is not valid in the target, for the given reason.
    Name(String),
}

impl Obstacle {
    /// Returns the error that reports this obstacle for the entry at `uri`.
    pub(super) fn error(&self, uri: &str) -> CommandError {
        let what = |why: &str| format!("cannot copy {uri}: {why}");
        match self {
            Self::Symlink => CommandError::request(
                what("symbolic links are not copied from HDFS"),
                "skip it with --exclude",
            ),
            Self::Encrypted => CommandError::request(
                what("the file is in an encryption zone"),
                "copy it with `hadoop distcp -skipcrccheck`, which decrypts it, or skip it with --exclude",
            ),
            Self::Open => CommandError::Hdfs {
                what: what("the file is open for writing"),
                next_step: "run the command again after the writer closes it, or after `hdfs debug recoverLease`",
                failure: HdfsFailure::Entry,
            },
            Self::Name(why) => {
                CommandError::request(what(why), "rename it, or skip it with --exclude")
            }
        }
    }
}

/// A file or directory in the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::command::sync) struct Inode {
    /// The entry's name, which contains no NUL. It is empty unless the entry came from a directory listing.
    pub(super) name: String,
    pub(super) id: Option<u64>,
    pub(super) is_dir: bool,
    pub(super) length: u64,
    pub(super) mode: u32,
    pub(super) owner: String,
    pub(super) group: String,
    pub(super) modified_ms: u64,
    pub(super) accessed_ms: u64,
    pub(super) has_acl: bool,
    pub(super) obstacle: Option<Obstacle>,
    /// A hash of the file id, length, modification time and blocks. HDFS never changes bytes without changing a block's
    /// id, generation stamp or length, so equal versions have equal content.
    pub(super) version: String,
}

impl From<wire::FileStatus> for Inode {
    fn from(status: wire::FileStatus) -> Self {
        let (mode, flags) = (status.permission.bits, status.flags());
        let name = String::from_utf8_lossy(&status.name).replace(['\0', '/'], "\u{fffd}");
        let kind = Kind::try_from(status.kind).ok();
        let obstacle = match kind {
            _ if name.as_bytes() != &status.name[..] => {
                Some(Obstacle::Name("the name is not UTF-8, or contains NUL or a slash".to_owned()))
            }
            None => Some(Obstacle::Symlink),
            Some(Kind::Directory) => None,
            Some(Kind::File) if mode & ENCRYPTED_BIT != 0 || flags & ENCRYPTED_FLAG != 0 => {
                Some(Obstacle::Encrypted)
            }
            Some(Kind::File) => {
                let is_open = status.locations.as_ref().is_some_and(|file| file.under_construction);
                is_open.then_some(Obstacle::Open)
            }
        };
        Self {
            version: version(&status),
            name,
            id: status.file_id,
            is_dir: kind == Some(Kind::Directory),
            length: status.length,
            mode,
            owner: status.owner,
            group: status.group,
            modified_ms: status.modified_ms,
            accessed_ms: status.accessed_ms,
            has_acl: mode & ACL_BIT != 0 || flags & ACL_FLAG != 0,
            obstacle,
        }
    }
}

fn version(status: &wire::FileStatus) -> String {
    let mut hasher = blake3::Hasher::new();
    let mut add = |numbers: [u64; 3], text: &str| {
        hasher.update(numbers.map(u64::to_le_bytes).as_flattened()).update(text.as_bytes());
    };
    add([status.file_id(), status.length, status.modified_ms], "");
    for wire::LocatedBlock { block, .. } in status.locations.iter().flat_map(|file| &file.blocks) {
        add([block.id, block.generation, block.length()], &block.pool_id);
    }
    hasher.finalize().to_string()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn file(change: impl FnOnce(&mut wire::FileStatus, &mut wire::LocatedBlocks)) -> Inode {
        let mut status = wire::FileStatus { kind: Kind::File.into(), ..Default::default() };
        let blocks = vec![wire::LocatedBlock::default()];
        let mut located = wire::LocatedBlocks { blocks, ..Default::default() };
        change(&mut status, &mut located);
        wire::FileStatus { locations: Some(located.into()), ..status }.into()
    }

    #[test]
    fn what_cannot_be_copied_is_recognised_in_hadoop_2_and_3() {
        let plain = file(|status, _| status.permission.bits = 0o1777);
        assert_eq!((plain.obstacle, plain.has_acl), (None, false));
        assert!(file(|status, _| status.permission.bits = 0o10644).has_acl);
        assert!(file(|status, _| status.flags = Some(1)).has_acl);
        for (inode, obstacle) in [
            (file(|status, _| status.kind = 3), Obstacle::Symlink),
            (file(|status, _| status.permission.bits = 0o20644), Obstacle::Encrypted),
            (file(|status, _| status.flags = Some(2)), Obstacle::Encrypted),
            (file(|_, located| located.under_construction = true), Obstacle::Open),
        ] {
            assert_eq!(inode.obstacle, Some(obstacle));
        }
        for name in [&b"\xff"[..], b"a\0b", b"../a"] {
            let inode = file(|status, _| status.name = Bytes::from_static(name));
            assert!(matches!(inode.obstacle, Some(Obstacle::Name(_))), "{name:?}");
        }
    }

    #[test]
    fn the_version_follows_the_content_and_not_the_replicas() {
        let version = file(|_, _| {}).version;
        assert_ne!(file(|status, _| status.file_id = Some(1)).version, version);
        assert_ne!(file(|_, located| located.blocks[0].block.generation = 1).version, version);
        assert_ne!(file(|_, located| located.blocks[0].block.pool_id.push('a')).version, version);
        let moved = file(|status, located| {
            status.accessed_ms = 1;
            located.blocks[0].locations.push(wire::Datanode::default());
        });
        assert_eq!(moved.version, version);
    }
}
