//! Walks the sources of `cp` lazily, so that copying starts before all files are listed.

use doldam_client::{Client, ClientError, is_partial};
use doldam_proto::path::FsPath;
use futures::stream::{self, Stream, StreamExt};

use crate::error::CommandError;
use crate::output::progress::Progress;
use crate::transfer::Job;
use crate::transfer::destination::{Placement, below};
use crate::transfer::preserve::keep_private;
use crate::tree::expansion::Found;
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};

/// One file to copy.
#[derive(Debug)]
pub(crate) struct CopyJob {
    /// The file to copy.
    pub(crate) source: RemoteEntry,
    /// The path of the copy.
    pub(crate) target: FsPath,
}

impl Job for CopyJob {
    fn bytes(&self) -> Option<u64> {
        Some(self.source.status.length)
    }
}

/// A recursive walk over all sources, which creates the target directories as it goes.
pub(crate) struct Tree {
    client: Client,
    sources: Found,
    target: FsPath,
    placement: Placement,
    /// The permission bits to clear on new directories.
    umask: u32,
    current: Option<Current>,
}

/// The source that is currently being walked.
struct Current {
    source: FsPath,
    target: FsPath,
    walk: RemoteWalk,
    /// The last source directory whose copy could not be created. Everything under it is skipped.
    unmade: Option<FsPath>,
}

impl Tree {
    /// Creates a walk that copies `sources` to or into `target`, depending on `placement`. The bits in `umask` are
    /// cleared on new directories.
    pub(crate) fn new(
        client: &Client,
        sources: Found,
        target: FsPath,
        placement: Placement,
        umask: u32,
    ) -> Self {
        Self { client: client.clone(), sources, target, placement, umask, current: None }
    }

    /// Returns one job per file, in order, and adds each file to the total in `progress`.
    pub(crate) fn into_jobs(
        self,
        progress: Progress,
    ) -> impl Stream<Item = Result<CopyJob, CommandError>> {
        stream::unfold((self, progress), async |(mut tree, progress)| {
            let item = tree.next().await?;
            if let Ok(job) = &item {
                progress.expect_file(job.source.status.length);
            }
            Some((item, (tree, progress)))
        })
    }

    async fn next(&mut self) -> Option<Result<CopyJob, CommandError>> {
        loop {
            let Some(current) = &mut self.current else {
                let source = match self.sources.next().await? {
                    Ok(source) => source,
                    Err(error) => return Some(Err(error)),
                };
                match below(&self.target, &self.placement, source.path.name()) {
                    Ok(target) => {
                        let (path, client) = (source.path.clone(), &self.client);
                        let walk = RemoteWalk::new(client, source);
                        self.current = Some(Current { source: path, target, walk, unmade: None });
                        continue;
                    }
                    Err(error) => return Some(Err(too_long(&source.path, &error))),
                }
            };
            match current.walk.next().await {
                None => self.current = None,
                Some(Err(error)) => return Some(Err(error)),
                Some(Ok((entry, _))) => {
                    if let Some(item) = current.visit(&self.client, entry, self.umask).await {
                        return Some(item);
                    }
                }
            }
        }
    }
}

impl Current {
    /// Returns the job for a file. For a directory, creates its copy and returns `None`. Skips the temporary files of
    /// unfinished uploads.
    async fn visit(
        &mut self,
        client: &Client,
        source: RemoteEntry,
        umask: u32,
    ) -> Option<Result<CopyJob, CommandError>> {
        if self.unmade.as_ref().is_some_and(|unmade| source.path.starts_with(unmade)) {
            return None;
        }
        let relative = source.relative_to(&self.source);
        let target = match self.target.join(relative) {
            Ok(target) => target,
            Err(error) => return Some(Err(too_long(&source.path, &error))),
        };
        if !source.status.is_dir() {
            let is_unfinished = !relative.is_empty() && source.path.name().is_some_and(is_partial);
            return (!is_unfinished).then_some(Ok(CopyJob { source, target }));
        }
        // Do not create missing parents for the root of the copy: the user did not ask for them.
        let made = match client.mkdir(&target, !relative.is_empty()).await {
            Err(error) if relative.is_empty() => is_directory(client, &target, error).await,
            Ok(true) => {
                let permissions = source.status.permissions;
                Box::pin(keep_private(client, permissions, &target, umask)).await
            }
            made => made.map(drop),
        };
        let error = made.map_err(CommandError::cluster("create the directory", &target)).err()?;
        self.unmade = Some(source.path);
        Some(Err(error))
    }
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
