//! The block stream server, and the block streams that this datanode opens to others. See `docs/protocol.md`.
//!
//! - [`listener`]: accepts connections and spreads them over the data runtimes.
//! - [`serve`]: handles the requests of one connection.
//! - [`write`](mod@write): receives, forwards, verifies, stores and acknowledges a block.
//! - [`read`]: sends a range of a replica with the hashes that verify it.
//! - [`read_ahead`]: reads the frames of a replica from the page cache or the disk.
//! - [`remote`]: reads a range of a block from another datanode.
//! - [`compose`]: builds a block from bytes that are already in the cluster.
//! - [`copy`]: sends a replica to other datanodes for re-replication.
//! - [`failure`]: converts errors to the failures that are reported to the peer.
//! - [`buffers`]: reusable memory for all of these.
//! - [`slots`]: limits that memory.
//!
//! One thread receives a frame, forwards it to the next datanode, hashes it and writes it to the page cache. Operations
//! that wait for the disk run on other threads. Every frame in memory holds a slot (a permit), so memory is bounded by
//! the number of slots.

pub(crate) mod buffers;
pub(crate) mod compose;
pub(crate) mod copy;
pub(crate) mod failure;
pub(crate) mod listener;
pub(crate) mod read;
pub(crate) mod read_ahead;
pub(crate) mod remote;
pub(crate) mod serve;
pub(crate) mod slots;
pub(crate) mod write;
