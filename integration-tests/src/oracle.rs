//! The test oracle, which tracks the guarantees given to clients and checks that they hold.
//!
//! The oracle knows nothing about servers, processes or time. Each client reports the operation that it is about to
//! start, the response that it got, and the data that it read. A change without a response counts as "may have
//! happened", never as "did not happen".
//!
//! Only one client at a time changes a path, and it waits for each response before it starts the next change. Any
//! number of other clients may read the path. This makes every verdict definite: the only uncertainty about a path is
//! the outcome of that one client's current change.
//!
//! - [`history`]: records changes and their outcomes, and derives which contents each path may have during which
//!   period.
//! - [`visibility`]: checks reads that run concurrently with changes.
//! - [`durability`]: checks that at the end all acknowledged files are intact, and that no other files exist.
//! - [`stream`]: checks reads of files that any client flushes, appends to and truncates. The simulator uses it too.

pub mod durability;
pub mod history;
pub mod stream;
pub mod visibility;

#[cfg(test)]
mod tests;

pub use history::{Change, Content, History, Ticket};

/// A violated guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The affected path.
    pub path: String,
    /// A description of the expected and the observed state.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.path, self.what)
    }
}

impl std::error::Error for Violation {}
