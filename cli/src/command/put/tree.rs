//! Walks the sources of `put` lazily, so that uploading starts before all files are listed.

use std::path::{Path, PathBuf};

use doldam_client::{Client, is_partial};
use doldam_proto::path::FsPath;
use futures::stream::{self, Stream, StreamExt};
use tokio_stream::wrappers::ReceiverStream;

use super::existing;
use crate::error::CommandError;
use crate::output::progress::Progress;
use crate::transfer::Job;
use crate::transfer::destination::{Claim, Existing, Placement, Source, below};
use crate::transfer::preserve::{
    DirectoryGuard, DirectoryStack, PreservedAttributes, keep_private, reopen,
};
use crate::tree::local_tree::{self, FoundPaths, LocalEntry, LocalKind};

/// One file to upload.
#[derive(Debug)]
pub(crate) struct PutJob {
    /// The local path, or `-` for standard input.
    pub(crate) source: PathBuf,
    /// The destination in the cluster.
    pub(crate) target: FsPath,
    /// Whether the source is a regular file or a stream.
    pub(crate) kind: LocalKind,
    /// With `--preserve`, a guard that delays setting the parent directory's attributes until this file is uploaded.
    pub(crate) inside: Option<DirectoryGuard>,
}

impl PutJob {
    /// Returns the source's length, or `None` for a stream.
    pub(crate) fn known_bytes(&self) -> Option<u64> {
        match self.kind {
            LocalKind::File(bytes) => Some(bytes),
            LocalKind::Stream | LocalKind::Directory => None,
        }
    }
}

impl Job for PutJob {
    fn bytes(&self) -> Option<u64> {
        self.known_bytes()
    }
}

/// Walks the sources recursively, and creates the directories in the cluster.
pub(crate) struct Tree {
    client: Client,
    sources: FoundPaths,
    target: FsPath,
    placement: Placement,
    parents: bool,
    /// With `--preserve`, the directories whose attributes are set once their contents are uploaded.
    way: Option<DirectoryStack<(FsPath, PreservedAttributes)>>,
    current: Option<Current>,
}

/// The source that is currently being walked.
struct Current {
    root: FsPath,
    entries: ReceiverStream<Result<LocalEntry, CommandError>>,
    /// The last directory whose copy could not be created. Its subtree is skipped.
    unmade: Option<String>,
}

impl Tree {
    /// Prepares to copy the sources to `target` according to `placement`. With `way`, directories are queued to have
    /// their attributes preserved.
    pub(crate) fn new(
        client: &Client,
        sources: FoundPaths,
        target: FsPath,
        placement: Placement,
        parents: bool,
        way: Option<DirectoryStack<(FsPath, PreservedAttributes)>>,
    ) -> Self {
        Self { client: client.clone(), sources, target, placement, parents, way, current: None }
    }

    /// Returns one job per file, in order, and adds each file to the total in `progress`.
    pub(crate) fn into_jobs(
        self,
        progress: Progress,
    ) -> impl Stream<Item = Result<PutJob, CommandError>> {
        stream::unfold((self, progress), async |(mut tree, progress)| {
            let item = tree.next().await?;
            if let Ok(job) = &item {
                progress.expect_file(job.known_bytes().unwrap_or(0));
            }
            Some((item, (tree, progress)))
        })
    }

