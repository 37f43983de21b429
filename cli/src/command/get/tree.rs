//! The steps of a `get` in a traversal: walks sources in the cluster, and creates local directories.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use doldam_client::Client;
use tokio::fs;

use crate::error::CommandError;
use crate::transfer::destination::Placement;
use crate::transfer::preserve::{DirectoryGuard, DirectoryStack, PreservedAttributes};
use crate::transfer::traversal::{Position, Tree, Walk, walk_cluster};
use crate::transfer::{Job, links, new_directory};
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
        let Some(way) = &mut self.way else {
            let permissions =
                new_directory::for_download(&self.client, &entry.path, &entry.status).await?;
            return new_directory::on_this_machine(target, permissions).await;
        };
        let kept =
            PreservedAttributes::for_download(&self.client, &entry.path, &entry.status).await?;
        let fillable = new_directory::fillable(kept.permissions);
        new_directory::on_this_machine(target, fillable).await?;
        // A directory that only receives the contents of the source is not a copy of it.
        let is_copy = self.placement == Placement::As || *target != self.target;
        if is_copy {
            if fillable != kept.permissions {
                // An existing directory from an earlier copy gets the same restriction.
                let opened =
                    fs::set_permissions(target, Permissions::from_mode(fillable.bits())).await;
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
}
