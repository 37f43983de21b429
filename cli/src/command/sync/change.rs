//! What a sync finds on either side, and what it does about it.

use std::fmt;

use doldam_client::FileDigest;
use serde::Serialize;

use crate::output::size::human_bytes;
use crate::transfer::Job;

/// What is at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    File,
    /// A link, pipe or device in the target.
    Other,
}

/// Something below the root of one side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// Below the root, `/` between the names.
    pub(super) relative: String,
    pub(super) kind: Kind,
    pub(super) bytes: u64,
    /// Last change, milliseconds since the Unix epoch.
    pub(super) modified_ms: u64,
    /// In the cluster the digest is known.
    pub(super) digest: Option<FileDigest>,
}

impl Entry {
    pub(super) fn is_dir(&self) -> bool {
        self.kind == Kind::Directory
    }
}

/// Something to do, or done on the way.
#[derive(Debug)]
pub(super) enum Change {
    /// A file of the source that is missing in the target, or another there.
    Copy { source: Entry, target: Option<Entry> },
    /// It is done; only to be told.
    Deleted(Entry),
}

impl Job for Change {
    fn bytes(&self) -> Option<u64> {
        match self {
            Self::Copy { source, .. } => Some(source.bytes),
            Self::Deleted(_) => Some(0),
        }
    }
}

/// The action taken, or planned in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Copy,
    Delete,
    /// The content was identical, and only the modification time of the copy differed.
    Time,
    /// No action: the content and modification time are identical.
    None,
}

/// A change that was made, or that `--dry-run` would make.
#[derive(Debug, Serialize)]
pub(super) struct ChangeRecord {
    /// `copy`, `delete` or `time`. `time` means that the content was identical and only the modification time differed.
    pub(super) action: Action,
    /// Path relative to the source and target directories.
    pub(super) path: String,
    /// Length of the file in bytes.
    pub(super) bytes: u64,
    /// Bytes that an earlier attempt had already transferred.
    pub(super) saved_bytes: u64,
}

impl fmt::Display for ChangeRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.action {
            Action::Copy => {
                write!(formatter, "copy    {} ({})", self.path, human_bytes(self.bytes))
            }
            Action::Delete => write!(formatter, "delete  {}", self.path),
            Action::Time => write!(formatter, "time    {}", self.path),
            Action::None => write!(formatter, "same    {}", self.path),
        }
    }
}
