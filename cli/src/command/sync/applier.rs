//! Brings one file of a sync's target up to date: its content, modification time and, with `--preserve`, permissions.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use doldam_client::{
    Client, FileDigest, FsPath, GetOptions, Permissions, PutOptions, Resume, WriteOptions,
    local_digest,
};

use super::SyncArgs;
use super::change::{Action, ChangeRecord, Entry, Kind};
use super::endpoints::{Root, TargetSide, cluster_path};
use super::target::refuse_links;
use crate::command::put::write_options;
use crate::config::Settings;
use crate::error::CommandError;
use crate::output::messages::Messages;
use crate::output::progress::{Advance, Progress};
use crate::session::Session;
use crate::transfer::preserve::{
    PreservedAttributes, without_cluster_acl, without_local_acl, writable,
};
use crate::transfer::resume::{LeaseWait, choose};
use crate::transfer::shortfalls::Shortfalls;
use crate::transfer::{growth, links};
use crate::tree::local_tree::below;

/// The two directories of a sync.
#[derive(Clone)]
pub(super) struct Roots {
    pub(super) client: Client,
    pub(super) local: PathBuf,
    pub(super) remote: FsPath,
    pub(super) towards: TargetSide,
}

impl Roots {
    pub(super) fn source(&self) -> Root {
        match self.towards {
            TargetSide::Cluster => Root::ThisMachine(self.local.clone()),
            TargetSide::ThisMachine => Root::Cluster(self.remote.clone()),
        }
    }

    pub(super) fn target(&self) -> Root {
        match self.towards {
            TargetSide::Cluster => Root::Cluster(self.remote.clone()),
            TargetSide::ThisMachine => Root::ThisMachine(self.local.clone()),
        }
    }

    pub(super) fn local_path(&self, relative: &str) -> PathBuf {
        below(&self.local, relative)
    }

    pub(super) fn remote_path(&self, relative: &str) -> Result<FsPath, CommandError> {
        cluster_path(&self.remote, relative)
    }
}

/// Applies the planner's changes for a sync between this machine and the cluster.
pub(super) struct Copier {
    roots: Roots,
    checksum: bool,
    dry_run: bool,
    preserve: bool,
    put: PutOptions,
    get: GetOptions,
    lease_wait: LeaseWait,
    messages: Messages,
    progress: Progress,
    shortfalls: Shortfalls,
}

impl Copier {
    pub(super) fn new(
        session: &Session,
        settings: &Settings,
        roots: Roots,
        args: &SyncArgs,
    ) -> Self {
        let SyncArgs { checksum, dry_run, preserve, .. } = *args;
        let create = WriteOptions { overwrite: true, ..write_options(settings) };
        let mut put = PutOptions { create, ..PutOptions::default() };
        let mut get = GetOptions { overwrite: true, preserve, ..GetOptions::default() };
        if let Some(parallel) = args.bandwidth().map(|_| 1).or(settings.parallel) {
            (put.parallel, get.parallel) = (parallel, parallel);
        }
        Self {
            roots,
            checksum,
            dry_run,
            preserve,
            put,
            get,
            lease_wait: LeaseWait::new(&session.messages, &session.seams),
            messages: session.messages.clone(),
            progress: session.progress.clone(),
            shortfalls: session.shortfalls.clone(),
        }
    }

    pub(super) fn roots(&self) -> &Roots {
        &self.roots
    }

    /// Returns the permissions that `--preserve` gives a copy of `source`, which does not get its ACL.
    pub(super) async fn permissions_of_copy(
        &self,
        source: &Entry,
    ) -> Result<Permissions, CommandError> {
        match self.roots.towards {
            TargetSide::Cluster if self.preserve && source.kind != Kind::Link => {
                without_local_acl(&self.roots.local_path(&source.relative), source.permissions)
            }
            TargetSide::ThisMachine if self.preserve && source.has_acl => {
                let path = self.roots.remote_path(&source.relative)?;
                without_cluster_acl(&self.roots.client, &path, source.permissions).await
            }
            TargetSide::Cluster | TargetSide::ThisMachine => Ok(source.permissions),
        }
    }

