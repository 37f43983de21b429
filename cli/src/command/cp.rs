//! `cp`: copies files within the cluster. The datanodes copy the data.

pub(crate) mod tree;

use std::fmt;

use doldam_client::{Client, CopyOptions, FsPath, Preserve};
use futures::StreamExt;
use serde::Serialize;

use crate::args::{ParallelArgs, WriteArgs, parse_remote};
use crate::command::put::existing;
use crate::error::{CommandError, CommandResult};
use crate::output::progress::Progress;
use crate::output::size::human_bytes;
use crate::output::summary::Summary;
use crate::session::Session;
use crate::transfer::ahead::Ahead;
use crate::transfer::destination::{Names, place, remote_path};
use crate::transfer::preserve::{finish_beside, way};
use crate::transfer::shortfalls::Shortfalls;
use crate::transfer::{self, Slots, links, traversal};
use crate::tree::expansion::{expand_files, for_target};
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use tree::{CopyJob, CopyTree};

/// Copy files and directories within the cluster.
///
/// The datanodes make the copy, so no file data passes through this machine. Full blocks initially share disk space
/// with the source. Each copied file appears atomically. Directories require -r. Symbolic links are copied as links.
///
/// A copy keeps the replication, block size and durability of its source, instead of the defaults shown below. Options
/// and the configuration file override all three.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam cp /a.csv /b.csv
  doldam cp -r /project /backups/
  doldam cp --replication 2 '/logs/*.gz' /cold/")]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct CpArgs {
    /// Files, directories or patterns in the cluster.
    #[arg(required = true, num_args = 1.., value_name = "SOURCE", value_parser = parse_remote)]
    pub(crate) sources: Vec<String>,

    /// Path of the copy, or a directory to copy into.
    #[arg(value_name = "TARGET", value_parser = parse_remote)]
    pub(crate) target: String,

    /// Copy directories recursively.
    #[arg(long, short = 'r', visible_short_alias = 'R')]
    recursive: bool,

    /// Replace existing files.
    #[arg(long, short = 'f')]
    pub(crate) overwrite: bool,

    /// Keep permissions, ACLs, times and extended attributes, and also the owner and group where that is allowed.
    #[arg(long, short = 'p')]
    preserve: bool,

    /// Do not keep the owner and permissions of a replaced file. `dfs -cp -p` sets them itself.
    #[arg(long, hide = true)]
    as_new: bool,

    #[command(flatten)]
    write: WriteArgs,

    #[command(flatten)]
    parallel: ParallelArgs,
}

/// A copied file.
#[derive(Debug, Serialize)]
pub(crate) struct CopiedRecord {
    /// Path of the source.
    pub(crate) from: String,
    /// Path of the copy.
    pub(crate) to: String,
    /// Length in bytes.
    pub(crate) bytes: u64,
    /// BLAKE3 digest, as `b3sum` prints it.
    pub(crate) digest: Option<String>,
    /// Target of a symbolic link; otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) link_target: Option<String>,
}

impl CopiedRecord {
    /// Returns the record for a copy of a symbolic link to `target`.
    pub(crate) fn of_link(from: &FsPath, to: &FsPath, target: String) -> Self {
        Self {
            from: from.to_string(),
            to: to.to_string(),
            bytes: 0,
            digest: None,
            link_target: Some(target),
        }
    }
}

impl fmt::Display for CopiedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "copied {} to {} ({})", self.from, self.to, human_bytes(self.bytes))
    }
}

