//! The datanode's decision logic, separated from its I/O.
//!
//! Nothing in this module waits, reads a clock, accesses a disk or a socket, or takes a lock. State and events go in
//! and decisions come out, so the same sequence of inputs always gives the same result.
//!
//! - [`replica`]: the replica types and states.
//! - [`inventory`]: all replicas of the datanode, with incrementally updated fingerprints.
//! - [`shared_files`]: which replicas are hard links to the same data file.
//! - [`failed_volume_grace`]: how long the replicas of a failed data directory are left untouched.
//! - [`pack_plan`]: when a pack is compacted, and which copy of a packed replica is kept.
//! - [`receive`]: frame order, limits, verification and acknowledgement of an incoming block.
//! - [`packet_ledger`]: when the packets of a Hadoop writer are flushed and acknowledged.
//! - [`open_blocks`]: unfinalized blocks, their writers, and the rules for resuming them.
//! - [`startup_plan`]: how to handle the files that a crash left behind.
//! - [`orders`]: schedules datanode commands, each once, before its deadline and within concurrency limits.
//! - [`namenode_choice`]: which namenode to register with, and when to leave it.
//! - [`outbox`]: replica events, kept until the namenode can be assumed to have received them.
//! - [`peer_delays`]: how long writes wait for other datanodes.
//! - [`reed_solomon`]: the erasure code.
//! - [`repair_throttle`]: how much re-replication slows down for clients.
//! - [`bulk_pacing`]: how much bulk I/O may be ahead of a small synced write.
//! - [`scrub_plan`]: which replica to verify next, and how fast.
//! - [`volume_choice`]: which data directory receives a new block.
//! - [`read_history`]: which reads fill the page cache.
//! - [`crc_cache`]: the CRCs of groups that were verified for Hadoop readers.
//! - [`write_route`]: which frames are written with direct I/O.

#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

pub(crate) mod bulk_pacing;
pub(crate) mod crc_cache;
pub(crate) mod failed_volume_grace;
pub(crate) mod inventory;
pub(crate) mod namenode_choice;
pub(crate) mod open_blocks;
pub(crate) mod orders;
pub(crate) mod outbox;
pub(crate) mod pack_plan;
pub(crate) mod packet_ledger;
pub(crate) mod peer_delays;
pub(crate) mod read_history;
pub(crate) mod receive;
pub(crate) mod reed_solomon;
pub(crate) mod repair_throttle;
pub(crate) mod replica;
pub(crate) mod scrub_plan;
pub(crate) mod shared_files;
pub(crate) mod startup_plan;
pub(crate) mod volume_choice;
pub(crate) mod write_route;
