//! Security code shared by the server commands: join tokens, and clients that use a namenode's certificate.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::builder::FalseyValueParser;
use doldam_client::security::JoinToken;
use doldam_client::{Client, ClientError};
use doldam_proto::security::{NAMENODE_USER, has_secret};
use doldam_runtime::Seams;
use doldam_runtime::security::{Identity, secret_file};

use crate::error::CommandError;

/// The environment variable that holds the join token. There is no flag for it, because other users can read a
/// process's arguments.
const TOKEN_VARIABLE: &str = "DOLDAM_JOIN_TOKEN";
const TOKEN_FILE_BYTES_MAX: u64 = 4096;

/// Where a server finds its join token.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct JoinTokenArgs {
    /// Join a secured cluster with the token in this file. `DOLDAM_JOIN_TOKEN` can hold the token instead.
    ///
    /// Create it with `doldam admin join-token`. The server needs it only until it has its certificate.
    #[arg(long, env = "DOLDAM_JOIN_TOKEN_FILE", value_name = "FILE", hide_env_values = true)]
    join_token_file: Option<PathBuf>,

    /// Wait until the token file has a valid token, instead of exiting if it is missing, malformed or refused.
    ///
    /// The file is read every second. Its tokens do not readmit a revoked server.
    #[arg(long, env = "DOLDAM_WAIT_FOR_JOIN_TOKEN", value_parser = FalseyValueParser::new())]
    wait_for_join_token: bool,
}

impl JoinTokenArgs {
    /// Either returns the token and clears `file`, the setting `join_token_file`, or sets that to the file which the
    /// server must watch. `always_waits` implies `--wait-for-join-token` if the token comes from a file.
    ///
    /// # Errors
    /// Fails like [`read`](Self::read), or if there is no file to wait for.
    pub(crate) fn resolve(
        &self,
        file: &mut Option<PathBuf>,
        dirs: &[PathBuf],
        always_waits: bool,
    ) -> Result<Option<JoinToken>, CommandError> {
        let configured = file.take().filter(|_| std::env::var_os(TOKEN_VARIABLE).is_none());
        match self.join_token_file.as_ref().or(configured.as_ref()) {
            Some(path) if self.wait_for_join_token || always_waits => {
                check_path(path)?;
                *file = Some(path.clone());
                Ok(None)
            }
            None if self.wait_for_join_token => Err(CommandError::request(
                "--wait-for-join-token needs a token file",
                "pass --join-token-file",
            )),
            _ => self.read(configured.as_deref(), dirs),
        }
    }

    /// Reads the join token from `--join-token-file`, `DOLDAM_JOIN_TOKEN` or the `configured` file, in that order of
    /// precedence. `dirs` are the server's directories.
    ///
    /// # Errors
    /// Fails if the token is invalid or its file is unreadable. A missing file is ignored if the server has already
    /// enrolled.
    fn read(
        &self,
        configured: Option<&Path>,
        dirs: &[PathBuf],
    ) -> Result<Option<JoinToken>, CommandError> {
        let invalid = |origin: &str, why: &dyn std::fmt::Display| {
            CommandError::request(
                format!("{origin}: {why}"),
                "create a token with `doldam admin join-token`",
            )
        };
        if let Some(text) =
            std::env::var_os(TOKEN_VARIABLE).filter(|_| self.join_token_file.is_none())
        {
            return text
                .to_string_lossy()
                .parse()
                .map(Some)
                .map_err(|bad| invalid(TOKEN_VARIABLE, &bad));
        }
        let Some(path) = self.join_token_file.as_deref().or(configured) else { return Ok(None) };
        check_path(path)?;
        let mut bytes = Vec::new();
        match std::fs::File::open(path)
            .and_then(|file| file.take(TOKEN_FILE_BYTES_MAX).read_to_end(&mut bytes))
        {
            Ok(_) => String::from_utf8_lossy(&bytes)
                .parse()
                .map(Some)
                .map_err(|bad| invalid(&path.to_string_lossy(), &bad)),
            Err(_) if !path.exists() && dirs.iter().any(|dir| has_identity(dir)) => Ok(None),
            Err(cause) => Err(CommandError::local("read the join token in", path)(cause)),
        }
    }
}

/// Refuses a token in place of its path, which messages would show.
fn check_path(path: &Path) -> Result<(), CommandError> {
    if has_secret(&path.to_string_lossy()) && !path.exists() {
        return Err(CommandError::request(
            "expected the path of a file with the join token, but got the token itself",
            format!(
                "pass the token in {TOKEN_VARIABLE}, because other users can read a process's arguments"
            ),
        ));
    }
    Ok(())
}

/// Whether the server in `dir` has begun to enroll.
pub(crate) fn has_identity(dir: &Path) -> bool {
    dir.join(secret_file::DIRECTORY).exists()
}

/// Returns a copy of `seams` (the clock, randomness, disk and network) whose network connections use TLS and present
/// the certificate of `identity`.
pub(crate) fn seams_of(identity: &Identity, seams: &Seams) -> Seams {
    Seams { net: identity.tls().secure(Arc::clone(&seams.net)), ..seams.clone() }
}

/// Connects as a superuser, authenticated by the certificate of the namenode with `identity`. On an open cluster,
/// returns a plain client.
///
/// # Errors
/// Fails if none of `namenodes` responds or accepts the certificate.
pub(crate) async fn operator_client(
    identity: &Identity,
    seams: &Seams,
    namenodes: &[String],
) -> Result<Client, ClientError> {
    let builder = Client::builder().namenodes(namenodes.iter().cloned());
    if identity.cluster().is_none() {
        return builder.connect().await;
    }
    builder.seams(seams_of(identity, seams)).connect().await?.acting_as(NAMENODE_USER)
}
