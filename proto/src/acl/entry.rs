//! One entry of an ACL, as a value, as text and on the wire.

use std::fmt;

use super::BadAcl;
use crate::account::check_account;
use crate::wire::{self, acl_entry::Kind};

/// The ACL to which an entry belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AclScope {
    /// The entry applies to the file or directory itself.
    Access,
    /// New children of the directory inherit the entry.
    Default,
}

/// The users to which an entry applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AclKind {
    /// The named user, or the owner.
    User,
    /// The members of the named group, or of the owning group.
    Group,
    /// The limit for named users and for all groups.
    Mask,
    /// All users that no other entry matches.
    Other,
}

/// One entry of an ACL, such as `user:ann:rw-`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct AclEntry {
    /// Whether the entry belongs to the access ACL or to the default ACL.
    pub scope: AclScope,
    /// The kind of users to which the entry applies.
    pub kind: AclKind,
    /// The user or group. Empty for the owner, the owning group, the mask and others.
    pub name: String,
    /// The sum of 4 for read, 2 for write and 1 for execute.
    pub rights: u32,
}

impl AclEntry {
    /// Creates an entry with the lowest three bits of `rights`.
    pub fn new(scope: AclScope, kind: AclKind, name: &str, rights: u32) -> Self {
        Self { scope, kind, name: name.to_owned(), rights: rights & 7 }
    }

    /// Parses comma-separated entries such as `user:ann:rw-,default:group::r-x`. The short forms of Linux, such as
    /// `d:g:team:rx`, are accepted too. Entries to remove are written without rights.
    ///
    /// # Errors
    /// Names the first malformed entry.
    pub fn parse_list(text: &str, with_rights: bool) -> Result<Vec<Self>, BadAcl> {
        let parse = |entry: &str| {
            let example = if with_rights { "user:ann:rw-" } else { "user:ann" };
            let why = || format!("{entry:?} is not an ACL entry such as {example}");
            Self::parse(entry.trim(), with_rights).ok_or_else(|| BadAcl(why()))?.checked()
        };
        text.strip_suffix(',').unwrap_or(text).split(',').map(parse).collect()
    }

    fn parse(text: &str, with_rights: bool) -> Option<Self> {
        let mut parts = text.split(':').peekable();
        let is_default = parts.next_if(|part| matches!(*part, "default" | "d")).is_some();
        let kind = match parts.next()?.to_ascii_lowercase().as_str() {
            "user" | "u" => AclKind::User,
            "group" | "g" => AclKind::Group,
            "mask" | "m" => AclKind::Mask,
            "other" | "o" => AclKind::Other,
            _ => return None,
        };
        let (name, rights) = match (parts.collect::<Vec<_>>().as_slice(), with_rights) {
            ([name, rights], true) => (*name, parse_rights(rights)?),
            ([rights], true) if matches!(kind, AclKind::Mask | AclKind::Other) => {
                ("", parse_rights(rights)?)
            }
            ([name] | [name, ""], false) => (*name, 0),
            ([], false) => ("", 0),
            _ => return None,
        };
        Some(Self::new(
            if is_default { AclScope::Default } else { AclScope::Access },
            kind,
            name,
            rights,
        ))
    }

    pub(super) fn checked(self) -> Result<Self, BadAcl> {
        if self.name.is_empty() {
            return Ok(self);
        }
        check_account(&self.name).map_err(|bad| BadAcl(bad.to_string()))?;
        match self.kind {
            AclKind::User | AclKind::Group => Ok(self),
            AclKind::Mask | AclKind::Other => {
                Err(BadAcl(format!("this entry type must not have a name: {self}")))
            }
        }
    }

    /// Returns the fields that identify the entry within an ACL.
    pub(super) fn key(&self) -> (AclScope, AclKind, &str) {
        (self.scope, self.kind, &self.name)
    }

    /// Whether the mask limits this entry.
    pub(super) fn is_masked(&self) -> bool {
        self.kind == AclKind::Group || !self.name.is_empty()
    }

    /// Whether the permission bits hold this entry, if their group bits hold the entry of the kind `middle`.
    pub(super) fn is_in_mode(&self, middle: AclKind) -> bool {
        self.scope == AclScope::Access
            && self.name.is_empty()
            && (self.kind == middle || matches!(self.kind, AclKind::User | AclKind::Other))
    }
}

fn parse_rights(text: &str) -> Option<u32> {
    if let [digit @ b'0'..=b'7'] = text.as_bytes() {
        return Some(u32::from(digit - b'0'));
    }
    let add = |rights: u32, letter| {
        let bit = match letter {
            'r' => 4,
            'w' => 2,
            'x' => 1,
            '-' => 0,
            _ => return None,
        };
        (rights & bit == 0).then_some(rights | bit)
    };
    text.chars().try_fold(0, add).filter(|_| (1..=3).contains(&text.len()))
}

pub(super) fn letters(rights: u32) -> &'static str {
    ["---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"][rights as usize & 7]
}

impl fmt::Display for AclEntry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = if self.scope == AclScope::Default { "default:" } else { "" };
        let kind = ["user", "group", "mask", "other"][self.kind as usize];
        write!(formatter, "{scope}{kind}:{}:{}", self.name, letters(self.rights))
    }
}

impl From<&AclEntry> for wire::AclEntry {
    fn from(entry: &AclEntry) -> Self {
        let kind = [Kind::User, Kind::Group, Kind::Mask, Kind::Other][entry.kind as usize];
        let is_default = entry.scope == AclScope::Default;
        Self { kind: kind.into(), is_default, rights: entry.rights, name: entry.name.clone() }
    }
}

impl TryFrom<&wire::AclEntry> for AclEntry {
    type Error = BadAcl;

    fn try_from(entry: &wire::AclEntry) -> Result<Self, BadAcl> {
        let kind = match Kind::try_from(entry.kind) {
            Ok(Kind::User) => AclKind::User,
            Ok(Kind::Group) => AclKind::Group,
            Ok(Kind::Mask) => AclKind::Mask,
            Ok(Kind::Other) => AclKind::Other,
            Err(_) => return Err(BadAcl(format!("unknown entry type {}", entry.kind))),
        };
        if entry.rights > 7 {
            return Err(BadAcl(format!("unknown rights {}", entry.rights)));
        }
        let scope = if entry.is_default { AclScope::Default } else { AclScope::Access };
        Self::new(scope, kind, &entry.name, entry.rights).checked()
    }
}
