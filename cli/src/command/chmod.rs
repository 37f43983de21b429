//! `chmod`: changes the permissions of files and directories.

use std::fmt;

use serde::Serialize;

use crate::args::permission_change::PermissionChange;
use crate::error::{CommandError, CommandResult};
use crate::output::entry::octal;
use crate::session::Session;
use crate::tree::tree_change::{TreeArgs, change_each};

/// Change the permissions of files and directories.
///
/// Only the owner or a superuser can change permissions. `r` allows reading, `w` writing, and `x` entering a directory.
/// `t` sets the sticky bit on a directory, so that users can delete only their own entries in it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam chmod 640 /data/salaries.csv
  doldam chmod -R g+rwX,o= /team          full access for the group, none for others
  doldam chmod 1777 /shared               all users can add files, and delete only their own")]
pub(crate) struct ChmodArgs {
    /// Octal mode, or comma-separated changes, each made of users (ugoa), an operator (`+`, `-` or `=`) and permissions
    /// (rwxXt).
    #[arg(value_name = "PERMISSIONS")]
    change: PermissionChange,

    #[command(flatten)]
    pub(crate) tree: TreeArgs,
}

/// A file or directory whose permissions were set.
#[derive(Debug, Serialize)]
struct ChmodRecord {
    /// Path of the file or directory.
    path: String,
    /// Previous permissions, in octal.
    previous: String,
    /// New permissions, in octal.
    permissions: String,
}

impl fmt::Display for ChmodRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {} (was {})", self.path, self.permissions, self.previous)
    }
}

/// Runs `chmod`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: ChmodArgs) -> CommandResult {
    let change = args.change;
    change_each(session, &args.tree, async |client, entry| {
        let previous = entry.status.permissions;
        let permissions = change.apply(previous, entry.status.is_dir());
        let changed = client.set_permissions(&entry.path, permissions).await;
        changed.map_err(CommandError::cluster("change the permissions of", &entry.path))?;
        let (previous, permissions) = (octal(previous), octal(permissions));
        Ok(ChmodRecord { path: entry.path.to_string(), previous, permissions })
    })
    .await
}
