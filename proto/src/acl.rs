//! POSIX access control lists (ACLs), with the rules of HDFS.
//!
//! An *access* ACL grants rights to named users and groups, in addition to the owner, the group and others. Its *mask*
//! limits the rights of all but the owner and others, and takes the place of the group in the permission bits. A
//! directory's *default* ACL grants nothing, and becomes the ACL of each new child.

mod change;
mod entry;
mod narrow;
#[cfg(test)]
mod tests;

use std::fmt;

pub use self::change::AclChange;
pub use self::entry::{AclEntry, AclKind, AclScope};
use crate::permissions::Permissions;

/// The error for a malformed ACL entry, or for a change that would leave an invalid ACL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadAcl(String);

/// The complete ACL of a file or directory. Without named entries, it has the three that the permission bits express.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acl {
    /// Sorted. Each scope that has entries has one for the owner, the group and others.
    entries: Vec<AclEntry>,
}

impl Acl {
    /// Combines permission bits with the entries that they do not hold, as returned by [`extension`](Self::extension).
    pub fn from_parts(
        permissions: Permissions,
        extension: impl IntoIterator<Item = AclEntry>,
    ) -> Self {
        let mut entries: Vec<AclEntry> = extension.into_iter().collect();
        let has_mask = entries.iter().any(|entry| entry.scope == AclScope::Access);
        let middle = if has_mask { AclKind::Mask } else { AclKind::Group };
        for (kind, shift) in [(AclKind::User, 6), (middle, 3), (AclKind::Other, 0)] {
            entries.push(AclEntry::new(AclScope::Access, kind, "", permissions.bits() >> shift));
        }
        entries.sort();
        Self { entries }
    }

    /// Returns all entries, in the order in which `getfacl` prints them.
    pub fn entries(&self) -> &[AclEntry] {
        &self.entries
    }

    /// Returns the entries that the permission bits do not hold. There are none if the bits say everything.
    pub fn extension(&self) -> impl Iterator<Item = &AclEntry> {
        let middle = self.middle();
        self.entries.iter().filter(move |entry| !entry.is_in_mode(middle))
    }

    /// Returns the nine permission bits that go with this ACL.
    pub fn mode_bits(&self) -> u32 {
        let rights = |kind| self.unnamed(AclScope::Access, kind).unwrap_or(0);
        rights(AclKind::User) << 6 | rights(self.middle()) << 3 | rights(AclKind::Other)
    }

    /// Removes from `mode` the rights that a copy without this ACL would newly grant to any user.
    ///
    /// The group gets the rights of its own entry instead of the mask. A named entry also limits each class into which
    /// its users may fall, because it may exist to deny them access.
    pub fn limit_mode(&self, mode: u32) -> u32 {
        let access = self.entries.iter().filter(|entry| entry.scope == AclScope::Access);
        access.fold(mode, |mode, entry| {
            let classes = match (entry.kind, entry.name.as_str()) {
                (AclKind::User, "") => 0o100,
                (AclKind::User, _) => 0o011,
                (AclKind::Group, "") | (AclKind::Mask, _) => 0o010,
                (AclKind::Group | AclKind::Other, _) => 0o001,
            };
            let denied = 7 & !self.effective_rights(entry);
            mode & !(denied * classes)
        })
    }

    /// Returns the rights that `entry` grants once the mask is applied.
    pub fn effective_rights(&self, entry: &AclEntry) -> u32 {
        let mask = self.unnamed(entry.scope, AclKind::Mask).filter(|_| entry.is_masked());
        entry.rights & mask.unwrap_or(7)
    }

    /// Returns the ACL of a new child that is created with `mode`, or `None` if there is no default ACL.
    pub fn inherited(&self, mode: u32, is_directory: bool) -> Option<Self> {
        let defaults = || self.entries.iter().filter(|entry| entry.scope == AclScope::Default);
        defaults().next()?;
        let access = defaults().map(|entry| AclEntry { scope: AclScope::Access, ..entry.clone() });
        let entries = access.chain(defaults().filter(|_| is_directory).cloned()).collect();
        let mut child = Self { entries };
        let middle = child.middle();
        for entry in child.entries.iter_mut().filter(|entry| entry.is_in_mode(middle)) {
            entry.rights &= match entry.kind {
                AclKind::User => mode >> 6,
                AclKind::Group | AclKind::Mask => mode >> 3,
                AclKind::Other => mode,
            };
        }
        Some(child)
    }

    /// Returns the ACL for a copy that belongs to another group. That group gets no more rights than others have.
    #[must_use]
    pub fn for_another_group(&self) -> Self {
        let limited = |entry: &AclEntry| match (entry.kind, entry.name.as_str()) {
            (AclKind::Group, "") => {
                let others = self.unnamed(entry.scope, AclKind::Other).unwrap_or(0);
                AclEntry { rights: entry.rights & others, ..entry.clone() }
            }
            _ => entry.clone(),
        };
        Self { entries: self.entries.iter().map(limited).collect() }
    }

    /// Returns the kind of the entry that the group bits hold.
    fn middle(&self) -> AclKind {
        self.unnamed(AclScope::Access, AclKind::Mask).map_or(AclKind::Group, |_| AclKind::Mask)
    }

    fn unnamed(&self, scope: AclScope, kind: AclKind) -> Option<u32> {
        self.entries.iter().find(|entry| entry.key() == (scope, kind, "")).map(|entry| entry.rights)
    }
}

impl fmt::Display for Acl {
    /// Prints one entry per line, as `getfacl` does.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, entry) in self.entries.iter().enumerate() {
            write!(formatter, "{}{entry}", if index == 0 { "" } else { "\n" })?;
            let effective = self.effective_rights(entry);
            if effective != entry.rights {
                write!(formatter, "\t#effective:{}", entry::letters(effective))?;
            }
        }
        Ok(())
    }
}
