//! Walks the sources of `get` lazily, so that downloading starts before all files are listed.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use doldam_client::{Client, is_partial};
use doldam_proto::path::FsPath;
use futures::stream::{self, Stream, StreamExt};
use tokio::fs::{self, DirBuilder};

use crate::error::CommandError;
use crate::output::progress::Progress;
use crate::transfer::Job;
use crate::transfer::destination::Placement;
use crate::transfer::preserve::{DirectoryGuard, DirectoryStack, PreservedAttributes};
use crate::tree::expansion::Found;
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};

/// One file to download.
#[derive(Debug)]
pub(crate) struct GetJob {
    /// The source in the cluster.
    pub(crate) entry: RemoteEntry,
    /// The local destination.
    pub(crate) target: PathBuf,
    /// With `--preserve`, a guard that delays setting the parent directory's attributes until this file is downloaded.
    pub(crate) inside: Option<DirectoryGuard>,
}

impl Job for GetJob {
    fn bytes(&self) -> Option<u64> {
        Some(self.entry.status.length)
    }
}

/// Walks the sources recursively, and creates the local directories.
pub(crate) struct Tree {
    client: Client,
    sources: Found,
    target: PathBuf,
    placement: Placement,
    /// With `--preserve`, the directories whose attributes are set once their contents are downloaded.
    way: Option<DirectoryStack<(PathBuf, PreservedAttributes)>>,
    current: Option<Current>,
}

/// The source that is currently being walked.
struct Current {
    source: FsPath,
    target: PathBuf,
    walk: RemoteWalk,
    /// Whether the source directory itself is copied. False if only its contents are copied into the target.
    is_copied: bool,
    /// A directory that could not be created. Its subtree is skipped.
    unmade: Option<FsPath>,
}

impl Tree {
    /// Prepares to copy the sources to `target` according to `placement`. With `way`, directories are queued to have
    /// their attributes preserved.
    pub(crate) fn new(
        client: &Client,
        sources: Found,
        target: PathBuf,
        placement: Placement,
        way: Option<DirectoryStack<(PathBuf, PreservedAttributes)>>,
    ) -> Self {
        Self { client: client.clone(), sources, target, placement, way, current: None }
    }

    /// Returns one job per file, in order, and adds each file to the total in `progress`.
    pub(crate) fn into_jobs(
        self,
        progress: Progress,
    ) -> impl Stream<Item = Result<GetJob, CommandError>> {
        stream::unfold((self, progress), async |(mut tree, progress)| {
            let item = tree.next().await?;
            if let Ok(job) = &item {
                progress.expect_file(job.entry.status.length);
            }
            Some((item, (tree, progress)))
        })
    }

    async fn next(&mut self) -> Option<Result<GetJob, CommandError>> {
        loop {
            let Some(current) = &mut self.current else {
                let source = match self.sources.next().await? {
                    Ok(source) => source,
                    Err(error) => return Some(Err(error)),
                };
                let target = root_of(&self.target, &self.placement, source.path.name());
                self.current = Some(Current {
                    source: source.path.clone(),
                    is_copied: self.placement == Placement::As || target != self.target,
                    target,
                    walk: RemoteWalk::new(&self.client, source),
                    unmade: None,
                });
                continue;
            };
            match current.walk.next().await {
                None => self.current = None,
                Some(Err(error)) => return Some(Err(error)),
                Some(Ok((entry, _))) => {
                    if let Some(item) = current.visit(entry, self.way.as_mut()).await {
                        return Some(item);
                    }
                }
            }
        }
    }
}

impl Current {
    /// Returns the job for a file. For a directory, creates its local copy and returns `None`. Skips the temporary
    /// files of unfinished uploads.
    async fn visit(
        &mut self,
        entry: RemoteEntry,
        mut way: Option<&mut DirectoryStack<(PathBuf, PreservedAttributes)>>,
    ) -> Option<Result<GetJob, CommandError>> {
        if self.unmade.as_ref().is_some_and(|unmade| entry.path.starts_with(unmade)) {
            return None;
        }
        let relative = entry.relative_to(&self.source);
        let is_unfinished = !relative.is_empty() && entry.path.name().is_some_and(is_partial);
        if is_unfinished && !entry.status.is_dir() {
            return None;
        }
        let target =
            if relative.is_empty() { self.target.clone() } else { self.target.join(relative) };
        let inside = way.as_mut().and_then(|way| way.go_to(relative));
        if !entry.status.is_dir() {
            return Some(Ok(GetJob { entry, target, inside }));
        }
        // Apply the source's permissions from the start, so that a private directory is never exposed. Add full access
        // for the owner, who must write its contents.
        let mode = if way.is_some() { entry.status.permissions.bits() | 0o700 } else { 0o777 };
        let is_kept = way.is_some() && (self.is_copied || !relative.is_empty());
        let mut made = make_directory(&target, mode).await;
        if made.is_ok() && is_kept && mode != entry.status.permissions.bits() {
            // Apply the same permissions to a directory that exists from an earlier download.
            let opened = fs::set_permissions(&target, Permissions::from_mode(mode)).await;
            made = opened.map_err(CommandError::local("set the permissions of", &target));
        }
        if let Err(error) = made {
            self.unmade = Some(entry.path);
            return Some(Err(error));
        }
        if let Some(way) = way.filter(|_| is_kept) {
            way.enter(relative, (target, PreservedAttributes::from(&entry.status)));
        }
        None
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
    fn the_root_of_the_cluster_has_no_name_to_keep() {
        let target = Path::new("here");
        assert_eq!(root_of(target, &Placement::Into, Some("a")), Path::new("here/a"));
        assert_eq!(root_of(target, &Placement::Into, None), target);
        assert_eq!(root_of(target, &Placement::As, Some("a")), target);
    }

    #[tokio::test]
    async fn an_existing_directory_will_do_and_an_existing_file_will_not() {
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
