//! The namespace as a deterministic state machine: [`apply()`] is a pure function of the state and a command.
//!
//! Only this module decides whether a command is allowed and which outcome it has. A rejection is as deterministic as a
//! success, and changes nothing. Every input that is not in the state (the time, the chosen datanodes, external ids) is
//! fixed before the command is created.
//!
//! Rules that are not obvious:
//!
//! - A new file has an inode but no directory entry until it is flushed; its path is reserved in `Pending`. Readers do
//!   not see it, and the reservation blocks only other writers of the same path: clients may create a directory at that
//!   path, rename something to it, or delete the existing entry. So `complete` checks the path again. It replaces a
//!   file only if its `create` allowed that, and fails if the path has become a directory.
//! - A write refers to its parent directory by id. If the directory is renamed, the file appears in the renamed
//!   directory. If it is deleted, `complete` fails with `NotFound`, or with `LeaseLost` once the write has been garbage
//!   collected.
//! - A file that has been flushed or is being appended to has a directory entry, and readers see it as of the last
//!   flush. It can be renamed, replaced and deleted like any other file; its writer then continues or loses its lease.
//!   If the writer disappears, the file is closed, not discarded. So is a deleted one that a snapshot contains.
//! - A directory in which files are being written is not empty: it can only be deleted recursively, and never replaced.
//! - A delete unlinks immediately. Blocks and children are garbage collected later, in batches, in the order of
//!   deletion. Files below a deleted directory stay in the file count until their batch is collected.
//! - The old values that snapshots need are saved in one place for all commands ([`snapshot::copy_on_write`]). A
//!   directory cannot be deleted while it or a descendant has snapshots.
//! - History is also written in one place ([`past`]). It keeps deleted inodes from garbage collection.
//! - In a bucket with versioning, a deleted or replaced file stays linked, under a hidden name ([`versions`]).
//! - Content summaries and quotas are also handled in one place ([`attributes::usage`]). A quota rejects only commands
//!   that increase usage, never those that reduce it. The same holds for each user's usage ([`attributes::owners`]).
//! - Renaming a directory may push its descendants past the limits on path length and depth. Renaming it back makes
//!   them reachable again. Deletion and garbage collection use inode ids and are not affected.
//! - A symbolic link is a file without blocks, and no command follows it ([`tree::link`]).
//! - Moving to the trash is a rename, and expiry from the trash is an ordinary delete.
//! - A block that is a member of a stripe never changes, and outlives its place in the file ([`erasure`]).
//! - The last replica of a block is never removed, whether it is good or corrupt.

pub mod access;
pub mod apply;
pub(crate) mod attributes;
mod block_map;
mod changed_inodes;
pub(crate) mod crowding;
pub(crate) mod erasure;
mod format;
mod garbage;
mod hadoop;
pub(crate) mod locks;
pub(crate) mod object;
pub(crate) mod past;
mod resolve;
pub(crate) mod restore_gate;
mod retry_cache;
mod safe_mode;
pub(crate) mod security;
pub(crate) mod snapshot;
mod transaction;
mod tree;
pub(crate) mod versions;
pub mod view;
pub(crate) mod write;

use doldam_proto::FsError;
use doldam_proto::wire::Outcome;

pub use apply::{apply, apply_again};
pub use retry_cache::watermarks::Watermarks;

use super::tables::{Changes, StoreError};

/// The result of applying a command.
#[derive(Debug)]
pub struct Applied {
    /// The command's outcome, or the reason for its rejection.
    pub outcome: Result<Outcome, FsError>,
    /// The changes to commit to the state. Empty for a rejection, for a retry of an applied request, and for an
    /// internal command that found nothing to do. Such a command need not be journaled, but its outcome may still
    /// depend on earlier commands that are not durable yet.
    pub changes: Changes,
}

/// Why a namespace operation failed.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// The request was rejected.
    #[error(transparent)]
    Refused(#[from] FsError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

#[cfg(test)]
pub(crate) mod testing;
