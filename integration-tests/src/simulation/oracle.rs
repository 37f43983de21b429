//! What clients were promised, and whether it held. It knows what a client knows and nothing of the cluster inside.
//!
//! * [`content`]: the bytes that were written, each made again from its number.
//! * [`tree`]: what an operation does to the names below a client's home.
//! * [`history`]: every state that the answers so far allow.
//! * [`linearizability`]: whether the operations of several clients on shared paths have a valid order.
//!
//! What may be seen of files that are flushed, written on and cut is in [`stream`](crate::oracle::stream), which
//! storms of real processes use, too.

pub mod content;
pub mod history;
pub mod linearizability;
pub mod tree;
