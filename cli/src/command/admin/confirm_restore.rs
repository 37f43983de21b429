//! `admin confirm-restore`: ends the precautions that follow a restore of the namenode.

use std::fmt;

use serde::Serialize;

use crate::command::setup::assumption;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::counted;
use crate::session::Session;

/// Confirm a restore: resume automatic work, and permanently delete the replicas that only other backups need.
///
/// Until then, you can still restore another backup. The trash, uploads and lifecycle rules do not expire, erasure
/// coding policies convert nothing, and files that were open during the backup stay open. Datanodes keep the replicas
/// of newer and of deleted files, which `admin report` counts as `unknown`. Requires a superuser. The command is
/// refused while blocks are missing and an offline datanode may have their parity.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin confirm-restore")]
pub(crate) struct ConfirmRestoreArgs {}

/// The result of confirming a restore.
#[derive(Debug, Serialize)]
struct DiscardedRecord {
    /// Number of known orphaned replicas. Offline datanodes delete theirs when they return.
    replicas: u64,
}

impl fmt::Display for DiscardedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("automatic work is not held back; ")?;
        if self.replicas == 0 {
            return formatter.write_str("no unknown replicas were found");
        }
        let replicas = counted(self.replicas, "unknown replica", "unknown replicas");
        write!(formatter, "{replicas} will be deleted in the background")
    }
}

/// Runs `admin confirm-restore`.
///
/// # Errors
/// Fails if the cluster does not respond, or the user is not a superuser.
pub(crate) async fn run(session: &mut Session, _args: ConfirmRestoreArgs) -> CommandResult {
    let client = session.connect().await?;
    let discarded = client.discard_unknown().await;
    let what = "confirm the restore of";
    let replicas = discarded.map_err(CommandError::cluster(what, session.cluster_name()))?;
    assumption::confirmed(session);
    session.output.record(&DiscardedRecord { replicas })?;
    Ok(ExitCode::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_counts_discarded_replicas_or_says_that_none_were_found() {
        let text = |replicas| DiscardedRecord { replicas }.to_string();
        assert!(text(0).ends_with("; no unknown replicas were found"));
        assert!(text(1).contains("; 1 unknown replica will be deleted"));
        assert!(text(2000).contains("; 2,000 unknown replicas will be deleted"));
    }
}
