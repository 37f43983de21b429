//! Erasure coding on a datanode: it reads members of a stripe from other datanodes in step, and derives others.
//!
//! - [`hashes`]: opens the members of a [stripe](crate::stripe), and fetches their hashes.
//! - [`reader`]: reads the same range of several members, and replaces those that fail.
//! - [`data_reader`]: reads a range of the file from the data members, and decodes those that fail.
//! - [`degraded_read`]: serves a reader a block of which this datanode has no good replica.
//! - [`derive`](mod@derive): runs the commands that split, encode, check and repair.
//! - [`output`]: stores a block that is derived.
//! - [`offer`]: tells a restored namenode about the parity blocks that it may not know.
//!
//! The work proceeds in steps of at most one frame per member, so memory does not depend on the block size. Nothing
//! that is derived leaves this module unverified, except new parity, which another datanode checks.

mod data_reader;
pub(crate) mod degraded_read;
pub(crate) mod derive;
mod hashes;
pub(crate) mod offer;
mod output;
mod reader;
