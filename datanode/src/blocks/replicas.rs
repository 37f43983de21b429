//! Operations on finalized replicas.

pub(crate) mod quarantine;
pub(crate) mod relocate;
pub(crate) mod removal;
pub(crate) mod sweep;
mod trim;
pub(crate) mod withdrawal;
