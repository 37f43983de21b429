//! `web`: runs a standalone HTTP gateway that serves the web UI and the cluster's files.

use std::path::PathBuf;

use clap::builder::FalseyValueParser;
use doldam_runtime::http::HttpPort;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_web::Web;

use crate::args::parse_address;
use crate::error::{CommandError, CommandResult};
use crate::server::gateway::{CLEANUP_TIMEOUT, Gateway, configure, configure_dir, configure_https};
use crate::server::security::JoinTokenArgs;
use crate::server::{self, AccessArgs, HttpArgs, ServerArgs};
use crate::session::Session;
use crate::signals::Signals;

/// Serve the web UI and HTTP file access in the foreground.
///
/// A namenode serves the same on its --http address; this command keeps HTTP transfers off the namenode's machine.
///
/// Options override the settings in the `[web]` section of the configuration file.
///
/// On a secured cluster, pass --dir and a join token for the role `gateway`. The server then accepts only HTTPS, and
/// each request runs as the user of its access key or Kerberos ticket.
///
/// On an open cluster, the server admits only its own account and root, unless you pass --insecure. Requests run as
/// this server's user, except that a WebHDFS request can name any user unless you pass --user.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam web --listen 127.0.0.1:8080
  curl -T report.pdf http://127.0.0.1:8080/files/report.pdf
  curl http://127.0.0.1:8080/files/report.pdf --output copy.pdf
  doldam web --read-only --metrics-listen 127.0.0.1:8082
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
    access: AccessArgs,

    #[command(flatten)]
    join_token: JoinTokenArgs,

    #[command(flatten)]
    names: HttpArgs,

    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

impl WebArgs {
    /// Completes the options from the configuration file, and returns the setting `join_token_file`.
    fn apply_file(&mut self, session: &Session) -> Result<Option<PathBuf>, CommandError> {
        let mut file = session.file.web.clone();
        configure(session, "listen", &mut self.listen, file.listen);
        configure(session, "read_only", &mut self.read_only, file.read_only);
        configure(session, "insecure", &mut self.access.insecure, file.insecure);
        self.metrics_listen = self.metrics_listen.take().or(file.metrics_listen);
        configure_dir(session, &mut self.dir, file.dir)?;
        configure_https(&mut self.names, file.http_names, file.https_certificate, file.https_key)?;
        server::settings::expand("join_token_file", &mut file.join_token_file)?;
        Ok(file.join_token_file)
    }
}

/// Serves HTTP until a signal arrives.
///
/// # Errors
/// Fails if an address cannot be bound, or the server cannot get its certificate.
pub(crate) async fn run(session: &mut Session, mut args: WebArgs) -> CommandResult {
    let join_token_file = args.apply_file(session)?;
    let mut signals = Signals::for_server()?;
    let tasks = BackgroundTasks::default();
    server::memory::check(session, server::memory::WEB_BYTES, None);
    let gateway = Gateway {
        name: "web",
        listen: &args.listen,
        protocol: HttpPort::Text,
        is_insecure: args.access.insecure,
        metrics_listen: args.metrics_listen.as_deref(),
        dir: args.dir.as_ref(),
        join_token: &args.join_token,
        join_token_file: join_token_file.as_deref(),
        names: &args.names,
    };
    let (endpoints, listeners, ready) = tokio::select! {
        biased;
        opened = gateway.open(session, &tasks) => opened?,
        _ = signals.next() => return server::stop_after_signal(session, "web", &tasks, &mut signals, None).await,
    };
    let web = Web::new(args.names.http_names, session.client_config());
    web.serve(session.settings.namenodes.clone());
    let routes = server::http_routes(&web, args.read_only);
    endpoints.serve(listeners, Some(routes));
    session.output.record(&ready)?;
    session.output.flush()?;
    let result =
        server::serve(session, "web", &tasks, &mut signals, server::reload::Servers::Web, None)
            .await;
    web.settle(CLEANUP_TIMEOUT).await;
    result
}
