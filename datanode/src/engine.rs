//! What a datanode decides, apart from what it does.
//!
//! Nothing in here waits, reads a clock, touches a disk or a socket, or takes a lock: state and
//! events go in, decisions come out, and one history of inputs has one outcome.
//!
//! * [`replica`]: what a replica is and the states it goes through.
//! * [`inventory`]: all replicas of the node, with their running fingerprints.
//! * [`failed_volume_grace`]: how long the replicas of a failed folder are left alone.
//! * [`wal_segments`]: which part of the small-block log is filled, and which may be used again.
//! * [`receive`]: one block as it comes in: order, limits, verification, acknowledgement.
//! * [`packet_ledger`]: when the packets of a Hadoop writer are flushed and acknowledged.
//! * [`open_blocks`]: blocks that are no replicas yet: who writes them, and who may go on with them.
//! * [`startup_plan`]: what to make of the files a crash left behind.
//! * [`orders`]: the namenode's orders, each carried out once, in time, and not too many at once.
//! * [`namenode_choice`]: which namenode to register with, and when to leave it.
//! * [`outbox`]: what the namenode has to be told, until it surely was.
//! * [`repair_throttle`]: how far repair copies yield to everybody else.
//! * [`scrub_plan`]: what to verify next, and how fast.
//! * [`volume_choice`]: which data folder takes a new block.
//! * [`read_history`]: which reads fill the page cache.
//! * [`write_route`]: which frames are written with direct I/O.

#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

pub(crate) mod failed_volume_grace;
pub(crate) mod inventory;
pub(crate) mod namenode_choice;
pub(crate) mod open_blocks;
pub(crate) mod orders;
pub(crate) mod outbox;
pub(crate) mod packet_ledger;
pub(crate) mod read_history;
pub(crate) mod receive;
pub(crate) mod repair_throttle;
pub(crate) mod replica;
pub(crate) mod scrub_plan;
pub(crate) mod startup_plan;
pub(crate) mod volume_choice;
pub(crate) mod wal_segments;
pub(crate) mod write_route;
