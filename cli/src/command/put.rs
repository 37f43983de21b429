//! `put`: uploads local files, directories and standard input.

pub(crate) mod tree;

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use doldam_client::{Client, Durability, Permissions, PutOptions, WriteOptions, WriteReport};
use doldam_proto::path::FsPath;
use doldam_runtime::downloaded_link;
use doldam_runtime::printable::escape;
use futures::stream::{self, StreamExt};
use serde::Serialize;

use crate::args::{ParallelArgs, RecursiveFlag, WriteArgs, parse_remote};
use crate::config::Settings;
use crate::error::{CommandError, CommandResult};
use crate::output::messages::Messages;
use crate::output::progress::Progress;
use crate::output::raw_stdin;
use crate::output::size::{human_bytes, human_rate, human_seconds};
use crate::output::summary::Summary;
use crate::session::Session;
use crate::transfer::ahead::Ahead;
use crate::transfer::destination::{Existing, Names, Placement, place, remote_path};
use crate::transfer::preserve::{self, PreservedAttributes};
use crate::transfer::resume::{self, LeaseWait, earlier_copy};
use crate::transfer::shortfalls::Shortfalls;
use crate::transfer::streaming::{self, StreamFailure};
use crate::transfer::{self, Job, Slots, growth, links, traversal};
use crate::tree::local_tree::{self, FoundPaths, LocalKind};
use crate::tree::sources::Outcomes;
use tree::{PutJob, PutTree};

/// Upload local files and directories to the cluster.
///
/// Each file appears atomically, even when it replaces another. As with `cp`, if REMOTE is an existing directory, the
/// sources are copied into it. Symbolic links are followed, unless you pass --links or a download created them.
///
/// A new file or directory gets the permissions of its source, minus --umask. A replaced file keeps its own, except
/// for the group or others if they cannot read the source.
///
/// If a file grows during the upload, the bytes that existed at the start are stored, with a warning.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
#[command(after_help = "\
Examples:
  doldam put backup.tar /backups/              into an existing directory
  doldam put -p photos /archive/2026/photos    a directory, creating missing parents
  doldam put 'logs/*.gz' /logs/                a quoted pattern, expanded by doldam
  tar c data | doldam put -f - /data.tar       from standard input, replacing the file
  doldam put --resume disk.img /images/        resume an interrupted upload
  doldam put --durability one --replication 2 x /scratch/x")]
pub(crate) struct PutArgs {
    /// Local files, directories or patterns; `-` is standard input.
    #[arg(required = true, num_args = 1.., value_name = "LOCAL")]
    pub(crate) sources: Vec<PathBuf>,

    /// Destination: an existing directory, or the path of the new file or directory.
    #[arg(value_name = "REMOTE", value_parser = parse_remote)]
    pub(crate) target: String,

    /// Replace existing files.
    #[arg(long, short = 'f')]
    pub(crate) overwrite: bool,

    /// Create missing parent directories of REMOTE. Also create REMOTE itself if it ends with a slash or there are
    /// several sources.
    #[arg(long, short = 'p')]
    parents: bool,

    /// Preserve the exact permissions and the modification times of files and directories.
    ///
    /// Owners, groups and access times are not preserved.
    #[arg(long)]
    preserve: bool,

    /// Store symbolic links as links, instead of following them.
    #[arg(long)]
    links: bool,

    /// Resume an interrupted upload, skipping the leading blocks whose hashes match the local file.
    ///
    /// Files larger than 128 MiB can be resumed after any interruption. Smaller files can be resumed only if the first
    /// attempt also used --resume.
    #[arg(long)]
    resume: bool,

    #[command(flatten)]
    write: WriteArgs,

    #[command(flatten)]
    parallel: ParallelArgs,

    #[command(flatten)]
    _habit: RecursiveFlag,
}

impl PutArgs {
    /// Whether `source` is uploaded as a directory.
    fn is_directory(&self, source: &Path) -> bool {
        let is_link = if self.links { source.is_symlink() } else { downloaded_link::is_at(source) };
        source.is_dir() && !is_link
    }

    /// Whether the upload can be resumed, which is the case unless it reads standard input.
    pub(crate) fn is_resumable(&self) -> bool {
        !self.sources.iter().any(|source| is_stdin(source))
    }
}

