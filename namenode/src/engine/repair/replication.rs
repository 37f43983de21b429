//! Gives each block the replicas that it needs.

mod cancel;
mod consider;
pub(super) mod plan;
mod results;
mod target;
