//! `chown`: changes the owner and group of files and directories.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::args::parse_account;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::tree::tree_change::{TreeArgs, change_each};

/// Change the owner and group of files and directories.
///
/// Only a superuser can change the owner. See `chgrp` for the group changes that an owner can make.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam chown ann /home/ann
  doldam chown -R ann:analysts /data/sales")]
pub(crate) struct ChownArgs {
    /// New owner, new group after a colon, or both.
    #[arg(value_name = "OWNER[:GROUP]")]
    to: NewOwner,

    #[command(flatten)]
    pub(crate) tree: TreeArgs,
}

/// The new owner and group. `None` leaves the current one unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewOwner {
    owner: Option<String>,
    group: Option<String>,
}

impl NewOwner {
    /// Returns a change that sets the group and keeps the owner.
    pub(crate) fn group(group: String) -> Self {
        Self { owner: None, group: Some(group) }
    }
}

impl FromStr for NewOwner {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (owner, group) = text.split_once(':').unwrap_or((text, ""));
        if owner.is_empty() && group.is_empty() {
            return Err("specify an owner, a group as :GROUP, or both".to_owned());
        }
        let name = |name: &str| {
            (!name.is_empty())
                .then(|| parse_account(name))
                .transpose()
                .map_err(|bad| bad.to_string())
        };
        Ok(Self { owner: name(owner)?, group: name(group)? })
    }
}

/// A file or directory whose owner or group was set.
#[derive(Debug, Serialize)]
struct ChownRecord {
    /// Path of the file or directory.
    path: String,
    /// New owner.
    owner: String,
    /// New group.
    group: String,
}

impl fmt::Display for ChownRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}:{}", self.path, self.owner, self.group)
    }
}

/// Runs `chown`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: ChownArgs) -> CommandResult {
    change_owner(session, &args.tree, args.to).await
}

/// Sets the owner and group of all paths that `tree` selects.
///
/// # Errors
/// Fails in the same cases as [`run`].
pub(crate) async fn change_owner(
    session: &mut Session,
    tree: &TreeArgs,
    to: NewOwner,
) -> CommandResult {
    let NewOwner { owner, group } = to;
    change_each(session, tree, async |client, entry| {
        let given = client.set_owner(&entry.path, owner.as_deref(), group.as_deref()).await;
        given.map_err(CommandError::cluster("change the owner of", &entry.path))?;
        let status = &entry.status;
        Ok(ChownRecord {
            path: entry.path.to_string(),
            owner: owner.clone().unwrap_or_else(|| status.owner.clone()),
            group: group.clone().unwrap_or_else(|| status.group.clone()),
        })
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_a_group_or_both_are_parsed() {
        let parts = |text: &str| text.parse().map(|NewOwner { owner, group }| (owner, group));
        let some = |name: &str| Some(name.to_owned());
        assert_eq!(parts("ann"), Ok((some("ann"), None)));
        assert_eq!(parts("ann:"), Ok((some("ann"), None)));
        assert_eq!(parts("ann:staff"), Ok((some("ann"), some("staff"))));
        assert_eq!(parts(":staff"), Ok((None, some("staff"))));
        for text in ["", ":", "a:b:c", "a,b"] {
            assert!(parts(text).is_err(), "{text:?}");
        }
    }
}
