//! Gives a new local file the access rights of the file that it will replace.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use crate::local_acl::LocalAcl;

/// The access rights of a local file that is about to be replaced.
#[derive(Debug)]
pub struct ReplacedFile {
    metadata: Metadata,
    mode: u32,
    acl: LocalAcl,
}

impl ReplacedFile {
    /// Reads the access rights of `path`. Returns `None` if no file is found there.
    ///
    /// # Errors
    /// Fails if the file's ACL cannot be read.
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        let Ok(metadata) = path.metadata() else { return Ok(None) };
        Ok(Some(Self { mode: metadata.mode() & 0o777, metadata, acl: LocalAcl::read(path)? }))
    }

    /// Removes the rights of the group or others if they cannot read a source with `source_mode`.
    #[must_use]
    pub fn for_content_of(mut self, source_mode: u32) -> Self {
        let permissions = doldam_proto::permissions::Permissions::new(self.mode);
        self.mode = permissions.map_or(0o600, |old| old.for_content_of(source_mode).bits());
        self.acl.set_mode(self.mode);
        self
    }

    /// Like [`inherit_access`], but `file` also gets the ACL if it can have the same group. Otherwise its mode grants
    /// no more than the ACL did.
    ///
    /// # Errors
    /// Fails if the file's metadata cannot be read, or its permissions cannot be set.
    pub fn apply_to(&self, file: &File, extra_bits: u32) -> io::Result<()> {
        inherit(file, &self.metadata, self.mode, Some(&self.acl), extra_bits)
    }
}

/// Gives `file` the owner, group and permission bits of `replaced`, plus `extra_bits`.
///
/// If the group cannot be preserved, the new group gets no more permissions than other users had.
///
/// # Errors
/// Fails if the file's metadata cannot be read, or its permissions cannot be set.
pub fn inherit_access(file: &File, replaced: &Metadata, extra_bits: u32) -> io::Result<()> {
    inherit(file, replaced, replaced.mode() & 0o777, None, extra_bits)
}

fn inherit(
    file: &File,
    replaced: &Metadata,
    mut bits: u32,
    acl: Option<&LocalAcl>,
    extra_bits: u32,
) -> io::Result<()> {
    // This may fail: only root can change a file's owner, and only a group's members can assign that group. The
    // resulting group is checked below.
    _ = fchown(file, Some(replaced.uid()), Some(replaced.gid()))
        .or_else(|_| fchown(file, None, Some(replaced.gid())));
    let has_group = file.metadata()?.gid() == replaced.gid();
    if let Some(acl) = acl
        && (!has_group || acl.write(file).is_err())
    {
        bits = acl.limit_mode(bits);
    }
    if !has_group {
        bits &= 0o707 | ((bits & 0o007) << 3);
    }
    file.set_permissions(Permissions::from_mode(bits | extra_bits))
}
