//! `snapshot restore`: brings entries from a snapshot back to their places, with their attributes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use doldam_client::{
    Cause, Client, ClientError, CopyOptions, FileStatus, FsError, FsPath, Permissions, Preserve,
    RecreatedParents, Restorer,
};
use doldam_proto::trash::is_in_trash;
use futures::StreamExt;

use crate::args::parse_remote;
use crate::command::cp::CopiedRecord;
use crate::command::cp::tree::CopyJob;
use crate::error::{CommandError, CommandResult};
use crate::output::progress::Progress;
use crate::output::summary::Summary;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::transfer::preserve::{DirectoryStack, finish_beside, finish_restore, way};
use crate::transfer::shortfalls::Shortfalls;
use crate::transfer::traversal::{self, Position, Tree, Walk, walk_cluster};
use crate::transfer::{self, Slots, links};
use crate::tree::expansion::expand;
use crate::tree::remote_tree::{RemoteEntry, joined};
use crate::tree::sources::Outcomes;

/// Restore files and directories from a snapshot.
///
/// Missing entries come back with their owner, group, permissions, ACLs, times, extended attributes and quotas. Only a
/// superuser can restore the ownership of other users. An entry that has changed since the snapshot is reported and
/// kept, unless you pass -f. Entries that are newer than the snapshot are never deleted.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam snapshot restore /projects monday                 everything that is missing
  doldam snapshot restore /projects monday a 'b/*.csv'
  doldam snapshot restore -f /projects monday /projects/a  also undo changes")]
pub(crate) struct SnapshotRestoreArgs {
    /// Directory that has the snapshot.
    #[arg(value_name = "DIR", value_parser = parse_remote)]
    pub(crate) directory: String,

    /// Name of the snapshot.
    #[arg(value_name = "NAME")]
    name: String,

    /// Paths or patterns to restore, absolute or relative to DIR.
    #[arg(value_name = "PATH", default_value = ".", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Replace the content and attributes of entries that have changed.
    #[arg(long, short = 'f')]
    overwrite: bool,
}

struct Restore {
    client: Client,
    directory: FsPath,
    snapshot: FsPath,
    overwrite: bool,
    restorer: Restorer,
    parents: RefCell<RecreatedParents>,
    /// Entries whose owner, group or quotas the user may not set.
    incomplete: Cell<u64>,
    progress: Progress,
    shortfalls: Shortfalls,
}

/// A directory in the snapshot, its place, and whether it was missing.
type Directory = (RemoteEntry, FsPath, bool);

pub(super) async fn run(
    session: &mut Session,
    client: &Client,
    args: SnapshotRestoreArgs,
) -> CommandResult {
    let (start, directory) = (session.now(), remote_path(&args.directory)?);
    let snapshot = super::place(&directory, Some(&args.name))?;
    client.stat(&snapshot).await.map_err(CommandError::cluster("open the snapshot", &snapshot))?;
    let restore = Rc::new(Restore {
        client: client.clone(),
        directory,
        snapshot,
        overwrite: args.overwrite,
        restorer: Restorer::new(client),
        parents: RefCell::default(),
        incomplete: Cell::new(0),
        progress: session.progress.clone(),
        shortfalls: session.shortfalls.clone(),
    });
    let typed =
        args.paths.iter().map(|path| restore.in_snapshot(path)).collect::<Result<Vec<_>, _>>()?;
    let (messages, is_verbose) = (session.messages.clone(), session.global.verbose > 0);
    let mut outcomes = Outcomes::default();
    let mut summary = Summary { verb: "restored", ..Summary::default() };
    session.progress.start("restore");
    session.output.ignore_closed_pipe();
    // One argument at a time, because one may contain another.
    for typed in typed {
        let ((way, filling), shared) = (way(), Rc::clone(&restore));
        let sources = expand(client, "restore", &[typed])
            .then(move |found| Rc::clone(&shared).with_parents(found));
        let jobs = traversal::jobs(
            RestoreTree { restore: &restore, way },
            sources.boxed_local(),
            session.progress.clone(),
        );
        let output = &mut session.output;
        let slots = Slots::for_storing(session.settings.parallel);
        let report = |record: Option<CopiedRecord>| {
            let Some(record) = record else { return Ok(()) };
            (summary.files, summary.bytes) = (summary.files + 1, summary.bytes + record.bytes);
            if output.is_json() || is_verbose { output.record(&record) } else { Ok(()) }
        };
        let copying = transfer::run_all(&messages, slots, jobs, |job| restore.file(job), report);
        let finish = async |directory| restore.finish_directory(directory).await;
        outcomes.add(Box::pin(finish_beside(copying, filling, &messages, &finish)).await?);
        finish_restore(client, &messages, restore.parents.take(), restore.incomplete.take())
            .await?;
    }
    session.progress.finish();
    session.shortfalls.warn(&messages);
    if !session.output.is_json() && !session.global.quiet {
        session.output.text(&Summary {
            seconds: session.seconds_since(start),
            failed: outcomes.tally().failed(),
            ..summary
        })?;
    }
    Ok(outcomes.exit_code())
}

