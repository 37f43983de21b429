//! The directory that a sync modifies.

use std::io;
use std::path::Path;

use doldam_client::{Client, FsError};
use doldam_proto::trash::is_in_trash;

use super::change::{Entry, Kind};
use super::endpoints::{Links, Root, cluster_path};
use super::merge::Side;
use crate::config::Settings;
use crate::error::CommandError;
use crate::tree::local_tree::below;

/// Fails if `relative` under `root` is a symbolic link or is reached through one, which could lead out of the target.
/// The walk of the target does not report such a link if `--exclude` matches it.
pub(super) fn refuse_links(root: &Path, relative: &str) -> Result<(), CommandError> {
    let ancestors = Path::new(relative).ancestors().take_while(|path| !path.as_os_str().is_empty());
    match ancestors.map(|path| root.join(path)).find(|path| path.is_symlink()) {
        None => Ok(()),
        Some(link) => Err(CommandError::request(
            format!("{} is a link, and links in the target are not followed", link.display()),
            "replace it with a directory, or do not --include its contents",
        )),
    }
}

/// The directory that the sync modifies.
pub(super) struct Target {
    client: Client,
    root: Root,
    /// Whether entries deleted in the cluster move to the trash.
    trash: bool,
}

impl Target {
    pub(super) fn new(settings: &Settings, client: Client, root: Root) -> Self {
        Self { client, root, trash: settings.trash }
    }

    /// Starts a walk of the directory, or returns `None` if it does not exist.
    pub(super) async fn side(&self) -> Result<Option<Side>, CommandError> {
        self.root.side(&self.client, Links::Show).await
    }

    /// Counts a directory and its subtree. Returns `None` if there are more than `max` entries, or if one is unreadable
    /// or not `accepted`.
    pub(super) async fn count(
        &self,
        relative: &str,
        max: u64,
        accepted: impl Fn(&str, bool) -> bool,
    ) -> Option<u64> {
        let root = match &self.root {
            Root::Cluster(root) => Root::Cluster(cluster_path(root, relative).ok()?),
            Root::ThisMachine(root) => Root::ThisMachine(below(root, relative)),
        };
        let mut side = root.side(&self.client, Links::Show).await.ok()??;
        for count in 1..=max {
            let Some(found) = side.next().await else { return Some(count) };
            found.ok().filter(|entry| {
                accepted(&format!("{relative}/{}", entry.relative), entry.is_dir())
            })?;
        }
        None
    }

    /// Deletes an entry of the target recursively.
    pub(super) async fn delete(&self, entry: &Entry) -> Result<(), CommandError> {
        match &self.root {
            Root::Cluster(root) => {
                let path = cluster_path(root, &entry.relative)?;
                if self.trash && !is_in_trash(&path) {
                    let moved = self.client.trash(&path, true).await;
                    let error = CommandError::cluster("move to the trash", &path);
                    return moved.map(drop).map_err(error);
                }
                let deleted = self.client.delete(&path, true).await;
                deleted.map_err(CommandError::cluster("delete", &path))
            }
            Root::ThisMachine(root) => {
                let path = below(root, &entry.relative);
                let deleted = match entry.kind {
                    Kind::Directory => tokio::fs::remove_dir_all(&path).await,
                    Kind::File | Kind::Link | Kind::Other => tokio::fs::remove_file(&path).await,
                };
                deleted.map_err(CommandError::local("delete", &path))
            }
        }
    }

    /// Deletes a directory of the target if it is empty, bypassing the trash. Returns whether it was deleted.
    pub(super) async fn delete_if_empty(&self, relative: &str) -> Result<bool, CommandError> {
        match &self.root {
            Root::Cluster(root) => {
                let path = cluster_path(root, relative)?;
                match self.client.delete(&path, false).await {
                    Err(error)
                        if matches!(error.refusal(), Some(FsError::DirectoryNotEmpty { .. })) =>
                    {
                        Ok(false)
                    }
                    deleted => {
                        deleted.map(|()| true).map_err(CommandError::cluster("delete", &path))
                    }
                }
            }
            Root::ThisMachine(root) => {
                let path = below(root, relative);
                match tokio::fs::remove_dir(&path).await {
                    Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(false),
                    deleted => deleted.map(|()| true).map_err(CommandError::local("delete", &path)),
                }
            }
        }
    }
}
