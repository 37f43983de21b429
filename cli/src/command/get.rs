//! `get`: downloads files and directories, or writes files to standard output.

mod operands;
pub(crate) mod tree;

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use doldam_client::{Client, FsPath, GetOptions, ReadReport};
use doldam_runtime::Seams;
use doldam_runtime::printable::escape;
use serde::Serialize;

use crate::args::{ParallelArgs, RecursiveFlag};
use crate::command::cat;
use crate::error::{CommandError, CommandResult};
use crate::output::progress::Progress;
use crate::output::size::{human_bytes, human_rate, human_seconds};
use crate::output::summary::{Summary, VerificationRecord};
use crate::session::Session;
use crate::transfer::destination::{Existing, Names, Placement, place};
use crate::transfer::preserve::{self, PreservedAttributes};
use crate::transfer::resume::{self, earlier_copy};
use crate::transfer::{self, Slots, links, traversal};
use crate::tree::expansion::expand_files;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use operands::Operands;
use tree::{GetJob, GetTree};

/// Download files and directories from the cluster.
///
/// Every byte is verified against the namenode's checksums before it is written, and each local file appears
/// atomically. As with `cp`, if LOCAL is an existing directory, the sources are copied into it.
///
/// A new file or directory gets the permissions of its source, minus the umask. A replaced file keeps its own, except
/// for the group or others if they cannot read the source.
///
/// Symbolic links are recreated after the files. No later download writes through them.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
#[command(override_usage = "doldam get [OPTIONS] <REMOTE>... [LOCAL]")]
#[command(after_help = "\
Examples:
  doldam get /backups/backup.tar               into the current directory
  doldam get /archive/2026/photos photos       a directory, recursively
  doldam get '/logs/2026-*/*.gz' logs/         files that match a pattern
  doldam get /data.tar - | tar x               to standard output
  doldam get --resume /images/disk.img .       resume an interrupted download")]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) operands: Operands,

    /// Replace existing local files and links.
    #[arg(long, short = 'f')]
    pub(crate) overwrite: bool,

    /// Preserve the exact permissions and the modification times of files and directories.
    ///
    /// Owners, groups and access times are not preserved.
    #[arg(long)]
    preserve: bool,

    /// Sync each local file to disk before giving it its final name.
    #[arg(long)]
    sync: bool,

    /// Resume an interrupted download, skipping data whose hashes already match.
    ///
    /// Files larger than 128 MiB can be resumed after any interruption. Smaller files can be resumed only if the first
    /// attempt also used --resume.
    #[arg(long)]
    resume: bool,

    #[command(flatten)]
    parallel: ParallelArgs,

    #[command(flatten)]
    _habit: RecursiveFlag,
}

impl GetArgs {
    /// Whether downloaded data is kept after an interruption.
    pub(crate) fn is_resumable(&self) -> bool {
        self.operands.target.as_os_str() != "-"
    }
}

/// A downloaded file.
#[derive(Debug, Default, Serialize)]
pub(crate) struct FetchedRecord {
    /// Path in the cluster.
    path: String,
    /// Local path.
    target: String,
    /// Length in bytes.
    bytes: u64,
    /// Bytes that were already present and were not downloaded again.
    saved_bytes: u64,
    /// BLAKE3 digest, as `b3sum` prints it.
    digest: Option<String>,
    /// Target of a symbolic link; otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    link_target: Option<String>,
    /// Verification and failover statistics.
    #[serde(flatten)]
    verification: VerificationRecord,
    /// Elapsed time in seconds.
    seconds: f64,
}

impl fmt::Display for FetchedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(target) = &self.link_target {
            return write!(
                formatter,
                "fetched {}: a symbolic link to {}",
                self.path,
                escape(target)
            );
        }
        write!(
            formatter,
            "fetched {}: {} in {} ({}), verified{}",
            self.path,
            human_bytes(self.bytes),
            human_seconds(self.seconds),
            human_rate(self.bytes - self.saved_bytes, self.seconds),
            self.verification.failover_summary(),
        )?;
        match &self.digest {
            Some(digest) => write!(formatter, ", blake3 {digest}"),
            None => Ok(()),
        }
    }
}

/// Downloads the sources.
///
/// # Errors
/// Fails if the download cannot start. Failures of individual files are reported and affect only the exit code.
pub(crate) async fn run(session: &mut Session, args: GetArgs) -> CommandResult {
    if !args.is_resumable() {
        return cat::stream_out(session, &args.operands.sources).await;
    }
    let start = session.now();
    let settings = session.settings.clone().with_parallel(&args.parallel);
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let operands = &args.operands.sources;
    let mut sources = expand_files(&client, "get", operands);
    let first = outcomes.look_ahead(session, &mut sources).await;
    if first.is_empty() {
        return Ok(outcomes.exit_code());
    }
    let count = outcomes.count_sources(operands, &first);
    let placement = find_place(&client, &args, &first, count).await?;
    let names = Names::new("get", &args.operands.target, args.overwrite);
    outcomes.reject_name_collisions(session, &mut sources, count, operands, names).await;
    let several = count > 1 || first[0].status.is_dir();
    session.progress.start("get");
    session.output.ignore_closed_pipe();
    let (way, filling) = preserve::way();
    let way = args.preserve.then_some(way);
    let tree =
        GetTree { client: client.clone(), target: args.operands.target.clone(), placement, way };
    let jobs = traversal::jobs(tree, sources, session.progress.clone());
    let slots = Slots::new(settings.parallel);
    let fetch = Fetch {
        client,
        options: get_options(settings.parallel, &args),
        resumes: args.resume,
        progress: session.progress.clone(),
        seams: session.seams.clone(),
    };
    let (quiet, verbose) = (session.global.quiet, session.global.verbose > 0);
    let messages = session.messages.clone();
    let [mut files, mut bytes, mut saved] = [0_u64; 3];
    let output = &mut session.output;
    let transferred = Box::pin(transfer::run_all(
        &messages,
        slots,
        jobs,
        |job| fetch.fetch(job),
        |record| {
            files += 1;
            bytes += record.bytes - record.saved_bytes;
            saved += record.saved_bytes;
            for text in record.verification.warnings(&record.path, true) {
                messages.warn(&text);
            }
            if output.is_json() || (!quiet && (verbose || !several)) {
                output.record(&record)?;
            }
            Ok(())
        },
    ));
    let finish =
        async |(target, kept): (PathBuf, PreservedAttributes)| kept.set_on_this_machine(&target);
    outcomes.add(preserve::finish_beside(transferred, filling, &messages, &finish).await?);
    session.progress.finish();
    if several && !session.output.is_json() && !quiet {
        let (failed, seconds) = (outcomes.tally().failed(), session.seconds_since(start));
        session.output.text(&Summary { verb: "fetched", files, bytes, seconds, failed })?;
    }
    if saved > 0 && !session.output.is_json() && !quiet {
        session.output.text(&resume::saved_line(saved, "fetched"))?;
    }
    Ok(outcomes.exit_code())
}

