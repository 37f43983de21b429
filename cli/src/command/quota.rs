//! `quota`: manages the name and space quotas of directories.

use std::fmt;

use clap::Subcommand;
use doldam_client::PolicyChange;
use serde::Serialize;

use crate::args::{parse_bytes, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::output::size::{grouped, human_bytes};
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::usage::{above, below, set_policy};

/// Manage name and space quotas on directories.
///
/// Operations that would exceed a quota fail. A quota never blocks a deletion. The quotas of all ancestors of a path
/// apply.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set quotas, as a superuser; a quota below the current usage prevents further growth.
    #[command(after_help = "\
Examples:
  doldam quota set /home/ann --space 10TiB
  doldam quota set /tmp --names 1000000 --space 500GiB")]
    Set(SetArgs),
    /// Remove quotas, as a superuser.
    #[command(after_help = "\
Examples:
  doldam quota clear /tmp                 remove both quotas
  doldam quota clear /tmp --space         remove only the space quota")]
    Clear(ClearArgs),
    /// Show the quotas that apply to directories, including those of their ancestors.
    #[command(after_help = "\
Examples:
  doldam quota ls /home/ann
  doldam quota ls '/home/*' --json")]
    #[command(visible_alias = "list")]
    Ls(LsArgs),
}

/// Arguments of `quota set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// Directories or patterns in the cluster.
    #[arg(required = true, value_name = "DIR", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Limit the number of files and directories under DIR, including unfinished writes.
    #[arg(long, value_name = "COUNT", required_unless_present = "space")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    names: Option<u64>,

    /// Limit the space used under DIR, counting all replicas.
    #[arg(long, value_name = "SIZE", value_parser = parse_space)]
    space: Option<u64>,
}

/// Arguments of `quota clear`.
#[derive(Debug, clap::Args)]
pub(crate) struct ClearArgs {
    /// Directories or patterns in the cluster.
    #[arg(required = true, value_name = "DIR", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Remove only the name quota.
    #[arg(long)]
    names: bool,

    /// Remove only the space quota.
    #[arg(long)]
    space: bool,
}

/// Arguments of `quota ls`.
#[derive(Debug, clap::Args)]
pub(crate) struct LsArgs {
    /// Directories or patterns in the cluster.
    #[arg(default_value = "/", value_name = "DIR", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,
}

fn parse_space(text: &str) -> Result<u64, String> {
    match parse_bytes(text)? {
        0 => {
            Err("a quota must be at least 1 byte; use `doldam quota clear` to remove it".to_owned())
        }
        bytes => Ok(bytes),
    }
}

/// The quotas and usage of a directory.
#[derive(Debug, Serialize)]
struct QuotaRecord {
    /// Path of the directory.
    path: String,
    /// Number of files, directories and unfinished writes under it.
    names: u64,
    /// Name quota; absent if none is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    names_quota: Option<u64>,
    /// Bytes under it, multiplied by each file's replication factor.
    replicated_bytes: u64,
    /// Space quota in bytes; absent if none is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    space_quota: Option<u64>,
}

impl fmt::Display for QuotaRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, names, names_quota, replicated_bytes, space_quota } = self;
        write!(formatter, "{path}: {} names", grouped(*names))?;
        if let Some(quota) = names_quota {
            write!(formatter, " of {}", grouped(*quota))?;
        }
        write!(formatter, ", {}", human_bytes(*replicated_bytes))?;
        if let Some(quota) = space_quota {
            write!(formatter, " of {}", human_bytes(*quota))?;
        }
        if names_quota.is_none() && space_quota.is_none() {
            formatter.write_str(", no quota")?;
        }
        Ok(())
    }
}

impl QuotaRecord {
    fn new(entry: &RemoteEntry) -> Result<Self, CommandError> {
        let (below, policy) = (below(entry)?, entry.status.policy);
        Ok(Self {
            path: entry.path.to_string(),
            names: below.names(),
            names_quota: policy.names_quota,
            replicated_bytes: below.space,
            space_quota: policy.space_quota,
        })
    }
}

/// Runs the `quota` subcommand.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, command: QuotaCommand) -> CommandResult {
    let (paths, change) = match command {
        QuotaCommand::Ls(args) => return list(session, &args.paths).await,
        QuotaCommand::Set(SetArgs { paths, names, space }) => {
            (paths, PolicyChange { names_quota: names, space_quota: space, ..Default::default() })
        }
        QuotaCommand::Clear(ClearArgs { paths, names, space }) => {
            let names_quota = (names || !space).then_some(0);
            let space_quota = (space || !names).then_some(0);
            (paths, PolicyChange { names_quota, space_quota, ..Default::default() })
        }
    };
    set_policy(session, &paths, change, "set the quota of", QuotaRecord::new).await
}

async fn list(session: &mut Session, paths: &[String]) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut found = expand(&client, "show the quotas of", paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        let has_quota = |above: &RemoteEntry| {
            let policy = above.status.policy;
            policy.names_quota.is_some() || policy.space_quota.is_some()
        };
        let shown = async {
            let mut records = Vec::new();
            for above in above(&client, &entry).await?.iter().filter(|above| has_quota(above)) {
                records.push(QuotaRecord::new(above)?);
            }
            records.push(QuotaRecord::new(&entry)?);
            Ok(records)
        };
        for record in outcomes.take(session, shown.await)?.into_iter().flatten() {
            session.output.record(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}
