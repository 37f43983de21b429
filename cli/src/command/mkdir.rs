//! `mkdir`: creates directories.

use std::fmt;

use serde::Serialize;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::tree::sources::Outcomes;

/// Create directories.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam mkdir /logs
  doldam mkdir -p /archive/2026/03")]
pub(crate) struct MkdirArgs {
    /// Directories to create.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Create missing parent directories, and ignore directories that already exist.
    #[arg(long, short = 'p')]
    parents: bool,
}

/// A directory that was created or already existed.
#[derive(Debug, Serialize)]
struct MadeRecord {
    /// Path of the directory.
    path: String,
    /// Whether it was created.
    created: bool,
}

impl fmt::Display for MadeRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.created { "created" } else { "already exists:" };
        write!(formatter, "{verb} {}", self.path)
    }
}

/// Runs `mkdir`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: MkdirArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    for typed in &args.paths {
        let made = async {
            let path = remote_path(typed)?;
            let made = client.mkdir(&path, args.parents).await;
            let created = made.map_err(CommandError::cluster("create the directory", &path))?;
            Ok(MadeRecord { path: path.to_string(), created })
        };
        if let Some(record) = outcomes.take(session, made.await)? {
            session.changed(&record)?;
        }
    }
    Ok(outcomes.exit_code())
}
