//! A file's status as the dictionary that fsspec's `info` returns.

use doldam_client::FileStatus;
use pyo3::prelude::*;

#[derive(Clone, IntoPyObject)]
pub(crate) struct Info {
    name: String,
    size: u64,
    #[pyo3(item("type"))]
    kind: &'static str,
    mtime: f64,
    created: f64,
    /// As `st_mode`, with the bits of the file type.
    mode: u32,
    owner: String,
    group: String,
    ino: u64,
    replication: u32,
    digest: Option<String>,
}

impl Info {
    pub(crate) fn new(name: String, status: FileStatus) -> Self {
        let (kind, file_type) = if status.is_dir() {
            ("directory", 0o040_000)
        } else if status.is_link() {
            ("file", 0o120_000) // Libraries silently skip entries of any other type.
        } else {
            ("file", 0o100_000)
        };
        Self {
            name,
            size: status.length,
            kind,
            mtime: status.modified_ms as f64 / 1000.0,
            created: status.created_ms as f64 / 1000.0,
            mode: file_type | status.permissions.bits(),
            owner: status.owner,
            group: status.group,
            ino: status.inode.0,
            replication: status.replication,
            digest: status.digest.map(|digest| digest.to_string()),
        }
    }
}
