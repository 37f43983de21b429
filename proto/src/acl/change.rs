//! The changes that `setfacl` makes to an ACL. The mask is recomputed for each scope that changes, unless the change
//! sets it.

use super::{Acl, AclEntry, AclKind, AclScope, BadAcl};
use crate::limits::ACL_ENTRIES_MAX;
use crate::wire::{self, acl_change::Kind};

/// A change of the ACL of a file or directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AclChange {
    /// Adds the entries, or changes their rights (`setfacl -m`).
    Modify(Vec<AclEntry>),
    /// Removes the entries, whatever their rights (`setfacl -x`).
    Remove(Vec<AclEntry>),
    /// Replaces the access ACL, the default ACL or both, whichever has entries in the list (`setfacl --set`).
    Set(Vec<AclEntry>),
    /// Removes the default ACL (`setfacl -k`).
    RemoveDefault,
    /// Removes all entries but those for the owner, the group and others (`setfacl -b`).
    RemoveAll,
    /// Replaces both the access ACL and the default ACL, as for a copy.
    Replace(Vec<AclEntry>),
}

impl AclChange {
    fn entries(&self) -> &[AclEntry] {
        match self {
            Self::Modify(entries)
            | Self::Remove(entries)
            | Self::Set(entries)
            | Self::Replace(entries) => entries,
            Self::RemoveDefault | Self::RemoveAll => &[],
        }
    }

    /// Returns the change without its default entries, for the files in a tree. Returns `None` if nothing is left.
    pub fn for_files(&self) -> Option<Self> {
        let mut change = self.clone();
        match &mut change {
            Self::Modify(entries)
            | Self::Remove(entries)
            | Self::Set(entries)
            | Self::Replace(entries) => {
                entries.retain(|entry| entry.scope == AclScope::Access);
                (!entries.is_empty()).then_some(change)
            }
            Self::RemoveDefault | Self::RemoveAll => Some(change),
        }
    }

    /// Applies the change to the `entries` of one scope. Returns whether the mask must be recomputed.
    fn edit(&self, scope: AclScope, entries: &mut Vec<AclEntry>) -> Result<bool, BadAcl> {
        let given: Vec<&AclEntry> = self.entries().iter().filter(|it| it.scope == scope).collect();
        let is_given = |entry: &AclEntry| given.iter().any(|it| it.key() == entry.key());
        let has_mask = given.iter().any(|it| it.kind == AclKind::Mask);
        match self {
            Self::Set(all) if all.is_empty() => return Self::RemoveAll.edit(scope, entries),
            Self::Set(_) if given.is_empty() => {}
            Self::Set(_) | Self::Replace(_) => entries.clear(),
            Self::RemoveDefault | Self::RemoveAll if scope == AclScope::Default => entries.clear(),
            Self::RemoveDefault => {}
            Self::RemoveAll => entries.retain(|it| it.name.is_empty() && it.kind != AclKind::Mask),
            Self::Modify(_) => entries.retain(|entry| !is_given(entry)),
            Self::Remove(_) => {
                let before = entries.len();
                entries.retain(|entry| !is_given(entry));
                if has_mask && entries.iter().any(|entry| !entry.name.is_empty()) {
                    return Err(BadAcl("mask is required and cannot be deleted".to_owned()));
                }
                return Ok(entries.len() != before);
            }
        }
        entries.extend(given.iter().map(|entry| (*entry).clone()));
        Ok(!given.is_empty() && !has_mask)
    }
}

