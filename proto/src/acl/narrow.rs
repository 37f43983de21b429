//! Combines two ACLs into one that grants no user more than either.

use std::collections::BTreeSet;

use super::{Acl, AclEntry, AclKind, AclScope};

impl Acl {
    /// Returns this ACL without the rights that `earlier` does not grant. Without `has_same_group`, that one belonged
    /// to another owning group. The default entries stay as they are.
    ///
    /// Nobody's groups are known here. So whom only one ACL names gets what the other grants in any case.
    #[must_use]
    pub fn narrowed_to(&self, earlier: &Self, has_same_group: bool) -> Self {
        let both = |kind, name| self.assured(kind, name) & earlier.assured(kind, name);
        let (mut group, mut others) = (both(AclKind::Group, ""), both(AclKind::Other, ""));
        if !has_same_group {
            group &= earlier.class_rights().fold(7, |least, rights| least & rights);
            others &= earlier.assured(AclKind::Group, "");
        }
        let names: BTreeSet<_> = self.named().chain(earlier.named()).collect();
        let of_groups = names.iter().filter(|(kind, _)| *kind == AclKind::Group);
        let most = of_groups.fold(group | others, |most, (kind, name)| most | both(*kind, name));
        // An entry that only one ACL has is needed only if it withholds something.
        let named = names.iter().filter(|(kind, name)| {
            match (self.granted(*kind, name), earlier.granted(*kind, name)) {
                (Some(rights), None) | (None, Some(rights)) => rights & most != most,
                _ => true,
            }
        });
        let entry = |kind, name, rights| AclEntry::new(AclScope::Access, kind, name, rights);
        let mut entries: Vec<AclEntry> =
            named.map(|(kind, name)| entry(*kind, name, both(*kind, name))).collect();
        if !entries.is_empty() {
            let mask = entries.iter().fold(group, |mask, entry| mask | entry.rights);
            entries.push(entry(AclKind::Mask, "", mask));
        }
        let owner = both(AclKind::User, "");
        for (kind, rights) in
            [(AclKind::User, owner), (AclKind::Group, group), (AclKind::Other, others)]
        {
            entries.push(entry(kind, "", rights));
        }
        entries.extend(self.entries.iter().filter(|it| it.scope == AclScope::Default).cloned());
        entries.sort();
        Self { entries }
    }

    fn access_entries(&self) -> impl Iterator<Item = &AclEntry> {
        self.entries.iter().filter(|entry| entry.scope == AclScope::Access)
    }

    fn named(&self) -> impl Iterator<Item = (AclKind, &str)> {
        self.access_entries().filter(|it| !it.name.is_empty()).map(|it| (it.kind, it.name.as_str()))
    }

    /// Returns the rights of each group, and those of others.
    fn class_rights(&self) -> impl Iterator<Item = u32> {
        let is_class = |entry: &&AclEntry| matches!(entry.kind, AclKind::Group | AclKind::Other);
        self.access_entries().filter(is_class).map(|entry| self.effective_rights(entry))
    }

    fn granted(&self, kind: AclKind, name: &str) -> Option<u32> {
        let found = self.access_entries().find(|entry| entry.kind == kind && entry.name == name);
        found.map(|entry| self.effective_rights(entry))
    }

    /// Returns the rights of an entry, or else those that every group and others have.
    fn assured(&self, kind: AclKind, name: &str) -> u32 {
        let least = || self.class_rights().fold(7, |least, rights| least & rights);
        self.granted(kind, name).unwrap_or_else(least)
    }
}
