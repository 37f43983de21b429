//! `ec`: manages erasure coding policies.

pub(crate) mod status;
pub(crate) mod stripes;

use std::fmt;
use std::time::Duration;

use clap::Subcommand;
use doldam_client::{Client, ErasureOptions, ErasurePolicy, ErasureUsage, FsPath, Scheme};
use doldam_runtime::config::HumanDuration;
use futures::StreamExt;
use serde::Serialize;

use crate::args::{parse_duration, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::human_bytes;
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;

/// Manage erasure coding, which stores cold files in less space than replicas.
///
/// Files are always written with replicas. Under a policy, the cluster later adds parity blocks and keeps one replica
/// of each block. Every command and every client keeps working on converted files.
#[derive(Debug, Subcommand)]
pub(crate) enum EcCommand {
    /// Convert the files under directories to a scheme, in the background.
    ///
    /// `rs-6-3` takes 1.5 times a file's size, survives the loss of any three datanodes, and needs nine. `rs-4-2`,
    /// `rs-3-2` and `rs-2-2` survive the loss of two, and need six, five and four. `replicated` exempts a directory or
    /// a file from an ancestor's policy.
    #[command(after_help = "\
Examples:
  doldam ec set rs-6-3 /archive                     convert files one day after their last change
  doldam ec set rs-6-3 /archive --after 0s --wait   convert them now, and show the progress
  doldam ec set replicated /archive/index           keep the replicas of one subdirectory")]
    Set(SetArgs),
    /// Remove the policy of directories, and convert their files back to replicas.
    ///
    /// If an ancestor has a policy, the files follow that one instead. For a file, this ends its exemption.
    #[command(after_help = "\
Examples:
  doldam ec unset /archive --wait")]
    Unset(ChangeArgs),
    /// Show the policy that applies to paths, and the space that is saved.
    #[command(after_help = "\
Examples:
  doldam ec get /archive/2025")]
    Get(PathArgs),
    /// List the directories that have a policy.
    #[command(visible_alias = "ls")]
    #[command(after_help = "\
Examples:
  doldam ec list")]
    List,
    /// Show how much of a tree is converted, its degraded stripes, and why files are still replicated.
    #[command(after_help = "\
Examples:
  doldam ec status /archive
  doldam ec status --json /archive | jq .pending_bytes")]
    Status(PathArgs),
}

/// Arguments of `ec set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// rs-6-3, rs-4-2, rs-3-2, rs-2-2 or replicated.
    #[arg(value_name = "SCHEME")]
    scheme: Scheme,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,

    /// Convert a file this long after its last modification.
    #[arg(long, default_value = "1d", value_name = "DURATION", value_parser = parse_age)]
    after: Duration,

    /// Convert files even if the blocks of a stripe must share hosts or racks. Only superusers may use this.
    #[arg(long)]
    ignore_topology: bool,
}

/// The directories whose policy is changed.
#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    /// Directories or patterns in the cluster.
    #[arg(required = true, value_name = "DIR", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Wait until all files that are due have been converted, and show the progress.
    #[arg(long, short = 'w')]
    wait: bool,

    /// With -w, wait at most this long [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "wait")]
    wait_max: Option<Duration>,
}

/// The paths to inspect.
#[derive(Debug, clap::Args)]
pub(crate) struct PathArgs {
    /// Directories, files or patterns in the cluster.
    #[arg(default_value = "/", value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,
}

/// Parses a duration that may be 0.
fn parse_age(text: &str) -> Result<Duration, String> {
    text.parse::<HumanDuration>().map(|age| age.0).map_err(|error| error.to_string())
}

/// The erasure coding policy that applies to a path.
#[derive(Debug, Serialize)]
struct ErasureRecord {
    /// Path of the file or directory.
    path: String,
    #[serde(flatten)]
    usage: ErasureUsage,
}

impl fmt::Display for ErasureRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, usage } = self;
        match &usage.policy {
            None => write!(formatter, "{path}: no policy")?,
            Some(policy) if policy.path == *path => write!(formatter, "{path}: {}", terms(policy))?,
            Some(policy) => write!(formatter, "{path}: {}, set on {}", terms(policy), policy.path)?,
        }
        if usage.coded_bytes > 0 {
            write!(formatter, "; {}", savings(usage.coded_bytes, usage.saved_bytes))?;
        }
        Ok(())
    }
}

/// A policy. `--json` prints the fields of [`ErasurePolicy`].
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ListedRecord(ErasurePolicy);

impl fmt::Display for ListedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.0.path, terms(&self.0))?;
        self.0.obstacle.iter().try_for_each(|why| write!(formatter, "\n  blocked: {why}"))
    }
}

