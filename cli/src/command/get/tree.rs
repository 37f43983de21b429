//! The steps of a `get` in a traversal: walks sources in the cluster, and creates local directories.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use doldam_client::Client;
use tokio::fs::{self, DirBuilder};

use crate::error::CommandError;
use crate::transfer::destination::Placement;
use crate::transfer::preserve::{DirectoryGuard, DirectoryStack, PreservedAttributes};
use crate::transfer::traversal::{Position, Tree, Walk, walk_cluster};
use crate::transfer::{Job, links};
use crate::tree::remote_tree::RemoteEntry;

/// One file to download.
#[derive(Debug)]
pub(crate) struct GetJob {
    /// The source in the cluster.
    pub(crate) entry: RemoteEntry,
    /// The local destination.
    pub(crate) target: PathBuf,
    /// Whether `target` is the path that the user typed. No link is created there.
    pub(crate) is_typed: bool,
    /// With `--preserve`, a guard that delays setting the parent directory's attributes until this file is downloaded.
    pub(crate) inside: Option<DirectoryGuard>,
}

impl Job for GetJob {
    fn bytes(&self) -> Option<u64> {
        Some(self.entry.status.length)
    }

    fn is_deferred(&self) -> bool {
        self.entry.status.is_link()
    }
}

/// Copies sources in the cluster to the local `target` according to `placement`.
pub(super) struct GetTree {
    pub(super) client: Client,
    pub(super) target: PathBuf,
    pub(super) placement: Placement,
    /// With `--preserve`, queues directories to have their attributes set.
    pub(super) way: Option<DirectoryStack<(PathBuf, PreservedAttributes)>>,
}

impl Tree for GetTree {
    type Source = RemoteEntry;
    type Entry = RemoteEntry;
    type Path = PathBuf;
    type Job = GetJob;

    fn open(&self, source: RemoteEntry) -> Result<(PathBuf, Walk<RemoteEntry>), CommandError> {
        let root = root_of(&self.target, &self.placement, source.path.name());
        Ok((root, walk_cluster(&self.client, source)))
    }

    fn plan(
        &mut self,
        root: &PathBuf,
        at: &Position,
        entry: RemoteEntry,
    ) -> Result<Option<GetJob>, CommandError> {
        if at.is_partial() {
            return Ok(None);
        }
        let target = if at.relative.is_empty() { root.clone() } else { root.join(&at.relative) };
        let inside = self.way.as_mut().and_then(|way| way.go_to(&at.relative));
        Ok(Some(GetJob { entry, is_typed: target == self.target, target, inside }))
    }

    async fn create_directory(&mut self, at: &Position, job: GetJob) -> Result<(), CommandError> {
        let GetJob { entry, target, .. } = &job;
        links::refuse_downloaded(target)?;
        let Some(way) = &mut self.way else { return make_directory(target, 0o777).await };
        let kept =
            PreservedAttributes::for_download(&self.client, &entry.path, &entry.status).await?;
        // A private directory is private from the start, but its owner must be able to fill it.
        let mode = kept.permissions.bits() | 0o700;
        make_directory(target, mode).await?;
        // A directory that only receives the contents of the source is not a copy of it.
        let is_copy = self.placement == Placement::As || *target != self.target;
        if is_copy {
            if mode != kept.permissions.bits() {
                // An existing directory from an earlier copy gets the same restriction.
                let opened = fs::set_permissions(target, Permissions::from_mode(mode)).await;
                opened.map_err(CommandError::local("set the permissions of", target))?;
            }
            way.enter(&at.relative, (target.clone(), kept));
        }
        Ok(())
    }
}

/// Returns the destination of the source `name`. The root directory has no name, so its contents go into the target.
fn root_of(target: &Path, placement: &Placement, name: Option<&str>) -> PathBuf {
    match (placement, name) {
        (Placement::Into, Some(name)) => target.join(name),
        (Placement::Into, None) | (Placement::As, _) => target.to_owned(),
    }
}

/// Creates a directory with `mode` minus the umask. An existing directory is accepted.
async fn make_directory(path: &Path, mode: u32) -> Result<(), CommandError> {
    match DirBuilder::new().mode(mode).create(path).await {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        made => made.map_err(CommandError::local("create the directory", path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_root_is_downloaded_directly_into_the_target() {
        let target = Path::new("here");
        assert_eq!(root_of(target, &Placement::Into, Some("a")), Path::new("here/a"));
        assert_eq!(root_of(target, &Placement::Into, None), target);
        assert_eq!(root_of(target, &Placement::As, Some("a")), target);
    }

    #[tokio::test]
    async fn creating_a_directory_accepts_an_existing_directory_but_not_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let (new, file) = (folder.path().join("new"), folder.path().join("file"));
        std::fs::write(&file, "x").unwrap();
        make_directory(&new, 0o777).await.unwrap();
        make_directory(&new, 0o777).await.unwrap();
        assert!(make_directory(&file, 0o777).await.is_err());
        let deep = folder.path().join("a/b");
        assert!(make_directory(&deep, 0o777).await.is_err(), "no parents unasked");
    }
}
