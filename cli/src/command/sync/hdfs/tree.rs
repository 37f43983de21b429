//! Applies the planner's changes when the source is HDFS.

use std::rc::Rc;

use doldam_client::{Client, FileStatus, FsPath, Permissions, SourceAttributes, WriteOptions};

use super::content::{Reader, Uploader};
use super::omissions::{Metadata, Omissions};
use super::source::Source;
use super::walk::{HdfsSide, Inspector};
use crate::command::put::write_options;
use crate::command::sync::SyncArgs;
use crate::command::sync::change::{Action, ChangeRecord, Entry};
use crate::command::sync::endpoints::cluster_path;
use crate::config::Settings;
use crate::error::CommandError;
use crate::output::progress::{Advance, Progress};
use crate::session::Session;
use crate::transfer::preserve::{apply_in_cluster, portable, writable};
use crate::transfer::resume::LeaseWait;
use crate::transfer::shortfalls::Shortfalls;

/// Copies files and directories from HDFS with their attributes. A new copy has private permissions until its owner and
/// group are set.
pub(in crate::command::sync) struct Importer {
    inspector: Rc<Inspector>,
    client: Client,
    uploader: Uploader,
    checksum: bool,
    dry_run: bool,
    progress: Progress,
    shortfalls: Shortfalls,
    pub(in crate::command::sync) omissions: Omissions,
}

impl Importer {
    pub(in crate::command::sync) fn new(
        session: &Session,
        settings: &Settings,
        client: Client,
        source: Source,
        target: FsPath,
        args: &SyncArgs,
    ) -> Self {
        let permissions = Some(portable(0o600, false));
        let options = WriteOptions { overwrite: true, permissions, ..write_options(settings) };
        let lease_wait = LeaseWait::new(&session.messages, &session.seams);
        Self {
            inspector: Rc::new(Inspector { source, target, ignored: args.ignore.clone() }),
            uploader: Uploader { client: client.clone(), options, lease_wait },
            client,
            checksum: args.checksum,
            dry_run: args.dry_run,
            progress: session.progress.clone(),
            shortfalls: session.shortfalls.clone(),
            omissions: Omissions::new(&session.messages),
        }
    }

    /// Starts a walk of the source, and reports any metadata of its root that will not be copied.
    pub(in crate::command::sync) async fn side(&self) -> Result<HdfsSide, CommandError> {
        self.admit(&self.inspector.directory("").await?)?;
        Ok(self.walk())
    }

    /// Starts a walk of the source.
    pub(in crate::command::sync) fn walk(&self) -> HdfsSide {
        HdfsSide::new(Rc::clone(&self.inspector))
    }

    /// Checks that an entry that passed the filter can be copied. Also reports any of its metadata that cannot be
    /// preserved, even if the copy is up to date.
    ///
    /// # Errors
    /// Fails if the entry cannot be copied, for example because it is a symbolic link or is open for writing.
    pub(in crate::command::sync) fn admit(&self, entry: &Entry) -> Result<(), CommandError> {
        let Some(origin) = &entry.origin else { return Ok(()) };
        let uri = || self.inspector.source.uri(&entry.relative);
        if let Some(obstacle) = &origin.inode.obstacle {
            return Err(obstacle.error(&uri()));
        }
        for (metadata, why) in &origin.omissions {
            self.omissions.report(*metadata, &uri(), why);
        }
        Ok(())
    }

    /// Updates `target` to match `source`, unless this is a dry run.
    pub(in crate::command::sync) async fn apply(
        &self,
        source: &Entry,
        target: Option<&Entry>,
    ) -> Result<ChangeRecord, CommandError> {
        let path = cluster_path(&self.inspector.target, &source.relative)?;
        let record = |action, saved_bytes| {
            let (path, bytes) = (source.relative.clone(), source.bytes);
            ChangeRecord { action, path, bytes, saved_bytes }
        };
        if let Some(target) = target.filter(|_| source.is_dir()) {
            return Ok(record(self.update(source, target, &path).await?, 0));
        }
        let progress = self.progress.start_file(&source.relative, Some(source.bytes));
        let done = match target {
            Some(target) if self.has_same_content(source, target).await? => {
                progress.advance()(source.bytes);
                record(self.update(source, target, &path).await?, 0)
            }
            _ if self.dry_run => record(Action::Copy, 0),
            _ => record(Action::Copy, self.copy(source, target, &path, progress.advance()).await?),
        };
        progress.done();
        Ok(done)
    }

    fn reader<'a>(&'a self, source: &'a Entry) -> Result<Reader<'a>, CommandError> {
        let cluster = &self.inspector.source;
        let origin = source.origin.as_ref().ok_or_else(|| cluster.changed(&source.relative))?;
        Ok(Reader::new(cluster, &source.relative, &origin.inode))
    }

    async fn has_same_content(&self, source: &Entry, target: &Entry) -> Result<bool, CommandError> {
        if !self.checksum && source.looks_like(target) {
            return Ok(true);
        }
        Ok(source.bytes == target.bytes
            && Some(self.reader(source)?.digest().await?) == target.digest)
    }

