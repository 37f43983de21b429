//! `admin key`: creates, lists and revokes access keys.

pub(super) mod s3;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use doldam_client::security::Key;
use doldam_client::{Client, Credentials};
use serde::Serialize;

use super::security::{changed, explain};
use super::user::Users;
use crate::args::{parse_account, parse_duration};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::expect_secret;
use crate::output::table::table;
use crate::output::time::utc;
use crate::session::Session;

/// Manage the access keys of a secured cluster. All subcommands but `s3` require a superuser.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create an access key, and print it as a credentials file.
    ///
    /// The user is created if necessary. The cluster stores only a hash of the key, so it cannot be shown again.
    #[command(after_help = "\
Examples:
  doldam admin key create ann --output ann.credentials
  doldam admin key create nightly-job --expires-in 30d > job.credentials")]
    Create {
        /// The user whom the key authenticates.
        #[arg(value_name = "USER", value_parser = parse_account)]
        name: String,
        #[command(flatten)]
        options: NewKeyArgs,
    },
    /// List access keys, without their secrets.
    #[command(after_help = "\
Examples:
  doldam admin key ls
  doldam admin key ls ann")]
    Ls {
        /// List only the keys of this user.
        #[arg(value_name = "USER", value_parser = parse_account)]
        name: Option<String>,
    },
    /// Revoke an access key. It fails from its next call on.
    #[command(after_help = "\
Examples:
  doldam admin key revoke ann 3fa85f641c2b
  doldam admin key revoke ann --all")]
    Revoke {
        /// The user whose key it is.
        #[arg(value_name = "USER", value_parser = parse_account)]
        name: String,
        /// The key's id, as listed by `doldam admin key ls`.
        #[arg(value_name = "ID", required_unless_present = "all")]
        id: Option<String>,
        /// Revoke all keys of the user.
        #[arg(long, conflicts_with = "id")]
        all: bool,
    },
    S3(s3::S3KeyArgs),
}

/// The options of a new access key.
#[derive(Debug, clap::Args)]
pub(crate) struct NewKeyArgs {
    /// Let the key expire after this long, such as 30d [default: never].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    expires_in: Option<Duration>,

    /// Write the credentials to this new file with mode 0600, instead of printing them.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// A new access key.
#[derive(Serialize)]
struct CredentialsRecord {
    /// The user whom it authenticates.
    user: String,
    /// The key's id, which is not secret.
    id: String,
    /// The key, for an HTTP `Authorization: Bearer` header. It is secret, and absent with `--output`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The content of the credentials file. It is secret, and absent with `--output`.
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<String>,
}

impl fmt::Display for CredentialsRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.credentials {
            Some(text) => formatter.write_str(text.trim_end()),
            None => write!(formatter, "created the access key {} of {}", self.id, self.user),
        }
    }
}

/// An access key.
#[derive(Debug, Serialize)]
struct KeyRecord {
    /// The user whom it authenticates.
    user: String,
    /// The key's id, which is not secret.
    id: String,
    /// When it was created, in milliseconds since the Unix epoch.
    created_ms: u64,
    /// When it expires, if it does.
    expires_ms: Option<u64>,
}

impl fmt::Display for KeyRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.user, self.id)
    }
}

/// Runs `admin key`.
///
/// # Errors
/// Fails if the cluster is not secured, the user is not a superuser, or the change is refused.
pub(crate) async fn run(session: &mut Session, command: KeyCommand) -> CommandResult {
    let client = session.connect().await?;
    match command {
        KeyCommand::Create { name, options } => create(session, &client, &name, options).await,
        KeyCommand::Ls { name } => list(session, &client, name).await,
        KeyCommand::S3(args) => s3::run(session, &client, args).await,
        KeyCommand::Revoke { name, id, all: _ } => {
            let revoked = client.revoke_access_key(&name, id.as_deref()).await;
            revoked.map_err(explain("revoke a key of", &name))?;
            let keys = id
                .map_or_else(|| "all access keys".to_owned(), |id| format!("the access key {id}"));
            changed(session, &name, format!("revoked {keys} of {name}"))
        }
    }
}

/// Creates a key of `user`, and prints or writes its credentials.
pub(crate) async fn create(
    session: &mut Session,
    client: &Client,
    user: &str,
    options: NewKeyArgs,
) -> CommandResult {
    let NewKeyArgs { expires_in, output } = options;
    if output.is_none() {
        expect_secret()?;
    }
    let credentials = create_and_save(session, client, user, expires_in, output.as_deref()).await?;
    session.output.record(&CredentialsRecord {
        user: user.to_owned(),
        id: credentials.key.id(),
        key: output.is_none().then(|| credentials.key.expose()),
        credentials: output.is_none().then(|| credentials.expose()),
    })?;
    Ok(ExitCode::Done)
}

/// Creates a key of `user`, and writes its credentials to the new file `output`, if one is given.
pub(super) async fn create_and_save(
    session: &Session,
    client: &Client,
    user: &str,
    expires_in: Option<Duration>,
    output: Option<&Path>,
) -> Result<Credentials, CommandError> {
    let disk = &session.seams.disk;
    // Create the output file first, so that a key is not created if it cannot be saved.
    let create =
        |path: &Path| disk.create_private(path).map_err(CommandError::local("create", path));
    let file = output.map(create).transpose()?;
    let created = client.create_access_key(user, expires_in).await;
    if let (Some(path), Err(_)) = (output, &created) {
        _ = disk.remove_file(path); // It is still empty. Report the error from creating the key instead.
    }
    let credentials = created.map_err(explain("create a key of", user))?;
    if let Some((file, path)) = file.zip(output) {
        let written =
            file.write_all_at(credentials.expose().as_bytes(), 0).and_then(|()| file.sync_all());
        written.map_err(CommandError::local("write", path))?;
    }
    Ok(credentials)
}

async fn list(session: &mut Session, client: &Client, only: Option<String>) -> CommandResult {
    let mut users = Users::new(client);
    let mut rows = Vec::new();
    let mut is_found = false;
    while let Some(user) = users.next().await? {
        if only.as_ref().is_some_and(|only| *only != user.name) {
            continue;
        }
        is_found = true;
        for Key { id, created_ms, expires_ms, .. } in user.keys {
            if session.output.is_json() {
                session.output.record(&KeyRecord {
                    user: user.name.clone(),
                    id,
                    created_ms,
                    expires_ms,
                })?;
            } else {
                let expires = expires_ms.map_or_else(|| "never".to_owned(), utc);
                rows.push([user.name.clone(), id, utc(created_ms), expires]);
            }
        }
    }
    if let Some(name) = only.filter(|_| !is_found) {
        return Err(CommandError::request(
            format!("no such user: {name}"),
            "list the users with `doldam admin user ls`",
        ));
    }
    if !rows.is_empty() {
        session.output.text(&table(["user", "id", "created", "expires"], rows, &[]))?;
    }
    Ok(ExitCode::Done)
}