impl Acl {
    /// Returns the ACL after `change`.
    ///
    /// # Errors
    /// Fails if the result would lack a required entry, or have too many entries or duplicates.
    pub fn changed(&self, change: &AclChange) -> Result<Self, BadAcl> {
        let edited = |scope| {
            let mut entries = self.entries.iter().filter(|it| it.scope == scope).cloned().collect();
            change.edit(scope, &mut entries).map(|is_mask_stale| (scope, entries, is_mask_stale))
        };
        let mut result: Vec<AclEntry> = Vec::new();
        // As in HDFS, an invalid edit of either scope is reported before an invalid result.
        for (scope, mut entries, is_mask_stale) in
            [edited(AclScope::Access)?, edited(AclScope::Default)?]
        {
            if scope == AclScope::Default && entries.iter().all(|it| it.kind == AclKind::Mask) {
                break;
            }
            add_base_entries(scope, &mut entries, &result)?;
            if is_mask_stale {
                recompute_mask(scope, &mut entries);
            }
            entries.sort();
            check(scope, &entries)?;
            result.extend(entries);
        }
        Ok(Self { entries: result })
    }
}

/// Fills in the missing entries for the owner, the group and others from `fallback`.
fn add_base_entries(
    scope: AclScope,
    entries: &mut Vec<AclEntry>,
    fallback: &[AclEntry],
) -> Result<(), BadAcl> {
    for kind in [AclKind::User, AclKind::Group, AclKind::Other] {
        let is_base = |entry: &&AclEntry| entry.kind == kind && entry.name.is_empty();
        if !entries.iter().any(|entry| is_base(&entry)) {
            let missing = || BadAcl("the user, group and other entries are required".to_owned());
            let rights = fallback.iter().find(is_base).ok_or_else(missing)?.rights;
            entries.push(AclEntry::new(scope, kind, "", rights));
        }
    }
    Ok(())
}

/// Sets the mask to the union of the rights that it limits, if the entries have or need a mask.
fn recompute_mask(scope: AclScope, entries: &mut Vec<AclEntry>) {
    if entries.iter().any(|entry| entry.kind == AclKind::Mask || !entry.name.is_empty()) {
        let union = entries.iter().filter(|it| it.is_masked()).fold(0, |all, it| all | it.rights);
        entries.retain(|entry| entry.kind != AclKind::Mask);
        entries.push(AclEntry::new(scope, AclKind::Mask, "", union));
    }
}

fn check(scope: AclScope, sorted: &[AclEntry]) -> Result<(), BadAcl> {
    if sorted.windows(2).any(|pair| pair[0].key() == pair[1].key()) {
        return Err(BadAcl("multiple entries with same scope, type and name".to_owned()));
    }
    if sorted.len() > ACL_ENTRIES_MAX {
        let (count, scope) = (sorted.len(), ["access", "default"][scope as usize]);
        let why =
            format!("ACL has {count} {scope} entries, which exceeds maximum of {ACL_ENTRIES_MAX}");
        return Err(BadAcl(why));
    }
    Ok(())
}

impl From<&AclChange> for wire::AclChange {
    fn from(change: &AclChange) -> Self {
        let kind = match change {
            AclChange::Modify(_) => Kind::Modify,
            AclChange::Remove(_) => Kind::Remove,
            AclChange::Set(_) => Kind::Set,
            AclChange::RemoveDefault => Kind::RemoveDefault,
            AclChange::RemoveAll => Kind::RemoveAll,
            AclChange::Replace(_) => Kind::Replace,
        };
        Self { kind: kind.into(), entries: change.entries().iter().map(Into::into).collect() }
    }
}

impl TryFrom<&wire::AclChange> for AclChange {
    type Error = BadAcl;

    fn try_from(change: &wire::AclChange) -> Result<Self, BadAcl> {
        let count = change.entries.len();
        if count > 2 * ACL_ENTRIES_MAX {
            let why =
                format!("{count} entries exceed the maximum of {ACL_ENTRIES_MAX} for each scope");
            return Err(BadAcl(why));
        }
        let entries = change.entries.iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        Ok(match change.kind() {
            Kind::Modify => Self::Modify(entries),
            Kind::Remove => Self::Remove(entries),
            Kind::Set => Self::Set(entries),
            Kind::RemoveDefault => Self::RemoveDefault,
            Kind::RemoveAll => Self::RemoveAll,
            Kind::Replace => Self::Replace(entries),
            Kind::Unspecified => return Err(BadAcl("unknown kind of change".to_owned())),
        })
    }
}
