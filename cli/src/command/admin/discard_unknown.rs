//! `admin discard-unknown`: deletes the orphaned replicas left after the namenode was restored from a backup.

use std::fmt;

use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::counted;
use crate::session::Session;

/// Permanently delete orphaned replicas left after restoring the namenode from a backup.
///
/// A restored namenode does not know the files that were written after the backup. Datanodes keep their replicas in
/// case you restore a newer backup, and `admin report` counts them as `unknown`. This command deletes them. It also
/// lets lease recovery close the files that were open during the backup, if their writers are gone. Requires a
/// superuser. It is refused while blocks are missing and an offline datanode may have their parity.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin discard-unknown")]
pub(crate) struct DiscardUnknownArgs {}

/// The result of discarding orphaned replicas.
#[derive(Debug, Serialize)]
struct DiscardedRecord {
    /// Number of known orphaned replicas. Offline datanodes delete theirs when they return.
    replicas: u64,
}

impl fmt::Display for DiscardedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.replicas == 0 {
            return formatter.write_str("no unknown replicas were found");
        }
        let replicas = counted(self.replicas, "unknown replica", "unknown replicas");
        write!(formatter, "{replicas} discarded; the datanodes delete them in the background")
    }
}

/// Runs `admin discard-unknown`.
///
/// # Errors
/// Fails if the cluster does not respond, or the user is not a superuser.
pub(crate) async fn run(session: &mut Session, _args: DiscardUnknownArgs) -> CommandResult {
    let client = session.connect().await?;
    let discarded = client.discard_unknown().await;
    let what = "discard unknown replicas of";
    let replicas = discarded.map_err(CommandError::cluster(what, session.cluster_name()))?;
    session.output.record(&DiscardedRecord { replicas })?;
    Ok(ExitCode::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_counts_discarded_replicas_or_says_that_none_were_found() {
        let text = |replicas| DiscardedRecord { replicas }.to_string();
        assert_eq!(text(0), "no unknown replicas were found");
        assert!(text(1).starts_with("1 unknown replica discarded"));
        assert!(text(2000).starts_with("2,000 unknown replicas discarded"));
    }
}