    /// Updates `target` to match `source`, unless this is a dry run.
    pub(super) async fn apply(
        &self,
        source: Entry,
        target: Option<Entry>,
    ) -> Result<ChangeRecord, CommandError> {
        let record = |action, (bytes, saved_bytes)| ChangeRecord {
            action,
            path: source.relative.clone(),
            bytes,
            saved_bytes,
        };
        if source.is_dir() {
            // A directory's permissions are set later, when all its contents are done.
            return Ok(record(Action::Mode, (0, 0)));
        }
        let progress = self.progress.start_file(&source.relative, Some(source.bytes));
        let done = match &target {
            _ if source.kind == Kind::Link => {
                record(self.link(&source, target.as_ref()).await?, (0, 0))
            }
            Some(target) if self.has_same_content(&source, target).await? => {
                progress.advance()(source.bytes);
                record(self.update_attributes(&source, target).await?, (source.bytes, 0))
            }
            _ if self.dry_run => record(Action::Copy, (source.bytes, 0)),
            _ => {
                record(Action::Copy, self.copy(&source, target.as_ref(), progress.advance()).await?)
            }
        };
        progress.done();
        Ok(done)
    }

    /// Copies the symbolic link `source`, unless the link `target` is equal to it.
    async fn link(&self, source: &Entry, target: Option<&Entry>) -> Result<Action, CommandError> {
        let relative = source.relative.as_str();
        let exists = target.is_some();
        let client = &self.roots.client;
        let local = self.roots.local_path(relative);
        let remote = self.roots.remote_path(relative)?;
        if let Some(listed) = target.and_then(|target| target.digest.or(source.digest))
            && links::read_local(&local).is_ok_and(|text| FileDigest::of_link(&text) == listed)
        {
            return Ok(Action::None);
        }
        match self.roots.towards {
            _ if self.dry_run => {}
            TargetSide::Cluster => {
                let text = links::read_local(&local)?;
                let created = links::create_in_cluster(client, &text, &remote, exists).await;
                created.map_err(CommandError::cluster("store", &remote))?;
            }
            TargetSide::ThisMachine => {
                let text = links::read_in_cluster(client, &remote).await?;
                // Nothing is awaited from here on, so no other job can create a link after the check.
                let parent = relative.rsplit_once('/').map_or("", |(parent, _)| parent);
                refuse_links(&self.roots.local, parent)?;
                links::create_local(&text, &local, exists)?;
            }
        }
        Ok(Action::Copy)
    }

    async fn has_same_content(&self, source: &Entry, target: &Entry) -> Result<bool, CommandError> {
        if !self.checksum && source.looks_like(target) {
            return Ok(true);
        }
        let Some(digest) = source.digest.or(target.digest).filter(|_| source.bytes == target.bytes)
        else {
            return Ok(false);
        };
        let path = self.roots.local_path(&source.relative);
        let local = local_digest(&path).await;
        Ok(local.map_err(CommandError::cluster("compare", path.display()))? == digest)
    }

    /// Updates the time and permissions of a file whose content is up to date.
    async fn update_attributes(
        &self,
        source: &Entry,
        target: &Entry,
    ) -> Result<Action, CommandError> {
        let time_differs = source.modified_ms != target.modified_ms;
        let action = if self.preserve && source.permissions != target.permissions {
            Action::Mode
        } else if time_differs {
            Action::Time
        } else {
            return Ok(Action::None);
        };
        if self.dry_run {
            return Ok(action);
        }
        if self.preserve && self.roots.towards == TargetSide::Cluster {
            let (client, path) = (&self.roots.client, self.roots.remote_path(&source.relative)?);
            let now = client.stat(&path).await.map_err(CommandError::cluster("stat", &path))?;
            preserved(source).set_in_cluster(client, &path, now).await?;
            return Ok(action);
        }
        if time_differs {
            self.set_time(source).await?;
        }
        if action == Action::Mode {
            let path = self.roots.local_path(&source.relative);
            let set =
                fs::set_permissions(&path, fs::Permissions::from_mode(source.permissions.bits()));
            set.map_err(CommandError::local("set the permissions of", &path))?;
        }
        Ok(action)
    }

