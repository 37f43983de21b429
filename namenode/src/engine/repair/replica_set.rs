//! Changes to a block's replica locations: additions, removals and the deletion of replicas.

pub mod deletions;
pub mod over_replicated;
pub mod pending_additions;
pub mod pending_removals;
mod reports;
pub mod verifications;
mod verify;