/// An uploaded file.
#[derive(Debug, Default, Serialize)]
pub(crate) struct StoredRecord {
    /// Local path, or `-` for standard input.
    source: String,
    /// Path in the cluster.
    path: String,
    /// Length in bytes.
    bytes: u64,
    /// Bytes that were already stored and were not uploaded again.
    saved_bytes: u64,
    /// BLAKE3 digest, as `b3sum` prints it.
    digest: Option<String>,
    /// Target of a symbolic link; otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    link_target: Option<String>,
    /// Replication factor.
    replication: u32,
    /// Lowest number of replicas that any written block reached; null if a block is under-replicated and its replicas
    /// could not be counted.
    replicas: Option<u32>,
    /// Block size in bytes.
    block_bytes: u64,
    /// How many replicas were synced to disk before the write was acknowledged: `all`, `one` or `memory`.
    durability: Option<Durability>,
    /// Number of under-replicated blocks. They are re-replicated in the background.
    under_replicated_blocks: u32,
    /// Number of blocks that were resent from the start because no remaining datanode had a partial replica.
    rewritten_blocks: u32,
    /// Number of blocks whose write continued on other datanodes after one failed or was too slow.
    recovered_blocks: u32,
    /// Elapsed time in seconds.
    seconds: f64,
}

impl fmt::Display for StoredRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(target) = &self.link_target {
            return write!(
                formatter,
                "stored {}: a symbolic link to {}",
                self.path,
                escape(target)
            );
        }
        write!(
            formatter,
            "stored {}: {} in {} ({}), replication {}",
            self.path,
            human_bytes(self.bytes),
            human_seconds(self.seconds),
            human_rate(self.bytes - self.saved_bytes, self.seconds),
            self.replication,
        )?;
        match self.replicas {
            Some(replicas) if replicas >= self.replication => {}
            Some(replicas) => write!(formatter, " ({replicas} reached)")?,
            None => formatter.write_str(" (not reached)")?,
        }
        if let Some(durability) = self.durability {
            write!(formatter, ", durability {durability}")?;
        }
        if let Some(digest) = &self.digest {
            write!(formatter, ", blake3 {digest}")?;
        }
        Ok(())
    }
}

/// Uploads the sources.
///
/// # Errors
/// Fails if the upload cannot start. Failures of individual files are reported and affect only the exit code.
pub(crate) async fn run(session: &mut Session, args: PutArgs) -> CommandResult {
    let start = session.now();
    let target = remote_path(&args.target)?;
    let mut outcomes = Outcomes::default();
    let mut sources = expand_sources(&args)?;
    let first = outcomes.look_ahead(session, &mut sources).await;
    if first.is_empty() {
        return Ok(outcomes.exit_code());
    }
    let settings = session.settings.clone().with_write(&args.write).with_parallel(&args.parallel);
    let store = Store {
        shortfalls: session.shortfalls.clone(),
        client: session.connect().await?,
        options: put_options(&settings, &args),
        preserve: args.preserve,
        resumes: args.resume,
        lease_wait: LeaseWait::new(&session.messages, &session.seams),
        progress: session.progress.clone(),
        messages: session.messages.clone(),
        clock: session.seams.clone(),
    };
    let count = outcomes.count_sources(&args.sources, &first);
    let placement = find_place(&store.client, &args, &first, &target, count).await?;
    let names = Names::new("store", target.as_str(), args.overwrite);
    outcomes.reject_name_collisions(session, &mut sources, count, &args.sources, names).await;

    session.progress.start("put");
    session.output.ignore_closed_pipe();
    let (way, filling) = preserve::way();
    let tree = PutTree {
        client: store.client.clone(),
        target,
        placement,
        parents: args.parents,
        keeps_links: args.links,
        way: args.preserve.then_some(way),
        ahead: Ahead::default(),
    };
    let jobs = traversal::jobs(tree, sources, session.progress.clone());
    let slots = Slots::for_storing(settings.parallel);
    let several = count > 1 || !is_one_file(&args.sources[0]);
    let verbose = session.global.verbose > 0;
    let mut totals = Totals::default();
    let messages = session.messages.clone();
    let (output, quiet) = (&mut session.output, session.global.quiet);
    let transferred = Box::pin(transfer::run_all(
        &messages,
        slots,
        jobs,
        |job| store.store(job),
        |record| {
            totals.add(&record);
            if output.is_json() || (!quiet && (verbose || !several)) {
                output.record(&record)?;
            }
            Ok(())
        },
    ));
    let finish = async |(target, kept)| store.finish(target, kept).await;
    outcomes.add(preserve::finish_beside(transferred, filling, &messages, &finish).await?);
    session.progress.finish();
    session.shortfalls.warn(&messages);
    if !session.output.is_json() && !quiet {
        let (failed, seconds) = (outcomes.tally().failed(), session.seconds_since(start));
        let (files, bytes) = (totals.files, totals.bytes - totals.saved);
        let summary = Summary { verb: "stored", files, bytes, seconds, failed };
        print_totals(session, several.then_some(summary), totals.saved)?;
    }
    Ok(outcomes.exit_code())
}

fn print_totals(
    session: &mut Session,
    summary: Option<Summary>,
    saved: u64,
) -> Result<(), CommandError> {
    if let Some(summary) = summary {
        session.output.text(&summary)?;
    }
    if saved > 0 {
        session.output.text(&resume::saved_line(saved, "sent"))?;
    }
    Ok(())
}

