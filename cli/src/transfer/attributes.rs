//! Gives a copy within the cluster the attributes of its source.

use doldam_client::{
    AclChange, Client, ClientError, ErrorKind, FileStatus, Permissions, XattrMode,
};

use super::preserve::writable;

/// The attributes to copy, as the letters of Hadoop's `-cp -p`: times, ownership, permissions, ACLs and extended
/// attributes.
#[derive(Debug, Clone)]
pub(crate) struct Attributes {
    pub(crate) letters: String,
    /// Whether a copy may keep its own owner and group, if the user is not allowed to change them.
    pub(crate) is_ownership_optional: bool,
}

impl Attributes {
    /// Copies the attributes of `from`, whose status is `wanted`, to `path`.
    pub(crate) async fn copy(
        &self,
        client: &Client,
        (from, wanted): (&str, &FileStatus),
        path: &str,
    ) -> Result<(), ClientError> {
        let has = |letter| self.letters.contains(letter);
        let copy = client.stat(path).await?;
        // Setting times and extended attributes needs write access.
        let current = writable(copy.permissions);
        if current != copy.permissions.mode() {
            client.set_permissions(path, current).await?;
        }
        if has('x') {
            for (name, value) in client.xattrs(from).await? {
                client.set_xattr(path, &name, value, XattrMode::Any).await?;
            }
        }
        if has('t') {
            client.set_modified(path, wanted.modified_ms).await?;
            if access_ms(wanted) > 0 {
                client.set_accessed(path, access_ms(wanted)).await?;
            }
        }
        let group = change(&copy.group, &wanted.group).filter(|_| has('o'));
        let has_group = self.set_owner(client, path, None, group).await?;
        let mut last =
            if has('p') { wanted.permissions.for_copy().mode() } else { copy.permissions.mode() };
        if has('a') {
            let acl = client.acl_of(from, wanted).await?;
            let acl = if has_group { acl } else { acl.for_another_group() };
            last = Permissions::new(wanted.permissions.bits() & !0o777 | acl.mode_bits())
                .unwrap_or(last);
            if wanted.permissions.has_acl() || copy.permissions.has_acl() {
                client.change_acl(path, &AclChange::Replace(acl.entries().to_vec())).await?;
            }
        } else if has('p') && copy.permissions.has_acl() {
            // The group bits are the mask of the ACL that the copy inherited.
            last = wanted.permissions.mode();
        }
        if last != current {
            client.set_permissions(path, last).await?;
        }
        self.set_owner(client, path, change(&copy.owner, &wanted.owner).filter(|_| has('o')), None)
            .await
            .map(drop)
    }

    /// Returns whether the copy now has this owner or group.
    async fn set_owner(
        &self,
        client: &Client,
        path: &str,
        owner: Option<&str>,
        group: Option<&str>,
    ) -> Result<bool, ClientError> {
        if owner.or(group).is_none() {
            return Ok(true);
        }
        match client.set_owner(path, owner, group).await {
            Err(error) if self.is_ownership_optional && error.kind() == ErrorKind::Denied => {
                Ok(false)
            }
            set => set.map(|()| true),
        }
    }
}

fn change<'a>(current: &str, wanted: &'a str) -> Option<&'a str> {
    (current != wanted && !wanted.is_empty()).then_some(wanted)
}

/// Returns the access time. As in HDFS, a file's access time starts as its creation time.
pub(crate) fn access_ms(status: &FileStatus) -> u64 {
    if status.accessed_ms == 0 && !status.is_dir() { status.created_ms } else { status.accessed_ms }
}
