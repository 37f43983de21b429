//! Compares the access that two versions of an entry give.

use doldam_proto::acl::{AclEntry, AclScope};

use super::entry::Attributes;

const STICKY: u32 = 0o1000;

/// Whether `current` is right for the `wanted` owner or group. An entry that predates owners has none.
pub(super) fn is_account(current: &str, wanted: &str) -> bool {
    wanted.is_empty() || current == wanted
}

impl Attributes {
    fn access_acl(&self) -> impl Iterator<Item = &AclEntry> {
        self.acl.iter().filter(|entry| entry.scope == AclScope::Access)
    }

    /// Whether each bit of the group and of others applies to the same users in `other`.
    fn has_classes_of(&self, other: &Self) -> bool {
        is_account(&self.group, &other.group) && self.access_acl().eq(other.access_acl())
    }

    /// Returns the rights that every user other than the owner has.
    fn common_rights(&self) -> u32 {
        self.access_acl()
            .fold(self.mode & (self.mode >> 3) & 7, |rights, entry| rights & entry.rights)
    }

    /// Returns the *gate*: a mode that gives no user a right that these attributes or the `wanted` ones deny. That
    /// holds with the ACL of either.
    pub(crate) fn gate(&self, wanted: &Self) -> u32 {
        let both = self.mode & (wanted.mode | STICKY);
        let common = self.common_rights() & wanted.common_rights();
        if !is_account(&self.owner, &wanted.owner) {
            (both & STICKY) | ((common & (both >> 6)) * 0o111)
        } else if self.has_classes_of(wanted) {
            both
        } else {
            (both & !0o077) | (common * 0o011)
        }
    }

    /// Whether all users may enter this directory.
    pub(crate) fn is_public(&self) -> bool {
        self.common_rights() & (self.mode >> 6) & 1 != 0
    }

    /// Whether this directory keeps out all the users that `other` keeps out.
    pub(crate) fn protects_like(&self, other: &Self, superuser: &str) -> bool {
        let enters = self.mode & 0o011;
        (self.owner == other.owner || self.owner == superuser)
            && (enters == 0 || (self.has_classes_of(other) && enters & !other.mode == 0))
    }
}
