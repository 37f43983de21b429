//! `mv`: renames files and directories, each atomically.

use std::fmt;
use std::pin::pin;

use doldam_client::{Client, FsPath};
use futures::StreamExt;
use serde::Serialize;

use crate::args::parse_remote;
use crate::command::put::existing;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::transfer::destination::{Names, Placement, are_apart, below, place, remote_path};
use crate::tree::expansion::{expand, for_target};
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::tree_change::{CHANGES_MAX, change_apart};

/// Move or rename files and directories.
///
/// Each rename is atomic: every client sees either the old path or the new one. If TARGET is an existing directory, the
/// sources are moved into it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam mv /logs/app.log /logs/app.old
  doldam mv '/incoming/*.csv' /processed/
  doldam mv --replace /site.new /site.html")]
pub(crate) struct MvArgs {
    /// Files, directories or patterns in the cluster.
    #[arg(required = true, num_args = 1.., value_name = "SOURCE", value_parser = parse_remote)]
    pub(crate) sources: Vec<String>,

    /// New path, or a directory to move into.
    #[arg(value_name = "TARGET", value_parser = parse_remote)]
    pub(crate) target: String,

    /// Replace an existing file or an empty directory.
    #[arg(long, short = 'f')]
    replace: bool,
}

/// A file or directory that was moved.
#[derive(Debug, Serialize)]
struct MovedRecord {
    /// Old path.
    from: String,
    /// New path.
    to: String,
}

impl fmt::Display for MovedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "moved {} to {}", self.from, self.to)
    }
}

/// Runs `mv`.
///
/// # Errors
/// Fails if the cluster is unreachable, the target is not valid for these sources, or standard output cannot be
/// written.
pub(crate) async fn run(session: &mut Session, args: MvArgs) -> CommandResult {
    let target = remote_path(&args.target)?;
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let found = expand(&client, "move", &args.sources);
    let mut sources = for_target(found, &args.sources, &target).await?;
    let first = outcomes.look_ahead(session, &mut sources).await;
    if first.is_empty() {
        return Ok(outcomes.exit_code());
    }
    let count = outcomes.count_sources(&args.sources, &first);
    let existing = existing(&client, &target).await?;
    // If the source is a directory, a target that ends with a slash can still be its new name, so ignore the slash.
    let typed = if first[0].status.is_dir() { target.as_str() } else { &args.target };
    let placement = place(typed, existing, count)?;
    let names = Names::new("move", target.as_str(), args.replace);
    outcomes.reject_name_collisions(session, &mut sources, count, &args.sources, names).await;
    // Move sources sequentially unless they are known to be independent: a later one may have the same destination as
    // an earlier one, or be inside it.
    let moves_max = if are_apart(&args.sources) { CHANGES_MAX } else { 1 };
    let rename = async |source: &RemoteEntry| {
        rename(&client, &source.path, &target, &placement, args.replace).await
    };
    let mut moves = pin!(change_apart(sources, moves_max, &rename));
    while let Some(moved) = moves.next().await {
        if let Some(record) = outcomes.take(session, moved)? {
            session.changed(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}

async fn rename(
    client: &Client,
    from: &FsPath,
    target: &FsPath,
    placement: &Placement,
    replace: bool,
) -> Result<MovedRecord, CommandError> {
    let to = below(target, placement, from.name()).map_err(|error| {
        CommandError::request(format!("cannot move {from}: {error}"), "choose a shorter path")
    })?;
    let renamed = client.rename(from, &to, replace).await;
    renamed.map_err(CommandError::cluster("move", format!("{from} to {to}")))?;
    Ok(MovedRecord { from: from.to_string(), to: to.to_string() })
}
