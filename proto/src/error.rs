//! What the namenode answers when it does not do as asked.
//!
//! A variant carries what the caller needs to act on it. [`FsError::kind`] sorts them by what to do next.

pub mod status;

/// The former name of [`PlacementRejection`].
#[deprecated(note = "renamed to `PlacementRejection`")]
pub type Refusal = PlacementRejection;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::permissions::{Access, Permissions};

/// What the caller does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The request is wrong, or wrong in this state of the namespace: a retry gives the same answer.
    Request,
    /// The cluster cannot right now; a later retry may succeed.
    Unavailable,
    /// This writer or reader is out of date: start over.
    Stale,
    /// Client and cluster do not belong together.
    Mismatch,
    /// The caller lacks the right: an owner or a superuser can give it.
    Denied,
    /// Data or state is damaged: an administrator must look.
    Damaged,
}

/// Why a node was passed over in placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRejection {
    /// The datanode's address; in the last of very many, how many more there are.
    pub node: String,
    /// For people: "suspect", "full", ...
    pub reason: String,
}

/// A refusal or failure of the namenode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "SCREAMING_SNAKE_CASE", rename_all_fields = "snake_case")]
pub enum FsError {
    /// Nothing at `path`, or one of its parents is missing.
    #[error("{path}: no such file or directory")]
    NotFound {
        /// As asked for.
        path: String,
    },
    /// Something is at `path` already.
    #[error("{path}: already exists")]
    AlreadyExists {
        /// As asked for.
        path: String,
    },
    /// A file where a directory is needed.
    #[error("{path}: not a directory")]
    NotADirectory {
        /// The file.
        path: String,
    },
    /// A directory where a file is needed.
    #[error("{path}: is a directory")]
    IsADirectory {
        /// The directory.
        path: String,
    },
    /// Deleting or replacing needs an empty directory, or the recursive option.
    #[error("{path}: directory not empty")]
    DirectoryNotEmpty {
        /// The directory.
        path: String,
    },
    /// Renaming a directory into itself, or touching the root.
    #[error("{path}: {why}")]
    NotAllowed {
        /// What the request is about.
        path: String,
        /// The rule.
        why: String,
    },
    /// The path breaks a rule of [`crate::path`].
    #[error("{path:?}: {why}")]
    InvalidPath {
        /// As sent, shortened.
        path: String,
        /// The rule.
        why: String,
    },
    /// A field of the request is out of range.
    #[error("{field}: {why}")]
    InvalidArgument {
        /// Which.
        field: String,
        /// The rule, with both numbers.
        why: String,
    },
    /// A directory above has a quota of names that leaves no room for more.
    #[error(
        "{path}: name quota of {quota} exceeded: {used} used, {asked} more requested; only a superuser may raise it"
    )]
    NamesQuotaExceeded {
        /// The directory with the quota.
        path: String,
        /// Most files, directories and unfinished writes below it.
        quota: u64,
        /// How many there are.
        used: u64,
        /// How many more there would be.
        asked: u64,
    },
    /// A directory above has a quota of space that leaves no room for more.
    #[error(
        "{path}: space quota of {quota} bytes (including replicas) exceeded: {used} used, {asked} more requested; only \
         a superuser may raise it"
    )]
    SpaceQuotaExceeded {
        /// The directory with the quota.
        path: String,
        /// Most bytes of all wanted replicas below it.
        quota: u64,
        /// How many there are.
        used: u64,
        /// How many more there would be, at the least.
        asked: u64,
    },
    /// Another client is writing `path`. The lease is free again after `ends_in_secs` without a renewal.
    #[error(
        "{path}: being written by {holder}, whose lease expires in {ends_in_secs} s unless renewed"
    )]
    LeaseHeld {
        /// The target of both.
        path: String,
        /// Who writes, for people.
        holder: String,
        /// Seconds.
        ends_in_secs: u64,
    },
    /// This write was given up or taken over: its handle is no longer valid.
    #[error("the write of inode {inode} was abandoned, completed or taken over by another client")]
    LeaseLost {
        /// The handle.
        inode: u64,
    },
    /// A block of this write is unknown, of another generation or not where it should be.
    #[error("block {block} (generation {generation}): {why}")]
    BlockMismatch {
        /// The block.
        block: u64,
        /// As the client named it.
        generation: u64,
        /// What does not fit.
        why: String,
    },
    /// The path names another file than when it was opened.
    #[error("{path}: replaced or changed by another writer")]
    FileChanged {
        /// As asked for.
        path: String,
    },
    /// No datanode can take a block.
    #[error("no datanode can accept a block of {path}: {}", list(refusals))]
    NoDatanodes {
        /// The file.
        path: String,
        /// Each candidate with its reason; empty if none ever registered.
        refusals: Vec<PlacementRejection>,
    },
    /// This namenode may not decide; the one at `leader` may.
    #[error("{}", not_leader(leader))]
    NotLeader {
        /// `HOST:PORT`, empty if unknown.
        leader: String,
    },
    /// Too much is waiting already, or the server is stopping: the request was not accepted.
    #[error("the namenode is busy or stopping: {why}")]
    Unavailable {
        /// Which limit.
        why: String,
    },
    /// The request was accepted, and then the namenode failed. A change may have been made, or be made by the next
    /// start: the answer to the same request, sent again, tells.
    #[error("the namenode failed before it could respond")]
    AnswerLost,
    /// A datanode or client of another cluster.
    #[error("this is cluster {expected}, but the peer belongs to {found}")]
    WrongCluster {
        /// The namenode's.
        expected: String,
        /// The peer's.
        found: String,
    },
    /// The peers speak different protocols.
    #[error("protocol version {found}, expected {expected}; use the same release on both sides")]
    WrongVersion {
        /// The namenode's.
        expected: u32,
        /// The peer's.
        found: u32,
    },
    /// A datanode that must register (again) before it may heartbeat.
    #[error("datanode {node} is not registered in this epoch")]
    NotRegistered {
        /// Its id.
        node: u32,
    },
    /// An extended attribute of `path` is not there, is there already, or is one too many.
    #[error("{path}: the attribute {name} {why}")]
    XattrRefused {
        /// The file or directory.
        path: String,
        /// The attribute.
        name: String,
        /// What is wrong.
        why: String,
    },
    /// The permissions of `path`, which the request is about or which is on the way, do not let `user` do this.
    #[error(
        "{path}: {user} may not {wanted}: owner {owner}, group {group}, permissions {permissions}"
    )]
    AccessDenied {
        /// Who asked.
        user: String,
        /// What for.
        wanted: Access,
        /// What refused it.
        path: String,
        /// Whose that is; `-` for nobody's in particular.
        owner: String,
        /// Its group; `-` for none.
        group: String,
        /// What it lets others do.
        permissions: Permissions,
    },
    /// Only a superuser may do this.
    #[error("{user} is not a superuser and may not {what}")]
    SuperuserOnly {
        /// Who asked.
        user: String,
        /// What for.
        what: String,
    },
    /// State that cannot be: a bug or a damaged store.
    #[error("internal error at the namenode: {what}")]
    Internal {
        /// For the log and the bug report.
        what: String,
    },
}

