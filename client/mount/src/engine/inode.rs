//! What the mount knows about one file, directory or link.

use std::time::Duration;

use doldam_client::{FileDigest, FileStatus, InodeId};

use super::draft::Draft;

/// The inode number of the mounted directory.
pub const ROOT: u64 = 1;
/// How long names and attributes may be cached.
pub const TTL: Duration = Duration::from_secs(1);

/// The type of an inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kind {
    /// A directory.
    Directory,
    /// A regular file.
    #[default]
    File,
    /// A symbolic link.
    Symlink,
}

/// The result of `stat`. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attr {
    /// The inode number. Outside snapshots and below the mounted directory, it is the cluster's.
    pub ino: u64,
    /// The type.
    pub kind: Kind,
    /// The length in bytes, including uncommitted writes.
    pub size: u64,
    /// The permission bits.
    pub mode: u32,
    /// 1, or 0 after a deletion.
    pub nlink: u32,
    /// The owner's local id.
    pub uid: u32,
    /// The group's local id.
    pub gid: u32,
    /// The access time.
    pub accessed_ms: u64,
    /// The modification time.
    pub modified_ms: u64,
    /// The time of the last change that this mount noticed.
    pub changed_ms: u64,
    /// The creation time.
    pub created_ms: u64,
    /// How much longer these attributes may be cached.
    pub ttl: Duration,
}

/// Identifies the committed content of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Version {
    pub(crate) size: u64,
    pub(crate) digest: Option<FileDigest>,
}

impl Version {
    pub(crate) fn of(status: &FileStatus) -> Self {
        Self { size: status.length, digest: status.digest }
    }
}

/// The attributes that the namenode stores.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Stored {
    pub(crate) id: InodeId,
    pub(crate) first_id: Option<InodeId>,
    pub(crate) kind: Kind,
    pub(crate) version: Version,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) accessed_ms: u64,
    pub(crate) modified_ms: u64,
    pub(crate) created_ms: u64,
    pub(crate) link_target: Option<String>,
    /// Only a listing reports this.
    pub(crate) has_no_user_xattrs: bool,
}

impl Stored {
    /// Returns the id that stays the same through the edits of an S3 version.
    pub(crate) fn identity(&self) -> InodeId {
        self.first_id.unwrap_or(self.id)
    }
}

/// When a query was sent, or a change was confirmed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Moment {
    /// Orders all moments, so that a late response cannot undo newer knowledge.
    pub(crate) sequence: u64,
    pub(crate) uptime: Duration,
    pub(crate) wall_ms: u64,
}

/// How an inode appears in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Presence {
    /// It is an ordinary entry, unless another client has removed it.
    #[default]
    Listed,
    /// Its path is reserved, but other clients do not see it before its first commit.
    New,
    /// This mount deleted it while it was open, and keeps it under a hidden name.
    Hidden,
    /// This mount deleted it. At most a local copy remains.
    Deleted,
}

/// An entry of the inode table.
#[derive(Debug, Default)]
pub(crate) struct Inode {
    pub(crate) stored: Stored,
    pub(crate) presence: Presence,
    /// While there is a draft, `stored.version` remains the version that it changes.
    pub(crate) draft: Option<Draft>,
    /// The parent and the name, if they are known.
    pub(crate) place: Option<(u64, String)>,
    /// The kernel's references.
    pub(super) lookups: u64,
    pub(super) handles: Vec<u64>,
    /// The file's truncation count at its last comparison, plus this mount's truncations since.
    pub(super) truncations: u32,
    pub(super) changed_ms: u64,
    /// The sequence number of this mount's last change.
    pub(super) changed: u64,
    /// The sequence number from which responses are news.
    pub(super) known: u64,
    pub(super) fresh_until: Duration,
    /// Until when it is assumed to be at its path. Unlike `fresh_until`, this mount's own changes do not reset it.
    pub(crate) in_place_until: Duration,
    /// How often the kernel's pages or size have become those of another version.
    pub(super) outdations: u64,
    /// How many of those the kernel has dropped.
    pub(super) dropped_outdations: u64,
}

impl Inode {
    pub(super) fn new(stored: Stored, at: Moment) -> Self {
        let modified_ms = if stored.modified_ms <= at.wall_ms { stored.modified_ms } else { 0 };
        Self { changed_ms: stored.created_ms.max(modified_ms), stored, ..Self::default() }
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.handles.is_empty()
    }

    pub(crate) fn is_unlinked(&self) -> bool {
        matches!(self.presence, Presence::Hidden | Presence::Deleted)
    }

    /// Returns a mark for the kernel's pages and size, if they may be those of another version.
    pub(crate) fn outdated_pages(&self) -> Option<u64> {
        (self.dropped_outdations < self.outdations).then_some(self.outdations)
    }

    /// Returns the draft, or an empty one.
    pub(crate) fn extent(&self) -> Draft {
        self.draft.unwrap_or(Draft::new(self.stored.version.size))
    }

    /// Returns whether the draft replaces committed bytes.
    pub(super) fn is_being_rewritten(&self) -> bool {
        self.extent().unchanged < self.stored.version.size
    }

    /// Returns whether `stat` needs no namenode.
    pub(crate) fn is_fresh(&self, now: Moment) -> bool {
        self.draft.is_some() || self.is_unlinked() || now.uptime < self.fresh_until
    }

    /// Returns whether `listxattr` needs no namenode. Recent versions of `ls -l` call it for every entry.
    pub(crate) fn lacks_xattrs(&self, now: Moment) -> bool {
        self.stored.has_no_user_xattrs && now.uptime < self.fresh_until
    }

    /// Returns whether this mount has changed the inode, or its entries, after `moment`.
    pub(crate) fn has_changed_since(&self, moment: Moment) -> bool {
        self.changed > moment.sequence
    }

    /// Records a change by this mount, whose resulting attributes are not known yet.
    pub(super) fn touch(&mut self, at: Moment) {
        self.changed = self.changed.max(at.sequence);
        self.known = self.known.max(at.sequence);
        self.changed_ms = at.wall_ms;
        self.fresh_until = Duration::ZERO;
    }

    pub(super) fn attr(&self, ino: u64, now: Moment) -> Attr {
        // A commit sets the modification time, and the kernel is not notified of it.
        let fresh_until = if self.draft.is_some() { Duration::ZERO } else { self.fresh_until };
        Attr {
            ino,
            kind: self.stored.kind,
            size: self.extent().size,
            mode: self.stored.mode,
            nlink: u32::from(!self.is_unlinked()),
            uid: self.stored.uid,
            gid: self.stored.gid,
            accessed_ms: self.stored.accessed_ms,
            modified_ms: self.stored.modified_ms,
            changed_ms: self.changed_ms,
            created_ms: self.stored.created_ms,
            ttl: fresh_until.saturating_sub(now.uptime),
        }
    }
}
