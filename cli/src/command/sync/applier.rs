//! Applies the planner's changes: brings the content and attributes of one entry of the target up to date.

use std::path::Path;

use doldam_client::{
    AppliedAttributes, Client, FsPath, GetOptions, Permissions, PutOptions, Resume,
    SourceAttributes, WriteOptions, WriteReport,
};
use futures::future::LocalBoxFuture;

use super::SyncArgs;
use super::change::{Action, Change, ChangeRecord, Entry, Kind, Ownership, Step};
use super::endpoints::{Root, cluster_path};
use super::source::SourceTree;
use super::target::{Target, refuse_links, set_permissions};
use crate::command::put::write_options;
use crate::config::Settings;
use crate::error::CommandError;
use crate::output::messages::Messages;
use crate::output::progress::{Advance, Progress};
use crate::session::Session;
use crate::transfer::growth;
use crate::transfer::new_directory::fillable;
use crate::transfer::preserve::{apply_in_cluster, writable};
use crate::transfer::resume::{LeaseWait, choose};
use crate::transfer::shortfalls::Shortfalls;
use crate::tree::local_tree::below;

/// Makes entries of `target` equal to those of `source`.
pub(super) struct Applier {
    pub(super) source: SourceTree,
    pub(super) target: Target,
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

impl Applier {
    pub(super) fn new(
        session: &Session,
        settings: &Settings,
        source: SourceTree,
        target: Target,
        args: &SyncArgs,
    ) -> Self {
        let SyncArgs { checksum, dry_run, preserve, .. } = *args;
        let create = WriteOptions { overwrite: true, ..write_options(settings) };
        let mut put = PutOptions { create, ..PutOptions::default() };
        let mut get = GetOptions { overwrite: true, preserve, ..GetOptions::default() };
        if let Some(parallel) = args.bandwidth().map(|_| 1).or(settings.parallel) {
            put.parallel = parallel;
            get.parallel = parallel;
        }
        Self {
            source,
            target,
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

    /// Applies the change of `step`, unless this is a dry run, and returns its record.
    pub(super) async fn apply(&self, step: Step) -> Result<ChangeRecord, CommandError> {
        // The guard lives until the change is done.
        let Step { change, inside: _inside } = step;
        let (source, target) = match change {
            Change::Deleted(target) => return Ok(record(Action::Delete, &target)),
            Change::Copy { source, target } => (source, target),
        };
        if let Some(target) = target.as_ref().filter(|_| source.is_dir()) {
            return Ok(record(self.update(&source, target).await?, &source));
        }
        let progress = self.progress.start_file(&source.relative, Some(source.bytes));
        let done = match &target {
            Some(target) if self.has_same_content(&source, target).await? => {
                progress.advance()(source.bytes);
                record(self.update(&source, target).await?, &source)
            }
            _ if self.dry_run => record(Action::Copy, &source),
            _ => {
                let (bytes, saved_bytes) =
                    self.copy(&source, target.as_ref(), progress.advance()).await?;
                ChangeRecord { bytes, saved_bytes, ..record(Action::Copy, &source) }
            }
        };
        progress.done();
        Ok(done)
    }

    async fn has_same_content(&self, source: &Entry, target: &Entry) -> Result<bool, CommandError> {
        if !self.checksum && source.looks_like(target) {
            return Ok(true);
        }
        // One of the two is in the cluster. Without its digest, reading the other is pointless.
        if source.bytes != target.bytes || source.digest.or(target.digest).is_none() {
            return Ok(false);
        }
        Ok(self.source.digest(source).await? == self.target.root.digest(target).await?)
    }

    /// Updates the attributes of a directory, or of a file whose content is up to date.
    async fn update(&self, source: &Entry, target: &Entry) -> Result<Action, CommandError> {
        if source.kind == Kind::Link {
            return Ok(Action::None);
        }
        let wanted = source.attributes(self.preserve);
        let time_differs = !source.is_dir() && source.modified_ms != target.modified_ms;
        let acl_differs = (source.has_acl || target.has_acl)
            && self.target.lacks_acl(&source.relative, wanted.clone()).await?;
        let action = |owner_differs, wanted: &SourceAttributes| {
            if owner_differs {
                Action::Owner
            } else if acl_differs
                || wanted.permissions.is_some_and(|wanted| wanted != target.permissions)
            {
                Action::Mode
            } else if time_differs {
                Action::Time
            } else {
                Action::None
            }
        };
        let planned = action(!source.ownership.is_met_by(&target.ownership), &wanted);
        if self.dry_run || planned == Action::None || (source.is_dir() && planned == Action::Mode) {
            return Ok(planned);
        }
        let step = if source.is_dir() {
            // `finish_directory` sets the other attributes, and also reports if changing the owner was denied.
            let SourceAttributes { owner, group, .. } = wanted.clone();
            SourceAttributes { owner, group, ..SourceAttributes::default() }
        } else {
            // Access times are never compared, because reading the source changes them.
            SourceAttributes {
                accessed_ms: wanted.accessed_ms.filter(|_| time_differs),
                ..wanted.clone()
            }
        };
        let Some(applied) = self.target.set_attributes(source, step).await? else {
            return Ok(planned);
        };
        if !source.is_dir() {
            self.report_refusal(source, &applied);
        }
        let group = applied.status.group;
        let wanted = wanted.for_group(&group);
        let ownership = Ownership { owner: Some(applied.status.owner), group: Some(group) };
        Ok(action(planned == Action::Owner && ownership != target.ownership, &wanted))
    }

    fn report_refusal(&self, source: &Entry, applied: &AppliedAttributes) {
        if let (SourceTree::Hdfs(tree), Some(refusal)) = (&self.source, &applied.refusal) {
            tree.report_ownership(source, refusal);
        }
    }

    /// Copies a file or link. Returns its length, and how many of its bytes an earlier attempt had transferred.
    async fn copy(
        &self,
        source: &Entry,
        target: Option<&Entry>,
        advance: Advance,
    ) -> Result<(u64, u64), CommandError> {
        let relative = source.relative.as_str();
        match (&self.source, &self.target.root) {
            (SourceTree::Native { root, .. }, _) if source.kind == Kind::Link => {
                let text = root.read_link(relative).await?;
                self.target.create_link(relative, &text, target.is_some()).await.map(|()| (0, 0))
            }
            (
                SourceTree::Native { root: Root::Cluster(client, from), .. },
                Root::ThisMachine(to),
            ) => {
                let path = cluster_path(from, relative)?;
                refuse_links(to, relative)?;
                let options = GetOptions {
                    resume: resumption(source),
                    progress: Some(advance),
                    ..self.get.clone()
                };
                let report = client.get_file(&path, &below(to, relative), options).await;
                let report = report.map_err(CommandError::cluster("get", &path))?;
                if !self.preserve {
                    self.target.set_attributes(source, source.attributes(false)).await?;
                }
                Ok((report.status.length, report.kept_bytes))
            }
            (
                SourceTree::Native { root: Root::ThisMachine(from), .. },
                Root::Cluster(client, to),
            ) => {
                let path = cluster_path(to, relative)?;
                let local = below(from, relative);
                let upload = self.upload(client, source, &local, &path, advance);
                self.store(client, source, target, &path, Box::pin(upload)).await
            }
            (SourceTree::Hdfs(tree), Root::Cluster(client, to)) => {
                let path = cluster_path(to, relative)?;
                self.store(
                    client,
                    source,
                    target,
                    &path,
                    Box::pin(tree.upload(source, &path, advance)),
                )
                .await
            }
            _ => unreachable!("exactly one end of a sync is in the cluster"),
        }
    }

    /// Uploads the `local` file. Also returns how many of its bytes an earlier attempt had transferred.
    async fn upload(
        &self,
        client: &Client,
        source: &Entry,
        local: &Path,
        path: &FsPath,
        advance: Advance,
    ) -> Result<(WriteReport, u64), CommandError> {
        let mut options =
            PutOptions { resume: resumption(source), progress: Some(advance), ..self.put.clone() };
        options.create.permissions = self.preserve.then(|| writable(source.permissions));
        let put = || client.put_prefix(local, path, options.clone());
        let stored = self.lease_wait.retry_until_lease_expires(put).await;
        let (report, prefix) = stored.map_err(CommandError::cluster("store", path))?;
        growth::warn(&self.messages, local, prefix);
        let saved_bytes = report.status.length - report.bytes;
        Ok((report, saved_bytes))
    }

    /// Runs `upload`, which replaces `target` at `path`, and gives the copy the attributes of `source`.
    async fn store(
        &self,
        client: &Client,
        source: &Entry,
        target: Option<&Entry>,
        path: &FsPath,
        upload: LocalBoxFuture<'_, Result<(WriteReport, u64), CommandError>>,
    ) -> Result<(u64, u64), CommandError> {
        // With `--preserve`, the existing copy may be read-only like its source. Make it writable first, because
        // replacing a file requires write permission.
        let is_read_only = |old: &Permissions| self.preserve && writable(*old) != *old;
        let read_only = target.map(|target| target.permissions).filter(is_read_only);
        if let Some(old) = read_only {
            set_permissions(client, path, writable(old)).await?;
        }
        let stored = upload.await;
        if let (Err(_), Some(old)) = (&stored, read_only) {
            // Ignore a failure to restore the permissions: the next sync corrects them, and the upload's error matters
            // more.
            drop(set_permissions(client, path, old).await);
        }
        let (report, saved_bytes) = stored?;
        self.shortfalls.note(client, path.as_str(), &report).await;
        let bytes = report.status.length;
        let applied =
            apply_in_cluster(client, path, report.status, source.attributes(self.preserve)).await?;
        self.report_refusal(source, &applied);
        Ok((bytes, saved_bytes))
    }

    /// Creates the target directory at `relative` if necessary, and gives its owner full access so that it can be
    /// filled. Returns its source.
    pub(super) async fn open_directory(&self, relative: &str) -> Result<Entry, CommandError> {
        let source = self.source.directory(relative).await?;
        let choose = |current: Option<Permissions>| match source.origin {
            // The permissions from HDFS are meant for an owner and a group that the directory may not have yet.
            Some(_) => current.map_or(Permissions::PRIVATE, fillable),
            None => fillable(source.permissions),
        };
        self.target.open_directory(relative, choose).await?;
        Ok(source)
    }

    /// Gives a target directory the attributes of `source`, after everything in it is done.
    pub(super) async fn finish_directory(&self, source: Entry) -> Result<(), CommandError> {
        if let Some(applied) = self.target.set_attributes(&source, source.attributes(true)).await? {
            self.report_refusal(&source, &applied);
        }
        Ok(())
    }
}

fn record(action: Action, entry: &Entry) -> ChangeRecord {
    ChangeRecord { action, path: entry.relative.clone(), bytes: entry.bytes, saved_bytes: 0 }
}

/// Resuming takes extra requests, which are not worthwhile for small files.
fn resumption(source: &Entry) -> Resume {
    match choose(false, source.bytes) {
        Resume::Never => Resume::Never,
        Resume::Later | Resume::Now => Resume::Now,
    }
}
