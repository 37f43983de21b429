//! Gives a new local file the access rights of the file that it will replace.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

/// Gives `file` the owner, group and permission bits of `replaced`, plus `extra_bits`.
///
/// If the group cannot be preserved, the new group gets no more permissions than other users had.
///
/// # Errors
/// Fails if the file's metadata cannot be read, or its permissions cannot be set.
pub fn inherit_access(file: &File, replaced: &Metadata, extra_bits: u32) -> io::Result<()> {
    // This may fail: only root can change a file's owner, and only a group's members can assign that group. The
    // resulting group is checked below.
    _ = fchown(file, Some(replaced.uid()), Some(replaced.gid()))
        .or_else(|_| fchown(file, None, Some(replaced.gid())));
    let mut bits = replaced.mode() & 0o777;
    if file.metadata()?.gid() != replaced.gid() {
        bits &= 0o707 | ((bits & 0o007) << 3);
    }
    file.set_permissions(Permissions::from_mode(bits | extra_bits))
}
