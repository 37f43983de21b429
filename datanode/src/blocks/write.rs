//! Replicas being written: their files, publication, and recovery after the writer fails.

pub(crate) mod abandoned;
pub(crate) mod assembly;
pub(crate) mod clone;
pub(crate) mod hashes_file;
pub(crate) mod layer;
pub(crate) mod lease_recovery;
mod measure;
pub(crate) mod open;
mod paced;
pub(crate) mod partial;
pub(crate) mod partial_copies;
pub(crate) mod patch;
pub(crate) mod publish;
pub(crate) mod publish_queue;
pub(crate) mod relink;
pub(crate) mod takeover;
