//! The JSON form of a file or directory, with the same fields as `doldam --json ls`.

use doldam_client::{Durability, FileKind, FileStatus};
use serde::Serialize;

/// The status of a file or directory in a JSON response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Entry {
    /// The absolute path, or only the name in a directory listing.
    pub(crate) path: String,
    pub(crate) kind: FileKind,
    /// Whether the entry is a symbolic link. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_link: bool,
    /// The target of a symbolic link. Omitted in a listing.
    #[serde(skip_serializing_if = "Option::is_none")]
    link_target: Option<String>,
    /// Length in bytes; 0 for a directory.
    pub(crate) bytes: u64,
    replication: u32,
    block_bytes: u64,
    modified_ms: u64,
    created_ms: u64,
    inode: u64,
    owner: String,
    group: String,
    /// The permission bits as four octal digits.
    permissions: String,
    /// Whether an ACL extends the permissions. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_acl: bool,
    /// The bytes of a file that are erasure-coded. Present only on request, and if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) coded_bytes: Option<u64>,
    /// The access time. Omitted if the cluster does not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    accessed_ms: Option<u64>,
    /// The file's BLAKE3 digest, as `b3sum` prints it. Omitted for a directory or a link.
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    durability: Option<Durability>,
    /// Whether the file is open for writing. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    being_written: bool,
    /// Number of files below a directory, recursively; absent for a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    total_files: Option<u64>,
    /// The total length of the files below a directory, recursively; absent for a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    total_bytes: Option<u64>,
}

impl From<FileStatus> for Entry {
    fn from(status: FileStatus) -> Self {
        let is_link = status.is_link();
        Self {
            path: status.path,
            kind: status.kind,
            is_link,
            link_target: status.link_target,
            bytes: status.length,
            replication: status.replication,
            block_bytes: status.block_bytes,
            modified_ms: status.modified_ms,
            created_ms: status.created_ms,
            inode: status.inode.0,
            owner: status.owner,
            group: status.group,
            permissions: format!("{:04o}", status.permissions.bits()),
            has_acl: status.permissions.has_acl(),
            coded_bytes: None,
            accessed_ms: Some(status.accessed_ms).filter(|accessed_ms| *accessed_ms != 0),
            digest: status.digest.filter(|_| !is_link).map(|digest| digest.to_string()),
            durability: status.durability,
            being_written: status.being_written,
            total_files: status.below.map(|below| below.files),
            total_bytes: status.below.map(|below| below.bytes),
        }
    }
}
