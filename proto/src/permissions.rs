//! What may be done with a file or directory, and by whom: POSIX's nine bits, and the sticky one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The bits of a file or directory: read, write and enter for its owner, for its group and for others. In a *sticky*
/// directory only the owner of an entry, or of the directory, may delete or rename it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Permissions(u32);

/// The right to delete and rename in a directory only what is one's own.
const STICKY: u32 = 0o1000;

impl Permissions {
    /// Of a new file whose creator does not choose.
    pub const FILE: Self = Self(0o644);
    /// Of a new directory whose creator does not choose.
    pub const DIRECTORY: Self = Self(0o755);
    /// Of a file from before files had permissions: everybody's.
    pub const OLD_FILE: Self = Self(0o666);
    /// Of a directory from before directories had permissions: everybody's.
    pub const OLD_DIRECTORY: Self = Self(0o777);
    /// Of a directory that is its owner's alone.
    pub const PRIVATE: Self = Self(0o700);
    /// Of the root of a new cluster: everybody may put something there, and delete only that.
    pub const ROOT: Self = Self(0o1777);

    /// The permissions with these bits, if there are no others in them.
    pub const fn new(bits: u32) -> Option<Self> {
        if bits <= 0o1777 { Some(Self(bits)) } else { None }
    }

    /// As `chmod` takes them, in octal.
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// Whether these let `who` do what `bit` stands for in `rwx`: 4, 2 or 1.
    pub const fn allow(self, who: PermissionClass, bit: u32) -> bool {
        let shift = match who {
            PermissionClass::Owner => 6,
            PermissionClass::Group => 3,
            PermissionClass::Others => 0,
        };
        (self.0 >> shift) & bit != 0
    }

    /// Whether this is a directory where everybody deletes only what is theirs.
    pub const fn is_sticky(self) -> bool {
        self.0 & STICKY != 0
    }
}

/// In which relation somebody stands to a file. Who is its owner has the owner's rights only, also if others have more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermissionClass {
    /// It is theirs.
    Owner,
    /// They are in its group.
    Group,
    /// Neither.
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
        permissions.0
    }
}

impl fmt::Display for Permissions {
    /// As `ls -l` does: `rwxr-xr-t`.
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

/// What somebody wants to do with a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    /// Read its bytes, or the names in it.
    Read,
    /// Change its bytes, or the names in it.
    Write,
    /// Reach what is below a directory.
    Enter,
    /// Take away its name in a sticky directory.
    Remove,
    /// Change its permissions, or its group to another of one's own.
    Change,
    /// Make it somebody else's.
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

// A re-export, because variants cannot be imported through a type alias.
/// The former name of [`PermissionClass`].
#[deprecated(note = "renamed to `PermissionClass`")]
pub use self::PermissionClass as Who;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_read_as_everywhere() {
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
    fn each_relation_has_bits_of_its_own() {
        let permissions = Permissions::new(0o421).unwrap();
        let allowed = |who| [4, 2, 1].map(|bit| permissions.allow(who, bit));
        assert_eq!(allowed(PermissionClass::Owner), [true, false, false]);
        assert_eq!(allowed(PermissionClass::Group), [false, true, false]);
        assert_eq!(allowed(PermissionClass::Others), [false, false, true]);
    }
}
