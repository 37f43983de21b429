//! The source and target directories of a sync, and the operations on them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use doldam_client::{Client, FsError, FsPath};
use doldam_proto::trash::is_in_trash;

use super::change::{Entry, Kind};
use super::merge::Side;
use crate::config::Settings;
use crate::error::CommandError;
use crate::tree::local_tree::{LocalEntry, LocalWalk, below};
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};

/// The side that the sync modifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetSide {
    Cluster,
    ThisMachine,
}

/// How a local walk treats symbolic links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Links {
    /// Follow links, except downloaded ones. Used for a source.
    Follow,
    /// Report links as entries. Used for a source with `--links`.
    Keep,
    /// Report links as entries, so that nothing outside the directory is changed through them. Used for a target.
    Show,
}

/// A directory that a sync reads or modifies.
#[derive(Clone)]
pub(super) enum Root {
    Cluster(FsPath),
    ThisMachine(PathBuf),
}

impl Root {
    /// Starts a walk of the directory, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the path is not a directory or cannot be read.
    pub(super) async fn side(
        &self,
        client: &Client,
        links: Links,
    ) -> Result<Option<Side>, CommandError> {
        let no_directory = |path: String| {
            CommandError::request(
                format!("{path} is not a directory"),
                "specify a directory, or use `put --resume` or `get --resume` for a file",
            )
        };
        match self {
            Self::Cluster(root) => {
                match client.try_stat(root).await.map_err(CommandError::cluster("stat", root))? {
                    None => Ok(None),
                    Some(status) if !status.is_dir() => Err(no_directory(root.to_string())),
                    Some(status) => {
                        let walk =
                            RemoteWalk::new(client, RemoteEntry { path: root.clone(), status });
                        Ok(Some(Side::Cluster { root: root.clone(), walk: Box::new(walk) }))
                    }
                }
            }
            Self::ThisMachine(root) => match fs::metadata(root) {
                Ok(found) if !found.is_dir() => Err(no_directory(root.display().to_string())),
                Ok(found) => {
                    let entry = LocalEntry::new(String::new(), &found);
                    let walk =
                        Box::new(LocalWalk::new(root.clone(), entry, links != Links::Follow));
                    Ok(Some(Side::ThisMachine { walk, is_source: links != Links::Show }))
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(CommandError::local("read", root)(error)),
            },
        }
    }

    /// Starts a walk of the directory as the source, which must exist.
    pub(super) async fn source_side(
        &self,
        client: &Client,
        keeps_links: bool,
    ) -> Result<Side, CommandError> {
        let links = if keeps_links { Links::Keep } else { Links::Follow };
        self.side(client, links).await?.ok_or_else(|| {
            let missing = match self {
                Self::ThisMachine(root) => root.display().to_string(),
                Self::Cluster(root) => format!("{root} in the cluster"),
            };
            CommandError::request(
                format!("{missing}: no such directory"),
                "check the path; the source comes before the target",
            )
        })
    }
}

/// Returns the cluster path of the entry at `relative` under `root`.
pub(super) fn cluster_path(root: &FsPath, relative: &str) -> Result<FsPath, CommandError> {
    if relative.is_empty() {
        return Ok(root.clone());
    }
    root.join(relative).map_err(|error| {
        CommandError::request(
            format!("cannot store {relative} under {root}: {error}"),
            "rename it, or --exclude it",
        )
    })
}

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