impl FsError {
    /// What the caller does next.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotFound { .. }
            | Self::AlreadyExists { .. }
            | Self::NotADirectory { .. }
            | Self::IsADirectory { .. }
            | Self::DirectoryNotEmpty { .. }
            | Self::NotAllowed { .. }
            | Self::XattrRefused { .. }
            | Self::InvalidPath { .. }
            | Self::InvalidArgument { .. }
            | Self::NamesQuotaExceeded { .. }
            | Self::SpaceQuotaExceeded { .. }
            | Self::LeaseHeld { .. } => ErrorKind::Request,
            Self::LeaseLost { .. } | Self::BlockMismatch { .. } | Self::FileChanged { .. } => {
                ErrorKind::Stale
            }
            Self::NoDatanodes { .. }
            | Self::NotLeader { .. }
            | Self::Unavailable { .. }
            | Self::AnswerLost
            | Self::NotRegistered { .. } => ErrorKind::Unavailable,
            Self::WrongCluster { .. } | Self::WrongVersion { .. } => ErrorKind::Mismatch,
            Self::AccessDenied { .. } | Self::SuperuserOnly { .. } => ErrorKind::Denied,
            Self::Internal { .. } => ErrorKind::Damaged,
        }
    }
}

fn not_leader(leader: &str) -> String {
    if leader.is_empty() {
        return "no leader is elected: this namenode cannot reach a quorum (a majority of the namenodes)"
            .to_owned();
    }
    format!("not the leader; use the namenode at {leader}")
}

fn list(refusals: &[PlacementRejection]) -> String {
    if refusals.is_empty() {
        return "none has registered".to_owned();
    }
    let each: Vec<String> =
        refusals.iter().map(|refusal| format!("{} ({})", refusal.node, refusal.reason)).collect();
    each.join(", ")
}