/// Decides whether the sources are copied into the target directory, or a single source is copied under the target's
/// name. `sources` holds only the first one or two sources.
async fn find_place(
    client: &Client,
    args: &PutArgs,
    sources: &[PathBuf],
    target: &FsPath,
    count: usize,
) -> Result<Placement, CommandError> {
    let existing = existing(client, target).await?;
    // If the source is a directory, a target that ends with a slash can still be its new name, so ignore the slash.
    let is_dir = sources.first().is_some_and(|source| args.is_directory(source));
    let typed = if is_dir { target.as_str() } else { &args.target };
    let needs_directory = count > 1 || typed.ends_with('/');
    let is_created = args.parents && needs_directory && existing == Existing::Nothing;
    let existing = if is_created { Existing::Directory } else { existing };
    let placement = place(typed, existing, count)?;
    if !args.is_resumable() && existing == Existing::Directory {
        return Err(CommandError::request(
            format!("{target} is a directory, and standard input has no name"),
            "specify the path of the file to create",
        ));
    }
    let may_be_copy = args.resume && existing == Existing::Directory && !args.target.ends_with('/');
    if let [source] = sources
        && count == 1
        && may_be_copy
        && is_dir
        && let Some(name) = tree::source_name(source)?
        && earlier_copy::in_cluster(client, source, &name, target).await?
    {
        return Ok(Placement::As);
    }
    Ok(placement)
}

/// Expands the source arguments into local paths. `-` (standard input) must be the only source.
fn expand_sources(args: &PutArgs) -> Result<FoundPaths, CommandError> {
    if args.is_resumable() {
        return Ok(local_tree::expand(args.sources.clone()));
    }
    if args.sources.len() > 1 {
        return Err(CommandError::request(
            "standard input (`-`) cannot be one of several sources",
            "upload it separately, or write `./-` for a file with that name",
        ));
    }
    if args.resume {
        return Err(CommandError::request(
            "standard input (`-`) cannot be read twice, so --resume cannot be used",
            "omit --resume, or upload from a file",
        ));
    }
    Ok(stream::iter(args.sources.clone()).map(Ok).boxed_local())
}

fn is_stdin(source: &Path) -> bool {
    source.as_os_str() == "-"
}

/// Whether `source` is a single file or stream, rather than a directory.
fn is_one_file(source: &Path) -> bool {
    is_stdin(source) || matches!(local_tree::kind(source), Ok(kind) if kind != LocalKind::Directory)
}

/// Returns whether `target` is a file, is a directory, or does not exist.
///
/// # Errors
/// Fails if the cluster does not respond.
pub(crate) async fn existing(client: &Client, target: &FsPath) -> Result<Existing, CommandError> {
    let status = client.try_stat(target).await.map_err(CommandError::cluster("stat", target))?;
    Ok(match status {
        None => Existing::Nothing,
        Some(status) if status.is_dir() => Existing::Directory,
        Some(_) => Existing::File,
    })
}

/// Returns the replication factor, block size and durability for new files from `settings`.
pub(crate) fn write_options(settings: &Settings) -> WriteOptions {
    WriteOptions {
        replication: settings.replication,
        block_bytes: settings.block_bytes,
        durability: settings.durability,
        ..WriteOptions::default()
    }
}

fn put_options(settings: &Settings, args: &PutArgs) -> PutOptions {
    let create = WriteOptions {
        overwrite: args.overwrite,
        parents: args.parents,
        ..write_options(settings)
    };
    let options = PutOptions { create, ..PutOptions::default() };
    match settings.parallel {
        Some(parallel) => PutOptions { parallel, ..options },
        None => options,
    }
}

/// The state shared by all file uploads.
struct Store {
    shortfalls: Shortfalls,
    client: Client,
    options: PutOptions,
    preserve: bool,
    resumes: bool,
    lease_wait: LeaseWait,
    progress: Progress,
    messages: Messages,
    clock: doldam_runtime::Seams,
}

