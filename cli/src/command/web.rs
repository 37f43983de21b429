//! `web`: files and state of a cluster over HTTP, on a machine of its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use doldam_runtime::http::{Health, Listeners, Pages, serve_on};
use doldam_runtime::net::Listener;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_web::Web;

use crate::args::parse_address;
use crate::error::{CommandError, CommandResult};
use crate::server::ready::ReadyRecord;
use crate::server::{self, HttpNames, ServerArgs};
use crate::session::Session;
use crate::signals::Signals;

/// How long the cluster may take to hear of uploads that the end of this server cuts off.
const SETTLE_WITHIN: Duration = Duration::from_secs(2);

/// Serve the web UI and HTTP file access in the foreground.
///
/// A namenode serves the same on its --http address; this command keeps HTTP transfers off the namenode's machine.
/// Expose the address only to a trusted network: there is no authentication. Requests run as this server's user,
/// except that a WebHDFS request can name any user unless you pass --user.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam web --listen 10.0.0.5:8080 --namenode 10.0.0.1:8020
  curl -T report.pdf http://10.0.0.5:8080/files/report.pdf
  curl http://10.0.0.5:8080/files/report.pdf --output copy.pdf
  doldam web --listen 10.0.0.5:8080 --read-only --metrics-listen 10.0.0.5:8082")]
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

    #[command(flatten)]
    names: HttpNames,

    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

/// Serves until a signal arrives.
///
/// # Errors
/// If an address cannot be bound.
pub(crate) async fn run(session: &mut Session, args: WebArgs) -> CommandResult {
    let mut signals = Signals::listen()?;
    let tasks = BackgroundTasks::default();
    let (listener, address) = bind(session, &args.listen, "--listen").await?;
    let (monitoring, metrics) = match &args.metrics_listen {
        Some(address) => Some(bind(session, address, "--metrics-listen").await?).unzip(),
        None => (None, None),
    };
    let web = Web::new(args.names.http_names, session.client_config());
    web.serve(session.settings.namenodes.clone());
    let pages = Pages {
        title: "Doldam".to_owned(),
        registry: Arc::default(),
        health: Box::new(|| Health::new(true)),
        page: None,
    };
    let routes = server::http_routes(&web, args.read_only);
    let listeners = Listeners { http: Some(listener), metrics: monitoring };
    serve_on(listeners, pages, Some(routes), None, &tasks);
    session.output.record(&ReadyRecord { ready: "web", address, http: None, metrics })?;
    session.output.flush()?;
    let result = server::serve(session, "web", &tasks, &mut signals).await;
    web.settle(SETTLE_WITHIN).await;
    result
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
