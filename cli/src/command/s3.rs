//! `s3`: runs a gateway that serves the cluster's files to S3 clients.

use std::path::PathBuf;

use clap::builder::FalseyValueParser;
use doldam_client::FsPath;
use doldam_runtime::http::HttpPort;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_s3::{IDLE_TIMEOUT, Options, S3};

use crate::args::parse_address;
use crate::config::gateways::parse_domain;
use crate::error::{CommandError, CommandResult};
use crate::server::gateway::{CLEANUP_TIMEOUT, Gateway, configure, configure_dir, configure_https};
use crate::server::security::JoinTokenArgs;
use crate::server::{self, AccessArgs, HttpArgs, ServerArgs};
use crate::session::Session;
use crate::signals::Signals;

/// Serve the cluster's files to S3 clients in the foreground.
///
/// A bucket is a directory in --root, and an object is an ordinary file in it. The gateway keeps no state, so you can
/// run one beside each datanode.
///
/// Options override the settings in the `[s3]` section of the configuration file.
///
/// On a secured cluster, pass --dir and a join token for the role `gateway`. The gateway then accepts only HTTPS, with
/// the keys that `doldam admin key s3` prints.
///
/// On an open cluster, the gateway admits only its own account and root, unless you pass --insecure. The access key ID
/// is the user's name, and any secret works. With --user, only that name is accepted.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam s3 --listen 127.0.0.1:8022
  aws --endpoint-url http://127.0.0.1:8022 s3 cp report.pdf s3://docs/
  doldam s3 --root /buckets --metrics-listen 127.0.0.1:8023
  doldam s3 --listen 10.0.0.5:8022 --dir /srv/doldam/s3 --join-token-file gateway.token")]
pub(crate) struct S3Args {
    /// Listen for S3 requests on this address; port 0 picks a free port.
    #[arg(long, env = "DOLDAM_S3_LISTEN", value_name = "HOST:PORT", default_value = server::S3_DEFAULT)]
    #[arg(value_parser = parse_address)]
    listen: String,

    /// Serve the directories in this directory of the cluster as buckets.
    #[arg(long, env = "DOLDAM_S3_ROOT", value_name = "PATH", default_value = "/")]
    #[arg(value_parser = FsPath::parse)]
    root: FsPath,

    /// Also accept the host name BUCKET.NAME as the address of a bucket; separate several names with commas.
    #[arg(long, env = "DOLDAM_S3_DOMAINS", value_name = "NAME", value_delimiter = ',')]
    #[arg(value_parser = parse_domain)]
    domain: Vec<String>,

    /// Reject every change.
    #[arg(long, env = "DOLDAM_S3_READ_ONLY", value_parser = FalseyValueParser::new())]
    read_only: bool,

    /// Always copy the parts of a multipart upload into blocks of the default size. This writes the data twice, and
    /// gives large objects fewer blocks.
    #[arg(long, env = "DOLDAM_S3_COPY_PARTS", value_parser = FalseyValueParser::new())]
    copy_parts: bool,

    /// Serve /metrics and the health checks on this address [default: disabled].
    #[arg(long, env = "DOLDAM_S3_METRICS_LISTEN", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    metrics_listen: Option<String>,

    /// Keep the certificate for a secured cluster in this directory.
    #[arg(long, env = "DOLDAM_S3_DIR", value_name = "DIR")]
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

impl S3Args {
    /// Completes the options from the configuration file, and returns the setting `join_token_file`.
    fn apply_file(&mut self, session: &Session) -> Result<Option<PathBuf>, CommandError> {
        let mut file = session.file.s3.clone();
        configure(session, "root", &mut self.root, Some(file.root_path()?));
        configure(session, "domain", &mut self.domain, Some(file.domains));
        configure(session, "copy_parts", &mut self.copy_parts, file.copy_parts);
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

/// Serves S3 until a signal arrives.
///
/// # Errors
/// Fails if an address cannot be bound, or the server cannot get its certificate.
pub(crate) async fn run(session: &mut Session, mut args: S3Args) -> CommandResult {
    let join_token_file = args.apply_file(session)?;
    let (mut signals, tasks) = (Signals::for_server()?, BackgroundTasks::default());
    args.names.http_names.extend_from_slice(&args.domain);
    server::memory::check(session, server::memory::S3_BYTES, None);
    let gateway = Gateway {
        name: "s3",
        listen: &args.listen,
        protocol: HttpPort::S3,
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
        _ = signals.next() => return server::stop_after_signal(session, "s3", &tasks, &mut signals, None).await,
    };
    let mut options = Options::default();
    (options.root, options.names, options.domains) =
        (args.root, args.names.http_names, args.domain);
    (options.read_only, options.copy_parts) = (args.read_only, args.copy_parts);
    let s3 = S3::new(
        session.settings.namenodes.clone(),
        session.client_config(),
        options,
        session.seams.clone(),
    );
    endpoints.serve_gateway(listeners, s3.router(), IDLE_TIMEOUT);
    session.output.record(&ready)?;
    session.output.flush()?;
    let result =
        server::serve(session, "s3", &tasks, &mut signals, server::reload::Servers::S3, None).await;
    s3.settle(CLEANUP_TIMEOUT).await;
    result
}
