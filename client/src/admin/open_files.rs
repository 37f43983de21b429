//! The part of the cluster's status that describes the files that are being written.

use doldam_proto::wire;
use serde::Serialize;

/// The files that are being written. All numbers are 0 if the namenode has version 0.1.0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenFiles {
    /// Space that is reserved for their open blocks, on all datanodes.
    pub reserved: u64,
    /// The users with the most reserved space, the largest share first.
    pub holders: Vec<SpaceHolder>,
    /// Number of files that are written to fewer live datanodes than their replication factor.
    pub under_replicated: u64,
    /// Paths of the first few under-replicated files.
    pub under_replicated_paths: Vec<String>,
}

/// A user whose open files reserve space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceHolder {
    /// The owner of the files.
    pub user: String,
    /// Space that the files reserve, on all datanodes.
    pub reserved: u64,
    /// Number of files that reserve space.
    pub files: u64,
    /// Path of the file that reserves the most.
    pub largest_path: String,
}

impl From<wire::OpenFiles> for OpenFiles {
    fn from(files: wire::OpenFiles) -> Self {
        let holder = |wire::SpaceHolder { user, reserved, files, largest_path }| SpaceHolder {
            user,
            reserved,
            files,
            largest_path,
        };
        Self {
            reserved: files.reserved,
            holders: files.holders.into_iter().map(holder).collect(),
            under_replicated: files.under_replicated,
            under_replicated_paths: files.under_replicated_paths,
        }
    }
}
