//! The source and target directories of a sync, and the operations on them.

use std::fs;
use std::io;
use std::path::PathBuf;

use doldam_client::{Client, FsPath};

use super::merge::Side;
use crate::error::CommandError;
use crate::tree::local_tree::{LocalEntry, LocalWalk};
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
