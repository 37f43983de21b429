//! `history restore` and `history undo`.

use std::fmt;

use doldam_client::FsPath;
use doldam_client::history::{History, RestoreEvent, RestoreOptions, RestoreStream, When};
use futures::TryStreamExt;
use serde::Serialize;

use super::parse_when;
use crate::args::{parse_account, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::counted;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::transfer::preserve::warn_of_ownership;
use crate::tree::sources::Outcomes;

/// Make a file or a tree what it was at an earlier time.
///
/// Deleted and replaced entries return with their attributes, and renames within the tree are reversed. Newer entries
/// move to history, so a restore can itself be undone. It is not atomic, and can be repeated.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam history restore /sales --at 10m
  doldam history restore /sales/a.csv --at 2027-01-04T09:00:00Z")]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) tree: TreeArgs,

    /// The time to return to: a duration before now such as 2h, or a time such as 2027-01-04T09:00:00Z.
    #[arg(long, value_name = "WHEN", value_parser = parse_when)]
    at: When,
}

/// Undo what one user has deleted, changed and created in a tree.
///
/// The work of other users stays. A name that one of them has changed afterwards is skipped and reported.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam history undo /sales --by etl --since 2h --dry-run
  doldam history undo / --by etl --since 2027-01-04T09:00:00Z")]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    pub(crate) tree: TreeArgs,

    /// The user whose changes are undone.
    #[arg(long, value_name = "USER", value_parser = parse_account)]
    by: String,

    /// Undo only later changes. Give a duration such as 2h, or a time such as 2027-01-04T09:00:00Z.
    #[arg(long, value_name = "WHEN", value_parser = parse_when)]
    since: When,
}

/// The arguments that both commands have.
#[derive(Debug, clap::Args)]
pub(crate) struct TreeArgs {
    /// File or directory in the cluster. It need not exist any more, but `undo` needs its parent.
    #[arg(value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,

    /// Only print what would change. The contents of a returning directory are left out.
    #[arg(long, short = 'n')]
    dry_run: bool,
}

/// A changed entry.
#[derive(Debug, Serialize)]
struct RevertedRecord {
    /// `restore`, or `remove` for a newer entry that moves to history.
    action: &'static str,
    /// Path of the entry.
    path: String,
}

impl fmt::Display for RevertedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.action, self.path)
    }
}

pub(super) async fn restore(
    session: &mut Session,
    history: &History,
    args: RestoreArgs,
) -> CommandResult {
    let (path, dry_run) = (remote_path(&args.tree.path)?, args.tree.dry_run);
    let events = history.restore(&path, args.at, RestoreOptions { dry_run });
    report(session, &path, events, dry_run).await
}

pub(super) async fn undo(
    session: &mut Session,
    history: &History,
    args: UndoArgs,
) -> CommandResult {
    let (path, dry_run) = (remote_path(&args.tree.path)?, args.tree.dry_run);
    let events = history.undo(&path, &args.by, args.since, RestoreOptions { dry_run });
    report(session, &path, events, dry_run).await
}

async fn report(
    session: &mut Session,
    top: &FsPath,
    mut events: RestoreStream,
    dry_run: bool,
) -> CommandResult {
    session.output.ignore_closed_pipe();
    let mut outcomes = Outcomes::default();
    let mut restored = 0;
    let mut removed = 0;
    let mut without_ownership = 0;
    while let Some(event) =
        events.try_next().await.map_err(CommandError::cluster("restore", top))?
    {
        let (action, path, count) = match event {
            RestoreEvent::Restored(path) => ("restore", path, &mut restored),
            RestoreEvent::Removed(path) => ("remove", path, &mut removed),
            RestoreEvent::Skipped(path, error) => {
                outcomes.fail(session, &CommandError::cluster("restore", path)(*error));
                continue;
            }
            RestoreEvent::OwnershipLost(_) => {
                without_ownership += 1;
                continue;
            }
            RestoreEvent::Incomplete { is_lasting } => {
                let what =
                    if is_lasting { "entries" } else { "entries that lived for under an hour" };
                let text =
                    format!("history has given up {what} since that time; some may be missing");
                session.messages.warn(&text);
                continue;
            }
            RestoreEvent::BeginsLater(time) => {
                session
                    .messages
                    .warn(&format!("history begins at {time}; earlier changes are not undone"));
                continue;
            }
            _ => continue,
        };
        *count += 1;
        outcomes.take(session, Ok(()))?;
        if dry_run || session.output.is_json() || session.global.verbose > 0 {
            session.output.record(&RevertedRecord { action, path: path.to_string() })?;
        }
    }
    warn_of_ownership(&session.messages, without_ownership);
    if restored + removed == 0 && outcomes.exit_code() == ExitCode::Done {
        session.messages.warn(&format!(
            "found nothing to revert; `doldam history ls -R {top}` lists the changes"
        ));
    }
    let verbs = if dry_run { ["would restore", "move"] } else { ["restored", "moved"] };
    let (restored, removed) =
        (counted(restored, "entry", "entries"), counted(removed, "newer entry", "newer entries"));
    session
        .messages
        .note(&format!("{} {restored}, and {} {removed} to history", verbs[0], verbs[1]));
    Ok(outcomes.exit_code())
}
