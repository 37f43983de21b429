//! `admin discard-unknown`: stays with an old copy of the namenode's folder.

use std::fmt;

use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::counted;
use crate::session::Session;

/// Drop what the datanodes have of files that came after the namenode's old copy.
///
/// A namenode that was started from an old copy of its folder knows nothing of files that were written since. What the
/// datanodes have of them is kept, for a newer copy may turn up. This gives it up for good and frees its space. It also
/// ends what was being written when the copy was made, unless its writer is still there. `admin report` tells how much
/// is kept.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin discard-unknown")]
pub(crate) struct DiscardUnknownArgs {}

/// What was given up.
#[derive(Debug, Serialize)]
struct DiscardedRecord {
    /// Replicas that were known of; those of datanodes that are away go when they come back.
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

/// Does it.
///
/// # Errors
/// If the cluster does not answer, or the user is no superuser.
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
    fn nothing_to_give_up_is_told_from_something() {
        let text = |replicas| DiscardedRecord { replicas }.to_string();
        assert_eq!(text(0), "no unknown replicas were found");
        assert!(text(1).starts_with("1 unknown replica discarded"));
        assert!(text(2000).starts_with("2,000 unknown replicas discarded"));
    }
}
