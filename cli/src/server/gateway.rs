//! What `doldam web` and `doldam s3` share: their listeners, and their certificate on a secured cluster. The
//! certificate lets the server use HTTPS, but grants no access to files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use doldam_client::Client;
use doldam_client::security::ServerRole;
use doldam_runtime::access::Access;
use doldam_runtime::disk::create_dir_durably;
use doldam_runtime::http::{
    Endpoints, Health, HttpPort, Https, Listeners, Mode, OperatorCertificate, Pages,
};
use doldam_runtime::net::Listener;
use doldam_runtime::security::{EnrollError, Enrollment, Identity, ServerDescription, TokenSource};
use doldam_runtime::tasks::{BackgroundTasks, with_causes};
use tracing::warn;

use super::ready::ReadyRecord;
use super::security::JoinTokenArgs;
use super::settings::{expand, warn_if_relative};
use super::{CHOOSE_ACCESS, HttpArgs, is_access_error, not_started};
use crate::error::CommandError;
use crate::session::Session;

const NAME: &str = "the gateway";
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How long a gateway waits at shutdown for its interrupted uploads to be aborted in the cluster.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The options with which a gateway listens.
pub(crate) struct Gateway<'a> {
    /// The subcommand.
    pub(crate) name: &'static str,
    pub(crate) listen: &'a str,
    pub(crate) protocol: HttpPort,
    pub(crate) is_insecure: bool,
    pub(crate) metrics_listen: Option<&'a str>,
    pub(crate) dir: Option<&'a PathBuf>,
    pub(crate) join_token: &'a JoinTokenArgs,
    /// The setting `join_token_file`.
    pub(crate) join_token_file: Option<&'a Path>,
    pub(crate) names: &'a HttpArgs,
}

/// How far a gateway's start has come.
#[derive(Default)]
struct Progress {
    has_started: AtomicBool,
    /// Stays set during an outage, which would otherwise remove all gateways from their load balancer.
    has_reached_cluster: AtomicBool,
}

impl Progress {
    fn health(&self) -> Health {
        if self.has_started.load(Ordering::Relaxed) {
            Health::new(true)
        } else {
            Health::new(false).with("state", "starting")
        }
    }

    fn readiness(&self) -> Health {
        let has_reached = self.has_reached_cluster.load(Ordering::Relaxed);
        let mut health = self.health();
        health.healthy &= has_reached;
        health.with("reached_cluster", has_reached)
    }

    fn endpoints(self: &Arc<Self>, tasks: &BackgroundTasks) -> Endpoints {
        let for_health = Arc::clone(self);
        let for_readiness = Arc::clone(self);
        let pages = Pages { health: Box::new(move || for_health.health()), ..pages() };
        Endpoints::new(pages, Some(Box::new(move || for_readiness.readiness())), None, tasks)
    }
}

/// Connects to an open cluster in the background, until that has succeeded once.
fn reach_open_cluster(session: &Session, progress: Arc<Progress>, tasks: &BackgroundTasks) {
    let namenodes = session.settings.namenodes.clone();
    let mut config = session.client_config();
    config.credentials = None; // The gateway's requests do not use them either.
    let reach = Box::pin(async move {
        let mut has_warned = false;
        loop {
            let builder = Client::builder().namenodes(namenodes.clone()).config(config.clone());
            let Err(error) = builder.connect().await else { break };
            if !std::mem::replace(&mut has_warned, true) {
                warn!(cause = %with_causes(&error), "cannot reach the cluster; retrying");
            }
            tokio::time::sleep(SYNC_INTERVAL).await;
        }
        progress.has_reached_cluster.store(true, Ordering::Relaxed);
    });
    let stopping = tasks.stopping();
    tasks.spawn("first contact", async move { _ = stopping.run_until_cancelled(reach).await });
}

