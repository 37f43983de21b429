//! Commands of a write, from `create` to `complete`, with pipeline recovery and lease recovery.

pub(crate) mod append;
pub(crate) mod block;
pub(crate) mod complete;
pub(crate) mod concat;
pub(crate) mod content;
pub(crate) mod create;
pub(crate) mod flush;
pub(crate) mod lease;
pub(crate) mod lease_recovery;
pub(crate) mod open_block;
pub(crate) mod patch;
pub(crate) mod permissions;
pub(crate) mod pipeline_recovery;
mod spare;
pub(crate) mod truncated_blocks;

#[cfg(test)]
mod open_history_test;
#[cfg(test)]
mod stream_model_test;