/// Runs `cp`.
///
/// # Errors
/// Fails if copying cannot start at all. Failures of individual sources are reported and affect only the exit code.
pub(crate) async fn run(session: &mut Session, args: CpArgs) -> CommandResult {
    let start = session.now();
    let target = remote_path(&args.target)?;
    let settings = session.settings.clone().with_write(&args.write).with_parallel(&args.parallel);
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let found = expand_files(&client, "copy", &args.sources);
    let found = for_target(found, &args.sources, &target).await?;
    let (to, recursive) = (target.clone(), args.recursive);
    let mut sources = found.map(move |found| check(found?, &to, recursive)).boxed_local();
    let first = outcomes.look_ahead(session, &mut sources).await;
    if first.is_empty() {
        return Ok(outcomes.exit_code());
    }
    if !args.preserve && first[0].path.has_snapshot() {
        session
            .messages
            .note("copies belong to you; -p and `doldam snapshot restore` keep their owners");
    }
    let count = outcomes.count_sources(&args.sources, &first);
    let typed = if first[0].status.is_dir() { target.as_str() } else { &args.target };
    let placement = place(typed, existing(&client, &target).await?, count)?;
    let names = Names::new("copy", target.as_str(), args.overwrite);
    outcomes.reject_name_collisions(session, &mut sources, count, &args.sources, names).await;

    session.progress.start("copy");
    session.output.ignore_closed_pipe();
    let umask = session.client_config().umask;
    let (way, filling) = way();
    let (way, ahead) = (args.preserve.then_some(way), Ahead::default());
    let tree = CopyTree { client: client.clone(), target, placement, umask, way, ahead };
    let jobs = traversal::jobs(tree, sources, session.progress.clone());
    let copy = Copy {
        client,
        options: CopyOptions {
            replication: settings.replication,
            block_bytes: settings.block_bytes,
            durability: args.write.durability.map(Into::into).or(session.file.client.durability),
            overwrite: args.overwrite,
            ..CopyOptions::default()
        },
        preserve: args.preserve,
        as_new: args.preserve || args.as_new,
        progress: session.progress.clone(),
        shortfalls: session.shortfalls.clone(),
    };
    let slots = Slots::for_storing(settings.parallel);
    let (messages, verbose) = (session.messages.clone(), session.global.verbose > 0);
    let (mut files, mut bytes) = (0, 0);
    let output = &mut session.output;
    let copying = transfer::run_all(
        &messages,
        slots,
        jobs,
        |job| copy.copy(job),
        |record| {
            files += 1;
            bytes += record.bytes;
            if output.is_json() || verbose { output.record(&record) } else { Ok(()) }
        },
    );
    let finish = async |(source, target)| copy.keep_attributes(&source, &target).await;
    outcomes.add(Box::pin(finish_beside(copying, filling, &messages, &finish)).await?);
    session.progress.finish();
    session.shortfalls.warn(&messages);
    if !session.output.is_json() && !session.global.quiet {
        let (failed, seconds) = (outcomes.tally().failed(), session.seconds_since(start));
        session.output.text(&Summary { verb: "copied", files, bytes, seconds, failed })?;
    }
    Ok(outcomes.exit_code())
}

/// Returns `source` if it can be copied. A directory needs `-r` and must not contain the target.
fn check(
    source: RemoteEntry,
    target: &FsPath,
    recursive: bool,
) -> Result<RemoteEntry, CommandError> {
    let path = &source.path;
    if source.status.is_dir() && !recursive {
        return Err(CommandError::request(
            format!("cannot copy {path}: it is a directory"),
            "add -r to copy it recursively",
        ));
    }
    if source.status.is_dir() && target.starts_with(path) {
        return Err(CommandError::request(
            format!("cannot copy {path} into itself ({target})"),
            "choose a target outside the source directory",
        ));
    }
    Ok(source)
}

/// The client and options that all file copies of one `cp` command share.
struct Copy {
    client: Client,
    options: CopyOptions,
    preserve: bool,
    as_new: bool,
    progress: Progress,
    shortfalls: Shortfalls,
}

impl Copy {
    async fn keep_attributes(
        &self,
        source: &RemoteEntry,
        target: &FsPath,
    ) -> Result<(), CommandError> {
        let kept = self
            .client
            .copy_attributes(source.path.as_str(), &source.status, target.as_str(), Preserve::COPY)
            .await;
        kept.map(drop).map_err(CommandError::cluster("preserve the attributes of", target))
    }

    async fn copy(&self, job: CopyJob) -> Result<CopiedRecord, CommandError> {
        let CopyJob { source, target, inside: _inside } = job;
        if source.path == target {
            return Err(CommandError::request(
                format!("{target} cannot be copied to itself"),
                "choose another target",
            ));
        }
        let progress = self.progress.start_file(target.as_str(), Some(source.status.length));
        let what = format!("{} to {target}", source.path);
        if source.status.is_link() {
            let text = links::read_in_cluster(&self.client, &source.path).await?;
            let created =
                links::create_in_cluster(&self.client, &text, &target, self.options.overwrite)
                    .await;
            created.map_err(CommandError::cluster("copy", what))?;
            if self.preserve {
                self.keep_attributes(&source, &target).await?;
            }
            progress.advance()(source.status.length);
            progress.done();
            return Ok(CopiedRecord::of_link(&source.path, &target, text));
        }
        let options = CopyOptions { progress: Some(progress.advance()), ..self.options.clone() };
        let copied = if self.as_new {
            self.client.copy_as_new(&source.path, &target, options).await
        } else {
            self.client.copy(&source.path, &target, options).await
        };
        let report = copied.map_err(CommandError::cluster("copy", what))?;
        if self.preserve {
            self.keep_attributes(&source, &target).await?;
        }
        progress.done();
        self.shortfalls.note(&self.client, target.as_str(), &report).await;
        Ok(CopiedRecord {
            from: source.path.to_string(),
            to: target.to_string(),
            bytes: report.bytes,
            digest: report.status.digest.map(|digest| digest.to_string()),
            link_target: None,
        })
    }
}
