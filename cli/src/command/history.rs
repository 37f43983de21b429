//! `history`: lists, restores and purges what was deleted, replaced, renamed or rewritten.

mod ls;
mod restore;

use std::fmt;
use std::time::Duration;

use clap::Subcommand;
use doldam_client::history::{HistoryStatus, Purged, When};
use doldam_client::{Client, FsPath};
use doldam_proto::path::SNAPSHOT_DIR;
use doldam_runtime::calendar;
use doldam_runtime::config::HumanDuration;
use futures::TryStreamExt;
use serde::Serialize;

use super::paths::one;
use crate::args::{parse_duration, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, human_bytes};
use crate::output::time::utc;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::tree::remote_tree::joined;
use crate::tree::resolution::{PathArgument, Role};

/// List, restore or purge what was deleted, replaced, renamed or rewritten.
///
/// History keeps these changes for seven days by default, whichever protocol made them. It counts towards no quota, and
/// gives way when space is short. Any client can read the past at DIR/.snapshot/@TIME.
#[derive(Debug, Subcommand)]
pub(crate) enum HistoryCommand {
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    Restore(restore::RestoreArgs),
    Undo(restore::UndoArgs),
    /// Show how far history reaches, and the space that it takes.
    #[command(after_help = "Examples:\n  doldam history status")]
    Status,
    /// Permanently delete all earlier versions at and below a path. Requires a superuser's own key.
    ///
    /// Current files, trashes and snapshots stay as they are. Those that still have the data are reported.
    #[command(after_help = "\
Examples:
  doldam rm -r --skip-trash /sales/customer-17 && doldam history purge /sales/customer-17")]
    Purge(PathArgs),
    /// Keep no history of what is both created and deleted below a directory. Requires a superuser.
    #[command(after_help = "Examples:\n  doldam history off /hbase")]
    Off(PathArgs),
    /// Revert `history off` for a directory. Requires a superuser.
    #[command(after_help = "Examples:\n  doldam history on /hbase")]
    On(PathArgs),
    /// Keep recent history even if writes must then fail. Requires a superuser.
    ///
    /// It covers what had existed for an hour when it was changed. A duration above `history_keep` also delays the
    /// expiry of all entries, until you lower it.
    #[command(after_help = "\
Examples:
  doldam history guarantee 24h
  doldam history guarantee 0      history gives way again")]
    Guarantee {
        /// How long after a change its earlier version cannot be evicted.
        #[arg(value_name = "DURATION", value_parser = str::parse::<HumanDuration>)]
        period: HumanDuration,
    },
}

impl HistoryCommand {
    /// Returns the cluster path argument, if there is one.
    pub(crate) fn paths(&mut self) -> Vec<PathArgument<'_>> {
        match self {
            Self::Ls(args) => one(Role::Read, &mut args.path),
            Self::Restore(restore::RestoreArgs { tree, .. })
            | Self::Undo(restore::UndoArgs { tree, .. }) => one(Role::Write, &mut tree.path),
            Self::Purge(args) | Self::Off(args) | Self::On(args) => {
                one(Role::Write, &mut args.path)
            }
            Self::Status | Self::Guarantee { .. } => Vec::new(),
        }
    }
}

/// One path.
#[derive(Debug, clap::Args)]
pub(crate) struct PathArgs {
    /// Path in the cluster.
    #[arg(value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,
}

/// Parses a time with its zone, or a duration before now.
fn parse_when(text: &str) -> Result<When, String> {
    let text = text.strip_prefix('@').unwrap_or(text);
    if text.contains(['-', ':']) {
        return calendar::parse_micros(text).map(|micros| When::At(micros / 1000));
    }
    let hint = "expected a duration such as 2h, or a time such as 2027-01-04T09:00:00Z";
    parse_duration(text).map(When::Ago).map_err(|why| format!("{why}; {hint}"))
}

#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ExtentRecord(HistoryStatus);

