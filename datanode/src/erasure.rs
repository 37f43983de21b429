//! Erasure coding on a datanode: it reads members of a stripe from other datanodes in step, and derives others.
//!
//! - [`hashes`]: opens the members of a [stripe](crate::stripe), and fetches their hashes.
//! - [`reader`]: reads the same range of several members, and replaces those that fail.
//! - [`degraded_read`]: serves a reader a block of which this datanode has no good replica.
//! - [`derive`](mod@derive): runs the commands that encode, check and repair.
//!
//! The work proceeds in steps of at most one frame per member, so memory does not depend on the block size. Nothing
//! that is derived leaves this module unverified, except new parity, which another datanode checks.

pub(crate) mod degraded_read;
pub(crate) mod derive;
mod hashes;
mod reader;
