//! Limits and gRPC metadata of a group of namenodes, and the order of a cluster's groups.

mod history;

pub use self::history::{decode_file, encode_file, merge_retired};

/// The gRPC request metadata key that names the leader that a call is meant for. The value is that leader's epoch, in
/// decimal.
///
/// Any other leader responds with `NotLeader`, so a delayed call cannot take effect after a failover.
pub const EPOCH_KEY: &str = "doldam-epoch";
/// The response metadata key in which a group's leader sends the membership version, in decimal.
pub const MEMBERSHIP_KEY: &str = "doldam-membership";
/// The maximum number of namenodes in a group, including non-voting learners.
pub const MEMBERS_MAX: usize = 9;
/// The maximum number of retired namenode groups that are remembered. A group is retired when a recovery or a restore
/// replaces it.
pub const RETIRED_GROUPS_MAX: usize = 16;
