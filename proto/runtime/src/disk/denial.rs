//! Explains why this process may not open a file, typically because a server once ran as root.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::user::{name_of, system_user};

fn is_denied(path: &Path, access: Access) -> bool {
    matches!(accessat(CWD, path, access, AtFlags::EACCESS), Err(Errno::ACCESS | Errno::PERM))
}

/// Returns whether `user`, who runs this process, may not read a file. The user's own files need no system call.
pub(super) fn is_unreadable(entry: &fs::DirEntry, metadata: &Metadata, user: u32) -> bool {
    let is_own = metadata.uid() == user && metadata.mode() & 0o400 != 0;
    metadata.is_file() && !is_own && is_denied(&entry.path(), Access::READ_OK)
}

/// Returns `path`, or else the nearest directory above it that can be examined.
pub(super) fn obstacle(path: &Path) -> Option<(&Path, Metadata)> {
    path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)))
}

/// Describes a denied access to `path`, and how to restore access to everything in `root`.
pub(super) fn explain(path: &Path, root: &Path, metadata: Option<&Metadata>) -> String {
    let user = system_user();
    let path = path.display();
    let root = root.display();
    let denied = format!("user {user} has no permission to use {path}");
    let Some(metadata) = metadata else {
        return format!("{denied}; run `chown -R {user} {root}` and `chmod -R u+rwX {root}`");
    };
    let cure = if metadata.uid() == geteuid().as_raw() {
        format!("chmod -R u+rwX {root}")
    } else {
        format!("chown -R {user} {root}")
    };
    let owner = name_of(metadata.uid());
    format!("{denied} (owner {owner}, mode {:04o}); run `{cure}`", metadata.mode() & 0o7777)
}
