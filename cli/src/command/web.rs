//! `web`: files and state of a cluster over HTTP, on a machine of its own.

use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::http::{Health, Pages, serve_with};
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
/// Expose the address only to a trusted network: anyone who can reach it can read, change and delete all files.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam web --listen 10.0.0.5:8080 --namenode 10.0.0.1:8020
  curl -T report.pdf http://10.0.0.5:8080/files/report.pdf
  curl http://10.0.0.5:8080/files/report.pdf --output copy.pdf")]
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

    #[command(flatten)]
    names: HttpNames,

    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

/// Does it, until a signal.
///
/// # Errors
/// If the address cannot be listened at.
pub(crate) async fn run(session: &mut Session, args: WebArgs) -> CommandResult {
    let mut signals = Signals::listen()?;
    let tasks = BackgroundTasks::default();
    let not_started = |source| CommandError::Server {
        what: format!("cannot listen at {}", args.listen),
        next_step: "stop what listens there, or choose another address with --listen".to_owned(),
        source: Some(Box::new(source)),
    };
    let listener = session.seams.net.bind(&args.listen).await.map_err(not_started)?;
    let address = listener.local_addr().map_err(not_started)?;
    let web = Web::new(args.names.http_names, session.client_config());
    web.serve(session.settings.namenodes.clone());
    let pages = Pages {
        title: "Doldam".to_owned(),
        registry: Arc::default(),
        health: Box::new(|| Health::new(true)),
        page: None,
    };
    serve_with(listener, pages, Some(web.router()), &tasks);
    session.output.record(&ReadyRecord { ready: "web", address, http: None })?;
    session.output.flush()?;
    let result = server::serve(session, "web", &tasks, &mut signals).await;
    web.settle(SETTLE_WITHIN).await;
    result
}
