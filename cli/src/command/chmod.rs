//! `chmod`: who may do what with files and directories.

use std::fmt;

use serde::Serialize;

use crate::args::permission_change::PermissionChange;
use crate::error::{CommandError, CommandResult};
use crate::output::entry::octal;
use crate::session::Session;
use crate::tree::tree_change::{TreeArgs, change_each};

/// Change who may read, write and enter files and directories.
///
/// Their owner may, and superusers. `rwx` is to read, to write, and to enter a directory; `t` makes a
/// directory sticky: in it everybody deletes only what is theirs.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam chmod 640 /data/salaries.csv
  doldam chmod -R g+rwX,o= /team          for the group everything, for others nothing
  doldam chmod 1777 /shared               everybody may add, and delete only what is theirs")]
pub(crate) struct ChmodArgs {
    /// In octal, or as changes: who (ugoa), `+`, `-` or `=`, and what (rwxXt), with commas.
    #[arg(value_name = "PERMISSIONS")]
    change: PermissionChange,

    #[command(flatten)]
    tree: TreeArgs,
}

/// A file or directory with its new permissions.
#[derive(Debug, Serialize)]
struct ChmodRecord {
    /// The file or directory.
    path: String,
    /// Its permissions before, in octal.
    previous: String,
    /// Its permissions now, in octal.
    permissions: String,
}

impl fmt::Display for ChmodRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {} (was {})", self.path, self.permissions, self.previous)
    }
}

/// Does it.
///
/// # Errors
/// If the cluster cannot be reached or standard output fails.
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