impl Store {
    async fn store(&self, job: PutJob) -> Result<StoredRecord, CommandError> {
        let start = self.clock.clock.now();
        let progress = self.progress.start_file(job.target.as_str(), job.bytes());
        if job.kind == LocalKind::Link {
            let stored = self.link(&job).await?;
            progress.done();
            return Ok(stored);
        }
        let mut options = self.options.clone();
        options.progress = Some(progress.advance());
        let is_kept = self.preserve && !is_stdin(&job.source);
        let kept = is_kept.then(|| PreservedAttributes::for_upload(&job.source)).transpose()?;
        // Keep the file writable by its owner for now, because resuming the upload needs that.
        options.create.permissions = kept.map(|kept| preserve::writable(kept.permissions));
        let report = if let LocalKind::File(bytes) = job.kind {
            options.resume = resume::choose(self.resumes, bytes);
            let put = || self.client.put_prefix(&job.source, &job.target, options.clone());
            let stored = if self.resumes {
                self.lease_wait.retry_until_lease_expires(put).await
            } else {
                put().await
            };
            let (report, prefix) = stored.map_err(CommandError::cluster("store", &job.target))?;
            growth::warn(&self.messages, &job.source, prefix);
            report
        } else {
            self.stream(&job, &options).await?
        };
        if let Some(kept) = kept {
            kept.set_in_cluster(&self.client, &job.target, report.status.clone()).await?;
        }
        progress.done();
        let seconds = self.clock.clock.now().saturating_sub(start).as_secs_f64();
        let replicas = self.shortfalls.note(&self.client, job.target.as_str(), &report).await;
        let stored = record(&job, &report, replicas, seconds);
        // Releasing the guard allows the parent directory's attributes to be set.
        drop(job.inside);
        Ok(stored)
    }

    /// Stores a local symbolic link as a link.
    async fn link(&self, job: &PutJob) -> Result<StoredRecord, CommandError> {
        let text = links::read_local(&job.source)?;
        let path = &job.target;
        let is_stored = self.resumes
            && links::read_in_cluster(&self.client, path).await.is_ok_and(|found| found == text);
        if !is_stored {
            let WriteOptions { overwrite, parents, .. } = self.options.create;
            let created = if parents {
                links::create_with_parents(&self.client, &text, path, overwrite).await
            } else {
                links::create_in_cluster(&self.client, &text, path, overwrite).await
            };
            created.map_err(CommandError::cluster("store", path))?;
        }
        Ok(StoredRecord {
            source: job.source.display().to_string(),
            path: path.to_string(),
            link_target: Some(text),
            replicas: Some(0),
            ..StoredRecord::default()
        })
    }

    /// Sets a directory's preserved attributes, after all its contents are uploaded.
    async fn finish(&self, target: FsPath, kept: PreservedAttributes) -> Result<(), CommandError> {
        let now = self.client.stat(&target).await;
        let now = now.map_err(CommandError::cluster("stat", &target))?;
        kept.set_in_cluster(&self.client, &target, now).await
    }

    /// Uploads a source that can only be read sequentially, such as a pipe or standard input.
    async fn stream(
        &self,
        job: &PutJob,
        options: &PutOptions,
    ) -> Result<WriteReport, CommandError> {
        let source = if is_stdin(&job.source) { raw_stdin() } else { open_pipe(&job.source).await };
        let source = source.map_err(CommandError::local("read", &job.source))?;
        let mut create = options.create.clone();
        let found = source.metadata().map_err(CommandError::local("read", &job.source))?;
        if found.is_file() && !self.client.config().ignore_source_permissions {
            create.source_permissions = Permissions::new(found.mode() & 0o777 | 0o600);
        }
        let writer = self.client.create(&job.target).options(create).open().await;
        let writer = writer.map_err(CommandError::cluster("store", &job.target))?;
        let nobody: crate::output::progress::Advance = std::sync::Arc::new(|_| ());
        let advance = options.progress.as_ref().unwrap_or(&nobody);
        streaming::store(source, writer, advance).await.map_err(|failure| match failure {
            StreamFailure::Local(error) => CommandError::local("read", &job.source)(error),
            StreamFailure::Cluster(error) => CommandError::cluster("store", &job.target)(error),
        })
    }
}

/// Opens a named pipe on a separate thread, because the call blocks until the pipe has a writer.
async fn open_pipe(path: &Path) -> std::io::Result<std::fs::File> {
    let path = path.to_owned();
    let opened = tokio::task::spawn_blocking(move || std::fs::File::open(path)).await;
    opened.unwrap_or_else(|stopped| Err(std::io::Error::other(stopped)))
}

fn record(job: &PutJob, report: &WriteReport, replicas: Option<u32>, seconds: f64) -> StoredRecord {
    StoredRecord {
        source: job.source.display().to_string(),
        path: job.target.to_string(),
        bytes: report.status.length,
        saved_bytes: report.status.length - report.bytes,
        digest: report.status.digest.map(|digest| digest.to_string()),
        link_target: None,
        replication: report.status.replication,
        replicas,
        block_bytes: report.status.block_bytes,
        durability: report.status.durability,
        under_replicated_blocks: report.under_replicated_blocks,
        rewritten_blocks: report.rewritten_blocks,
        recovered_blocks: report.recovered_blocks,
        seconds,
    }
}

/// The totals over all uploaded files.
#[derive(Default)]
struct Totals {
    files: u64,
    bytes: u64,
    saved: u64,
}

impl Totals {
    fn add(&mut self, record: &StoredRecord) {
        self.files += 1;
        self.bytes += record.bytes;
        self.saved += record.saved_bytes;
    }
}
