//! The handlers of the calls that datanodes make.

pub(super) mod admission;
pub(super) mod datanode_service;
pub(super) mod heartbeat;
pub(super) mod inherited_stripes;
pub(super) mod restore_guard;