impl Gateway<'_> {
    /// Binds the addresses, and loads or obtains the certificates. Also returns the line to print once they are served.
    /// The metrics address is served immediately, because obtaining a certificate can take any time.
    ///
    /// # Errors
    /// Fails if an address cannot be bound, or the server cannot get its certificate.
    pub(crate) async fn open(
        &self,
        session: &Session,
        tasks: &BackgroundTasks,
    ) -> Result<(Endpoints, Listeners, ReadyRecord), CommandError> {
        // With a directory, the gateway serves nothing until it has a certificate.
        let access = Access::fixed(self.is_insecure, self.dir.is_some());
        let mut file = self.join_token_file.map(Path::to_owned);
        let token = self.join_token.resolve(&mut file, self.dir.cloned().as_slice(), false)?;
        let tokens = TokenSource::new(&session.seams.disk, token.as_ref(), file.as_deref());
        if self.dir.is_none() && tokens.is_given() {
            let what = "a join token was given, but no directory for the certificate";
            let next_step = format!("pass --dir, or set `dir` in [{}]", self.name);
            return Err(CommandError::request(what, next_step));
        }
        let (listener, address) =
            bind(session, self.listen, "--listen", &access, self.protocol).await?;
        let (monitoring, metrics) = bind_metrics(session, self.metrics_listen, &access).await?;
        let progress = Arc::new(Progress::default());
        let endpoints = progress.endpoints(tasks);
        if let Some(listener) = monitoring {
            endpoints.serve_metrics(listener);
        }
        let operator = operator_certificate(
            self.names.https_certificate.as_ref().zip(self.names.https_key.as_ref()),
            tasks,
        )?;
        let identity = if let Some(dir) = self.dir {
            let names = self.names.certificate_names();
            Some(enroll(session, dir, tokens, &address, &names, &progress, tasks).await?)
        } else {
            reach_open_cluster(session, Arc::clone(&progress), tasks);
            None
        };
        let ready = ReadyRecord {
            ready: self.name,
            address,
            http: None,
            https: identity.is_some() || operator.is_some(),
            metrics,
        };
        let mode = if identity.is_some() { Mode::Required } else { Mode::Open };
        let https = Some(Https { identity, operator, mode: Box::new(move || mode) });
        progress.has_started.store(true, Ordering::Relaxed);
        Ok((endpoints, Listeners { http: Some(listener), metrics: None, https }, ready))
    }
}

/// Replaces the default `value` of `option` with its `setting`, unless a flag or an environment variable has set it.
pub(crate) fn configure<T>(session: &Session, option: &str, value: &mut T, setting: Option<T>) {
    if let Some(setting) = setting
        && !session.global.given.iter().any(|given| given == option)
    {
        *value = setting;
    }
}

/// Uses the `setting` as the gateway's directory if no option names one.
///
/// # Errors
/// Fails if the path cannot be expanded.
pub(crate) fn configure_dir(
    session: &Session,
    dir: &mut Option<PathBuf>,
    setting: Option<PathBuf>,
) -> Result<(), CommandError> {
    if dir.is_none()
        && let Some(mut setting) = setting
    {
        expand("dir", [&mut setting])?;
        warn_if_relative(&session.messages, &setting, true);
        *dir = Some(setting);
    }
    Ok(())
}