impl Restore {
    /// Returns the path or pattern in the snapshot for the argument `typed`.
    fn in_snapshot(&self, typed: &str) -> Result<String, CommandError> {
        let outside = || {
            CommandError::request(
                format!("{typed} is not in {}", self.directory),
                "name a path below the snapshot's directory",
            )
        };
        let base = if typed.starts_with('/') { "" } else { self.directory.as_str() };
        let path = crate::args::cluster_path::join(base, typed).map_err(|_| outside())?;
        let root = [&self.snapshot, &self.directory]
            .into_iter()
            .find(|root| path.starts_with(root))
            .ok_or_else(outside)?;
        Ok(joined(&self.snapshot, path.as_str()[root.as_str().len()..].trim_start_matches('/'))?
            .to_string())
    }

    fn place_of(&self, source: &RemoteEntry) -> Result<FsPath, CommandError> {
        if !source.path.starts_with(&self.snapshot) {
            return Err(CommandError::request(
                format!("{} is not in {}", source.path, self.snapshot),
                "add --literal",
            ));
        }
        joined(&self.directory, source.relative_to(&self.snapshot))
    }

    async fn with_parents(
        self: Rc<Self>,
        found: Result<RemoteEntry, CommandError>,
    ) -> Result<RemoteEntry, CommandError> {
        let source = found?;
        let target = self.place_of(&source)?;
        let created = self.restorer.create_parents(&source.path, &target).await;
        self.parents
            .borrow_mut()
            .append(created.map_err(CommandError::cluster("restore", target))?);
        Ok(source)
    }

    /// Returns `None` if the file is as it was.
    async fn file(&self, job: CopyJob) -> Result<Option<CopiedRecord>, CommandError> {
        let CopyJob { source, target, inside: _inside } = job;
        let (failed, wanted) = (|| CommandError::cluster("restore", &target), &source.status);
        let progress = self.progress.start_file(target.as_str(), Some(wanted.length));
        let current = self.client.try_stat(&target).await.map_err(failed())?;
        let link_target = if wanted.is_link() {
            Some(links::read_in_cluster(&self.client, &source.path).await?)
        } else {
            None
        };
        match (&current, &link_target) {
            (Some(current), _)
                if wanted.digest.is_some()
                    && (current.digest, current.length) == (wanted.digest, wanted.length) =>
            {
                progress.advance()(wanted.length);
                if !self.must_update(&source, &target, current).await? {
                    progress.done();
                    return Ok(None);
                }
            }
            (Some(_), _) if !self.overwrite => return Err(changed(&target, "content")),
            _ if self.reinstate(&source, &target, current.as_ref()).await? => {
                progress.advance()(wanted.length);
            }
            (_, Some(text)) => {
                let created =
                    links::create_in_cluster(&self.client, text, &target, current.is_some()).await;
                created.map_err(failed())?;
                progress.advance()(wanted.length);
            }
            (_, None) => {
                let options = CopyOptions {
                    overwrite: current.is_some(),
                    replication: Some(wanted.replication),
                    block_bytes: Some(wanted.block_bytes),
                    progress: Some(progress.advance()),
                    ..CopyOptions::default()
                };
                // Only a superuser could give a new file back to its owner.
                let copied = match &current {
                    Some(current)
                        if self.has_access(&source, &target, current).await.map_err(failed())? =>
                    {
                        self.client.copy(&source.path, &target, options).await
                    }
                    Some(_) | None => self.client.copy_as_new(&source.path, &target, options).await,
                };
                let report = copied.map_err(failed())?;
                self.shortfalls.note(&self.client, target.as_str(), &report).await;
            }
        }
        self.set_attributes(&source, &target).await?;
        progress.done();
        if let Some(text) = link_target {
            return Ok(Some(CopiedRecord::of_link(&source.path, &target, text)));
        }
        let digest = wanted.digest.map(|digest| digest.to_string());
        Ok(Some(CopiedRecord {
            from: source.path.to_string(),
            to: target.to_string(),
            bytes: wanted.length,
            digest,
            link_target: None,
        }))
    }

    /// Brings back the entry itself if it was deleted or is in a trash. That takes no quota twice, and keeps what
    /// clients cannot copy, such as the rules of a bucket.
    async fn reinstate(
        &self,
        source: &RemoteEntry,
        target: &FsPath,
        current: Option<&FileStatus>,
    ) -> Result<bool, CommandError> {
        // A directory in a trash may have newer entries, which must not come back.
        let moves_within = (!source.status.is_dir()).then_some("");
        let history = self.client.history();
        let replaced = current.map(|current| current.inode);
        match history.reinstate(source.path.as_str(), target.as_str(), replaced, moves_within).await
        {
            Err(error) if error.refusal().and_then(FsError::cause) == Some(Cause::NeedsUpgrade) => {
                Ok(false)
            }
            is_back => is_back.map_err(CommandError::cluster("restore", target)),
        }
    }

