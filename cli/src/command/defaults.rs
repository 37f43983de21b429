//! `defaults`: manages the replication factor and block size that new files in a directory inherit.

use std::fmt;

use clap::Subcommand;
use doldam_client::Client;
use doldam_client::PolicyChange;
use doldam_proto::limits::REPLICATION_MAX;
use serde::Serialize;

use crate::args::{parse_block_bytes, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::output::size::human_bytes;
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::usage::{above, set_policy};

/// Manage the default replication and block size of directories.
///
/// A new file inherits the defaults of its nearest ancestor that has them, unless its writer specifies other values.
/// Existing files are not changed.
#[derive(Debug, Subcommand)]
pub(crate) enum DefaultsCommand {
    /// Set the defaults for new files under directories.
    #[command(after_help = "\
Examples:
  doldam defaults set /scratch --replication 1
  doldam defaults set /videos --block-size 1GiB --replication 2")]
    Set(SetArgs),
    /// Remove the defaults, so that those of an ancestor or of the cluster apply.
    #[command(after_help = "\
Examples:
  doldam defaults clear /scratch")]
    Clear(PathArgs),
    /// Show the defaults that apply to directories, and where each is set.
    #[command(after_help = "\
Examples:
  doldam defaults ls /scratch/today")]
    #[command(visible_alias = "list")]
    Ls(PathArgs),
}

/// Arguments of `defaults set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    pub(crate) directories: PathArgs,

    /// Store this many replicas of new files.
    #[arg(long, value_name = "COUNT", required_unless_present = "block_size")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_MAX)))]
    replication: Option<u32>,

    /// Use this block size for new files, a power of two from 64KiB to 1GiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_block_bytes)]
    block_size: Option<u64>,
}

/// The directories to operate on.
#[derive(Debug, clap::Args)]
pub(crate) struct PathArgs {
    /// Directories or patterns in the cluster.
    #[arg(required = true, value_name = "DIR", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,
}

/// The defaults that a directory sets for new files.
#[derive(Debug, Serialize)]
struct DefaultsRecord {
    /// Path of the directory.
    path: String,
    /// Replication factor of new files; absent if this directory does not set it.
    #[serde(skip_serializing_if = "Option::is_none")]
    replication: Option<u32>,
    /// Block size of new files in bytes; absent if this directory does not set it.
    #[serde(skip_serializing_if = "Option::is_none")]
    block_bytes: Option<u64>,
}

impl fmt::Display for DefaultsRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replication = self.replication.map(|count| format!("replication {count}"));
        let blocks = self.block_bytes.map(|bytes| format!("blocks of {}", human_bytes(bytes)));
        let parts: Vec<String> = replication.into_iter().chain(blocks).collect();
        let said = if parts.is_empty() { "no defaults".to_owned() } else { parts.join(", ") };
        write!(formatter, "{}: {said}", self.path)
    }
}

impl DefaultsRecord {
    fn new(entry: &RemoteEntry) -> Self {
        let policy = entry.status.policy;
        let (replication, block_bytes) = (policy.replication, policy.block_bytes);
        Self { path: entry.path.to_string(), replication, block_bytes }
    }
}

/// Runs the `defaults` subcommand.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, command: DefaultsCommand) -> CommandResult {
    let (paths, replication, block_bytes) = match command {
        DefaultsCommand::Ls(args) => return list(session, &args.paths).await,
        DefaultsCommand::Set(args) => (args.directories.paths, args.replication, args.block_size),
        DefaultsCommand::Clear(args) => (args.paths, Some(0), Some(0)),
    };
    let change = PolicyChange { replication, block_bytes, ..Default::default() };
    let record = async |_: &Client, entry: &RemoteEntry| Ok(DefaultsRecord::new(entry));
    set_policy(session, &paths, change, "set the defaults of", record).await
}

async fn list(session: &mut Session, paths: &[String]) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut found = expand(&client, "show the defaults of", paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        let shown: Result<Vec<DefaultsRecord>, CommandError> = async {
            let above = above(&client, &entry).await?;
            let records = above.iter().map(DefaultsRecord::new);
            let records =
                records.filter(|it| it.replication.or(it.block_bytes.map(|_| 0)).is_some());
            Ok(records.chain([DefaultsRecord::new(&entry)]).collect())
        }
        .await;
        for record in outcomes.take(session, shown)?.into_iter().flatten() {
            session.output.record(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}
