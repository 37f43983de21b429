//! File and directory permissions: the nine POSIX permission bits and the sticky bit.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The permission bits of a file or directory: read, write and execute for the owner, the group and others. In a
/// *sticky* directory, only the owner of an entry or of the directory may delete or rename that entry.
///
/// The permissions in a status also tell whether the entry [has an ACL](Self::has_acl), and those for a new entry can
/// remember a [umask](Self::with_umask). Use [`mode`](Self::mode) to compare only the bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Permissions(u32);

/// The sticky bit, which restricts deleting and renaming in a directory to owners.
const STICKY: u32 = 0o1000;
const MODE: u32 = 0o1777;
const HAS_ACL: u32 = 1 << 12;
/// The position of the nine bits that a umask removed.
const MASKED_SHIFT: u32 = 16;

impl Permissions {
    /// The default permissions of a new file.
    pub const FILE: Self = Self(0o644);
    /// The default permissions of a new directory.
    pub const DIRECTORY: Self = Self(0o755);
    /// The permissions of a file created before Doldam stored permissions: open to all users.
    pub const OLD_FILE: Self = Self(0o666);
    /// The permissions of a directory created before Doldam stored permissions: open to all users.
    pub const OLD_DIRECTORY: Self = Self(0o777);
    /// The most that a default ACL grants in a new bucket.
    pub const BUCKET: Self = Self(0o775);
    /// The permissions of every symbolic link.
    pub const LINK: Self = Self(0o777);
    /// The permissions of a directory that only its owner can access.
    pub const PRIVATE: Self = Self(0o700);
    /// The permissions of a new cluster's root directory: any user may create entries, and delete only their own.
    pub const ROOT: Self = Self(0o1777);

    /// Returns the permissions with these bits, or `None` if an unsupported bit is set.
    pub const fn new(bits: u32) -> Option<Self> {
        if bits <= MODE { Some(Self(bits)) } else { None }
    }

    /// Returns the numeric mode, as `chmod` takes it.
    pub const fn bits(self) -> u32 {
        self.0 & MODE
    }

    /// Returns only the permission bits, without the flags and the umask.
    #[must_use]
    pub const fn mode(self) -> Self {
        Self(self.bits())
    }

    /// Returns whether an ACL extends these permissions. With an access ACL, the group bits are its mask.
    pub const fn has_acl(self) -> bool {
        self.0 & HAS_ACL != 0
    }

    /// Sets or clears the flag that [`has_acl`](Self::has_acl) returns.
    #[must_use]
    pub const fn with_acl(self, has_acl: bool) -> Self {
        Self(if has_acl { self.0 | HAS_ACL } else { self.0 & !HAS_ACL })
    }

    /// Removes the bits of `umask`. For a new entry in a directory with a default ACL, the removed bits still count.
    #[must_use]
    pub const fn with_umask(self, umask: u32) -> Self {
        let removed = self.0 & umask & 0o777;
        Self(self.0 & !removed | removed << MASKED_SHIFT)
    }

    /// Returns the bits that [`with_umask`](Self::with_umask) removed.
    pub const fn masked_bits(self) -> u32 {
        self.0 >> MASKED_SHIFT
    }

    /// Returns the permissions for a copy that does not get the ACL. The group bits of an entry with an ACL may exceed
    /// the rights of its group, so they are limited to those of others, as if by a umask.
    #[must_use]
    pub const fn for_copy(self) -> Self {
        self.mode().with_umask(if self.has_acl() { 0o070 & !(self.0 << 3) } else { 0 })
    }

    /// Returns these permissions for a file that receives the content of a file with the mode `source`. The group and
    /// others each lose all rights if they could read this file, but not the source.
    #[must_use]
    pub const fn for_content_of(self, source: u32) -> Self {
        let new_readers = self.0 & !source & 0o044;
        Self(self.0 & !(new_readers | new_readers >> 1 | new_readers >> 2))
    }

    /// Returns whether the class `who` has the permission `bit`: 4 for read, 2 for write or 1 for execute.
    pub const fn allow(self, who: PermissionClass, bit: u32) -> bool {
        let shift = match who {
            PermissionClass::Owner => 6,
            PermissionClass::Group => 3,
            PermissionClass::Others => 0,
        };
        (self.0 >> shift) & bit != 0
    }

    /// Returns whether the sticky bit is set.
    pub const fn is_sticky(self) -> bool {
        self.0 & STICKY != 0
    }
}

/// The class of permission bits that applies to a user. Only one class applies: the owner gets only the owner's bits,
/// even if another class has more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermissionClass {
    /// The user owns the file.
    Owner,
    /// The user is in the file's group.
    Group,
    /// The user is neither the owner nor in the file's group.
    Others,
}

impl TryFrom<u32> for Permissions {
    type Error = String;

    fn try_from(bits: u32) -> Result<Self, String> {
        Self::new(bits).ok_or_else(|| format!("{bits:o} is not between 0 and 1777"))
    }
}

impl From<Permissions> for u32 {
    fn from(permissions: Permissions) -> Self {
        permissions.bits()
    }
}

impl fmt::Display for Permissions {
    /// Formats the permissions as `ls -l` does: `rwxr-xr-t`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for position in (0..9).rev() {
            let letter = match ((self.0 >> position) & 1 != 0, position) {
                (is_set, 0) if self.is_sticky() => ['T', 't'][usize::from(is_set)],
                (false, _) => '-',
                (true, _) => ['x', 'w', 'r'][position % 3],
            };
            write!(formatter, "{letter}")?;
        }
        Ok(())
    }
}

/// The kind of access that an operation needs to a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    /// Read a file's contents, or list a directory.
    Read,
    /// Modify a file's contents, or a directory's entries.
    Write,
    /// Traverse a directory (execute permission).
    Enter,
    /// Delete or rename an entry in a sticky directory.
    Remove,
    /// Change the permissions, or change the group to one of the caller's own groups.
    Change,
    /// Change the owner, or change the group to one that the caller is not in.
    GiveAway,
}

impl fmt::Display for Access {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Read => "read it",
            Self::Write => "write to it",
            Self::Enter => "enter it",
            Self::Remove => "remove it from a sticky directory",
            Self::Change => "change its permissions",
            Self::GiveAway => "give it to another owner or group",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_displayed_in_unix_notation() {
        for (bits, text) in [
            (0o644, "rw-r--r--"),
            (0o1777, "rwxrwxrwt"),
            (0o1750, "rwxr-x--T"),
            (0, "---------"),
            (0o421, "r---w---x"),
        ] {
            assert_eq!(Permissions::new(bits).unwrap().to_string(), text);
        }
        assert_eq!(Permissions::new(0o2755), None);
    }

    #[test]
    fn owner_group_and_others_use_separate_bits() {
        let permissions = Permissions::new(0o421).unwrap();
        let allowed = |who| [4, 2, 1].map(|bit| permissions.allow(who, bit));
        assert_eq!(allowed(PermissionClass::Owner), [true, false, false]);
        assert_eq!(allowed(PermissionClass::Group), [false, true, false]);
        assert_eq!(allowed(PermissionClass::Others), [false, false, true]);
    }
}
