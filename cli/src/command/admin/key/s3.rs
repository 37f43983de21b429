//! `admin key s3`: prints permanent or temporary S3 credentials.

use std::fmt;
use std::time::Duration;

use doldam_client::Client;
use doldam_proto::object::ObjectPath;
use doldam_proto::wire::{S3KeyRequest, S3KeyResponse};
use serde::Serialize;

use crate::args::parse_duration;
use crate::command::admin::security::explain;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::expect_secret;
use crate::session::Session;

const LIFETIME_DEFAULT: Duration = Duration::from_hours(1);

/// Print the S3 credentials that belong to your own access key, as variables for a shell.
///
/// They end when the access key is revoked or expires. Without options, they are the same each time. With any option,
/// they are temporary: they have a session token, and work only for objects.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "\
Examples:
  eval \"$(doldam admin key s3)\"
  doldam --credentials ann.credentials admin key s3 --json
  doldam admin key s3 --prefix /reports/2026/ --read-only --expires-in 12h")]
pub(crate) struct S3KeyArgs {
    /// Limit the credentials to the objects below this directory of the cluster.
    #[arg(long, value_name = "PATH", value_parser = parse_prefix)]
    prefix: Option<String>,
    /// Allow no changes.
    #[arg(long)]
    read_only: bool,
    /// Let the credentials expire after this long, up to 366d [default: 1h].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    expires_in: Option<Duration>,
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let path = ObjectPath::new(text, "").ok().filter(|_| !text.contains('*'));
    path.map(|it| it.path.to_string())
        .ok_or("expected an absolute path without `*`, such as /BUCKET/DIRECTORY")
}

/// The S3 credentials of an access key.
#[derive(Serialize)]
struct S3KeyRecord {
    /// The access key ID, which is not secret.
    access_key_id: String,
    /// The secret access key.
    secret_access_key: String,
    /// The session token; absent unless the credentials are temporary.
    #[serde(skip_serializing_if = "Option::is_none")]
    session_token: Option<String>,
    /// When temporary credentials or those of a Kerberos login expire, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

impl fmt::Display for S3KeyRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "export AWS_ACCESS_KEY_ID={}", self.access_key_id)?;
        write!(formatter, "export AWS_SECRET_ACCESS_KEY={}", self.secret_access_key)?;
        self.session_token
            .iter()
            .try_for_each(|token| write!(formatter, "\nexport AWS_SESSION_TOKEN={token}"))
    }
}

pub(crate) async fn run(session: &mut Session, client: &Client, args: S3KeyArgs) -> CommandResult {
    let S3KeyArgs { prefix, read_only, expires_in } = args;
    expect_secret()?;
    let is_temporary = prefix.is_some() || read_only || expires_in.is_some();
    let mut request = S3KeyRequest::default();
    if is_temporary {
        request.grants = doldam_s3::grants_below(&prefix.unwrap_or_default(), read_only);
        request.lifetime_ms =
            expires_in.unwrap_or(LIFETIME_DEFAULT).as_millis().try_into().unwrap_or(u64::MAX);
    }
    let S3KeyResponse { access_key_id, secret_access_key, session_token, expires_ms } =
        client.s3_key_with(request).await.map_err(explain("derive", "the S3 credentials"))?;
    // The output is meant for `eval`.
    let is_plain =
        |text: &String| text.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    if ![&access_key_id, &secret_access_key, &session_token].into_iter().all(is_plain) {
        return Err(CommandError::request(
            "the namenode sent invalid S3 credentials",
            "check its version",
        ));
    }
    if !is_temporary && std::env::var_os("AWS_SESSION_TOKEN").is_some() {
        session.messages.warn("unset AWS_SESSION_TOKEN before you use these credentials");
    }
    let is_kerberos = client.who_am_i().await.is_ok_and(|user| user.principal.is_some());
    session.output.record(&S3KeyRecord {
        access_key_id,
        secret_access_key,
        session_token: is_temporary.then_some(session_token),
        expires_ms: (is_temporary || is_kerberos).then_some(expires_ms),
    })?;
    Ok(ExitCode::Done)
}
