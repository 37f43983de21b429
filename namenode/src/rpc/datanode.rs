//! The handlers of the calls that datanodes make.

pub(super) mod admission;
pub(super) mod datanode_service;
pub(super) mod heartbeat;
mod heartbeat_stream;
pub(super) mod inherited_stripes;
mod registration;
pub(super) mod restore_guard;

use doldam_proto::FsError;

fn stopping() -> FsError {
    FsError::Unavailable { why: "the namenode is stopping".to_owned() }
}
