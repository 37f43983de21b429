//! Gives a copy the attributes of its source.

use std::collections::BTreeMap;

use crate::{
    Acl, AclChange, AclEntry, Client, ClientError, DirectoryPolicy, EntryChange, ErrorKind,
    FileStatus, Permissions, PolicyChange, XattrMode,
};

/// The attributes that [`Client::apply_attributes`] gives a copy. `None` leaves an attribute unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceAttributes {
    /// The owner.
    pub owner: Option<String>,
    /// The group.
    pub group: Option<String>,
    /// The permission bits.
    pub permissions: Option<Permissions>,
    /// The entries of the ACL that `permissions` does not hold. They apply only together with it.
    pub acl: Option<Vec<AclEntry>>,
    /// The modification time, in milliseconds since the Unix epoch.
    pub modified_ms: Option<u64>,
    /// The access time, in milliseconds since the Unix epoch.
    pub accessed_ms: Option<u64>,
}

impl SourceAttributes {
    /// Returns the attributes for a copy that has `group`.
    #[must_use]
    pub fn for_group(self, group: &str) -> Self {
        if self.group.as_ref().is_none_or(|wanted| wanted == group) {
            self
        } else {
            self.for_another_group()
        }
    }

    /// Returns the attributes for a copy that cannot have its source's group: the copy's group gets no more than all
    /// users.
    #[must_use]
    pub fn for_another_group(self) -> Self {
        let Some(permissions) = self.permissions else { return self };
        let limited =
            Acl::from_parts(permissions, self.acl.iter().flatten().cloned()).for_another_group();
        Self {
            permissions: Some(with_mode_of(&limited, permissions)),
            acl: self.acl.map(|_| limited.extension().cloned().collect()),
            ..self
        }
    }
}

/// Returns the permission bits of `acl`, and the sticky bit of `permissions`.
fn with_mode_of(acl: &Acl, permissions: Permissions) -> Permissions {
    Permissions::new(permissions.bits() & !0o777 | acl.mode_bits()).unwrap_or(Permissions::PRIVATE)
}

/// The result of [`Client::apply_attributes`].
#[derive(Debug)]
pub struct AppliedAttributes {
    /// The copy's status afterwards. It may have no content summary or policy.
    pub status: FileStatus,
    /// Why the user may not set the owner or the group.
    pub refusal: Option<ClientError>,
}

/// The attributes that [`Client::copy_attributes`] copies. Start from a constant, and assign the fields that differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "a set")]
pub struct Preserve {
    /// The modification and access times.
    pub times: bool,
    /// The owner and the group.
    pub ownership: bool,
    /// Whether it is an error that the user may not set the owner, the group or a quota.
    pub strict: bool,
    /// The permission bits.
    pub permissions: bool,
    /// The ACL, which includes the permission bits.
    pub acl: bool,
    /// The extended attributes.
    pub xattrs: bool,
    /// A directory's quotas and storage defaults.
    pub policy: bool,
}

impl Preserve {
    /// Everything that the user may set.
    pub const RESTORE: Self = Self {
        times: true,
        ownership: true,
        strict: false,
        permissions: true,
        acl: true,
        xattrs: true,
        policy: true,
    };
    /// The same without quotas and storage defaults, which belong to a place in the tree.
    pub const COPY: Self = Self { policy: false, ..Self::RESTORE };
}

impl Client {
    /// Gives `path`, whose status is `current`, those `wanted` attributes that it lacks. If the user may not set the
    /// owner or the group, the others are still set, [for the group](SourceAttributes::for_group) that `path` has.
    ///
    /// Ownership changes first, then the ACL, and then the permissions and times together. The call can be repeated.
    ///
    /// # Errors
    /// Fails unless the user owns `path` or is a superuser. For the times alone, write permission is enough.
    pub async fn apply_attributes(
        &self,
        path: &str,
        current: FileStatus,
        wanted: SourceAttributes,
    ) -> Result<AppliedAttributes, ClientError> {
        let AppliedAttributes { mut status, refusal } =
            self.apply_ownership(path, current, &wanted).await?;
        let wanted = wanted.for_group(&status.group);
        if let Some(acl) = self.missing_acl(path, &status, &wanted).await? {
            self.change_acl(path, &AclChange::Replace(acl.entries().to_vec())).await?;
            status = self.stat(path).await?;
        }
        let change = EntryChange {
            permissions: wanted
                .permissions
                .filter(|wanted| wanted.mode() != status.permissions.mode()),
            modified_ms: wanted.modified_ms.filter(|wanted| *wanted != status.modified_ms),
            accessed_ms: wanted.accessed_ms.filter(|wanted| *wanted != status.accessed_ms),
            ..EntryChange::default()
        };
        if change != EntryChange::default() {
            status = self.change_entry(path, change).await?;
        }
        Ok(AppliedAttributes { status, refusal })
    }

