//! Drops root privileges at startup, for container images that have no shell to do it.
//!
//! `DOLDAM_RUN_AS` names the user. A server first makes that user the owner of the directory in `DOLDAM_CHOWN_DIR`,
//! which an image that ran as root may have written. Both variables apply only to a process that starts as root.

use std::ffi::OsStr;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use crate::error::CommandError;
use crate::this_program;

const RUN_AS: &str = "DOLDAM_RUN_AS";
const CHOWN_DIR: &str = "DOLDAM_CHOWN_DIR";

/// A numeric user and group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Owner {
    uid: u32,
    gid: u32,
}

impl Owner {
    /// Parses `UID:GID`. If `value` is an absolute path instead, returns the owner of that path.
    fn parse(value: &OsStr) -> Result<Self, String> {
        let path = Path::new(value);
        if path.is_absolute() {
            let metadata = fs::metadata(path).map_err(|cause| cause.to_string())?;
            return Ok(Self::of(&metadata));
        }
        // Reject the largest id, which the kernel interprets as "leave unchanged".
        let id = |text: &str| text.parse::<u32>().ok().filter(|id| *id != u32::MAX);
        let ids = value.to_str().and_then(|text| text.trim().split_once(':'));
        ids.and_then(|(uid, gid)| Some(Self { uid: id(uid)?, gid: id(gid)? }))
            .ok_or_else(|| "expected UID:GID or an absolute path".to_owned())
    }

    fn of(metadata: &fs::Metadata) -> Self {
        Self { uid: metadata.uid(), gid: metadata.gid() }
    }
}

/// Restarts this command as the user in `DOLDAM_RUN_AS`. Returns only if there is nothing to do, or on failure.
///
/// # Errors
/// Fails if a variable is invalid, or the process is not permitted to change file owners or its own user.
pub(crate) fn drop_root(is_server: bool) -> Result<(), CommandError> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let Some(value) = variable(RUN_AS) else {
        return match variable(CHOWN_DIR) {
            None => Ok(()),
            Some(_) => Err(CommandError::request(
                format!("{CHOWN_DIR} is set without {RUN_AS}"),
                format!("set {RUN_AS} to the directory's new owner, such as 65532:65532"),
            )),
        };
    };
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = Owner::parse(&value).map_err(|why| {
        CommandError::request(
            format!("invalid {RUN_AS} {}: {why}", value.display()),
            "set it to numeric ids, such as 65532:65532, or to a path whose owner to use",
        )
    })?;
    if owner.uid == 0 {
        return Ok(());
    }
    if let Some(directory) = variable(CHOWN_DIR).filter(|_| is_server) {
        chown_tree(directory.into(), owner).map_err(|(path, cause)| CommandError::Server {
            what: format!("cannot change the owner of {}", path.display()),
            next_step: format!(
                "check that {CHOWN_DIR} is a writable directory, and that the container has the capabilities CHOWN \
                 and DAC_OVERRIDE"
            ),
            source: Some(Box::new(cause)),
        })?;
    }
    Err(CommandError::Server {
        what: format!("cannot run as user {} ({RUN_AS})", owner.uid),
        next_step: "check that this user can execute the binary, and that the container has the capabilities SETUID \
                    and SETGID"
            .to_owned(),
        source: Some(Box::new(exec_as(owner))),
    })
}

/// Recursively changes the owner of `root` to `owner`. Symbolic links below `root` are not followed.
///
/// It runs at every start, so that it also finishes an interrupted run and handles files that root has written since.
fn chown_tree(root: PathBuf, owner: Owner) -> Result<(), (PathBuf, io::Error)> {
    let root = fs::canonicalize(&root).map_err(|cause| (root, cause))?;
    let mut directories = Vec::new();
    let visit = |path: PathBuf, directories: &mut Vec<PathBuf>| match chown(&path, owner) {
        Ok(is_directory) => {
            directories.extend(is_directory.then_some(path));
            Ok(())
        }
        Err(cause) => Err((path, cause)),
    };
    visit(root, &mut directories)?;
    while let Some(directory) = directories.pop() {
        let failed = |cause| (directory.clone(), cause);
        for entry in fs::read_dir(&directory).map_err(failed)? {
            visit(entry.map_err(failed)?.path(), &mut directories)?;
        }
    }
    Ok(())
}

/// Changes the owner of one entry if it differs, and returns whether the entry is a directory.
fn chown(path: &Path, owner: Owner) -> io::Result<bool> {
    let metadata = fs::symlink_metadata(path)?;
    if Owner::of(&metadata) != owner {
        lchown(path, Some(owner.uid), Some(owner.gid))?;
    }
    Ok(metadata.is_dir())
}

/// Replaces this process with the same command as `owner`, without supplementary groups.
fn exec_as(owner: Owner) -> io::Error {
    match this_program::command() {
        Ok(mut command) => command.uid(owner.uid).gid(owner.gid).exec(),
        Err(cause) => cause,
    }
}
