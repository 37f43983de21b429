//! `admin safe-mode`: makes the cluster read-only, or writable again.

use std::fmt;

use serde::Serialize;

use super::leaving::{POLL_INTERVAL, status};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// Enter or leave safe mode, in which the cluster is read-only.
///
/// In safe mode, clients can read, and writers can continue their current block. All other changes are refused, and the
/// trash does not expire. Re-replication continues. The mode survives restarts and failovers.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin safe-mode enter
  doldam admin safe-mode leave")]
pub(crate) struct SafeModeArgs {
    /// Whether to enter safe mode, leave it, show it, or wait until it has ended.
    #[arg(value_name = "ACTION", value_enum, default_value_t = Action::Get)]
    action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Action {
    Enter,
    #[value(alias = "forceExit")]
    Leave,
    Get,
    Wait,
}

/// The state of safe mode.
#[derive(Debug, Serialize)]
struct SafeModeRecord {
    /// Whether the cluster is in safe mode.
    safe_mode: bool,
}

impl fmt::Display for SafeModeRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "safe mode is {}", if self.safe_mode { "on" } else { "off" })
    }
}

/// Runs `admin safe-mode`.
///
/// # Errors
/// Fails if the cluster does not respond, or the user is not a superuser.
pub(crate) async fn run(session: &mut Session, args: SafeModeArgs) -> CommandResult {
    let (client, on) = (session.connect().await?, args.action == Action::Enter);
    let safe_mode = if args.action == Action::Get {
        status(session, &client).await?.safe_mode
    } else if args.action == Action::Wait {
        while status(session, &client).await?.safe_mode {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    } else {
        let set = client.set_safe_mode(on).await.map(|()| on);
        set.map_err(CommandError::cluster("change the safe mode of", session.cluster_name()))?
    };
    session.output.record(&SafeModeRecord { safe_mode })?;
    Ok(ExitCode::Done)
}
