//! The client's decision logic for reads, writes and failover. These state machines use no I/O, clock or tasks: their
//! callers pass in events and perform the resulting actions.

#![deny(clippy::wildcard_enum_match_arm)]

pub(crate) mod block_tokens;
pub(crate) mod hedge;
pub(crate) mod latency;
pub(crate) mod leader_silence;
pub(crate) mod namenodes;
pub(crate) mod ranges;
pub(crate) mod read_plan;
pub(crate) mod slow_node;
pub(crate) mod stall_detector;
pub(crate) mod write_pipeline;
