//! The directory that a sync modifies.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use doldam_client::{
    AppliedAttributes, Client, FileStatus, FsError, FsPath, Permissions, SourceAttributes,
};
use doldam_proto::trash::is_in_trash;

use super::change::{Entry, Kind};
use super::endpoints::{Links, Root, cluster_path, stat};
use super::merge::Side;
use crate::config::Settings;
use crate::error::CommandError;
use crate::transfer::preserve::{PreservedAttributes, apply_in_cluster};
use crate::transfer::{links, new_directory};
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
    pub(super) root: Root,
    /// Whether entries deleted in the cluster move to the trash.
    trash: bool,
}

impl Target {
    pub(super) fn new(settings: &Settings, root: Root) -> Self {
        Self { root, trash: settings.trash }
    }

    /// Starts a walk of the directory, or returns `None` if it does not exist.
    pub(super) async fn side(&self) -> Result<Option<Side>, CommandError> {
        self.root.side(Links::Show).await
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
            Root::Cluster(client, root) => {
                Root::Cluster(client.clone(), cluster_path(root, relative).ok()?)
            }
            Root::ThisMachine(root) => Root::ThisMachine(below(root, relative)),
        };
        let mut side = root.side(Links::Show).await.ok()??;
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
            Root::Cluster(client, root) => {
                let path = cluster_path(root, &entry.relative)?;
                if self.trash && !is_in_trash(&path) {
                    let moved = client.trash(&path, true).await;
                    let error = CommandError::cluster("move to the trash", &path);
                    return moved.map(drop).map_err(error);
                }
                let deleted = client.delete(&path, true).await;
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
            Root::Cluster(client, root) => {
                let path = cluster_path(root, relative)?;
                match client.delete(&path, false).await {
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

    /// Creates the directory at `relative` with `permissions` minus the umask, unless it exists. The root also gets its
    /// missing parents.
    pub(super) async fn create_directory(
        &self,
        relative: &str,
        permissions: Permissions,
    ) -> Result<(), CommandError> {
        match &self.root {
            Root::Cluster(client, root) => {
                let path = cluster_path(root, relative)?;
                let failed = || CommandError::cluster("create the directory", &path);
                if relative.is_empty() {
                    new_directory::parents_in_cluster(client, &path).await.map_err(failed())?;
                }
                client.mkdir_with(&path, true, permissions).await.map(drop).map_err(failed())
            }
            Root::ThisMachine(root) => {
                refuse_links(root, relative)?;
                // Without a final `.`, which would make the directory its own parent.
                let path: PathBuf = below(root, relative).components().collect();
                if let Some(parent) = path.parent().filter(|_| relative.is_empty()) {
                    fs::create_dir_all(parent)
                        .map_err(CommandError::local("create the directory", parent))?;
                }
                new_directory::on_this_machine(&path, permissions).await
            }
        }
    }

    /// Creates the directory at `relative` if necessary. `choose` gets its current permissions, or `None` if it is new,
    /// and returns the exact ones to set.
    pub(super) async fn open_directory(
        &self,
        relative: &str,
        choose: impl Fn(Option<Permissions>) -> Permissions,
    ) -> Result<(), CommandError> {
        match &self.root {
            Root::Cluster(client, root) => {
                let path = cluster_path(root, relative)?;
                let status =
                    client.try_stat(&path).await.map_err(CommandError::cluster("stat", &path))?;
                let current =
                    status.filter(FileStatus::is_dir).map(|status| status.permissions.mode());
                if current.is_none() {
                    let made = client.mkdir(&path, true).await;
                    made.map_err(CommandError::cluster("create the directory", &path))?;
                }
                let wanted = choose(current);
                if current != Some(wanted) {
                    set_permissions(client, &path, wanted).await?;
                }
                Ok(())
            }
            Root::ThisMachine(root) => {
                refuse_links(root, relative)?;
                let path = below(root, relative);
                fs::create_dir_all(&path)
                    .map_err(CommandError::local("create the directory", &path))?;
                let current = PreservedAttributes::of_local(&path)?.permissions;
                let wanted = choose(Some(current));
                if current != wanted {
                    set_local_permissions(&path, wanted)?;
                }
                Ok(())
            }
        }
    }

    /// Creates a symbolic link to `text` at `relative`. With `replaces`, it atomically replaces another link.
    pub(super) async fn create_link(
        &self,
        relative: &str,
        text: &str,
        replaces: bool,
    ) -> Result<(), CommandError> {
        match &self.root {
            Root::Cluster(client, root) => {
                let path = cluster_path(root, relative)?;
                let created = links::create_in_cluster(client, text, &path, replaces).await;
                created.map(drop).map_err(CommandError::cluster("store", &path))
            }
            Root::ThisMachine(root) => {
                // Nothing is awaited from here on, so no other job can create a link after the check.
                refuse_links(root, relative.rsplit_once('/').map_or("", |(parent, _)| parent))?;
                links::create_local(text, &below(root, relative), replaces)
            }
        }
    }

    /// Whether the entry at `relative` has another ACL than the `wanted` one.
    pub(super) async fn lacks_acl(
        &self,
        relative: &str,
        wanted: SourceAttributes,
    ) -> Result<bool, CommandError> {
        let (Root::Cluster(client, root), Some(_)) = (&self.root, &wanted.acl) else {
            return Ok(false);
        };
        let path = cluster_path(root, relative)?;
        let status = stat(client, &path).await?;
        let missing =
            client.missing_acl(path.as_str(), &status, &wanted.for_group(&status.group)).await;
        Ok(missing.map_err(CommandError::cluster("read the ACL of", &path))?.is_some())
    }

    /// Gives the copy of `source` those `wanted` attributes that it lacks. Returns the result if it is in the cluster.
    pub(super) async fn set_attributes(
        &self,
        source: &Entry,
        wanted: SourceAttributes,
    ) -> Result<Option<AppliedAttributes>, CommandError> {
        match &self.root {
            Root::Cluster(client, root) => {
                let path = cluster_path(root, &source.relative)?;
                apply_in_cluster(client, &path, stat(client, &path).await?, wanted).await.map(Some)
            }
            Root::ThisMachine(root) => {
                set_local_attributes(&below(root, &source.relative), source.is_dir(), &wanted)
                    .map(|()| None)
            }
        }
    }
}

pub(super) async fn set_permissions(
    client: &Client,
    path: &FsPath,
    permissions: Permissions,
) -> Result<(), CommandError> {
    let set = client.set_permissions(path, permissions).await;
    set.map_err(CommandError::cluster("set the permissions of", path))
}

fn set_local_permissions(path: &Path, permissions: Permissions) -> Result<(), CommandError> {
    let set = fs::set_permissions(path, fs::Permissions::from_mode(permissions.bits()));
    set.map_err(CommandError::local("set the permissions of", path))
}

fn set_local_attributes(
    path: &Path,
    is_dir: bool,
    wanted: &SourceAttributes,
) -> Result<(), CommandError> {
    let current = PreservedAttributes::of_local(path)?;
    let permissions = wanted.permissions.unwrap_or(current.permissions);
    let modified_ms = wanted.modified_ms.unwrap_or(current.modified_ms);
    let wanted = PreservedAttributes { permissions, modified_ms };
    if is_dir && wanted != current {
        return wanted.set_on_this_machine(path);
    }
    // Only the time needs an open file, so the permissions of an unreadable one can still be corrected.
    if modified_ms != current.modified_ms {
        let time = UNIX_EPOCH + Duration::from_millis(modified_ms);
        let set = File::open(path).and_then(|file| file.set_modified(time));
        set.map_err(CommandError::local("set the time of", path))?;
    }
    if permissions != current.permissions {
        set_local_permissions(path, permissions)?;
    }
    Ok(())
}
