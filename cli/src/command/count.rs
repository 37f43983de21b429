//! `count`: prints the numbers of directories, files and bytes, and the remaining quotas.

use std::fmt;

use doldam_client::Client;
use serde::Serialize;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::output::size::human_bytes;
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::usage::{usage_of, without_trash};

/// Count directories, files and bytes.
///
/// The columns are the number of directories (including PATH), the number of files, their total size in bytes, and the
/// path. With -Q, four columns come first: name quota, remaining name quota, space quota and remaining space quota. A
/// `-` means that no quota is set.
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    after_help = "\
Examples:
  doldam count /logs
  doldam count -Q -h --titles '/projects/*'
  doldam count --json / | jq .files"
)]
pub(crate) struct CountArgs {
    /// Directories, files or patterns in the cluster.
    #[arg(default_value = "/", value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Also show quotas and remaining quotas.
    #[arg(long, short = 'Q')]
    quotas: bool,

    /// Print a header line.
    #[arg(long)]
    titles: bool,

    /// Print sizes in human-readable units.
    #[arg(long = "human-readable", short = 'h')]
    human: bool,

    /// Print help.
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

/// Recursive totals for a path.
#[derive(Debug, Serialize)]
struct CountRecord {
    /// Path of the file or directory.
    path: String,
    /// Number of directories, including this one.
    directories: u64,
    /// Number of files.
    files: u64,
    /// Total size of the files in bytes.
    bytes: u64,
    /// Total size in bytes, with all replicas and parity.
    replicated_bytes: u64,
    /// Name quota; absent if none is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    names_quota: Option<u64>,
    /// Remaining name quota; negative if the quota is exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    names_left: Option<i128>,
    /// Space quota in bytes, counting all replicas; absent if none is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    space_quota: Option<u64>,
    /// Remaining space quota in bytes; negative if the quota is exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    space_left: Option<i128>,
    #[serde(skip)]
    quotas: bool,
    #[serde(skip)]
    human: bool,
}

/// Runs `count`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: CountArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    if args.titles && !session.output.is_json() {
        let quotas = ["names quota", "names left", "space quota", "space left"];
        let quotas = if args.quotas { &quotas[..] } else { &[] };
        let titles = quotas.iter().chain(&["directories", "files", "bytes"]);
        let titles: String = titles.map(|title| format!("{title:>14}  ")).collect();
        session.output.text(&format!("{titles}path"))?;
    }
    let mut found = expand(&client, "count", &args.paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        let record = CountRecord::of(&client, &entry, &args).await;
        if let Some(record) = outcomes.take(session, record)? {
            session.output.record(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}

impl CountRecord {
    async fn of(
        client: &Client,
        entry: &RemoteEntry,
        args: &CountArgs,
    ) -> Result<Self, CommandError> {
        // The trash is left out of the totals, but still counts against quotas.
        let (with_trash, policy) = (usage_of(client, entry).await?, entry.status.policy);
        let usage = without_trash(client, entry, with_trash).await?;
        let names = with_trash.names() - 1; // A quota does not count the entry itself.
        let left =
            |quota: Option<u64>, used: u64| quota.map(|quota| i128::from(quota) - i128::from(used));
        Ok(Self {
            path: entry.path.to_string(),
            directories: usage.directories,
            files: usage.files,
            bytes: usage.bytes,
            replicated_bytes: usage.space,
            names_quota: policy.names_quota,
            names_left: left(policy.names_quota, names),
            space_quota: policy.space_quota,
            space_left: left(policy.space_quota, with_trash.space),
            quotas: args.quotas,
            human: args.human,
        })
    }

    fn size(&self, bytes: i128) -> String {
        let sign = if bytes < 0 { "-" } else { "" };
        match u64::try_from(bytes.unsigned_abs()) {
            Ok(size) if self.human => format!("{sign}{}", human_bytes(size)),
            Ok(_) | Err(_) => bytes.to_string(),
        }
    }
}

impl fmt::Display for CountRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.quotas {
            let none = || "-".to_owned();
            let space = |bytes: Option<i128>| bytes.map_or_else(none, |bytes| self.size(bytes));
            let quota = self.names_quota.map_or_else(none, |quota| quota.to_string());
            let left = self.names_left.map_or_else(none, |left| left.to_string());
            write!(formatter, "{quota:>14}  {left:>14}  ")?;
            let (quota, left) = (space(self.space_quota.map(Into::into)), space(self.space_left));
            write!(formatter, "{quota:>14}  {left:>14}  ")?;
        }
        let bytes = self.size(self.bytes.into());
        let Self { directories, files, path, .. } = self;
        write!(formatter, "{directories:>14}  {files:>14}  {bytes:>14}  {path}")
    }
}
