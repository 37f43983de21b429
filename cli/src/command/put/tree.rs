//! The steps of a `put` in a traversal: walks local sources, and creates directories in the cluster.

use std::path::{Path, PathBuf};

use doldam_client::Client;
use doldam_proto::path::FsPath;
use futures::stream::{self, StreamExt, TryStreamExt};

use super::{existing, is_stdin};
use crate::error::CommandError;
use crate::transfer::ahead::Ahead;
use crate::transfer::destination::{Claim, Existing, Placement, Source, below};
use crate::transfer::preserve::{DirectoryGuard, DirectoryStack, PreservedAttributes, reopen};
use crate::transfer::traversal::{Position, Tree, Walk};
use crate::transfer::{Job, new_directory};
use crate::tree::local_tree::{self, LocalEntry, LocalKind};

/// One file to upload.
#[derive(Debug)]
pub(crate) struct PutJob {
    /// The local path, or `-` for standard input.
    pub(crate) source: PathBuf,
    /// The destination in the cluster.
    pub(crate) target: FsPath,
    /// Whether the source is a regular file, a stream or a link.
    pub(crate) kind: LocalKind,
    /// With `--preserve`, a guard that delays setting the parent directory's attributes until this file is uploaded.
    pub(crate) inside: Option<DirectoryGuard>,
}

impl Job for PutJob {
    fn bytes(&self) -> Option<u64> {
        match self.kind {
            LocalKind::File(bytes) => Some(bytes),
            LocalKind::Link => Some(0),
            LocalKind::Stream | LocalKind::Directory => None,
        }
    }
}

/// Copies local sources to `target` according to `placement`.
pub(super) struct PutTree {
    pub(super) client: Client,
    pub(super) target: FsPath,
    pub(super) placement: Placement,
    /// Whether to create missing parents of the target.
    pub(super) parents: bool,
    /// Whether symbolic links are stored as links.
    pub(super) keeps_links: bool,
    /// With `--preserve`, queues directories to have their attributes set.
    pub(super) way: Option<DirectoryStack<(FsPath, PreservedAttributes)>>,
    pub(super) ahead: Ahead,
}

impl Tree for PutTree {
    type Source = PathBuf;
    type Entry = (PathBuf, LocalKind);
    type Path = FsPath;
    type Job = PutJob;

    fn open(&self, source: PathBuf) -> Result<(FsPath, Walk<Self::Entry>), CommandError> {
        if is_stdin(&source) {
            let at = Position { relative: String::new(), is_dir: false };
            let only = stream::iter([Ok((at, (source, LocalKind::Stream)))]);
            return Ok((self.target.clone(), only.boxed()));
        }
        let name = match self.placement {
            Placement::Into => source_name(&source)?,
            Placement::As => None,
        };
        let root = below(&self.target, &self.placement, name.as_deref()).map_err(|error| {
            CommandError::request(
                format!("cannot store {}: {error}", source.display()),
                "rename it, or specify the full target path",
            )
        })?;
        let walk = local_tree::upload_entries(source, self.keeps_links).map_ok(
            |(path, LocalEntry { relative, kind, .. })| {
                (Position { relative, is_dir: kind == LocalKind::Directory }, (path, kind))
            },
        );
        let client = self.client.clone();
        let permissions =
            move |entry: &Self::Entry| new_directory::for_upload(&client, &entry.0).ok();
        let walk = self.ahead.of(&self.client, &root, walk.boxed(), permissions);
        Ok((root, walk))
    }

    fn plan(
        &mut self,
        root: &FsPath,
        at: &Position,
        entry: Self::Entry,
    ) -> Result<Option<PutJob>, CommandError> {
        let (source, kind) = entry;
        if at.is_partial() {
            return Ok(None);
        }
        let target = target_of(root, &at.relative, &source)?;
        let inside = self.way.as_mut().and_then(|way| way.go_to(&at.relative));
        Ok(Some(PutJob { source, target, kind, inside }))
    }

    async fn create_directory(&mut self, at: &Position, job: PutJob) -> Result<(), CommandError> {
        let (client, target) = (&self.client, &job.target);
        let failed = || CommandError::cluster("create the directory", target);
        // If the source becomes the target itself, missing parents are created only with `--parents`.
        let checked = at.relative.is_empty() && self.placement == Placement::As && !self.parents;
        // It exists if an earlier attempt is being resumed.
        let exists = checked && existing(client, target).await? == Existing::Directory;
        if self.parents && at.relative.is_empty() {
            new_directory::parents_in_cluster(client, target).await.map_err(failed())?;
        }
        let kept =
            self.way.is_some().then(|| PreservedAttributes::for_upload(&job.source)).transpose()?;
        let permissions = match kept {
            Some(kept) => new_directory::fillable(kept.permissions),
            None => new_directory::for_upload(client, &job.source)?,
        };
        let is_new =
            client.mkdir_with(target, !checked || exists, permissions).await.map_err(failed())?;
        // With `--preserve`, the traversal must enter each directory.
        if self.way.is_none() {
            self.ahead.allow();
        }
        // A directory that only receives the contents of the source is not a copy of it.
        let is_copy = self.placement == Placement::As || *target != self.target;
        if let Some((way, kept)) = self.way.as_mut().zip(kept).filter(|_| is_copy) {
            if !is_new {
                reopen(client, kept.permissions, target).await.map_err(failed())?;
            }
            way.enter(&at.relative, (target.clone(), kept));
        }
        Ok(())
    }
}

fn target_of(root: &FsPath, relative: &str, source: &Path) -> Result<FsPath, CommandError> {
    if relative.is_empty() {
        return Ok(root.clone());
    }
    FsPath::parse(&format!("{root}/{relative}")).map_err(|error| {
        CommandError::request(
            format!("cannot store {}: {error}", source.display()),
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
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("x");
        std::fs::create_dir(&below).unwrap();
        let expected = dir.path().file_name().unwrap().to_str();
        assert_eq!(source_name(&below.join("..")).unwrap().as_deref(), expected);
    }
}
