//! `admin group`: manages the groups of a secured cluster's users.

use std::collections::BTreeMap;
use std::fmt;

use clap::Subcommand;
use doldam_client::Client;
use doldam_client::security::UserChange;
use serde::Serialize;

use super::security::{changed, explain};
use super::user::Users;
use crate::args::parse_account;
use crate::error::CommandResult;
use crate::exit_code::ExitCode;
use crate::session::Session;

/// Manage the groups of a secured cluster's users. Requires a superuser.
///
/// A group exists while it has a member.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List the groups with their members.
    #[command(after_help = "Examples:\n  doldam admin group ls")]
    Ls,
    /// Add existing users to a group.
    #[command(after_help = "Examples:\n  doldam admin group add analysts ann bob")]
    Add(Members),
    /// Remove users from a group.
    #[command(after_help = "Examples:\n  doldam admin group remove analysts bob")]
    Remove(Members),
}

/// The arguments of `group add` and `group remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct Members {
    /// The group's name.
    #[arg(value_name = "GROUP", value_parser = parse_account)]
    group: String,
    /// The users' names.
    #[arg(value_name = "USER", required = true, value_parser = parse_account)]
    users: Vec<String>,
}

/// A group of users.
#[derive(Debug, Serialize)]
struct GroupRecord {
    /// The group's name.
    name: String,
    /// Its members.
    users: Vec<String>,
}

impl fmt::Display for GroupRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.name, self.users.join(" "))
    }
}

/// Runs `admin group`. Stops at the first user that cannot be changed.
///
/// # Errors
/// Fails if the cluster is not secured, the caller is not a superuser, or a change is refused.
pub(crate) async fn run(session: &mut Session, command: GroupCommand) -> CommandResult {
    let (client, mut change) = (session.connect().await?, UserChange::default());
    let (Members { group, users }, groups, state) = match command {
        GroupCommand::Ls => return list(session, &client).await,
        GroupCommand::Add(members) => (members, &mut change.add_groups, "is"),
        GroupCommand::Remove(members) => (members, &mut change.remove_groups, "is no longer"),
    };
    groups.push(group.clone());
    for user in users {
        client
            .set_user(&user, change.clone())
            .await
            .map_err(explain("change the groups of", &user))?;
        changed(session, &user, format!("{user} {state} a member of {group}"))?;
    }
    Ok(ExitCode::Done)
}

async fn list(session: &mut Session, client: &Client) -> CommandResult {
    let (mut users, mut groups) = (Users::new(client), BTreeMap::<String, Vec<String>>::new());
    while let Some(user) = users.next().await? {
        for group in user.groups {
            groups.entry(group).or_default().push(user.name.clone());
        }
    }
    for (name, users) in groups {
        session.output.record(&GroupRecord { name, users })?;
    }
    Ok(ExitCode::Done)
}
