//! The simulator's oracle, which checks the guarantees given to clients. It uses only information that clients have,
//! and none of the cluster's internal state.
//!
//! - [`content`]: the bytes of each written file, which can be regenerated from its id.
//! - [`tree`]: a model of each operation's effect on a client's home directory.
//! - [`history`]: every state that is consistent with the responses so far.
//! - [`linearizability`]: checks that the operations of several clients on shared paths have a valid order.
//!
//! The oracle for files that are flushed, appended to and truncated is in [`stream`](crate::oracle::stream), because
//! the chaos tests with real processes use it too.

pub mod content;
pub mod history;
pub mod linearizability;
pub mod tree;
