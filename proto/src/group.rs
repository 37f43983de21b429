//! Limits and gRPC metadata of a group of namenodes.

/// The request metadata that names the epoch of the leader for which a call is meant, in decimal.
///
/// Any other leader responds with `NotLeader`, so a delayed call cannot take effect after a failover.
pub const EPOCH_KEY: &str = "doldam-epoch";
/// The response metadata in which a group's leader states the version of the membership, in decimal.
pub const MEMBERSHIP_KEY: &str = "doldam-membership";
/// The most members of a group, including learners.
pub const MEMBERS_MAX: usize = 9;
/// The most retired groups that are remembered.
pub const RETIRED_GROUPS_MAX: usize = 16;
