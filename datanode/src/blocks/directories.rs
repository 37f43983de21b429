//! Tells a new disk from the empty mount point of a disk that failed to mount.
//!
//! Both are an empty directory. Formatting a mount point would fill the root file system, and its replicas would be
//! hidden when the disk returns. So every data directory lists all data directories of its datanode, and an empty
//! directory that is on any of these lists is *missing*: nothing is written to it, and it is reported as failed.
//!
//! The operator marks a replacement disk with a `FORMAT` file ([`prepare_directory`]). The marker is on the disk itself
//! and is deleted when used, so it cannot permit formatting the mount point later.
//!
//! If no directory is present, there is no list to consult. The setting `auto_format = false` covers that case by
//! requiring the marker for every empty directory.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_runtime::disk::{Disk, create_dir_durably, read_file_bounded, write_file_durably};
use tracing::warn;

use super::format::directories_file::{FILE_BYTES_MAX, decode, encode};
use super::format::layout::Layout;
use super::volume::identity::read_identity;
use super::volume::{DirectoryError, Volume};

/// Marks the empty directory `dir` as a new or replacement disk, creating it if necessary. A datanode formats it when
/// it is added. Returns `false`, and changes nothing, if it is already a data directory.
///
/// # Errors
/// If it cannot be read or written, or contains replicas of an unknown datanode.
pub fn prepare_directory(disk: &dyn Disk, dir: &Path) -> Result<bool, DirectoryError> {
    let layout = Layout::new(dir.to_owned());
    if read_identity(disk, &layout)?.is_some() {
        return Ok(false);
    }
    create_dir_durably(disk, dir).map_err(DirectoryError::io("creating the directory"))?;
    write_file_durably(disk, &layout.format_marker(), b"")
        .map_err(DirectoryError::io("writing the FORMAT file"))?;
    Ok(true)
}

/// The content of the `DRAIN` file once the directory is empty. Until then the file is empty.
pub(super) const DRAINED: &[u8] = b"drained\n";

/// The data directories of the datanode's previous run that its settings do not name.
#[derive(Debug, Default)]
pub(crate) struct Unlisted {
    /// Those that remain in use, because they were added while the datanode ran or are still draining.
    pub(crate) added: Vec<Layout>,
    /// Those that are no longer used.
    pub(crate) removed: Vec<PathBuf>,
}

impl Unlisted {
    pub(crate) fn find(disk: &dyn Disk, configured: &[Layout]) -> Self {
        let mut found = Self::default();
        let mut seen: BTreeSet<_> =
            configured.iter().map(|layout| absolute(layout.root())).collect();
        let mut known = KnownDirectories::read(disk, configured).paths;
        let identity = |layout: &Layout| {
            read_identity(disk, layout).ok().flatten().map(|identity| identity.node)
        };
        for layout in configured.iter().filter(|layout| has_marker(disk, &layout.added_marker())) {
            if let Err(cause) = set_marker(disk, &layout.added_marker(), false) {
                warn!(directory = %layout.root().display(), %cause, "cannot delete the ADDED file");
            }
        }
        while let Some(layout) = known.pop_first().map(Layout::new) {
            if !seen.insert(layout.root().to_owned()) {
                continue;
            }
            let drain = disk.file_bytes(&layout.drain_marker()).ok().flatten();
            let is_marked = drain.is_some() || has_marker(disk, &layout.added_marker());
            if !is_marked || identity(&layout) != configured.iter().find_map(identity) {
                found.removed.push(layout.root().to_owned());
                continue;
            }
            // The list of a drained directory lacks those that were added later.
            known.extend(read_list(disk, &layout).unwrap_or_default());
            if drain.is_none_or(|bytes| bytes == 0) && !is_among(disk, &layout, configured) {
                found.added.push(layout);
            }
        }
        found
    }
}

/// Whether `layout` is one of `others` under another path, or is used by another process.
fn is_among(disk: &dyn Disk, layout: &Layout, others: &[Layout]) -> bool {
    let formatted = others.iter().filter(|other| has_marker(disk, &other.version_file()));
    let _locks: Vec<_> = formatted.map(|other| disk.lock_dir(other.root())).collect();
    disk.lock_dir(layout.root()).is_err_and(|cause| cause.kind() == io::ErrorKind::WouldBlock)
}

pub(super) fn has_marker(disk: &dyn Disk, path: &Path) -> bool {
    matches!(disk.file_bytes(path), Ok(Some(_)))
}

/// Durably creates or deletes the empty file `path`.
pub(super) fn set_marker(disk: &dyn Disk, path: &Path, is_set: bool) -> io::Result<()> {
    if is_set {
        return write_file_durably(disk, path, b"");
    }
    match disk.remove_file(path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(cause),
        Ok(()) | Err(_) => disk.sync_dir(path.parent().unwrap_or(path)),
    }
}

