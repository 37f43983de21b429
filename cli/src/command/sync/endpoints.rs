//! The source and target directories of a sync, and the operations on them.

use std::fs;
use std::io;
use std::path::PathBuf;

use doldam_client::{Client, FsError, FsPath};
use doldam_proto::trash::is_in_trash;

use super::change::{Entry, Kind};
use super::local_side::{Links, LocalSide, below};
use super::merge::Side;
use crate::config::Settings;
use crate::error::CommandError;
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};

/// The side that the sync modifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Towards {
    Cluster,
    ThisMachine,
}

/// The local and the cluster directory of a sync.
#[derive(Clone)]
pub(super) struct Ends {
    client: Client,
    local: PathBuf,
    remote: FsPath,
    towards: Towards,
    /// Whether entries deleted in the cluster move to the trash.
    trash: bool,
}

impl Ends {
    pub(super) fn new(
        settings: &Settings,
        client: Client,
        local: PathBuf,
        remote: FsPath,
        towards: Towards,
    ) -> Self {
        Self { client, local, remote, towards, trash: settings.trash }
    }

    /// Returns the source and the target. Creates a missing target, unless this is a `dry_run`.
    ///
    /// # Errors
    /// If either is not a directory, or the source does not exist.
    pub(super) async fn sides(&self, dry_run: bool) -> Result<(Side, Side), CommandError> {
        let no_directory = |path: String| {
            CommandError::request(
                format!("{path} is not a directory"),
                "specify a directory, or use `put --resume` or `get --resume` for a file",
            )
        };
        let status = self.client.try_stat(&self.remote).await;
        let status = status.map_err(CommandError::cluster("stat", &self.remote))?;
        if status.as_ref().is_some_and(|status| !status.is_dir()) {
            return Err(no_directory(self.remote.to_string()));
        }
        let local = match fs::metadata(&self.local) {
            Ok(found) if !found.is_dir() => {
                return Err(no_directory(self.local.display().to_string()));
            }
            Ok(_) => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(CommandError::local("read", &self.local)(error)),
        };
        let cluster_side = status.map(|status| {
            let (root, path) = (self.remote.clone(), self.remote.clone());
            let walk = RemoteWalk::new(&self.client, RemoteEntry { path, status });
            Side::Cluster { root, walk: Box::new(walk) }
        });
        let links = if self.towards == Towards::Cluster { Links::Follow } else { Links::Show };
        let local_side =
            local.then(|| Side::ThisMachine(LocalSide::new(self.local.clone(), links)));
        let (source, target) = match self.towards {
            Towards::Cluster => (local_side, cluster_side),
            Towards::ThisMachine => (cluster_side, local_side),
        };
        let Some(source) = source else {
            let missing = match self.towards {
                Towards::Cluster => self.local.display().to_string(),
                Towards::ThisMachine => format!("{} in the cluster", self.remote),
            };
            return Err(CommandError::request(
                format!("{missing}: no such directory"),
                "check the path; the source comes before the target",
            ));
        };
        if target.is_none() && !dry_run {
            self.make_directory("").await?;
        }
        Ok((source, target.unwrap_or(Side::Nothing)))
    }

    fn remote_path(&self, relative: &str) -> Result<FsPath, CommandError> {
        if relative.is_empty() {
            return Ok(self.remote.clone());
        }
        self.remote.join(relative).map_err(|error| {
            CommandError::request(
                format!("cannot store {relative} under {}: {error}", self.remote),
                "rename it, or --exclude it",
            )
        })
    }

    /// Creates a directory in the target, including missing parents.
    pub(super) async fn make_directory(&self, relative: &str) -> Result<(), CommandError> {
        match self.towards {
            Towards::Cluster => {
                let path = self.remote_path(relative)?;
                let made = self.client.mkdir(&path, true).await;
                made.map(drop).map_err(CommandError::cluster("create the directory", &path))
            }
            Towards::ThisMachine => {
                let path = below(&self.local, relative);
                let made = tokio::fs::create_dir_all(&path).await;
                made.map_err(CommandError::local("create the directory", &path))
            }
        }
    }

    /// Deletes an entry of the target recursively.
    pub(super) async fn delete(&self, entry: &Entry) -> Result<(), CommandError> {
        match self.towards {
            Towards::Cluster => {
                let path = self.remote_path(&entry.relative)?;
                if self.trash && !is_in_trash(&path) {
                    let moved = self.client.trash(&path, true).await;
                    let error = CommandError::cluster("move to the trash", &path);
                    return moved.map(drop).map_err(error);
                }
                let deleted = self.client.delete(&path, true).await;
                deleted.map_err(CommandError::cluster("delete", &path))
            }
            Towards::ThisMachine => {
                let path = below(&self.local, &entry.relative);
                let deleted = match entry.kind {
                    Kind::Directory => tokio::fs::remove_dir_all(&path).await,
                    Kind::File | Kind::Other => tokio::fs::remove_file(&path).await,
                };
                deleted.map_err(CommandError::local("delete", &path))
            }
        }
    }

    /// Deletes a directory of the target if it is empty, bypassing the trash. Returns whether it was deleted.
    pub(super) async fn delete_if_empty(&self, relative: &str) -> Result<bool, CommandError> {
        match self.towards {
            Towards::Cluster => {
                let path = self.remote_path(relative)?;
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
            Towards::ThisMachine => {
                let path = below(&self.local, relative);
                match tokio::fs::remove_dir(&path).await {
                    Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(false),
                    deleted => deleted.map(|()| true).map_err(CommandError::local("delete", &path)),
                }
            }
        }
    }
}
