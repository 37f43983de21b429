//! `admin hadoop-token`: the token file with which Hadoop's client authenticates over `swebhdfs://`.

use std::fmt;
use std::path::PathBuf;

use doldam_hadoop::delegation;
use serde::Serialize;

use crate::args::{parse_address, parse_local};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// Write a token file with which Hadoop's client uses your access key over `swebhdfs://`.
///
/// Name the file in `HADOOP_TOKEN_FILE_LOCATION`. It contains the access key, so keep it private; it is valid until
/// that key expires or is revoked. Any user can run this command. Run it in the clients' network, because Hadoop
/// selects a token by the server's IP address.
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

    /// Write the token to this new file with mode 0600.
    #[arg(long, short, value_name = "FILE", value_parser = parse_local)]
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
}

impl fmt::Display for HadoopTokenRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, user, services } = self;
        write!(formatter, "wrote a token of {user} for {} to {file}", services.join(", "))
    }
}

/// Runs `admin hadoop-token`.
///
/// # Errors
/// Fails if there are no valid credentials, a host name does not resolve, or the file cannot be created.
pub(crate) async fn run(session: &mut Session, args: HadoopTokenArgs) -> CommandResult {
    let Some(key) = session.credentials.as_ref().map(|credentials| credentials.key.clone()) else {
        return Err(CommandError::request(
            "a token needs an access key, but no credentials were given",
            "pass --credentials; an open cluster needs no token",
        ));
    };
    let user = session.connect().await?.who_am_i().await;
    let user = user.map_err(CommandError::cluster("authenticate as", &key.user))?;

    let mut services = Vec::from_iter(args.nameservice.map(|name| format!("ha-swebhdfs:{name}")));
    for address in args.addresses {
        let resolved = session.seams.net.resolve(&address).await.map_err(|cause| {
            CommandError::request(
                format!("cannot resolve {address}: {cause}"),
                "check the host name",
            )
        })?;
        services.extend(resolved.into_iter().chain([address.to_lowercase()]));
    }
    services.sort();
    services.dedup();

    let expires_ms = user.key_expires_ms.unwrap_or(i64::MAX.cast_unsigned());
    let bytes = delegation::token_file(&key, &services, session.seams.clock.wall_ms(), expires_ms);
    let file = session.seams.disk.create_private(&args.output);
    let file = file.map_err(CommandError::local("create", &args.output))?;
    let written = file.write_all_at(&bytes, 0).and_then(|()| file.sync_all());
    written.map_err(CommandError::local("write", &args.output))?;
    let file = args.output.display().to_string();
    session.output.record(&HadoopTokenRecord { file, user: key.user, services })?;
    Ok(ExitCode::Done)
}
