//! `ln -s`: creates a symbolic link.

use std::fmt;

use doldam_runtime::printable::escape;
use serde::Serialize;

use crate::args::parse_remote;
use crate::command::put::existing;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;
use crate::transfer::destination::{below, place, remote_path};
use crate::transfer::links;

/// Create a symbolic link.
///
/// The cluster stores the target as text, and never follows it. Programs follow the link on a mount, or after
/// `doldam get`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam ln -s v1 /models/latest
  doldam ln -sf v2 /models/latest      replace the link atomically")]
pub(crate) struct LnArgs {
    /// Target of the link. It need not exist. A relative target starts at the link's directory.
    #[arg(value_name = "TEXT")]
    link_target: String,

    /// Path of the link, or a directory to create it in.
    #[arg(value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,

    /// Create a symbolic link. This is required, because the cluster has no hard links.
    #[arg(long, short = 's')]
    symbolic: bool,

    /// Replace an existing file or link.
    #[arg(long, short = 'f', alias = "force")]
    overwrite: bool,

    /// Accepted for compatibility: an existing link is never followed.
    #[arg(long = "no-dereference", short = 'n', hide = true)]
    _no_dereference: bool,
}

/// A symbolic link that was created.
#[derive(Debug, Serialize)]
struct LinkedRecord {
    /// Path of the link.
    path: String,
    /// Target of the link.
    link_target: String,
}

impl fmt::Display for LinkedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "created {} -> {}", self.path, escape(&self.link_target))
    }
}

/// Runs `ln`.
///
/// # Errors
/// Fails if the link cannot be created.
pub(crate) async fn run(session: &mut Session, args: LnArgs) -> CommandResult {
    if !args.symbolic {
        return Err(CommandError::request(
            "hard links are not supported",
            "add -s for a symbolic link, or use `doldam cp`",
        ));
    }
    let typed = remote_path(&args.path)?;
    let client = session.connect().await?;
    let placement = place(&args.path, existing(&client, &typed).await?, 1)?;
    let name = args.link_target.rsplit('/').find(|name| !name.is_empty());
    let path = below(&typed, &placement, name).map_err(|error| {
        CommandError::request(
            format!("cannot name a link in {typed} after its target: {error}"),
            "specify the full path of the link",
        )
    })?;
    let created = links::create_in_cluster(&client, &args.link_target, &path, args.overwrite).await;
    created.map_err(CommandError::cluster("create the link", &path))?;
    session.changed(&LinkedRecord { path: path.to_string(), link_target: args.link_target })?;
    Ok(ExitCode::Done)
}
