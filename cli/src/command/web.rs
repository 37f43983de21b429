//! `web`: runs a standalone HTTP gateway that serves the web UI and the cluster's files.

use crate::server::security::JoinTokenArgs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use doldam_runtime::http::{Health, Https, Listeners, Mode, OperatorCertificate, Pages, serve_on};
use doldam_runtime::net::Listener;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_web::Web;

use crate::args::parse_address;
use crate::error::{CommandError, CommandResult};
use crate::server::ready::ReadyRecord;
use crate::server::{self, HttpArgs, ServerArgs};
use crate::session::Session;
use crate::signals::Signals;

/// How long the server waits at shutdown for its interrupted uploads to be aborted in the cluster.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Serve the web UI and HTTP file access in the foreground.
///
/// A namenode serves the same on its --http address; this command keeps HTTP transfers off the namenode's machine.
///
/// On a secured cluster, pass --dir and a join token for the role `gateway`. The server then accepts only HTTPS, and
/// each request runs as the user of its access key.
///
/// On an open cluster there is no authentication, so expose the address only to a trusted network. Requests run as
/// this server's user, except that a WebHDFS request can name any user unless you pass --user.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam web --listen 10.0.0.5:8080 --namenode 10.0.0.1:8020
  curl -T report.pdf http://10.0.0.5:8080/files/report.pdf
  curl http://10.0.0.5:8080/files/report.pdf --output copy.pdf
  doldam web --listen 10.0.0.5:8080 --read-only --metrics-listen 10.0.0.5:8082
  doldam web --listen 10.0.0.5:8080 --dir /srv/doldam/web --join-token-file gateway.token")]
pub(crate) struct WebArgs {
    /// Listen for HTTP requests on this address; port 0 picks a free port.
    #[arg(
        long,
        env = "DOLDAM_WEB_LISTEN",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:8080"
    )]
    #[arg(value_parser = parse_address)]
    listen: String,

    /// Reject every change through the web UI and the HTTP file API.
    #[arg(long, env = "DOLDAM_WEB_READ_ONLY", value_parser = FalseyValueParser::new())]
    read_only: bool,

    /// Serve only /metrics and the health checks on this address [default: disabled].
    #[arg(long, env = "DOLDAM_WEB_METRICS_LISTEN", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    metrics_listen: Option<String>,

    /// Keep the certificate for a secured cluster in this directory.
    #[arg(long, env = "DOLDAM_WEB_DIR", value_name = "DIR")]
    dir: Option<PathBuf>,

    #[command(flatten)]
    join_token: JoinTokenArgs,

    #[command(flatten)]
    names: HttpArgs,

    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

/// Serves HTTP until a signal arrives.
///
/// # Errors
/// Fails if an address cannot be bound, or the server cannot get its certificate.
pub(crate) async fn run(session: &mut Session, args: WebArgs) -> CommandResult {
    let mut signals = Signals::for_server()?;
    let tasks = BackgroundTasks::default();
    let (listener, address) = bind(session, &args.listen, "--listen").await?;
    let (monitoring, metrics) = match &args.metrics_listen {
        Some(address) => Some(bind(session, address, "--metrics-listen").await?).unzip(),
        None => (None, None),
    };
    let https = tokio::select! {
        biased;
        https = https(session, &args, &address, &tasks) => https?,
        _ = signals.next() => return server::stop_after_signal(session, "web", &tasks, &mut signals).await,
    };
    let is_https = https.identity.is_some() || https.operator.is_some();
    let web = Web::new(args.names.http_names, session.client_config());
    web.serve(session.settings.namenodes.clone());
    let pages = Pages {
        title: "Doldam".to_owned(),
        registry: Arc::default(),
        health: Box::new(|| Health::new(true)),
        page: None,
    };
    let routes = server::http_routes(&web, args.read_only);
    let listeners = Listeners { http: Some(listener), metrics: monitoring, https: Some(https) };
    serve_on(listeners, pages, Some(routes), None, &tasks);
    session.output.record(&ReadyRecord {
        ready: "web",
        address,
        http: None,
        https: is_https,
        metrics,
    })?;
    session.output.flush()?;
    let result =
        server::serve(session, "web", &tasks, &mut signals, server::reload::Servers::Gateway).await;
    web.settle(CLEANUP_TIMEOUT).await;
    result
}

/// Loads or obtains the HTTPS certificates for the server at `address`.
async fn https(
    session: &Session,
    args: &WebArgs,
    address: &str,
    tasks: &BackgroundTasks,
) -> Result<Https, CommandError> {
    let files = args.names.https_certificate.as_ref().zip(args.names.https_key.as_ref());
    let operator = files.map(|(chain, key)| OperatorCertificate::watch(chain, key, tasks));
    let operator = operator.transpose().map_err(|error| {
        let what = format!("cannot use the HTTPS certificate: {error}");
        CommandError::request(what, "check --https-certificate and --https-key")
    })?;
    let identity = match (&args.dir, args.join_token.read(None, args.dir.as_slice())?) {
        (Some(dir), token) => {
            let names = args.names.certificate_names();
            Some(server::gateway::enroll(session, dir, token, (address, &names), tasks).await?)
        }
        (None, Some(_)) => {
            let what = "a join token was given, but no directory for the certificate";
            return Err(CommandError::request(what, "pass --dir"));
        }
        (None, None) => None,
    };
    let mode = if identity.is_some() { Mode::Required } else { Mode::Open };
    Ok(Https { identity, operator, mode: Box::new(move || mode) })
}

/// Binds `address`, the value of `flag`. Returns the listener and its actual address.
async fn bind(
    session: &Session,
    address: &str,
    flag: &str,
) -> Result<(Box<dyn Listener>, String), CommandError> {
    let failed = |source: io::Error| CommandError::Server {
        what: format!("cannot listen on {address}"),
        next_step: if source.kind() == io::ErrorKind::AddrInUse {
            format!("stop the process that uses this port, or choose another port with {flag}")
        } else {
            format!("pass {flag} an address of this machine and a port that this user may bind")
        },
        source: Some(Box::new(source)),
    };
    let listener = session.seams.net.bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}
