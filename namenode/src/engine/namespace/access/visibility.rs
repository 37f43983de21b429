//! Removes from a status what an authenticated caller may not learn: the digest of an unreadable file, and the content
//! summary of a tree that the caller may not list completely.
//!
//! A summary would reveal the size of a private subdirectory by subtraction. To decide without a traversal, each
//! directory's totals count the *restricted* directories below it, which not every user may list and enter, and sum the
//! hashes of their owners and of their groups. If a sum equals the count times the hash of the caller or of one of the
//! caller's groups, the caller may list them all. Otherwise the summary is withheld, and a traversal must compute it.

use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::permissions::Access;
use doldam_proto::wire::{Caller, DirectoryTotals, InodeRecord};

use super::entry::{Entry, allows, permissions_of};
use super::moment;
use crate::engine::namespace::NamespaceError;
use crate::engine::tables::{StoreError, Tables};

fn hash(name: &str) -> u64 {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Returns what an inode adds to the `restricted` fields of its ancestors' totals.
pub(in crate::engine) fn restriction(record: &InodeRecord) -> DirectoryTotals {
    let grants = |bits| permissions_of(record).bits() & bits == bits;
    // An ACL entry that grants less can take the access of any user but the owner away.
    let is_denied = record.acl.iter().any(|entry| !entry.is_default && entry.rights & 5 != 5);
    if record.file.is_some() || (grants(0o555) && !is_denied) {
        return DirectoryTotals::default();
    }
    DirectoryTotals {
        restricted: 1,
        restricted_owners: if grants(0o500) { hash(&record.owner) } else { 0 },
        // The owner's bits apply to an owner who is in the group.
        restricted_groups: if grants(0o550) && !is_denied { hash(&record.group) } else { 0 },
        ..DirectoryTotals::default()
    }
}

/// The user for whom a status is built.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::engine::namespace) struct Viewer<'a> {
    /// `None` if nothing is withheld.
    pub(in crate::engine::namespace) caller: Option<&'a Caller>,
    /// Whether the `restricted` fields are valid in the state that is read.
    pub(in crate::engine::namespace) census_done: bool,
    /// Whether the viewer may not read the file at hand, whatever its permissions say.
    pub(in crate::engine::namespace) is_shut_out: bool,
}

impl<'a> Viewer<'a> {
    /// Returns the viewer for `caller`, with no valid `restricted` fields.
    pub(in crate::engine::namespace) fn of(caller: &'a Caller) -> Self {
        Self {
            caller: Some(caller).filter(|it| it.authenticated && !it.superuser),
            census_done: false,
            is_shut_out: false,
        }
    }

    pub(in crate::engine::namespace) fn may(self, record: &InodeRecord, wanted: &[Access]) -> bool {
        !self.is_shut_out && self.caller.is_none_or(|caller| allows(record, caller, wanted))
    }

    /// Returns the viewer of the file `id` in `tables`. At a past moment, its present place and permissions count too.
    pub(in crate::engine::namespace) fn of_file(
        self,
        tables: &dyn Tables,
        id: InodeId,
        record: &InodeRecord,
    ) -> Result<Self, StoreError> {
        let Some(caller) = self.caller.filter(|_| tables.is_moment()) else { return Ok(self) };
        let then = Entry { id, record: record.clone().into() };
        let is_shut_out = match moment::strictest(tables, caller, then, &String::new) {
            Ok(entry) => !allows(&entry.record, caller, &[Access::Read]),
            Err(NamespaceError::Refused(_)) => true,
            Err(NamespaceError::Store(error)) => return Err(error),
        };
        Ok(Self { is_shut_out, ..self })
    }

    /// Removes the digest from the `status` of the file `record`, unless the viewer may read the file.
    pub(in crate::engine::namespace) fn redact(
        self,
        mut status: FileStatus,
        record: &InodeRecord,
    ) -> FileStatus {
        if !self.may(record, &[Access::Read]) {
            status.digest = None;
        }
        status
    }

    /// Whether the viewer may list and enter the directory `record`.
    pub(in crate::engine::namespace) fn may_browse(self, record: &InodeRecord) -> bool {
        self.may(record, &[Access::Read, Access::Enter])
    }

    /// Whether the viewer may see the totals `below` of a directory that it may browse.
    pub(in crate::engine::namespace) fn sees_all_of(self, below: &DirectoryTotals) -> bool {
        let Some(caller) = self.caller else { return true };
        let is_all = |name: &str, sum: u64| hash(name).wrapping_mul(below.restricted) == sum;
        let may_list_all = || {
            below.restricted == 0
                || is_all(&caller.user, below.restricted_owners)
                || caller.groups.iter().any(|group| is_all(group, below.restricted_groups))
        };
        below.directories == 0 || (self.census_done && may_list_all())
    }
}