    /// Copies a file. Returns its length, and how many of its bytes an earlier attempt had transferred.
    async fn copy(
        &self,
        source: &Entry,
        target: Option<&Entry>,
        advance: Advance,
    ) -> Result<(u64, u64), CommandError> {
        // Resuming takes extra requests, which are not worthwhile for small files.
        let resume = match choose(false, source.bytes) {
            Resume::Never => Resume::Never,
            Resume::Later | Resume::Now => Resume::Now,
        };
        match self.roots.towards {
            TargetSide::Cluster => {
                let options = PutOptions { resume, progress: Some(advance), ..self.put.clone() };
                self.upload(source, target, options).await
            }
            TargetSide::ThisMachine => {
                let options = GetOptions { resume, progress: Some(advance), ..self.get.clone() };
                self.download(source, options).await
            }
        }
    }

    async fn upload(
        &self,
        source: &Entry,
        target: Option<&Entry>,
        mut options: PutOptions,
    ) -> Result<(u64, u64), CommandError> {
        let (client, local) = (&self.roots.client, self.roots.local_path(&source.relative));
        let remote = self.roots.remote_path(&source.relative)?;
        options.create.permissions = self.preserve.then(|| writable(source.permissions));
        // With `--preserve`, the existing copy may be read-only like its source. Make it writable first, because
        // replacing a file requires write permission.
        let is_read_only = |old: &Permissions| self.preserve && writable(*old) != *old;
        let read_only = target.map(|target| target.permissions).filter(is_read_only);
        if let Some(old) = read_only {
            let set = client.set_permissions(&remote, writable(old)).await;
            set.map_err(CommandError::cluster("set the permissions of", &remote))?;
        }
        let put = || client.put_prefix(&local, &remote, options.clone());
        let stored = self.lease_wait.retry_until_lease_expires(put).await;
        if let (Err(_), Some(old)) = (&stored, read_only) {
            // Ignore a failure to restore the permissions: the next sync corrects them, and the upload's error matters
            // more.
            drop(client.set_permissions(&remote, old).await);
        }
        let (report, prefix) = stored.map_err(CommandError::cluster("store", &remote))?;
        growth::warn(&self.messages, &local, prefix);
        self.shortfalls.note(client, remote.as_str(), &report).await;
        if self.preserve {
            preserved(source).set_in_cluster(client, &remote, report.status.clone()).await?;
        } else {
            self.set_time(source).await?;
        }
        Ok((report.status.length, report.status.length - report.bytes))
    }

    async fn download(
        &self,
        source: &Entry,
        options: GetOptions,
    ) -> Result<(u64, u64), CommandError> {
        let local = self.roots.local_path(&source.relative);
        let remote = self.roots.remote_path(&source.relative)?;
        refuse_links(&self.roots.local, &source.relative)?;
        let report = self.roots.client.get_file(&remote, &local, options).await;
        let report = report.map_err(CommandError::cluster("get", &remote))?;
        if !self.preserve {
            self.set_time(source).await?;
        }
        Ok((report.status.length, report.kept_bytes))
    }

    /// Gives the copy the modification time of its source, so that the next sync need not read its content.
    async fn set_time(&self, source: &Entry) -> Result<(), CommandError> {
        match self.roots.towards {
            TargetSide::Cluster => {
                let path = self.roots.remote_path(&source.relative)?;
                let set = self.roots.client.set_modified(&path, source.modified_ms).await;
                set.map_err(CommandError::cluster("set the time of", &path))
            }
            TargetSide::ThisMachine => {
                let path = self.roots.local_path(&source.relative);
                let time = UNIX_EPOCH + Duration::from_millis(source.modified_ms);
                let set = File::open(&path).and_then(|file| file.set_modified(time));
                set.map_err(CommandError::local("set the time of", &path))
            }
        }
    }
}

fn preserved(source: &Entry) -> PreservedAttributes {
    PreservedAttributes { permissions: source.permissions, modified_ms: source.modified_ms }
}
