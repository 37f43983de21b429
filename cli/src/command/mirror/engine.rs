//! The mirror's decisions, without I/O.

pub(super) mod access;
pub(super) mod entry;
pub(super) mod exclusions;
pub(super) mod renames;
pub(super) mod snapshots;
