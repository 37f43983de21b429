//! `admin join-token`: creates the token with which servers join a secured cluster.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use doldam_client::security::ServerRole;
use serde::Serialize;

use super::security::explain;
use crate::args::parse_duration;
use crate::error::CommandResult;
use crate::exit_code::ExitCode;
use crate::output::expect_secret;
use crate::session::Session;

/// Print a token with which servers join a secured cluster.
///
/// A server reads the token from `DOLDAM_JOIN_TOKEN` or --join-token-file, and needs it only for its first start. Keep
/// it secret: a namenode's token gives full control of the cluster. Requires a superuser.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin join-token --role datanode
  doldam admin join-token --role namenode --uses 2 --expires-in 10m > namenode.token")]
pub(crate) struct JoinTokenArgs {
    /// Admit only servers with this role.
    #[arg(long, value_name = "ROLE")]
    role: RoleChoice,

    /// Let the token expire after this long.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    expires_in: Duration,

    /// Admit at most this many servers.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum RoleChoice {
    /// `doldam datanode`.
    Datanode,
    /// `doldam namenode --join`.
    Namenode,
    /// `doldam web` or `doldam s3`.
    Gateway,
}

/// A new join token.
#[derive(Serialize)]
struct JoinTokenRecord {
    /// The token. It is secret.
    token: String,
    /// `datanode`, `namenode` or `gateway`.
    role: &'static str,
    /// The number of servers that it admits.
    uses: u32,
    /// Its lifetime in seconds.
    expires_in_secs: u64,
}

impl fmt::Display for JoinTokenRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.token)
    }
}

/// Runs `admin join-token`.
///
/// # Errors
/// Fails if the cluster is not secured, or the user is not a superuser.
pub(crate) async fn run(session: &mut Session, args: JoinTokenArgs) -> CommandResult {
    let JoinTokenArgs { role, expires_in, uses } = args;
    let role = match role {
        RoleChoice::Datanode => ServerRole::Datanode,
        RoleChoice::Namenode => ServerRole::Namenode,
        RoleChoice::Gateway => ServerRole::Gateway,
    };
    expect_secret()?;
    let token = session.connect().await?.create_join_token(role, expires_in, uses).await;
    let token = token.map_err(explain("create", "a join token"))?.expose();
    let expires_in_secs = expires_in.as_secs();
    session.output.record(&JoinTokenRecord { token, role: role.name(), uses, expires_in_secs })?;
    Ok(ExitCode::Done)
}
