//! The block stream server, and the block streams that this node opens to others. See `docs/protocol.md`.
//!
//! * [`listener`]: accepts connections and spreads them over the data runtimes.
//! * [`serve`]: handles the requests of one connection.
//! * [`write`](mod@write): receives, forwards, verifies, stores and acknowledges a block.
//! * [`read`]: sends a range of a replica with its proof.
//! * [`read_ahead`]: reads the frames of a replica from the page cache or the disk.
//! * [`compose`]: builds a block from bytes that are already in the cluster.
//! * [`copy`]: sends a replica to other datanodes for re-replication.
//! * [`failure`]: converts errors to what the peer is told.
//! * [`buffers`]: reusable memory for all of these.
//! * [`slots`]: limits that memory.
//!
//! One thread takes a frame from the socket to the next node, the hash and the page cache. Operations that wait for
//! the disk run on other threads. Every frame in memory has a slot, so memory is bounded by the number of slots.

pub(crate) mod buffers;
pub(crate) mod compose;
pub(crate) mod copy;
pub(crate) mod failure;
pub(crate) mod listener;
pub(crate) mod read;
pub(crate) mod read_ahead;
pub(crate) mod serve;
pub(crate) mod slots;
pub(crate) mod write;