    async fn next(&mut self) -> Option<Result<PutJob, CommandError>> {
        loop {
            if let Some(current) = &mut self.current {
                match current.entries.next().await {
                    Some(Ok(entry)) => {
                        if let Some(item) = self.visit(entry).await {
                            return Some(item);
                        }
                        continue;
                    }
                    Some(Err(error)) => return Some(Err(error)),
                    None => self.current = None,
                }
            }
            let source = match self.sources.next().await? {
                Ok(source) => source,
                Err(error) => return Some(Err(error)),
            };
            if source.as_os_str() == "-" {
                let (target, kind) = (self.target.clone(), LocalKind::Stream);
                return Some(Ok(PutJob { source, target, kind, inside: None }));
            }
            match self.root_of(&source) {
                Ok(root) => {
                    let entries = local_tree::walk(source);
                    self.current = Some(Current { root, entries, unmade: None });
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Returns the destination of `source` in the cluster.
    fn root_of(&self, source: &Path) -> Result<FsPath, CommandError> {
        let name = match self.placement {
            Placement::Into => source_name(source)?,
            Placement::As => None,
        };
        below(&self.target, &self.placement, name.as_deref()).map_err(|error| {
            CommandError::request(
                format!("cannot store {}: {error}", source.display()),
                "rename it, or specify the full target path",
            )
        })
    }

    /// Returns the job for a file. For a directory, creates its copy in the cluster and returns `None`. Skips the
    /// temporary files of unfinished downloads.
    async fn visit(&mut self, entry: LocalEntry) -> Option<Result<PutJob, CommandError>> {
        let current = self.current.as_mut()?;
        let name = entry.relative.rsplit('/').next().unwrap_or_default();
        if entry.kind != LocalKind::Directory && is_partial(name) {
            return None;
        }
        let skip = |unmade: &String| {
            unmade.is_empty() || entry.relative.starts_with(&format!("{unmade}/"))
        };
        if current.unmade.as_ref().is_some_and(skip) {
            return None;
        }
        let target = match relative_to(&current.root, &entry) {
            Ok(target) => target,
            Err(error) => return Some(Err(error)),
        };
        let inside = self.way.as_mut().and_then(|way| way.go_to(&entry.relative));
        if entry.kind != LocalKind::Directory {
            return Some(Ok(PutJob { source: entry.path, target, kind: entry.kind, inside }));
        }
        let error = self.make_directory(&entry, &target).await.err()?;
        if let Some(current) = &mut self.current {
            current.unmade = Some(entry.relative);
        }
        Some(Err(error))
    }

    async fn make_directory(
        &mut self,
        entry: &LocalEntry,
        target: &FsPath,
    ) -> Result<(), CommandError> {
        let failed = || CommandError::cluster("create the directory", target);
        // If the source directory becomes the target itself, create its missing parents only with `-p`.
        let is_root = entry.relative.is_empty();
        let checked = is_root && self.placement == Placement::As && !self.parents;
        // The directory already exists if an earlier upload is being resumed.
        let is_there = checked && existing(&self.client, target).await? == Existing::Directory;
        let made = self.client.mkdir(target, !checked || is_there).await;
        let is_new = made.map_err(failed())?;
        // A directory that only receives the source's contents is not a copy of it, and keeps its own attributes.
        let is_copy = self.placement == Placement::As || *target != self.target;
        if let Some(way) = self.way.as_mut().filter(|_| is_copy) {
            let kept = PreservedAttributes::of_local(&entry.path)?;
            if is_new {
                let umask = self.client.config().umask;
                let private = keep_private(&self.client, kept.permissions, target, umask);
                Box::pin(private).await.map_err(failed())?;
            } else {
                let reopened = Box::pin(reopen(&self.client, kept.permissions, target));
                reopened.await.map_err(failed())?;
            }
            way.enter(&entry.relative, (target.clone(), kept));
        }
        Ok(())
    }
}

fn relative_to(root: &FsPath, entry: &LocalEntry) -> Result<FsPath, CommandError> {
    if entry.relative.is_empty() {
        return Ok(root.clone());
    }
    FsPath::parse(&format!("{root}/{}", entry.relative)).map_err(|error| {
        CommandError::request(
            format!("cannot store {}: {error}", entry.path.display()),
            "rename it, or upload it separately under another name",
        )
    })
}

impl Source for PathBuf {
    fn claim(&self) -> Result<Claim, CommandError> {
        let name = source_name(self)?.unwrap_or_default();
        Ok(Claim { name, path: self.clone(), is_dir: self.is_dir() })
    }
}

/// Returns the name that `source` gets in a target directory, or `None` if only its contents are copied (`.`, `dir/.`,
/// `/`).
pub(super) fn source_name(source: &Path) -> Result<Option<String>, CommandError> {
    let text = source.to_string_lossy();
    if text == "." || text.ends_with("/.") || text == "/" {
        return Ok(None);
    }
    let named = if let Some(name) = source.file_name() {
        name.to_owned()
    } else {
        // `..` takes the name of the directory that it resolves to.
        let real = source.canonicalize().map_err(CommandError::local("read", source))?;
        let Some(name) = real.file_name() else { return Ok(None) };
        name.to_owned()
    };
    named.into_string().map(Some).map_err(|_| {
        CommandError::request(
            format!("{}: the name is not UTF-8", source.display()),
            "specify the full target path; names in the cluster must be UTF-8",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_keeps_its_name_unless_its_content_is_meant() {
        for (source, name) in [
            ("a/b", Some("b")),
            ("a/b/", Some("b")),
            (".", None),
            ("a/.", None),
            ("/", None),
            ("./-", Some("-")),
        ] {
            assert_eq!(source_name(Path::new(source)).unwrap().as_deref(), name, "{source}");
        }
        let folder = tempfile::tempdir().unwrap();
        let below = folder.path().join("x");
        std::fs::create_dir(&below).unwrap();
        let expected = folder.path().file_name().unwrap().to_str();
        assert_eq!(source_name(&below.join("..")).unwrap().as_deref(), expected);
    }
}
