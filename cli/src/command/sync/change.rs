//! The entries that a sync finds in the source and the target, and the changes that it applies.

use std::fmt;

use doldam_client::{FileDigest, Permissions, SourceAttributes};
use serde::Serialize;

use super::hdfs::Origin;
use crate::output::progress::Progress;
use crate::output::size::human_bytes;
use crate::transfer::Job;
use crate::transfer::preserve::{DirectoryGuard, PreservedAttributes};
use crate::tree::local_tree::UnreadableEntry;

/// How many of the concurrent transfer slots one large file from HDFS occupies. It takes several because its writer
/// buffers up to a whole block, although it is read as a single stream.
const LARGE_IMPORT_SLOTS: usize = 4;

/// The next entry of a walk, or the failure to read it.
pub(super) type Found = Result<Entry, UnreadableEntry>;

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    File,
    /// A symbolic link that is not followed. Its length counts as 0.
    Link,
    /// A pipe or device in the target.
    Other,
}

/// A file or directory in the source or the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// The path relative to the source or target directory, separated by `/`.
    pub(super) relative: String,
    pub(super) kind: Kind,
    pub(super) bytes: u64,
    /// The modification time in milliseconds since the Unix epoch.
    pub(super) modified_ms: u64,
    pub(super) permissions: Permissions,
    /// Whether the entry has an ACL. Always false for a local entry.
    pub(super) has_acl: bool,
    pub(super) ownership: Ownership,
    /// The file's digest, which is known only for files in the cluster.
    pub(super) digest: Option<FileDigest>,
    /// HDFS-specific details, present only if the entry is in HDFS.
    pub(super) origin: Option<Box<Origin>>,
}

/// The owner and group of an entry. For an entry in HDFS, `None` means that the value is not preserved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ownership {
    pub(super) owner: Option<String>,
    pub(super) group: Option<String>,
}

impl Ownership {
    /// Whether `target` already has the owner and group that are to be preserved.
    pub(super) fn is_met_by(&self, target: &Self) -> bool {
        (self.owner.is_none() || self.owner == target.owner)
            && (self.group.is_none() || self.group == target.group)
    }
}

impl Entry {
    /// Returns an entry without an owner, an ACL or a digest.
    pub(super) fn new(
        relative: String,
        kind: Kind,
        bytes: u64,
        attributes: PreservedAttributes,
    ) -> Self {
        Self {
            relative,
            kind,
            bytes,
            modified_ms: attributes.modified_ms,
            permissions: attributes.permissions,
            has_acl: false,
            ownership: Ownership::default(),
            digest: None,
            origin: None,
        }
    }

    pub(super) fn is_dir(&self) -> bool {
        self.kind == Kind::Directory
    }

    /// Returns the attributes for a copy of this entry. Without `preserve`, that is only the modification time, which
    /// spares the next sync from reading the content.
    pub(super) fn attributes(&self, preserve: bool) -> SourceAttributes {
        let from_hdfs = self.origin.as_ref().map(|origin| origin.attributes(&self.ownership));
        SourceAttributes {
            permissions: preserve.then_some(self.permissions),
            modified_ms: Some(self.modified_ms),
            ..from_hdfs.unwrap_or_default()
        }
    }

    /// Whether size and modification time suggest that two files have the same content.
    pub(super) fn looks_like(&self, other: &Self) -> bool {
        // A time or size of 0 proves nothing: any time before 1970 is recorded as 0, and local files such as those in
        // /proc report size 0 although they have content.
        let is_conclusive = self.modified_ms != 0 && (self.bytes != 0 || self.origin.is_some());
        is_conclusive && (self.bytes, self.modified_ms) == (other.bytes, other.modified_ms)
    }
}

/// A change that the planner emits: a copy to perform, or a deletion that it has already performed.
#[derive(Debug)]
pub(super) enum Change {
    /// An entry of the source that is missing in the target, or may differ there.
    Copy { source: Entry, target: Option<Entry> },
    /// An entry that the planner has already deleted from the target. It only needs to be reported.
    Deleted(Entry),
}

/// A change to apply, together with a guard for `--preserve`. The guard delays setting the parent directory's
/// attributes until the change is done.
pub(super) struct Step {
    pub(super) change: Change,
    pub(super) inside: Option<DirectoryGuard>,
}

impl Step {
    pub(super) fn announce(&self, progress: &Progress, dry_run: bool) {
        match &self.change {
            Change::Copy { source, .. } if !source.is_dir() => progress.expect_file(source.bytes),
            Change::Deleted(_) if !dry_run => progress.path_changed(),
            Change::Copy { .. } | Change::Deleted(_) => {}
        }
    }
}

impl Job for Step {
    fn bytes(&self) -> Option<u64> {
        match &self.change {
            Change::Copy { source, .. } => Some(source.bytes),
            Change::Deleted(_) => Some(0),
        }
    }

    fn is_deferred(&self) -> bool {
        matches!(&self.change, Change::Copy { source, .. } if source.kind == Kind::Link)
    }

    fn large_weight(&self, slots: usize) -> usize {
        match &self.change {
            Change::Copy { source, .. } if source.origin.is_some() => LARGE_IMPORT_SLOTS,
            Change::Copy { .. } | Change::Deleted(_) => slots / 2,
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
    /// With `--preserve`: the content was identical, and the permissions differed.
    Mode,
    /// With an HDFS source: the content was identical, and the owner or group differed.
    Owner,
    /// No action: the content and modification time are identical.
    None,
}

/// A change that was made, or that `--dry-run` would make.
#[derive(Debug, Serialize)]
pub(super) struct ChangeRecord {
    /// `copy`, `delete`, `time`, `mode` or `owner`. `time` means that only the modification time differed. `mode`
    /// occurs with `--preserve` or an HDFS source, and means that the permissions differed but the content did not.
    /// `owner` occurs with an HDFS source, and means that the owner or group differed but the content did not.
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
            Action::Mode => write!(formatter, "mode    {}", self.path),
            Action::Owner => write!(formatter, "owner   {}", self.path),
            Action::None => write!(formatter, "same    {}", self.path),
        }
    }
}
