//! The mount's decision logic. It uses no I/O, clock or tasks.

#![deny(clippy::wildcard_enum_match_arm)]

pub(crate) mod accounts;
pub(crate) mod draft;
pub(crate) mod errno;
pub(crate) mod inode;
pub(crate) mod listing;
pub(crate) mod locks;
pub(crate) mod pace;
pub(crate) mod read_ahead;
pub(crate) mod table;

#[cfg(test)]
mod tests;
