//! `chgrp`: changes the group of files and directories.

use crate::args::parse_account;
use crate::command::chown::{NewOwner, change_owner};
use crate::error::CommandResult;
use crate::session::Session;
use crate::tree::tree_change::TreeArgs;

/// Change the group of files and directories.
///
/// The owner can choose any group they belong to. A superuser can choose any group.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam chgrp analysts /data/sales.csv
  doldam chgrp -R analysts /data")]
pub(crate) struct ChgrpArgs {
    /// New group.
    #[arg(value_name = "GROUP", value_parser = parse_account)]
    group: String,

    #[command(flatten)]
    pub(crate) tree: TreeArgs,
}

/// Runs `chgrp`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: ChgrpArgs) -> CommandResult {
    change_owner(session, &args.tree, NewOwner::group(args.group)).await
}
