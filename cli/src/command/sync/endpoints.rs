//! The directories of a sync, on this machine or in the cluster, and how their entries are read.

use std::path::PathBuf;
use std::{fs, io};

use doldam_client::{Client, FileDigest, FileStatus, FsPath, local_digest};

use super::change::{Entry, Kind};
use super::merge::Side;
use crate::error::CommandError;
use crate::transfer::links;
use crate::transfer::preserve::PreservedAttributes;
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
pub(super) enum Root {
    Cluster(Client, FsPath),
    ThisMachine(PathBuf),
}

impl Root {
    /// Starts a walk of the directory, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the path is not a directory or cannot be read.
    pub(super) async fn side(&self, links: Links) -> Result<Option<Side>, CommandError> {
        let no_directory = |path: String| {
            CommandError::request(
                format!("{path} is not a directory"),
                "specify a directory, or use `put --resume` or `get --resume` for a file",
            )
        };
        match self {
            Self::Cluster(client, root) => {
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

    /// Returns the digest of a file or link, or `None` if it is not available.
    pub(super) async fn digest(&self, entry: &Entry) -> Result<Option<FileDigest>, CommandError> {
        let Self::ThisMachine(root) = self else { return Ok(entry.digest) };
        let path = below(root, &entry.relative);
        if entry.kind == Kind::Link {
            return Ok(links::read_local(&path).ok().map(|text| FileDigest::of_link(&text)));
        }
        local_digest(&path)
            .await
            .map(Some)
            .map_err(CommandError::cluster("compare", path.display()))
    }

    /// Returns the target of the symbolic link at `relative`.
    pub(super) async fn read_link(&self, relative: &str) -> Result<String, CommandError> {
        match self {
            Self::Cluster(client, root) => {
                links::read_in_cluster(client, &cluster_path(root, relative)?).await
            }
            Self::ThisMachine(root) => links::read_local(&below(root, relative)),
        }
    }

    /// Returns the attributes for a copy of the entry at `relative`.
    pub(super) async fn attributes(
        &self,
        relative: &str,
    ) -> Result<PreservedAttributes, CommandError> {
        match self {
            Self::Cluster(client, root) => {
                let path = cluster_path(root, relative)?;
                PreservedAttributes::for_download(client, &path, &stat(client, &path).await?).await
            }
            Self::ThisMachine(root) => PreservedAttributes::for_upload(&below(root, relative)),
        }
    }
}

pub(super) async fn stat(client: &Client, path: &FsPath) -> Result<FileStatus, CommandError> {
    client.stat(path).await.map_err(CommandError::cluster("stat", path))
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