fn terms(policy: &ErasurePolicy) -> String {
    let (scheme, after) = (policy.scheme, HumanDuration(Duration::from_millis(policy.after_ms)));
    let topology = if policy.ignore_topology { ", ignoring topology" } else { "" };
    match scheme {
        Scheme::Replicated => scheme.to_string(),
        _ if policy.after_ms == 0 => format!("{scheme}{topology}"),
        _ => format!("{scheme} after {after}{topology}"),
    }
}

/// Says how much data is erasure-coded, and how much space that saves.
pub(crate) fn savings(coded_bytes: u64, saved_bytes: u64) -> String {
    format!("{} erasure-coded, saving {}", human_bytes(coded_bytes), human_bytes(saved_bytes))
}

/// Runs the `ec` subcommand.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, command: EcCommand) -> CommandResult {
    let client = session.connect().await?;
    match command {
        EcCommand::Set(SetArgs { scheme, change, after, ignore_topology }) => {
            let options = ErasureOptions::default().after(after).ignore_topology(ignore_topology);
            change_all(session, &client, &change, Some((scheme, options))).await
        }
        EcCommand::Unset(change) => change_all(session, &client, &change, None).await,
        EcCommand::Get(args) => get(session, &client, &args.paths).await,
        EcCommand::List => list(session, &client).await,
        EcCommand::Status(args) => status::run(session, &client, &args.paths).await,
    }
}

async fn record_of(client: &Client, path: &FsPath) -> Result<ErasureRecord, CommandError> {
    let usage = client.erasure_usage(path).await;
    let usage = usage.map_err(CommandError::cluster("show the policy of", path))?;
    Ok(ErasureRecord { path: path.to_string(), usage })
}

/// Says what becomes of the files under a blocked policy, of which `coded_bytes` are converted already.
fn stay(coded_bytes: u64) -> &'static str {
    if coded_bytes == 0 { "stay replicated" } else { "stay replicated or keep their stripes" }
}

fn warn_if_blocked(session: &Session, record: &ErasureRecord) {
    if let Some(why) = record.usage.policy.as_ref().and_then(|policy| policy.obstacle.as_ref()) {
        session.messages.warn(&format!(
            "files under {} {}: {why}",
            record.path,
            stay(record.usage.coded_bytes)
        ));
    }
}

async fn change_all(
    session: &mut Session,
    client: &Client,
    args: &ChangeArgs,
    policy: Option<(Scheme, ErasureOptions)>,
) -> CommandResult {
    const ACTION: &str = "change the policy of";
    let (mut outcomes, mut changed) = (Outcomes::default(), Vec::new());
    let mut found = expand(client, ACTION, &args.paths);
    while let Some(RemoteEntry { path, .. }) = outcomes.next(session, &mut found).await {
        let result = match policy {
            Some((scheme, options)) => client.set_erasure_policy(&path, scheme, options).await,
            None => client.unset_erasure_policy(&path).await,
        };
        match result {
            Ok(()) => changed.push((path, Vec::new())),
            Err(error) => outcomes.fail(session, &CommandError::cluster(ACTION, &path)(error)),
        }
    }
    let deadline = args.wait_max.map(|max| session.now() + max);
    if args.wait {
        let wait = async |changed: &mut (FsPath, Vec<String>)| {
            let (path, notes) = changed;
            status::wait(session, client, path, notes, deadline).await
        };
        status::wait_for_all(&mut changed, wait, |error| outcomes.fail(session, &error)).await;
    }
    for (path, notes) in changed {
        for note in notes {
            session.messages.note(&note);
        }
        let record = record_of(client, &path).await;
        if let Some(record) = outcomes.take(session, record)? {
            warn_if_blocked(session, &record);
            if args.wait {
                session.output.record(&record)?;
            } else {
                session.changed(&record)?;
            }
        }
    }
    Ok(outcomes.exit_code())
}

async fn get(session: &mut Session, client: &Client, paths: &[String]) -> CommandResult {
    let mut outcomes = Outcomes::default();
    let mut found = expand(client, "show the policy of", paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        let record = record_of(client, &entry.path).await;
        if let Some(record) = outcomes.take(session, record)? {
            warn_if_blocked(session, &record);
            session.output.record(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}

async fn list(session: &mut Session, client: &Client) -> CommandResult {
    let mut policies = client.erasure_policies();
    while let Some(policy) = policies.next().await {
        let policy = policy.map_err(CommandError::cluster("list", "the policies"))?;
        session.output.record(&ListedRecord(policy))?;
    }
    Ok(ExitCode::Done)
}
