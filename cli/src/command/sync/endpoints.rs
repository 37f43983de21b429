//! The source and target directories of a sync, and the operations on them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use doldam_client::{
    Client, FileDigest, FsError, FsPath, GetOptions, PutOptions, Resume, WriteOptions, local_digest,
};
use doldam_proto::trash::is_in_trash;

use super::change::{Action, Change, ChangeRecord, Entry, Kind};
use super::local_side::{Links, LocalSide, below};
use super::merge::Side;
use crate::command::put::write_options;
use crate::config::Settings;
use crate::error::CommandError;
use crate::output::progress::Progress;
use crate::session::Session;
use crate::transfer::resume::{LeaseWait, choose};
use crate::transfer::shortfalls::Shortfalls;
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};

/// Which of the two is changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Towards {
    Cluster,
    ThisMachine,
}

/// Both directories; clones are the same.
#[derive(Clone)]
pub(super) struct Ends {
    client: Client,
    local: PathBuf,
    remote: FsPath,
    towards: Towards,
    /// What is deleted in the cluster can be had back.
    trash: bool,
    put: PutOptions,
    get: GetOptions,
    lease_wait: Arc<LeaseWait>,
    progress: Progress,
    shortfalls: Shortfalls,
}

impl Ends {
    pub(super) fn new(
        session: &Session,
        settings: &Settings,
        client: Client,
        local: PathBuf,
        remote: FsPath,
        towards: Towards,
    ) -> Self {
        // Directories that are only searched are made when there is something in them.
        let create = WriteOptions { overwrite: true, parents: true, ..write_options(settings) };
        let mut put = PutOptions { create, ..PutOptions::default() };
        let mut get = GetOptions { overwrite: true, ..GetOptions::default() };
        if let Some(parallel) = settings.parallel {
            (put.parallel, get.parallel) = (parallel, parallel);
        }
        let lease_wait = Arc::new(LeaseWait::new(&session.messages, &session.seams));
        let progress = session.progress.clone();
        let (trash, shortfalls) = (settings.trash, session.shortfalls.clone());
        Self { client, local, remote, towards, trash, put, get, lease_wait, progress, shortfalls }
    }

    /// Source and target. A target that is missing is made, unless this is a `dry_run`.
    ///
    /// # Errors
    /// If either is no directory.
    pub(super) async fn sides(&self, dry_run: bool) -> Result<(Side, Side), CommandError> {
        let no_directory = |path: String| {
            CommandError::request(
                format!("{path} is not a directory"),
                "name a directory; `put --resume` and `get --resume` are for single files",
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
                "check the path; the directory to copy from comes first",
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
                format!("cannot store {relative} below {}: {error}", self.remote),
                "rename it, or --exclude it",
            )
        })
    }

    /// Makes a directory of the target, with those above it.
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

    /// Deletes something of the target with all that is below it.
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

    /// Deletes a directory of the target if nothing is in it any more, which is nothing for the trash; returns whether
    /// it did.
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

    /// Does what was decided, and tells what it came to.
    pub(super) async fn apply(
        &self,
        change: Change,
        dry_run: bool,
    ) -> Result<ChangeRecord, CommandError> {
        let (source, target) = match change {
            Change::Copy { source, target } => (source, target),
            Change::Deleted(Entry { relative: path, bytes, .. }) => {
                return Ok(ChangeRecord { action: Action::Delete, path, bytes, saved_bytes: 0 });
            }
        };
        let progress = self.progress.start_file(&source.relative, Some(source.bytes));
        let record = |action, saved_bytes| ChangeRecord {
            action,
            path: source.relative.clone(),
            bytes: source.bytes,
            saved_bytes,
        };
        if let Some(target) = &target
            && source.bytes == target.bytes
            && let Some(digest) = source.digest.or(target.digest)
            && self.local_digest(&source.relative).await? == digest
        {
            progress.advance()(source.bytes);
            progress.done();
            if source.modified_ms == target.modified_ms {
                return Ok(record(Action::None, 0));
            }
            if !dry_run {
                self.set_time(&source).await?;
            }
            return Ok(record(Action::Time, 0));
        }
        let saved_bytes = if dry_run { 0 } else { self.copy(&source, progress.advance()).await? };
        progress.done();
        Ok(record(Action::Copy, saved_bytes))
    }

    async fn local_digest(&self, relative: &str) -> Result<FileDigest, CommandError> {
        let path = below(&self.local, relative);
        local_digest(&path).await.map_err(CommandError::cluster("compare", path.display()))
    }

    /// Copies a file; returns how much of it was there already.
    async fn copy(
        &self,
        source: &Entry,
        advance: crate::output::progress::Advance,
    ) -> Result<u64, CommandError> {
        let (local, remote) =
            (below(&self.local, &source.relative), self.remote_path(&source.relative)?);
        // Small files are not worth the questions that it takes to go on with them.
        let resume = match choose(false, source.bytes) {
            Resume::Never => Resume::Never,
            Resume::Later | Resume::Now => Resume::Now,
        };
        let saved = match self.towards {
            Towards::Cluster => {
                let options = PutOptions { resume, progress: Some(advance), ..self.put.clone() };
                let put = || self.client.put_file(&local, &remote, options.clone());
                let report = self.lease_wait.outlast(put).await;
                let report = report.map_err(CommandError::cluster("store", &remote))?;
                self.shortfalls.note(&self.client, remote.as_str(), &report).await;
                report.status.length - report.bytes
            }
            Towards::ThisMachine => {
                if let Some(link) = self.link_above(&source.relative) {
                    return Err(CommandError::request(
                        format!("{} is a link in the way to {}", link.display(), local.display()),
                        "replace it by a directory, or do not --include what is below it",
                    ));
                }
                if let Some(folder) = local.parent() {
                    let made = tokio::fs::create_dir_all(folder).await;
                    made.map_err(CommandError::local("create the directory", folder))?;
                }
                let options = GetOptions { resume, progress: Some(advance), ..self.get.clone() };
                let report = self.client.get_file(&remote, &local, options).await;
                report.map_err(CommandError::cluster("get", &remote))?.kept_bytes
            }
        };
        self.set_time(source).await?;
        Ok(saved)
    }

    /// A link of the target on the way to the file at `relative`. Through it something outside would be changed, and
    /// where only what is below it counts the walks pass it over.
    fn link_above(&self, relative: &str) -> Option<PathBuf> {
        let above = Path::new(relative).ancestors().skip(1);
        let above = above.take_while(|above| !above.as_os_str().is_empty());
        above.map(|above| self.local.join(above)).find(|above| above.is_symlink())
    }

    /// Gives the copy the time of its source, so that the next sync need not look at its content.
    async fn set_time(&self, source: &Entry) -> Result<(), CommandError> {
        let modified_ms = source.modified_ms;
        match self.towards {
            Towards::Cluster => {
                let path = self.remote_path(&source.relative)?;
                let set = self.client.set_modified(&path, modified_ms).await;
                set.map_err(CommandError::cluster("set the time of", &path))
            }
            Towards::ThisMachine => {
                let path = below(&self.local, &source.relative);
                let time = UNIX_EPOCH + Duration::from_millis(modified_ms);
                let set = File::open(&path).and_then(|file| file.set_modified(time));
                set.map_err(CommandError::local("set the time of", &path))
            }
        }
    }
}
