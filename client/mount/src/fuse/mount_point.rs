//! Checks that this machine can mount at a directory, and clears a mount whose process has died.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

use rustix::io::Errno;
use tracing::info;

use super::{MountError, mount_table};

const DEVICE: &str = "/dev/fuse";
const INSTALL: &str = "install the package fuse3";
/// Directories that the mount's process reads while it runs. If it covered one, it would wait for itself.
const SYSTEM_DIRS: [&str; 6] = ["/dev", "/etc", "/proc", "/sys", "/usr/bin", "/usr/lib"];

/// The canonical path of a local directory without a Doldam mount.
#[derive(Debug, Clone)]
pub struct MountPoint(PathBuf);

impl MountPoint {
    /// Resolves `path`, and unmounts dead Doldam mounts there. Other file systems are left alone.
    ///
    /// # Errors
    /// Fails if `path` is not a suitable directory, or has a running Doldam mount.
    pub fn prepare(path: &Path) -> Result<Self, MountError> {
        let unusable = |cause: io::Error| MountError {
            what: format!("cannot use the mount point {}: {cause}", path.display()),
            next_step: "name an existing local directory that you own",
        };
        let path = resolve(path).map_err(unusable)?;
        while mount_table::device_at(&path).is_some() {
            // Unlike `stat`, this call is never answered from the kernel's cache.
            if !matches!(
                rustix::fs::statvfs(path.as_path()),
                Err(Errno::NOTCONN | Errno::CONNABORTED)
            ) {
                return Err(MountError {
                    what: format!("{} is already mounted", path.display()),
                    next_step: "unmount it with `fusermount3 -u`, or choose another directory",
                });
            }
            detach(&path).map_err(|cause| not_unmounted(&path, &cause))?;
            info!(path = %path.display(), "removed a mount whose process has died");
        }
        if !path.metadata().map_err(unusable)?.is_dir() {
            return Err(unusable(io::ErrorKind::NotADirectory.into()));
        }
        let point = Self(path);
        match SYSTEM_DIRS.into_iter().find(|dir| point.covers(Path::new(dir))) {
            None => Ok(point),
            Some(dir) => Err(MountError {
                what: format!("a mount at {} would hide {dir}, which it needs", point.0.display()),
                next_step: "choose another directory",
            }),
        }
    }

    /// Returns the canonical path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Whether the mount hides the canonical `path`. The mount's process must not open such a path.
    pub fn covers(&self, path: &Path) -> bool {
        path.starts_with(&self.0)
    }

    /// Explains why the kernel or `fusermount3` did not mount.
    pub(super) fn refusal(&self, cause: &io::Error) -> MountError {
        let text = cause.to_string();
        let next_step = if text.contains("user_allow_other") {
            "add the line `user_allow_other` to /etc/fuse.conf, or leave out --allow-other"
        } else if cause.kind() == io::ErrorKind::NotFound {
            "install fusermount3 from the package fuse3; a container also needs the capability SYS_ADMIN"
        } else {
            "check that you own the directory; a container also needs the capability SYS_ADMIN"
        };
        MountError {
            what: format!("cannot mount at {}: {}", self.0.display(), text.trim()),
            next_step,
        }
    }
}

/// Returns the canonical path, even of a dead mount.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    // This drops a trailing slash, which would make the C library enter the directory.
    let path: PathBuf = std::path::absolute(path)?.components().collect();
    path.canonicalize().or_else(|cause| match path.parent().zip(path.file_name()) {
        Some((parent, name)) => Ok(parent.canonicalize()?.join(name)),
        None => Err(cause),
    })
}

/// Checks that this user can use FUSE.
///
/// # Errors
/// Fails if `/dev/fuse` cannot be opened, or a user other than root has no `fusermount3`.
pub fn check_requirements() -> Result<(), MountError> {
    File::options().read(true).write(true).open(DEVICE).map_err(|cause| MountError {
        what: format!("cannot open {DEVICE}: {cause}"),
        next_step: if Errno::from_io_error(&cause) == Some(Errno::ACCESS) {
            "have root run `chmod 666 /dev/fuse`, which is its usual mode"
        } else {
            "have root run `modprobe fuse`; start a container with `--device /dev/fuse --cap-add SYS_ADMIN`"
        },
    })?;
    if !rustix::process::geteuid().is_root() {
        fusermount().map_err(|cause| MountError { what: cause.to_string(), next_step: INSTALL })?;
    }
    Ok(())
}

/// Finds the program that mounts and unmounts for users other than root.
fn fusermount() -> io::Result<PathBuf> {
    let dirs = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    env::split_paths(&dirs)
        .flat_map(|dir| [dir.join("fusermount3"), dir.join("fusermount")])
        .find(|program| program.is_file())
        .ok_or_else(|| io::Error::other("cannot find fusermount3 in PATH"))
}

/// Unmounts lazily, because programs may still have files open.
fn detach(path: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if nix::mount::umount2(path, nix::mount::MntFlags::MNT_DETACH).is_ok() {
        return Ok(());
    }
    let output = Command::new(fusermount()?).args(["-u", "-z", "--"]).arg(path).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

pub(super) fn not_unmounted(path: &Path, cause: &io::Error) -> MountError {
    MountError {
        what: format!("cannot unmount {}: {cause}", path.display()),
        next_step: "run `fusermount3 -u -z` on it, or `umount --lazy` as root",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_is_an_existing_directory_with_links_resolved() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("data")).unwrap();
        std::os::unix::fs::symlink("data", root.join("link")).unwrap();
        std::fs::write(root.join("file"), "").unwrap();

        let point = MountPoint::prepare(&root.join("link/")).unwrap();
        assert_eq!(point.path(), root.join("data"));
        assert!(point.covers(&root.join("data/staging")));
        assert!(!point.covers(&root.join("data2")));
        for (name, cause) in [("file", "not a directory"), ("missing", "No such file")] {
            let error = MountPoint::prepare(&root.join(name)).unwrap_err();
            assert!(error.what.contains(name) && error.what.contains(cause), "{error}");
        }
    }
}
