//! `admin resume-repair`: ends a repair pause.

use std::fmt;

use doldam_client::NodeAddress;
use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::counted;
use crate::session::Session;

/// End a repair pause and re-replicate the blocks of the missing datanodes.
///
/// Repair pauses when many datanodes go offline together, because that is usually a network partition. Use this command
/// if they will not return soon. Repair can pause again if more datanodes go offline or the namenode restarts.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin resume-repair")]
pub(crate) struct ResumeRepairArgs {}

/// The result of ending a repair pause.
#[derive(Debug, Serialize)]
struct ResumedRecord {
    /// Whether repair was paused.
    was_paused: bool,
    /// The datanodes whose absence had paused it.
    missing: Vec<NodeAddress>,
}

impl fmt::Display for ResumedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.was_paused {
            return formatter.write_str("repair is not paused");
        }
        let missing = counted(self.missing.len() as u64, "missing datanode", "missing datanodes");
        write!(formatter, "repair resumed without {missing}")
    }
}

/// Runs `admin resume-repair`.
///
/// # Errors
/// Fails if the cluster does not respond, or the user is not a superuser.
pub(crate) async fn run(session: &mut Session, _args: ResumeRepairArgs) -> CommandResult {
    let client = session.connect().await?;
    let resumed = client.resume_repair().await;
    let missing =
        resumed.map_err(CommandError::cluster("resume repair in", session.cluster_name()))?;
    session.output.record(&ResumedRecord { was_paused: !missing.is_empty(), missing })?;
    Ok(ExitCode::Done)
}
