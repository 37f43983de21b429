//! The steps of a `cp` in a traversal: walks sources and creates directories, both in the cluster.

use doldam_client::{Client, ClientError, Permissions};
use doldam_proto::path::FsPath;

use crate::error::CommandError;
use crate::transfer::Job;
use crate::transfer::ahead::Ahead;
use crate::transfer::destination::{Placement, below};
use crate::transfer::preserve::{
    DirectoryGuard, DirectoryStack, has_usual_bits, keep_private, portable,
};
use crate::transfer::traversal::{Position, Tree, Walk, walk_cluster};
use crate::tree::remote_tree::RemoteEntry;

/// One file to copy.
#[derive(Debug)]
pub(crate) struct CopyJob {
    /// The file to copy.
    pub(crate) source: RemoteEntry,
    /// The path of the copy.
    pub(crate) target: FsPath,
    /// With `--preserve`, a guard that delays setting the parent directory's attributes until this file is copied.
    pub(crate) inside: Option<DirectoryGuard>,
}

impl Job for CopyJob {
    fn bytes(&self) -> Option<u64> {
        Some(self.source.status.length)
    }
}

/// Copies sources to `target` according to `placement`.
pub(super) struct CopyTree {
    pub(super) client: Client,
    pub(super) target: FsPath,
    pub(super) placement: Placement,
    /// The permissions that new directories do not get.
    pub(super) umask: u32,
    /// With `--preserve`, queues each source directory and its copy to have their attributes copied.
    pub(super) way: Option<DirectoryStack<(RemoteEntry, FsPath)>>,
    pub(super) ahead: Ahead,
}

impl Tree for CopyTree {
    type Source = RemoteEntry;
    type Entry = RemoteEntry;
    type Path = FsPath;
    type Job = CopyJob;

    fn open(&self, source: RemoteEntry) -> Result<(FsPath, Walk<RemoteEntry>), CommandError> {
        let root = below(&self.target, &self.placement, source.path.name());
        let root = root.map_err(|error| too_long(&source.path, &error))?;
        let umask = self.umask;
        let permissions = move |entry: &RemoteEntry| {
            let source = entry.status.permissions;
            let needs_no_limit = is_readable_by_all(source) && has_usual_bits(source, umask);
            needs_no_limit.then_some(Permissions::OLD_DIRECTORY)
        };
        let walk = walk_cluster(&self.client, source);
        let walk = self.ahead.of(&self.client, &root, walk, permissions);
        Ok((root, walk))
    }

    fn plan(
        &mut self,
        root: &FsPath,
        at: &Position,
        source: RemoteEntry,
    ) -> Result<Option<CopyJob>, CommandError> {
        let target = root.join(&at.relative).map_err(|error| too_long(&source.path, &error))?;
        let inside = self.way.as_mut().and_then(|way| way.go_to(&at.relative));
        Ok((!at.is_partial()).then_some(CopyJob { source, target, inside }))
    }

    async fn create_directory(&mut self, at: &Position, job: CopyJob) -> Result<(), CommandError> {
        let client = &self.client;
        let target = &job.target;
        let is_root = at.relative.is_empty();
        // Missing parents of the root of the copy are not created.
        let made = match client.mkdir(target, !is_root).await {
            Err(error) if is_root => is_directory(client, target, error).await,
            Ok(true) => restrict(client, &job.source, target, self.umask).await,
            made => made.map(drop),
        };
        made.map_err(CommandError::cluster("create the directory", target))?;
        // With `--preserve`, the traversal must enter each directory.
        if self.way.is_none() {
            self.ahead.allow();
        }
        // A directory that only receives the contents of the source is not a copy of it.
        let is_copy = self.placement == Placement::As || *target != self.target;
        if let Some(way) = self.way.as_mut().filter(|_| is_copy) {
            way.enter(&at.relative, (job.source, job.target));
        }
        Ok(())
    }
}

fn is_readable_by_all(directory: Permissions) -> bool {
    !directory.has_acl() && directory.bits() & 0o055 == 0o055
}

/// Keeps the new directory `target` from being more accessible than `source`, except through a default ACL.
async fn restrict(
    client: &Client,
    source: &RemoteEntry,
    target: &FsPath,
    umask: u32,
) -> Result<(), ClientError> {
    let mut limit = source.status.permissions;
    if !is_readable_by_all(limit) {
        let copy = client.stat(target).await?;
        if !copy.permissions.has_acl() {
            let acl = client.acl_of(source.path.as_str(), &source.status).await?;
            let acl = if copy.group == source.status.group { acl } else { acl.for_another_group() };
            limit = portable(acl.limit_mode(limit.bits()), true);
        }
    }
    keep_private(client, limit, target, umask).await
}

/// Succeeds if `target` is an existing directory, and otherwise returns `error`.
async fn is_directory(
    client: &Client,
    target: &FsPath,
    error: ClientError,
) -> Result<(), ClientError> {
    match client.try_stat(target).await? {
        Some(status) if status.is_dir() => Ok(()),
        Some(_) | None => Err(error),
    }
}

fn too_long(source: &FsPath, error: &doldam_client::PathError) -> CommandError {
    CommandError::request(format!("cannot copy {source}: {error}"), "choose a shorter target path")
}