/// The data directories that a datanode has used before, as recorded in the `DIRECTORIES` file of each.
#[derive(Debug, Default)]
pub(super) struct KnownDirectories {
    /// The paths from all `DIRECTORIES` files. An outdated file can only make a directory count as missing, which is
    /// safe.
    paths: BTreeSet<PathBuf>,
    /// Whether a `DIRECTORIES` file is corrupt or its disk returns errors.
    has_unreadable_list: bool,
}

impl KnownDirectories {
    /// Reads the `DIRECTORIES` file of each data directory in `layouts`.
    pub(super) fn read(disk: &dyn Disk, layouts: &[Layout]) -> Self {
        let mut known = Self::default();
        for layout in layouts {
            match read_list(disk, layout) {
                Ok(paths) => known.paths.extend(paths),
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => {}
                Err(_unreadable) => known.has_unreadable_list = true,
            }
        }
        known
    }

    /// Returns an error message if the directory's disk appears to be unmounted, so that the directory must not be
    /// used. Otherwise returns `None`. Writes nothing.
    pub(super) fn why_missing(
        &self,
        disk: &dyn Disk,
        layout: &Layout,
        auto_format: bool,
    ) -> Option<String> {
        let was_used = self.paths.contains(&absolute(layout.root()));
        match read_identity(disk, layout) {
            Ok(None) => {}
            // An inaccessible directory counts as unmounted too. Mount points are often made inaccessible, so that
            // nothing is written to them by mistake.
            Err(DirectoryError::Io { source, .. }) if was_used => {
                return Some(format!(
                    "cannot read the directory: {source}; check its disk and owner"
                ));
            }
            Ok(Some(_)) | Err(_) => return None,
        }
        if has_marker(disk, &layout.format_marker()) {
            return None;
        }
        let cause = if was_used {
            "the directory was in use and is now empty"
        } else if !auto_format {
            "the directory is empty and auto_format is off"
        } else if self.has_unreadable_list && self.paths.is_empty() {
            "the directory is empty and the list of data directories is unreadable"
        } else {
            return None;
        };
        Some(format!(
            "{cause}; mount its disk, or run `doldam datanode --prepare-dir {}` if the disk is new, then restart",
            layout.root().display()
        ))
    }

    /// Writes the list of configured directories to each healthy one, and deletes the `FORMAT` markers. Call this only
    /// after all directories are formatted: a directory that is listed but still empty would count as missing after a
    /// crash.
    pub(super) fn record(&self, volumes: &[Arc<Volume>]) {
        let paths: BTreeSet<_> =
            volumes.iter().map(|volume| absolute(volume.layout().root())).collect();
        for removed in self.paths.difference(&paths) {
            warn!(directory = %removed.display(), "a data directory is no longer configured; forgetting it");
        }
        for volume in volumes.iter().filter(|volume| !volume.has_failed()) {
            match update(volume.disk(), volume.layout(), &paths) {
                Ok(()) => {}
                Err(cause) if cause.is_broken_disk() => volume.give_up(&cause),
                // A full disk must not prevent a start. The next start tries again.
                Err(cause) => {
                    let directory = volume.layout().root().display();
                    warn!(%directory, ?cause, "cannot update the list of data directories");
                }
            }
        }
    }
}

/// Writes `paths` to one directory's list, and deletes its `FORMAT` marker.
pub(super) fn update(
    disk: &dyn Disk,
    layout: &Layout,
    paths: &BTreeSet<PathBuf>,
) -> Result<(), DirectoryError> {
    if has_marker(disk, &layout.format_marker()) {
        disk.remove_file(&layout.format_marker())
            .map_err(DirectoryError::io("deleting the FORMAT file"))?;
    }
    let is_current = match read_list(disk, layout) {
        Ok(listed) => listed == *paths,
        // A datanode with a single data directory needs no `DIRECTORIES` file.
        Err(cause) => cause.kind() == io::ErrorKind::NotFound && paths.len() == 1,
    };
    if is_current {
        return Ok(());
    }
    write_file_durably(disk, &layout.directories_file(), &encode(paths))
        .map_err(DirectoryError::io("writing the DIRECTORIES file"))
}

fn read_list(disk: &dyn Disk, layout: &Layout) -> io::Result<BTreeSet<PathBuf>> {
    let bytes = read_file_bounded(disk, &layout.directories_file(), FILE_BYTES_MAX)?;
    decode(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Makes `path` absolute. Symbolic links are not resolved, because a link to an unmounted disk has no target.
pub(super) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

#[cfg(test)]
mod tests;
