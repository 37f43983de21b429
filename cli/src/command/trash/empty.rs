//! `trash empty`: permanently deletes the contents of the user's trash.

use std::fmt;
use std::time::Duration;

use doldam_client::FsPath;
use doldam_proto::trash::trash_of;
use doldam_runtime::user::system_user;
use futures::StreamExt;
use serde::Serialize;

use crate::args::parse_duration;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::counted;
use crate::session::Session;
use crate::transfer::destination::remote_path;

/// Permanently delete the contents of your trash.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam trash empty
  doldam trash empty --older-than 3d")]
pub(crate) struct EmptyArgs {
    /// Delete only entries that have been in the trash for longer than this. The age compares this machine's clock with
    /// the namenode's timestamps.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    older_than: Option<Duration>,
}

/// The result of emptying the trash.
#[derive(Debug, Serialize)]
struct EmptiedRecord {
    /// Path of your trash directory.
    path: String,
    /// Number of trash directories deleted; each contains the deletions of one second.
    folders: u64,
}

impl fmt::Display for EmptiedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let folders = counted(self.folders, "trash directory", "trash directories");
        write!(formatter, "deleted {folders} of {}", self.path)
    }
}

/// Runs `trash empty`.
///
/// # Errors
/// Fails if the cluster is unreachable or refuses the deletion.
pub(crate) async fn run(session: &mut Session, args: EmptyArgs) -> CommandResult {
    let client = session.connect().await?;
    let user = session.settings.user.clone().unwrap_or_else(system_user);
    let home = remote_path(&trash_of(&user))?;
    let now_ms = session.seams.clock.wall_ms();
    let oldest_ms = args.older_than.map(|age| now_ms.saturating_sub(age.as_millis() as u64));
    let mut folders = 0;
    let mut entries = client.list(&home);
    while let Some(entry) = entries.next().await {
        let folder = match entry {
            Ok(folder) => folder,
            Err(error) if error.is_not_found() => break, // The user has no trash directory yet.
            Err(error) => return Err(CommandError::cluster("list", &home)(error)),
        };
        if oldest_ms.is_some_and(|oldest_ms| folder.created_ms >= oldest_ms) {
            continue;
        }
        let path: FsPath = crate::tree::remote_tree::joined(&home, &folder.path)?;
        match client.delete(&path, true).await {
            Err(error) if error.is_not_found() => {} // It expired after it was listed.
            deleted => deleted.map_err(CommandError::cluster("delete", &path))?,
        }
        folders += 1;
    }
    session.changed(&EmptiedRecord { path: home.to_string(), folders })?;
    Ok(ExitCode::Done)
}
