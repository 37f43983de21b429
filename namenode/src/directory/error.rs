//! Why a namenode directory cannot be used.

use std::error::Error;
use std::io;
use std::iter::successors;
use std::path::{Path, PathBuf};

use doldam_proto::FsError;
use doldam_proto::id::{ClusterId, JournalIndex};

use super::identity::IdentityError;
use crate::engine::tables::{RECOVERY, StoreError};
use crate::journal::JournalError;

/// Why the driver failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process has locked the directory.
    #[error("{dir} is in use by another namenode", dir = dir.display())]
    InUse {
        /// The locked directory.
        dir: PathBuf,
    },
    /// A disk operation failed.
    #[error("{what} {path} failed", path = path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory that it failed on.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory's identity is missing, invalid or unreadable.
    #[error("{dir} cannot be used as a namenode directory", dir = dir.display())]
    Identity {
        /// The namenode directory.
        dir: PathBuf,
        /// The underlying error.
        source: IdentityError,
    },
    /// The directory holds no namespace, and `DriverOptions::allow_format` is off.
    #[error(
        "{dir} holds no namespace, and formatting is disabled. Check the path, and that its disk is \
         mounted. If the metadata is lost, restore a backup with `doldam admin restore FILE --dir DIR`. \
         Enable formatting only to create a new cluster",
        dir = dir.display()
    )]
    FormatDisabled {
        /// The namenode directory.
        dir: PathBuf,
    },
    /// The `VERSION` file and the stored metadata belong to different clusters.
    #[error(
        "the file VERSION names cluster {directory}, but the store and journal belong to cluster {state}: \
         VERSION is damaged, or the files come from different namenodes. {RECOVERY}"
    )]
    MixedUp {
        /// The cluster id in `VERSION`.
        directory: ClusterId,
        /// The cluster id in the store and journal.
        state: ClusterId,
    },
    /// The store failed or is damaged.
    #[error("the metadata store cannot be used")]
    Store(#[from] StoreError),
    /// The journal failed or is damaged.
    #[error("the journal cannot be used")]
    Journal(#[from] JournalError),
    /// An acknowledged journal record cannot be applied to the state.
    #[error("journal record {index} cannot be applied: {what}. {RECOVERY}")]
    Replay {
        /// The record's journal index.
        index: JournalIndex,
        /// Why the record cannot be applied.
        what: String,
    },
    /// Formatting the new namespace failed.
    #[error("the new namenode could not be formatted")]
    Format(#[source] FsError),
    /// Computing the content summaries of the directories failed.
    #[error("the directory totals could not be computed")]
    Count(#[source] FsError),
    /// A thread of the driver panicked.
    #[error("a thread of the namenode panicked")]
    Panicked,
    /// A member's log is incomplete, or does not belong to its store.
    #[error("the Raft log is damaged: {what}")]
    DamagedLog {
        /// A description of the damage.
        what: String,
    },
    /// This member would apply an entry differently than the leader did.
    #[error(
        "log entry {index} cannot be applied as the leader applied it: {what}. Run the same release on all \
         namenodes. If you do, remove this member with `doldam admin remove-member`, empty its directory and join again"
    )]
    Diverged {
        /// The entry's log index.
        index: JournalIndex,
        /// How this member's result differs from the leader's.
        what: String,
    },
    /// The group has enabled features of a newer release.
    #[error(
        "the group has feature level {found}, but this release supports {known}; upgrade this namenode"
    )]
    FeatureLevel {
        /// The group's feature level.
        found: u32,
        /// The highest feature level that this release supports.
        known: u32,
    },
    /// Only a member's directory can be recovered.
    #[error("{dir} is not the directory of a group member; a lone namenode needs no recovery", dir = dir.display())]
    NotAMember {
        /// The namenode directory.
        dir: PathBuf,
    },
    /// An operation on a member's directory was interrupted and left it incomplete.
    #[error("{dir} is incomplete: {what}", dir = dir.display())]
    Unfinished {
        /// The namenode directory.
        dir: PathBuf,
        /// The interrupted operation, and the next step for the operator.
        what: &'static str,
    },
}

impl StartError {
    /// Whether the error means that stored metadata is wrong or missing. A group member can recover from that with a
    /// Raft snapshot.
    pub(crate) const fn is_damage(&self) -> bool {
        match self {
            Self::Store(cause) => cause.is_damage(),
            Self::Journal(cause) => cause.is_damage(),
            other => matches!(other, Self::DamagedLog { .. }),
        }
    }

    /// Whether the error proves that the metadata is missing or damaged. After any other error it may be intact: for
    /// example, it is in use, is unreadable for now, or belongs to a newer release.
    pub fn is_loss(&self) -> bool {
        let mut causes = successors(self.source(), |cause| (*cause).source());
        let is_absent = |cause: &io::Error| cause.kind() == io::ErrorKind::NotFound;
        self.is_damage()
            || causes.any(|cause| cause.downcast_ref().is_some_and(is_absent))
            || matches!(
                self,
                Self::MixedUp { .. }
                    | Self::Identity {
                        source: IdentityError::Missing | IdentityError::Damaged { .. },
                        ..
                    }
            )
    }

    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }
}
