//! Why a datanode could not do what a client or the namenode asked of it.

use std::fmt;

pub use crate::wire::block_failure::Code;

/// A datanode's failure, as a code for programs and a text for people.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fault {
    /// The most specific code, or `Unspecified` if the datanode gave none.
    pub code: Code,
    /// A human-readable description.
    pub text: String,
}

impl From<String> for Fault {
    fn from(text: String) -> Self {
        Self { code: Code::Unspecified, text }
    }
}

impl From<&str> for Fault {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}
