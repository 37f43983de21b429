//! Limits and gRPC metadata of a group of namenodes.

/// The request metadata key that carries, in decimal, the epoch of the leader that a call is meant for.
///
/// Any other leader responds with `NotLeader`, so a delayed call cannot take effect after a failover.
pub const EPOCH_KEY: &str = "doldam-epoch";
/// The response metadata key in which a group's leader sends the membership version, in decimal.
pub const MEMBERSHIP_KEY: &str = "doldam-membership";
/// The maximum number of namenodes in a group, including non-voting learners.
pub const MEMBERS_MAX: usize = 9;
/// The maximum number of retired groups (those replaced by a recovery or a restore) that are remembered.
pub const RETIRED_GROUPS_MAX: usize = 16;
