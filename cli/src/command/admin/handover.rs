//! `admin handover`: moves the leadership to another namenode.

use std::fmt;

use doldam_client::Handover;
use serde::Serialize;

use super::members::explain;
use crate::args::parse_namenode;
use crate::error::CommandResult;
use crate::exit_code::ExitCode;
use crate::session::Session;

/// Move the leadership to another namenode.
///
/// Clients pause briefly, and no operation fails. A leader that is stopped with SIGTERM hands over by itself. Requires
/// a superuser.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin handover
  doldam admin handover 10.0.0.2:8020")]
pub(crate) struct HandoverArgs {
    /// The new leader, as listed by `doldam admin members` [default: the most up-to-date follower].
    #[arg(value_name = "HOST:PORT", value_parser = parse_namenode)]
    to: Option<String>,
}

/// A completed leadership transfer. `--json` prints the fields of [`Handover`].
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct HandoverRecord(Handover);

impl fmt::Display for HandoverRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Handover { from, to, .. } = &self.0;
        if from == to {
            return write!(formatter, "{to} is already the leader");
        }
        write!(formatter, "the leadership moved from {from} to {to}")
    }
}

/// Runs `admin handover`.
///
/// # Errors
/// Fails if there is no leader, the member cannot take over, or the user is not a superuser.
pub(crate) async fn run(session: &mut Session, args: HandoverArgs) -> CommandResult {
    let client = session.connect().await?;
    let to = args.to.as_deref();
    let handover = client.handover(to).await;
    let handover =
        handover.map_err(|error| explain("hand over to", to.unwrap_or("a follower"), error))?;
    session.output.record(&HandoverRecord(handover))?;
    Ok(ExitCode::Done)
}
