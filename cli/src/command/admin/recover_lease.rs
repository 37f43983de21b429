//! `admin recover-lease`: closes a file that its writer keeps open.

use std::fmt;

use serde::Serialize;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// Close a file that another client is writing.
///
/// The file keeps at least its flushed data, and the writer's next call fails. Use it when an open file delays
/// decommissioning or draining. Requires a superuser.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin recover-lease /logs/stream.log")]
pub(crate) struct RecoverLeaseArgs {
    /// File in the cluster.
    #[arg(value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,

    /// Discard an upload that has not flushed anything. A file that it was to replace is kept.
    #[arg(long, short)]
    force: bool,

    /// Accepted for `hdfs debug recoverLease -path PATH`.
    #[arg(long = "path", hide = true)]
    _is_named: bool,

    /// Accepted for compatibility: the command waits until the file is closed.
    #[arg(long = "retries", hide = true)]
    _retries: Option<u32>,
}

/// A path that no client is writing any more.
#[derive(Debug, Serialize)]
struct ReleasedRecord {
    /// The path.
    path: String,
}

impl fmt::Display for ReleasedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} is no longer open", self.path)
    }
}

/// Runs `admin recover-lease`.
///
/// # Errors
/// Fails if the cluster refuses the request, or the file is not closed in time.
pub(crate) async fn run(session: &mut Session, args: RecoverLeaseArgs) -> CommandResult {
    let recovered = session.connect().await?.recover_lease(&args.path, args.force).await;
    recovered.map_err(CommandError::cluster("recover the lease of", &args.path))?;
    session.output.record(&ReleasedRecord { path: args.path })?;
    Ok(ExitCode::Done)
}