/// Adds the configured host names to `args`, and the configured certificate if no option names one.
///
/// # Errors
/// Fails if a path cannot be expanded, or only one of `certificate` and `key` is set.
pub(crate) fn configure_https(
    args: &mut HttpArgs,
    names: Vec<String>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<(), CommandError> {
    args.http_names.extend(names);
    if args.https_certificate.is_some() {
        return Ok(());
    }
    if certificate.is_some() != key.is_some() {
        return Err(CommandError::request(
            "only one of `https_certificate` and `https_key` is set",
            "set both in the configuration file",
        ));
    }
    args.https_certificate = certificate;
    args.https_key = key;
    expand("https_certificate", &mut args.https_certificate)?;
    expand("https_key", &mut args.https_key)
}

/// Returns the built-in pages of a gateway, which is healthy whenever it responds.
pub(crate) fn pages() -> Pages {
    Pages {
        title: "Doldam".to_owned(),
        registry: Arc::default(),
        health: Box::new(|| Health::new(true)),
        page: None,
    }
}

/// Loads the `files` of a certificate chain and its key, if there are any.
pub(crate) fn operator_certificate(
    files: Option<(&PathBuf, &PathBuf)>,
    tasks: &BackgroundTasks,
) -> Result<Option<Arc<OperatorCertificate>>, CommandError> {
    files.map(|(chain, key)| OperatorCertificate::watch(chain, key, tasks)).transpose().map_err(
        |error| {
            let what = format!("cannot use the HTTPS certificate: {error}");
            CommandError::request(what, "check --https-certificate and --https-key")
        },
    )
}

/// Binds `address`, the value of `flag`. Returns the listener and its actual address.
pub(crate) async fn bind(
    session: &Session,
    address: &str,
    flag: &str,
    access: &Access,
    protocol: HttpPort,
) -> Result<(Box<dyn Listener>, String), CommandError> {
    let failed = |source: io::Error| CommandError::Server {
        what: format!("cannot listen on {address}"),
        next_step: if is_access_error(&source) {
            CHOOSE_ACCESS.to_owned()
        } else if source.kind() == io::ErrorKind::AddrInUse {
            format!("stop the process that uses this port, or choose another port with {flag}")
        } else {
            format!("pass {flag} an address of this machine and a port that this user may bind")
        },
        source: Some(Box::new(source)),
    };
    let listener = session.seams.net.bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((access.guard(listener, protocol).map_err(failed)?, bound))
}

/// Binds the `address` of `--metrics-listen`, if there is one.
pub(crate) async fn bind_metrics(
    session: &Session,
    address: Option<&str>,
    access: &Access,
) -> Result<(Option<Box<dyn Listener>>, Option<String>), CommandError> {
    let Some(address) = address else { return Ok((None, None)) };
    Ok(Some(bind(session, address, "--metrics-listen", access, HttpPort::Text).await?).unzip())
}

/// Loads the gateway's identity from `dir`, and enrolls with a join token if necessary. If there is no certificate
/// yet, waits for the leading namenode to issue one. The certificate is then renewed until `tasks` stop. The gateway
/// stops if the cluster revokes it.
///
/// # Errors
/// Fails if `dir` cannot be used, or the cluster refuses this server.
async fn enroll(
    session: &Session,
    dir: &Path,
    tokens: TokenSource,
    address: &str,
    names: &[String],
    progress: &Arc<Progress>,
    tasks: &BackgroundTasks,
) -> Result<Arc<Identity>, CommandError> {
    let (disk, net) = (&session.seams.disk, &session.seams.net);
    let lock = create_dir_durably(disk.as_ref(), dir).and_then(|()| disk.lock_dir(dir));
    let lock = lock.map_err(|error| not_started(NAME, error))?;
    let identity = Identity::open(Arc::clone(disk), &[dir.to_owned()]);
    let identity = Arc::new(identity.map_err(|error| not_started(NAME, error))?);
    if identity.certificate().is_none() && !tokens.is_given() {
        return Err(CommandError::request(
            format!("{} has no certificate, and no join token was given", dir.display()),
            "create one with `doldam admin join-token --role gateway`, and pass it in DOLDAM_JOIN_TOKEN",
        ));
    }
    let namenodes = &session.settings.namenodes;
    let host_names = ServerDescription::https_names(net.as_ref(), address, &[], names).await;
    let role = ServerRole::Gateway;
    let address = match address.rsplit_once(':') {
        // Pods all listen on the same address. Other gateways keep the one by which scripts may revoke them.
        Some(("0.0.0.0" | "[::]", port)) if tokens.is_watched() => {
            format!("{}:{port}", doldam_runtime::net::host_name())
        }
        _ => address.to_owned(),
    };
    let server = ServerDescription { role, address, host_names, ..ServerDescription::default() };
    let enrollment = Enrollment::new(Arc::clone(&identity), Arc::clone(net), server, namenodes);

    let mut renewal =
        Renewal { enrollment, tokens, progress: Arc::clone(progress), is_failing: false };
    loop {
        renewal.refresh().await.map_err(|error| not_started(NAME, error))?;
        if identity.certificate().is_some() {
            break;
        }
        tokio::time::sleep(SYNC_INTERVAL).await;
    }
    let stopping = tasks.stopping();
    tasks.spawn_critical("certificate renewal", async move {
        let _lock = lock;
        while stopping.run_until_cancelled(tokio::time::sleep(SYNC_INTERVAL)).await.is_some() {
            stopping.run_until_cancelled(renewal.refresh()).await.transpose()?;
        }
        Ok::<_, EnrollError>(())
    });
    Ok(identity)
}

struct Renewal {
    enrollment: Enrollment,
    tokens: TokenSource,
    progress: Arc<Progress>,
    /// Whether the last renewal attempt failed. Only the first failure in a series is logged.
    is_failing: bool,
}

impl Renewal {
    /// Obtains or renews the certificate if necessary. Fails only on a final refusal; other errors are logged.
    async fn refresh(&mut self) -> Result<(), EnrollError> {
        let result = self.enrollment.refresh_from(&self.tokens, None).await;
        self.progress.has_reached_cluster.fetch_or(result.is_ok(), Ordering::Relaxed);
        let is_final = !self.tokens.is_watched() || self.enrollment.is_revoked();
        match (std::mem::replace(&mut self.is_failing, result.is_err()), result) {
            (_, Err(refusal @ EnrollError::Refused(_))) if is_final => return Err(refusal),
            (false, Err(error)) => {
                warn!(cause = %with_causes(&error), "cannot update the certificate; retrying");
            }
            _ => {}
        }
        Ok(())
    }
}
