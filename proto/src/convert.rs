//! Conversions between wire messages and domain types. Only the receiver validates, so conversions to the wire cannot
//! fail.

pub mod block_stream;
pub mod compose;
pub mod datanode;
pub mod patch;
pub mod types;

/// A message from a peer breaks a rule of its `.proto` file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
pub struct BadMessage {
    /// The name of the invalid field.
    pub field: &'static str,
    /// The reason why the field is invalid.
    pub why: String,
}

impl BadMessage {
    /// Creates an error for `field`, with the reason `why`.
    pub fn new(field: &'static str, why: impl Into<String>) -> Self {
        Self { field, why: why.into() }
    }
}

impl From<BadMessage> for crate::FsError {
    fn from(bad: BadMessage) -> Self {
        Self::InvalidArgument { field: bad.field.to_owned(), why: bad.why }
    }
}
