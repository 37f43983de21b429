//! Why a namenode fails to start, or stops.

mod group;

use std::io;

use doldam_proto::FsError;

pub use self::group::GroupError;
use crate::config::BadSetting;
use crate::directory::StartError;
use crate::security::SecurityError;

/// Why a namenode failed to start.
#[derive(Debug, thiserror::Error)]
pub enum NamenodeError {
    /// A setting is invalid.
    #[error("invalid setting")]
    Config(#[from] BadSetting),
    /// A listener cannot be bound to its address.
    #[error("cannot listen at {address}")]
    Listen {
        /// The configured address.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The namenode directory cannot be used.
    #[error("the namenode's directory cannot be used")]
    Start(#[from] StartError),
    /// The state cannot be read.
    #[error("the namenode's state cannot be read")]
    State(#[source] FsError),
    /// The namenode cannot join its group, or cannot stay in it.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The namenode's security cannot be set up.
    #[error(transparent)]
    Security(#[from] SecurityError),
}
