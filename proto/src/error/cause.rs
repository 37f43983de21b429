//! The details of an error on which programs act. Its text is only for people.
//!
//! They are optional fields of the errors, because a peer ignores an unknown field, but cannot decode an unknown error.

use serde::{Deserialize, Serialize};

/// Why a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// The cluster is in safe mode.
    SafeMode,
    /// The path is a symbolic link.
    Link,
    /// The directory has snapshots, or contains one that has.
    HasSnapshots,
    /// A server or a client must be upgraded first.
    NeedsUpgrade,
    /// The extended attribute already exists.
    XattrExists,
    /// The extended attribute does not exist.
    XattrMissing,
    /// The Kerberos login, or a token from it, has expired or ended.
    KerberosLoginEnded,
    /// A token or a Kerberos login attempted what only an access key may do.
    LimitedKey,
    /// The S3 version is a delete marker.
    DeleteMarker,
    /// The change conflicts with the versioning of a bucket.
    BucketState,
    /// The file is an S3 version, which keeps its bytes. It can only be replaced.
    Version,
    /// A cause that this release does not know.
    #[serde(other)]
    Unknown,
}

/// Why a datanode cannot take a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Obstacle {
    /// It has too little free space.
    Full,
    /// It is full, and keeps the replicas of deleted files until a restore is confirmed.
    KeepsOrphans,
    /// One of its data directories has failed.
    DiskFailed,
    /// It is suspect or dead.
    Offline,
    /// Its replica of the block is corrupt, lost or inaccessible.
    BadReplica,
    /// The writer has excluded it.
    Excluded,
    /// An obstacle that this release does not know.
    #[serde(other)]
    Unknown,
}