/// Decides whether the sources are copied into the target directory, or a single source is copied under the target's
/// name. `sources` holds only the first one or two sources.
async fn find_place(
    client: &Client,
    args: &GetArgs,
    sources: &[RemoteEntry],
    count: usize,
) -> Result<Placement, CommandError> {
    let typed = args.operands.target.to_string_lossy();
    let existing = existing(&args.operands.target);
    // `get DIR NEW/` names the copy NEW, as `get DIR NEW` does, so the trailing slash is ignored for a directory.
    let is_dir = sources.first().is_some_and(|source| source.status.is_dir());
    let name = if is_dir { typed.trim_end_matches('/') } else { &typed };
    let placement = place(name, existing, count)?;
    let may_be_copy = args.resume && existing == Existing::Directory && !typed.ends_with('/');
    if let [source] = sources
        && count == 1
        && may_be_copy
        && source.status.is_dir()
        && earlier_copy::on_this_machine(client, source, &args.operands.target).await?
    {
        return Ok(Placement::As);
    }
    Ok(placement)
}

fn existing(target: &Path) -> Existing {
    match fs::metadata(target) {
        Ok(metadata) if metadata.is_dir() => Existing::Directory,
        Ok(_) => Existing::File,
        Err(_) => Existing::Nothing,
    }
}

fn get_options(parallel: Option<usize>, args: &GetArgs) -> GetOptions {
    let GetArgs { overwrite, preserve, sync, .. } = *args;
    let options = GetOptions { overwrite, preserve, sync, ..GetOptions::default() };
    match parallel {
        Some(parallel) => GetOptions { parallel, ..options },
        None => options,
    }
}

/// The state shared by all file downloads.
struct Fetch {
    client: Client,
    options: GetOptions,
    resumes: bool,
    progress: Progress,
    seams: Seams,
}

impl Fetch {
    async fn fetch(&self, job: GetJob) -> Result<FetchedRecord, CommandError> {
        let start = self.seams.clock.now();
        // Hold the `_inside` guard during the download: the parent directory's attributes are set only after it is
        // dropped.
        let GetJob { entry: RemoteEntry { path, status }, target, is_typed, inside: _inside } = job;
        let progress = self.progress.start_file(path.as_str(), Some(status.length));
        if status.is_link() {
            let record = self.link(&path, &target, is_typed).await?;
            progress.advance()(status.length);
            progress.done();
            return Ok(record);
        }
        let mut options = self.options.clone();
        options.progress = Some(progress.advance());
        options.resume = resume::choose(self.resumes, status.length);
        let fetched = self.client.get_file(&path, &target, options).await;
        let ReadReport { status, verification, kept_bytes } =
            fetched.map_err(CommandError::cluster("get", &path))?;
        progress.done();
        Ok(FetchedRecord {
            path: path.to_string(),
            target: target.display().to_string(),
            bytes: status.length,
            saved_bytes: kept_bytes,
            digest: status.digest.map(|digest| digest.to_string()),
            link_target: None,
            verification: VerificationRecord::from(&verification),
            seconds: self.seams.clock.now().saturating_sub(start).as_secs_f64(),
        })
    }

    /// Recreates the link at the cluster `path` as the local `target`.
    async fn link(
        &self,
        path: &FsPath,
        target: &Path,
        is_typed: bool,
    ) -> Result<FetchedRecord, CommandError> {
        let text = links::read_in_cluster(&self.client, path).await?;
        // A script that names the local file expects contents there.
        if is_typed {
            return Err(CommandError::request(
                format!("cannot get {path}: it is a symbolic link to {text:?}"),
                "name the link's target, or download the link into an existing directory",
            ));
        }
        if !(self.resumes && links::is_local_link(&text, target)) {
            links::create_local(&text, target, self.options.overwrite)?;
        }
        if let Some(parent) = target.parent().filter(|_| self.options.sync) {
            let synced = File::open(parent).and_then(|directory| directory.sync_all());
            synced.map_err(CommandError::local("sync", parent))?;
        }
        Ok(FetchedRecord {
            path: path.to_string(),
            target: target.display().to_string(),
            link_target: Some(text),
            ..FetchedRecord::default()
        })
    }
}