    async fn finish_directory(&self, directory: Directory) -> Result<(), CommandError> {
        let (source, target, is_new) = directory;
        let current = async || {
            self.client.stat(&target).await.map_err(CommandError::cluster("restore", &target))
        };
        if is_new || self.must_update(&source, &target, &current().await?).await? {
            self.set_attributes(&source, &target).await?;
        }
        Ok(())
    }

    /// Whether an existing entry has other attributes than in the snapshot. Without -f, that is an error.
    async fn must_update(
        &self,
        source: &RemoteEntry,
        target: &FsPath,
        current: &FileStatus,
    ) -> Result<bool, CommandError> {
        let is_same = self
            .has_attributes(source, target, current)
            .await
            .map_err(CommandError::cluster("restore", target))?;
        if is_same || self.overwrite { Ok(!is_same) } else { Err(changed(target, "attributes")) }
    }

    /// Whether an existing entry has the owner, group, mode and ACL that it has in the snapshot.
    async fn has_access(
        &self,
        source: &RemoteEntry,
        target: &FsPath,
        current: &FileStatus,
    ) -> Result<bool, ClientError> {
        let wanted = &source.status;
        Ok((&wanted.owner, &wanted.group, wanted.permissions)
            == (&current.owner, &current.group, current.permissions)
            && self.client.acl_of(source.path.as_str(), wanted).await?
                == self.client.acl_of(target.as_str(), current).await?)
    }

    async fn has_attributes(
        &self,
        source: &RemoteEntry,
        target: &FsPath,
        current: &FileStatus,
    ) -> Result<bool, ClientError> {
        let (client, wanted) = (&self.client, &source.status);
        let modified = |it: &FileStatus| (!it.is_dir()).then_some(it.modified_ms);
        if modified(wanted) != modified(current)
            || !self.has_access(source, target, current).await?
        {
            return Ok(false);
        }
        let (wanted, current) =
            tokio::try_join!(client.xattrs(&source.path), client.xattrs(target))?;
        Ok(wanted.iter().all(|wanted| current.iter().any(|current| current == wanted)))
    }

    async fn set_attributes(
        &self,
        source: &RemoteEntry,
        target: &FsPath,
    ) -> Result<(), CommandError> {
        let copied = self
            .client
            .copy_attributes(
                source.path.as_str(),
                &source.status,
                target.as_str(),
                Preserve::RESTORE,
            )
            .await;
        let is_complete =
            copied.map_err(CommandError::cluster("restore the attributes of", target))?;
        self.incomplete.set(self.incomplete.get() + u64::from(!is_complete));
        Ok(())
    }
}

fn changed(path: &FsPath, part: &str) -> CommandError {
    CommandError::request(
        format!("{path} exists with other {part} than in the snapshot, and was kept"),
        "add -f to restore it too",
    )
}

struct RestoreTree<'a> {
    restore: &'a Restore,
    way: DirectoryStack<Directory>,
}

impl Tree for RestoreTree<'_> {
    type Source = RemoteEntry;
    type Entry = RemoteEntry;
    type Path = ();
    type Job = CopyJob;

    fn open(&self, source: RemoteEntry) -> Result<((), Walk<RemoteEntry>), CommandError> {
        Ok(((), walk_cluster(&self.restore.client, source)))
    }

    fn plan(
        &mut self,
        _root: &(),
        at: &Position,
        source: RemoteEntry,
    ) -> Result<Option<CopyJob>, CommandError> {
        let (target, inside) = (self.restore.place_of(&source)?, self.way.go_to(&at.relative));
        if at.relative.is_empty() && is_in_trash(&target) {
            return Err(CommandError::request(
                format!("cannot restore {target}: it is in the trash"),
                "copy it with `doldam cp -p`",
            ));
        }
        Ok((!at.is_partial() && !is_in_trash(&target)).then_some(CopyJob {
            source,
            target,
            inside,
        }))
    }

    async fn create_directory(&mut self, at: &Position, job: CopyJob) -> Result<(), CommandError> {
        let client = &self.restore.client;
        let failed = || CommandError::cluster("restore", &job.target);
        let is_back = client.try_stat(&job.target).await.map_err(failed())?.is_none()
            && self.restore.reinstate(&job.source, &job.target, None).await?;
        let is_new = is_back || client.mkdir(&job.target, true).await.map_err(failed())?;
        if is_new && !is_back {
            client.set_permissions(&job.target, Permissions::PRIVATE).await.map_err(failed())?;
        }
        self.way.enter(&at.relative, (job.source, job.target, is_new));
        Ok(())
    }
}
