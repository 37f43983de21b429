//! `admin hadoop-token`: the token file with which Hadoop's client authenticates over `swebhdfs://`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use doldam_client::Client;
use doldam_client::security::DerivedKey;
use doldam_hadoop::delegation::{self, Scheme};
use serde::Serialize;

use super::security::explain;
use crate::args::{parse_address, parse_duration};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::time::utc;
use crate::session::Session;

pub(super) const LIFETIME_DEFAULT: &str = "7d";

/// Write a token file with which Hadoop's client acts as you over `swebhdfs://`.
///
/// Name the file in `HADOOP_TOKEN_FILE_LOCATION`, and keep it private. The token expires, is revoked with your access
/// key, and cannot administer the cluster. Any user can run this command. Run it in the clients' network, because
/// Hadoop selects a token by the server's IP address. For `hdfs://`, see `doldam admin hadoop-conf --with-token`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin hadoop-token nn1:8021 --output ann.token
  doldam admin hadoop-token nn1:8021 nn2:8021 nn3:8021 --nameservice lake --output ann.token")]
pub(crate) struct HadoopTokenArgs {
    /// The HTTP addresses that the client uses in its `swebhdfs://` URLs.
    #[arg(value_name = "HOST:PORT", value_parser = parse_address, required_unless_present = "nameservice")]
    addresses: Vec<String>,

    /// Also make the token valid for URLs with this nameservice.
    #[arg(long, value_name = "NAME", value_parser = super::hadoop_conf::parse_nameservice)]
    nameservice: Option<String>,

    /// Make the token expire after this long, at most 366d. It never outlasts the access key.
    #[arg(long, value_name = "DURATION", default_value = LIFETIME_DEFAULT, value_parser = parse_lifetime)]
    expires_in: Duration,

    /// Write the token to this new file with mode 0600.
    #[arg(long, short, value_name = "FILE")]
    output: PathBuf,
}

/// A token file for Hadoop's client.
#[derive(Debug, Serialize)]
struct HadoopTokenRecord {
    /// Path of the token file.
    file: String,
    /// The user whom it authenticates.
    user: String,
    /// The names under which Hadoop finds the token.
    services: Vec<String>,
    /// When the token expires, in milliseconds since the Unix epoch.
    expires_ms: u64,
}

impl fmt::Display for HadoopTokenRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, user, services, expires_ms } = self;
        write!(
            formatter,
            "wrote a token of {user} for {} to {file}; it expires at {}",
            services.join(", "),
            utc(*expires_ms)
        )
    }
}

/// Runs `admin hadoop-token`.
///
/// # Errors
/// Fails if there are no valid credentials, a host name does not resolve, or the file cannot be created.
pub(crate) async fn run(session: &mut Session, args: HadoopTokenArgs) -> CommandResult {
    check_credentials(session)?;
    let client = session.connect().await?;
    let DerivedKey { key, expires_ms, .. } = derive_key(&client, args.expires_in).await?;
    let services =
        services(session, Scheme::Swebhdfs, args.nameservice.as_deref(), &args.addresses).await?;
    let bytes = delegation::token_file(&key, &services, session.seams.clock.wall_ms());
    let file = session.seams.disk.create_private(&args.output);
    let file = file.map_err(CommandError::local("create", &args.output))?;
    let written = file.write_all_at(&bytes, 0).and_then(|()| file.sync_all());
    written.map_err(CommandError::local("write", &args.output))?;
    let file = args.output.display().to_string();
    let services = services.into_iter().map(|it| it.1).collect();
    session.output.record(&HadoopTokenRecord { file, user: key.user, services, expires_ms })?;
    Ok(ExitCode::Done)
}

pub(super) fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let is_valid =
        |time: &Duration| (Duration::from_secs(1)..=Duration::from_hours(366 * 24)).contains(time);
    Some(parse_duration(text)?).filter(is_valid).ok_or_else(|| "must be from 1s to 366d".to_owned())
}

pub(super) fn check_credentials(session: &Session) -> Result<(), CommandError> {
    if session.credentials.is_some() {
        return Ok(());
    }
    Err(CommandError::request(
        "a token needs an access key, but no credentials were given",
        "pass --credentials; an open cluster needs no token",
    ))
}

pub(super) async fn derive_key(
    client: &Client,
    lifetime: Duration,
) -> Result<DerivedKey, CommandError> {
    client.derive_key(lifetime).await.map_err(explain("create", "a token"))
}

/// Returns the names under which Hadoop's clients look for a token of `nameservice` or of `addresses`.
pub(super) async fn services(
    session: &Session,
    scheme: Scheme,
    nameservice: Option<&str>,
    addresses: &[String],
) -> Result<Vec<(Scheme, String)>, CommandError> {
    let prefix = if scheme == Scheme::Hdfs { "ha-hdfs" } else { "ha-swebhdfs" };
    let mut services = Vec::from_iter(nameservice.map(|name| format!("{prefix}:{name}")));
    for address in addresses {
        let resolved = session.seams.net.resolve(address).await.map_err(|cause| {
            CommandError::request(
                format!("cannot resolve {address}: {cause}"),
                "check the host name",
            )
        })?;
        services.extend(resolved.into_iter().chain([address.to_lowercase()]));
    }
    services.sort();
    services.dedup();
    Ok(services.into_iter().map(|service| (scheme, service)).collect())
}