impl fmt::Display for ExtentRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(status) = self;
        let shown = |milliseconds| HumanDuration(Duration::from_millis(milliseconds));
        let state = if status.is_on { "on" } else { "off" };
        writeln!(formatter, "history        {state}, kept for {}", shown(status.keep_ms))?;
        writeln!(formatter, "guaranteed     {}", shown(status.guarantee_ms))?;
        writeln!(
            formatter,
            "complete from  {}",
            utc(status.complete_from_ms.next_multiple_of(1000))
        )?;
        writeln!(formatter, "changes        {}", status.changes)?;
        writeln!(formatter, "space          {}", human_bytes(status.space_bytes))?;
        write!(formatter, "evicted early  {}", status.evicted)
    }
}

/// The result of a purge.
#[derive(Debug, Serialize)]
struct PurgedRecord {
    /// The purged path.
    path: String,
    /// Number of changes that were removed from history.
    changes: u64,
    /// Paths that still have purged data.
    remaining: Vec<String>,
}

impl fmt::Display for PurgedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "purged {} at {}", counted(self.changes, "change", "changes"), self.path)
    }
}

/// Runs the `history` subcommand.
///
/// # Errors
/// Fails if the cluster is unreachable or refuses the request, or if standard output cannot be written.
pub(crate) async fn run(session: &mut Session, command: HistoryCommand) -> CommandResult {
    let client = session.connect().await?;
    let history = client.history();
    let is_on = matches!(command, HistoryCommand::On(_));
    let is_query = matches!(command, HistoryCommand::Status);
    match command {
        HistoryCommand::Ls(args) => return ls::run(session, &history, args).await,
        HistoryCommand::Restore(args) => return restore::restore(session, &history, args).await,
        HistoryCommand::Undo(args) => return restore::undo(session, &history, args).await,
        HistoryCommand::Status => {}
        HistoryCommand::Purge(PathArgs { path }) => {
            return purge(session, &client, remote_path(&path)?).await.map(|()| ExitCode::Done);
        }
        HistoryCommand::Off(PathArgs { path }) | HistoryCommand::On(PathArgs { path }) => {
            let path = remote_path(&path)?;
            let set = history.set_on(&path, is_on).await;
            set.map_err(CommandError::cluster("change the history of", &path))?;
        }
        HistoryCommand::Guarantee { period } => {
            let set = history.set_guarantee(period.0).await;
            set.map_err(CommandError::cluster("guarantee", "history"))?;
        }
    }
    let off = || doldam_client::FsError::history_is_off().into();
    let status = history.status().await.and_then(|status| status.ok_or_else(off));
    let record = ExtentRecord(status.map_err(CommandError::cluster("read", "history"))?);
    if is_query {
        session.output.record(&record)?;
    } else {
        session.changed(&record)?;
    }
    Ok(ExitCode::Done)
}

async fn purge(session: &mut Session, client: &Client, path: FsPath) -> Result<(), CommandError> {
    let failed = || CommandError::cluster("purge", &path);
    let Purged { changes, mut remaining, .. } =
        client.history().purge(&path).await.map_err(failed())?;
    for above in std::iter::successors(Some(path.clone()), FsPath::parent) {
        if client.try_stat(&above).await.map_err(failed())?.is_none_or(|status| !status.is_dir()) {
            continue;
        }
        let snapshots = joined(&above, SNAPSHOT_DIR)?;
        let below = path.as_str()[above.as_str().len()..].trim_start_matches('/');
        let mut names = client.list(&snapshots);
        while let Some(snapshot) = names.try_next().await.map_err(failed())? {
            let copy = joined(&joined(&snapshots, &snapshot.path)?, below)?;
            remaining
                .extend(client.try_stat(&copy).await.map_err(failed())?.map(|found| found.path));
        }
    }
    for path in &remaining {
        session.messages.warn(&format!("{path} still exists, and was not purged"));
    }
    session.output.record(&PurgedRecord { path: path.to_string(), changes, remaining })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone_and_a_duration_a_unit() {
        assert_eq!(parse_when("2h"), Ok(When::Ago(Duration::from_hours(2))));
        assert_eq!(parse_when("@1970-01-01T000001.5Z"), Ok(When::At(1500)));
        assert!(parse_when("2027-01-04 09:00").unwrap_err().contains("time zone"));
        assert!(parse_when("2").unwrap_err().contains("unit"));
    }
}