    async fn apply_ownership(
        &self,
        path: &str,
        current: FileStatus,
        wanted: &SourceAttributes,
    ) -> Result<AppliedAttributes, ClientError> {
        let mut change = EntryChange {
            owner: wanted.owner.clone().filter(|owner| *owner != current.owner),
            group: wanted.group.clone().filter(|group| *group != current.group),
            ..EntryChange::default()
        };
        let mut refusal = None;
        while change != EntryChange::default() {
            match self.change_entry(path, change.clone()).await {
                Ok(status) => return Ok(AppliedAttributes { status, refusal }),
                Err(error) if error.kind() == ErrorKind::Denied => {
                    refusal = refusal.or(Some(error));
                }
                Err(error) => return Err(error),
            }
            // A user who may not change the owner may still change the group, if they are a member of it.
            if change.owner.take().is_none() {
                break;
            }
        }
        Ok(AppliedAttributes { status: current, refusal })
    }

    /// Returns the `wanted` ACL, unless `path`, whose status is `current`, has it apart from the permission bits.
    ///
    /// # Errors
    /// Fails if `path` has an ACL that cannot be read.
    pub async fn missing_acl(
        &self,
        path: &str,
        current: &FileStatus,
        wanted: &SourceAttributes,
    ) -> Result<Option<Acl>, ClientError> {
        let (Some(permissions), Some(entries)) = (wanted.permissions, &wanted.acl) else {
            return Ok(None);
        };
        let wanted = Acl::from_parts(permissions, entries.iter().cloned());
        let is_present = self.acl_of(path, current).await?.extension().eq(wanted.extension());
        Ok((!is_present).then_some(wanted))
    }

    /// Gives `to` the attributes of `from`, whose status is `wanted`. Returns `false` if the user may not set its
    /// owner, group or quotas. A copy with another group grants that group no more than it grants all users.
    ///
    /// The attributes change in several steps, and the call can be repeated.
    ///
    /// # Errors
    /// Fails unless the user may read `from`, and owns `to` or is a superuser.
    pub async fn copy_attributes(
        &self,
        from: &str,
        wanted: &FileStatus,
        to: &str,
        preserve: Preserve,
    ) -> Result<bool, ClientError> {
        let mut copy = self.stat(to).await?;
        let account = |name: &String| {
            Some(name.clone()).filter(|name| preserve.ownership && !name.is_empty())
        };
        let mut attributes = SourceAttributes {
            owner: account(&wanted.owner),
            group: account(&wanted.group),
            permissions: None,
            acl: None,
            modified_ms: preserve.times.then_some(wanted.modified_ms),
            accessed_ms: Some(wanted.effective_accessed_ms())
                .filter(|time| preserve.times && *time > 0),
        };
        if preserve.acl {
            let acl = self.acl_of(from, wanted).await?;
            attributes.permissions = Some(with_mode_of(&acl, wanted.permissions));
            attributes.acl = Some(acl.extension().cloned().collect());
        } else if preserve.permissions && copy.permissions.has_acl() {
            // The group bits are the mask of the ACL that the copy inherited.
            attributes.permissions = Some(wanted.permissions.mode());
        } else if preserve.permissions {
            let limited = self.acl_of(from, wanted).await?.limit_mode(wanted.permissions.bits());
            attributes.permissions = Permissions::new(limited);
        }
        let xattrs = if preserve.xattrs { self.xattrs(from).await? } else { BTreeMap::new() };
        // Setting an extended attribute needs write access, even for the owner.
        if !xattrs.is_empty() && copy.permissions.bits() & 0o200 == 0 {
            attributes.permissions.get_or_insert(copy.permissions.mode());
            let permissions = Permissions::new(copy.permissions.bits() | 0o200);
            let change = EntryChange { permissions, ..EntryChange::default() };
            copy.permissions = self.change_entry(to, change).await?.permissions;
        }
        for (name, value) in xattrs {
            self.set_xattr(to, &name, value, XattrMode::Any).await?;
        }
        let mut refusal = None;
        if preserve.policy && wanted.policy != copy.policy {
            match self.add_policy(to, wanted.policy).await {
                Err(error) if error.kind() == ErrorKind::Denied => refusal = Some(error),
                added => added?,
            }
        }
        match refusal.or(self.apply_attributes(to, copy, attributes).await?.refusal) {
            Some(refusal) if preserve.strict => Err(refusal),
            refusal => Ok(refusal.is_none()),
        }
    }

    /// Sets the storage defaults, and then the quotas, which need a superuser.
    async fn add_policy(&self, path: &str, policy: DirectoryPolicy) -> Result<(), ClientError> {
        let DirectoryPolicy { names_quota, space_quota, replication, block_bytes } = policy;
        let none = PolicyChange::default();
        let changes = [
            PolicyChange { replication, block_bytes, ..none },
            PolicyChange { names_quota, space_quota, ..none },
        ];
        for change in changes.into_iter().filter(|change| *change != none) {
            self.set_policy(path, change).await?;
        }
        Ok(())
    }
}
