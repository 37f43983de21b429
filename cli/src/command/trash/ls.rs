//! `trash ls`: lists the entries in the user's trash, with their sizes.

use std::fmt;

use doldam_client::{Client, DeletedFile, FileKind};
use futures::StreamExt;
use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, human_bytes};
use crate::output::time::utc;
use crate::session::Session;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::usage::usage_of;

/// List your trash, oldest first, with deletion time, size and original path.
///
/// What you deleted with Hadoop clients, which is in /user/NAME/.Trash, is listed last.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam trash ls
  doldam trash ls --json | jq -r .trash_path")]
pub(crate) struct LsArgs {}

/// An entry in the trash.
#[derive(Debug, Serialize)]
struct TrashRecord {
    /// Original path.
    path: String,
    /// Path in the trash.
    trash_path: String,
    /// Deletion time in milliseconds since the Unix epoch.
    deleted_ms: u64,
    /// `file` or `directory`.
    kind: FileKind,
    /// Size in bytes, including the whole subtree of a directory; 0 if you may not read that subtree.
    bytes: u64,
}

impl fmt::Display for TrashRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.kind == FileKind::Directory { "/" } else { "" };
        let (when, bytes) = (utc(self.deleted_ms), human_bytes(self.bytes));
        write!(formatter, "{when}  {bytes:>10}  {}{slash}", self.path)
    }
}

/// Runs `trash ls`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, _args: LsArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut entries = client.list_trash();
    let (mut count, mut sum) = (0, 0_u64);
    let mut outcomes = Outcomes::default();
    while let Some(entry) = entries.next().await {
        let entry = entry.map_err(CommandError::cluster("list", "the trash"))?;
        let bytes = match bytes_below(&client, &entry).await {
            Err(error) if error.exit_code() != ExitCode::Denied => return Err(error),
            bytes => outcomes.take(session, bytes)?.unwrap_or(0),
        };
        (count, sum) = (count + 1, sum.saturating_add(bytes));
        session.output.record(&TrashRecord {
            path: entry.original.to_string(),
            trash_path: entry.path.to_string(),
            deleted_ms: entry.deleted_ms,
            kind: entry.status.kind,
            bytes,
        })?;
    }
    let deletions = counted(count, "deletion", "deletions");
    let bound = if outcomes.tally().failed() > 0 { "at least " } else { "" };
    session.messages.note(&format!("{deletions}, {bound}{}", human_bytes(sum)));
    Ok(outcomes.exit_code())
}

/// Returns the size of a trash entry. A directory needs an extra request, because the trash listing does not include
/// its content summary.
async fn bytes_below(client: &Client, entry: &DeletedFile) -> Result<u64, CommandError> {
    if !entry.status.is_dir() {
        return Ok(entry.status.length);
    }
    let path = entry.path.clone();
    let found = client.try_stat(&path).await.map_err(CommandError::cluster("inspect", &path))?;
    // An entry that no longer exists has expired since it was listed.
    let Some(status) = found else { return Ok(0) };
    Ok(usage_of(client, &RemoteEntry { path, status }).await?.bytes)
}