    /// Copies a file, and returns the number of bytes that an earlier run had copied.
    async fn copy(
        &self,
        source: &Entry,
        target: Option<&Entry>,
        path: &FsPath,
        advance: Advance,
    ) -> Result<u64, CommandError> {
        // Replacing a file requires write permission.
        let read_only = target.map(|old| old.permissions).filter(|old| writable(*old) != *old);
        if let Some(old) = read_only {
            self.set_permissions(path, writable(old)).await?;
        }
        let stored = self.uploader.upload(self.reader(source)?, path, advance).await;
        if let (Err(_), Some(old)) = (&stored, read_only) {
            // Ignore a failure to restore the permissions: the next sync corrects them, and the upload's error matters
            // more.
            drop(self.set_permissions(path, old).await);
        }
        let (report, saved_bytes) = stored?;
        self.shortfalls.note(&self.client, path.as_str(), &report).await;
        self.set_attributes(source, path, report.status, source.attributes(true)).await?;
        Ok(saved_bytes)
    }

    /// Updates the attributes of a directory, or of a file whose content is up to date.
    async fn update(
        &self,
        source: &Entry,
        target: &Entry,
        path: &FsPath,
    ) -> Result<Action, CommandError> {
        let mut wanted = source.attributes(true);
        let acl_differs = (source.has_acl || target.has_acl) && {
            let now = self.stat(path).await?;
            let missing = self
                .client
                .missing_acl(path.as_str(), &now, &wanted.clone().for_group(&now.group))
                .await;
            missing.map_err(CommandError::cluster("read the ACL of", path))?.is_some()
        };
        let action = |owner_differs, permissions, modified_ms| {
            if owner_differs {
                Action::Owner
            } else if permissions != target.permissions || acl_differs {
                Action::Mode
            } else if modified_ms != target.modified_ms && !source.is_dir() {
                Action::Time
            } else {
                Action::None
            }
        };
        let owner_differs = !source.ownership.is_met_by(&target.ownership);
        let planned = action(owner_differs, source.permissions, source.modified_ms);
        if self.dry_run || planned == Action::None {
            return Ok(planned);
        }
        let before = self.stat(path).await?;
        wanted.accessed_ms.take_if(|_| source.modified_ms == target.modified_ms);
        let now = if source.is_dir() {
            // `finish_directory` sets the other attributes later, and also reports if changing the owner was denied.
            let SourceAttributes { owner, group, .. } = wanted;
            let ownership = SourceAttributes { owner, group, ..SourceAttributes::default() };
            apply_in_cluster(&self.client, path, before.clone(), ownership).await?.status
        } else {
            self.set_attributes(source, path, before.clone(), wanted).await?
        };
        let owner_changed = (&now.owner, &now.group) != (&before.owner, &before.group);
        let permissions = source.attributes(true).for_group(&now.group).permissions;
        Ok(action(owner_changed, permissions.unwrap_or(source.permissions), source.modified_ms))
    }

    /// Creates the target directory if necessary, and gives its owner full access so that it can be filled. Returns the
    /// source directory's entry.
    pub(in crate::command::sync) async fn open_directory(
        &self,
        relative: &str,
    ) -> Result<Entry, CommandError> {
        let source = self.inspector.directory(relative).await?;
        let path = cluster_path(&self.inspector.target, relative)?;
        let now =
            self.client.try_stat(&path).await.map_err(CommandError::cluster("stat", &path))?;
        match now.filter(FileStatus::is_dir).map(|now| now.permissions.bits()) {
            Some(bits) if bits & 0o700 == 0o700 => {}
            Some(bits) => self.set_permissions(&path, portable(bits | 0o700, true)).await?,
            None => {
                let made = self.client.mkdir(&path, true).await;
                made.map_err(CommandError::cluster("create the directory", &path))?;
                self.set_permissions(&path, Permissions::PRIVATE).await?;
            }
        }
        Ok(source)
    }

    /// Gives a target directory the attributes of `source`, after everything in it is done.
    pub(in crate::command::sync) async fn finish_directory(
        &self,
        source: &Entry,
    ) -> Result<(), CommandError> {
        let path = cluster_path(&self.inspector.target, &source.relative)?;
        self.set_attributes(source, &path, self.stat(&path).await?, source.attributes(true))
            .await
            .map(drop)
    }

    /// Gives `path`, whose status is `now`, the `wanted` attributes of `source`. Returns its new status.
    async fn set_attributes(
        &self,
        source: &Entry,
        path: &FsPath,
        now: FileStatus,
        wanted: SourceAttributes,
    ) -> Result<FileStatus, CommandError> {
        let applied = apply_in_cluster(&self.client, path, now, wanted).await?;
        if let Some(refusal) = applied.refusal {
            let uri = self.inspector.source.uri(&source.relative);
            self.omissions.report(Metadata::Owners, &uri, &refusal.to_string());
        }
        Ok(applied.status)
    }

    async fn set_permissions(&self, path: &FsPath, bits: Permissions) -> Result<(), CommandError> {
        let set = self.client.set_permissions(path, bits).await;
        set.map_err(CommandError::cluster("set the permissions of", path))
    }

    async fn stat(&self, path: &FsPath) -> Result<FileStatus, CommandError> {
        self.client.stat(path).await.map_err(CommandError::cluster("stat", path))
    }
}
