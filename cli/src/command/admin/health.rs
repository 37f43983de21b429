//! `admin health`: queries one server's health endpoint. It is for container images that have no HTTP client such as
//! `curl`.

use std::fmt;
use std::io;
use std::time::Duration;

use doldam_runtime::access::REFUSAL;
use serde::Serialize;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::args::parse_address;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// The timeout for the whole response, unless `--timeout` is given.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);
/// The maximum number of response bytes that are read.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Check the health of one server, and exit with 0 if it is healthy or 1 if it is not.
///
/// A member of a group of namenodes is healthy while it knows a leader. The output includes its role.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin health 127.0.0.1:8021
  doldam admin health --live 127.0.0.1:8031
  healthcheck: { test: [CMD, /doldam, admin, health, \"127.0.0.1:8021\"] }   (in a compose file)")]
pub(crate) struct HealthArgs {
    /// The server's --http or --metrics-listen address.
    #[arg(value_name = "HOST:PORT", value_parser = parse_address)]
    http: String,

    /// Check liveness (/livez): whether the server responds, even while it starts or the namenode
    /// is down.
    #[arg(long, conflicts_with = "ready")]
    live: bool,

    /// Check readiness (/readyz): whether the server can serve requests.
    #[arg(long)]
    ready: bool,

    /// Check /readyz?synced: whether the server has caught up after its start, so that the next one may be restarted.
    #[arg(long, conflicts_with_all = ["live", "ready"])]
    synced: bool,
}

/// The result of a health check.
#[derive(Debug, Serialize)]
struct HealthRecord {
    /// `HOST:PORT` that was queried.
    address: String,
    /// Whether the check passed.
    healthy: bool,
    /// The body of the response.
    details: Value,
}

impl fmt::Display for HealthRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.healthy { "healthy" } else { "not healthy" };
        write!(formatter, "{}: {word}: {}", self.address, self.details)
    }
}

/// Runs `admin health`.
///
/// # Errors
/// Fails if the server is unreachable, or its response is not a health check result.
pub(crate) async fn run(session: &mut Session, args: HealthArgs) -> CommandResult {
    let limit = session.settings.timeout.unwrap_or(TIMEOUT_DEFAULT);
    let path = match (args.live, args.ready) {
        (true, _) => "/livez",
        (false, true) => "/readyz",
        (false, false) if args.synced => "/readyz?synced",
        (false, false) => "/health",
    };
    let answer = match timeout(limit, ask(session, &args.http, path)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => return Err(unmet(&args.http, &error.to_string())),
        Err(_elapsed) => return Err(unmet(&args.http, &format!("no response within {limit:?}"))),
    };
    let Some((healthy, details)) = parse(&answer) else {
        let is_refused = answer.starts_with(b"HTTP/1.1 403");
        let why = if is_refused { REFUSAL } else { "the response is not a health page" };
        return Err(unmet(&args.http, why));
    };
    if args.synced && healthy {
        check_synced(&args.http, &details)?;
    }
    session.output.record(&HealthRecord { address: args.http, healthy, details })?;
    Ok(if healthy { ExitCode::Done } else { ExitCode::AnswerIsNo })
}

/// Fails if the server has ignored `?synced`, and reported only that it is ready.
fn check_synced(address: &str, details: &Value) -> Result<(), CommandError> {
    if details.get("synced").is_some() {
        return Ok(());
    }
    Err(CommandError::Unmet {
        what: format!("the server at {address} is too old for --synced"),
        next_step: "upgrade it, or check `doldam admin members` and `doldam admin report`"
            .to_owned(),
    })
}

fn unmet(address: &str, why: &str) -> CommandError {
    CommandError::Unmet {
        what: format!("cannot query the health page at {address}: {why}"),
        next_step: "specify the HOST:PORT of the server's --http or --metrics-listen option"
            .to_owned(),
    }
}

async fn ask(session: &Session, address: &str, path: &str) -> io::Result<Vec<u8>> {
    let mut stream = session.seams.net.connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut answer).await?;
    Ok(answer)
}

/// Parses an HTTP response into whether the server is healthy and the JSON body. Returns `None` if the response is not
/// from a health endpoint.
fn parse(answer: &[u8]) -> Option<(bool, Value)> {
    let answer = std::str::from_utf8(answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.1 ")?.get(..3)?;
    let details = serde_json::from_str(body).ok()?;
    match status {
        "200" => Some((true, details)),
        "503" => Some((false, details)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readiness_of_an_older_server_does_not_count_as_synced() {
        assert!(check_synced("a:1", &serde_json::json!({ "status": "ok" })).is_err());
        assert!(check_synced("a:1", &serde_json::json!({ "synced": true })).is_ok());
    }

    #[test]
    fn the_http_status_determines_health_and_invalid_responses_are_rejected() {
        let answer = |status: &str| {
            format!("HTTP/1.1 {status}\r\ncontent-type: application/json\r\n\r\n{{\"a\":1}}")
        };
        let details = serde_json::json!({ "a": 1 });
        assert_eq!(parse(answer("200 OK").as_bytes()), Some((true, details.clone())));
        assert_eq!(parse(answer("503 Service Unavailable").as_bytes()), Some((false, details)));
        assert_eq!(parse(answer("404 Not Found").as_bytes()), None);
        assert_eq!(parse(b"HTTP/1.1 200 OK\r\n\r\nnot json"), None);
        assert_eq!(parse(b"SSH-2.0"), None);
        assert_eq!(parse(b""), None);
        assert_eq!(parse(b"\xff\xff"), None);
    }
}
