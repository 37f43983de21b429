//! Doldam's metadata server: the namespace, the block map, placement and repair.
//!
//! The [`engine`] makes all decisions and performs no I/O. The [`journal`] and the [`store`] persist its results.
//! [`rpc`] serves clients and datanodes, and the [`driver`] is the only write path between these parts. A [`member`]
//! replicates that path to other namenodes. [`run`] assembles a namenode from all of them.

mod audit;
pub mod backup;
mod callers;
pub mod config;
mod control;
pub mod datanode_backups;
pub mod directory;
mod disk_monitor;
pub mod driver;
pub mod engine;
mod error;
mod health;
pub mod journal;
pub mod member;
pub mod metrics;
mod migrate;
mod role;
pub mod rpc;
mod security;
mod server;
mod setup;
pub mod store;
mod succession;
pub mod verify;

use std::sync::Arc;

use doldam_proto::id::ClusterId;
use doldam_proto::wire::GroupView;
use doldam_runtime::Seams;
use doldam_runtime::http::{Listeners, Router};
use doldam_runtime::net::BoxFuture;
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_runtime::user::system_user;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::{OnceCell, oneshot};
use tracing::info;

use self::audit::AuditLog;
use self::backup::schedule::BackupMetrics;
use self::callers::Callers;
use self::callers::system_groups::SystemGroups;
pub use self::config::{BadSetting, DiskKeyRecovery, NamenodeConfig, SecureMode};
pub use self::directory::StartError;
use self::driver::{DriverOptions, ScrubMetrics};
pub use self::error::{GroupError, NamenodeError};
use self::metrics::Metrics;
use self::metrics::group::GroupMetrics;
use self::role::Role;
use self::rpc::{CallerContext, Gate};
pub use self::rpc::{DataMover, Forwarded};
use self::security::Security;
pub use self::security::{ADMIN_CREDENTIALS, SecurityError};
use self::server::listeners::Ports;
use self::server::port::{self, PeerNet};
use self::server::{Server, jmx};
use self::setup::Setup;

/// A handle to a running namenode, which runs until the background tasks that it was started with are stopped.
#[derive(Debug, Clone)]
pub struct NamenodeHandle {
    local_addr: String,
    http_addr: Option<String>,
    metrics_addr: Option<String>,
    cluster: ClusterId,
    gate: Arc<Gate>,
    callers: Arc<Callers>,
    #[cfg(feature = "simulation")]
    registry: Arc<Registry>,
}

impl NamenodeHandle {
    /// Returns the `HOST:PORT` for clients and datanodes, with the port that was actually bound.
    pub fn local_addr(&self) -> &str {
        &self.local_addr
    }

    /// Returns the `HOST:PORT` of the HTTP listener, if it is enabled.
    pub fn http_addr(&self) -> Option<&str> {
        self.http_addr.as_deref()
    }

    /// Returns the `HOST:PORT` of the metrics-only listener, if it is enabled.
    pub fn metrics_addr(&self) -> Option<&str> {
        self.metrics_addr.as_deref()
    }

    /// Returns the id of the namenode's cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the members and the leader of the namenode group, as this namenode currently knows them. A lone namenode
    /// lists itself as the leader.
    pub fn group(&self) -> GroupView {
        self.gate.role.view()
    }

    /// Returns the namenode's certificate and security mode, for gateways in the same process. A cluster without
    /// security has no certificate.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.gate.role.security.identity
    }

    /// Applies the settings `permissions`, `superusers` and `groups` of `config`, and looks the operating system's
    /// groups up again.
    ///
    /// # Errors
    /// Fails, and changes nothing, if one of these settings is invalid.
    pub fn reload_users(&self, config: &NamenodeConfig) -> Result<(), BadSetting> {
        let NamenodeConfig { permissions, superusers, groups, .. } = config.clone();
        let config =
            NamenodeConfig { permissions, superusers, groups, ..NamenodeConfig::default() };
        config.check().map(|()| self.callers.reload(&config))
    }

    /// Applies the settings `kerberos_keytab` and `kerberos_principal`, and reads the keytab again. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if the keytab is unusable or lacks the principal. The earlier keys then stay in use.
    pub fn reload_keytab(&self, config: &NamenodeConfig) -> Result<(), BadSetting> {
        let security = &self.gate.role.security;
        let NamenodeConfig { kerberos_keytab, kerberos_principal, .. } = config.clone();
        let config =
            NamenodeConfig { kerberos_keytab, kerberos_principal, ..security.config.clone() };
        security.kerberos.load_keytab(&config)
    }

    /// Enables `concat` and `truncate` for Hadoop clients. Only the first call has an effect.
    pub fn set_data_mover(&self, mover: Arc<dyn DataMover>) {
        self.gate.data_mover.get_or_init(|| mover);
    }

    /// Checks the invariants of the whole state, and returns the violations. It reads every record, so only the
    /// simulator uses it.
    #[cfg(feature = "simulation")]
    pub fn violations(&self) -> Vec<String> {
        let found = if let Some(member) = self.gate.member() {
            Some(engine::invariant::check(&*member.parts.store.read()))
        } else {
            let check = |tables: &dyn engine::tables::Tables| Ok(engine::invariant::check(tables));
            self.gate.serving().and_then(|serving| serving.driver.peek(check).0.ok())
        };
        found.into_iter().flatten().map(|found| format!("{found:?}")).collect()
    }

    /// Returns the sources of `/metrics` and `/health`. The simulator cannot use HTTP for them, because the metrics of
    /// the real process would make its runs differ.
    #[cfg(feature = "simulation")]
    pub fn pages(&self) -> doldam_runtime::http::Pages {
        health::pages(Arc::clone(&self.registry), Arc::clone(&self.gate.role))
    }
}

/// Starts a namenode. Returns once it serves requests or, as a member, takes part in its group.
///
/// The namenode runs in `tasks`, and stops them all if its journal or store fails. A leader hands over its leadership
/// when `tasks` are stopped. The HTTP address, if there is one, serves `routes` instead of the built-in status page,
/// even while the journal is replayed.
///
/// # Errors
/// If a setting is invalid or an address is in use, or if the directory is not a namenode's, is locked or is damaged.
pub fn run(
    config: NamenodeConfig,
    seams: Seams,
    tasks: &BackgroundTasks,
    routes: Option<Router>,
) -> BoxFuture<'_, Result<NamenodeHandle, NamenodeError>> {
    // An `async fn` would be compiled in each crate that awaits it, together with all tasks that it spawns.
    Box::pin(start(config, seams, tasks, routes))
}

async fn start(
    mut config: NamenodeConfig,
    seams: Seams,
    tasks: &BackgroundTasks,
    routes: Option<Router>,
) -> Result<NamenodeHandle, NamenodeError> {
    if !config.wait_for_join_token && config.join_position().is_none() {
        config.join_token_file = None;
    }
    config.check()?;
    let callers = Arc::new(callers(&config, &seams).await?);
    member::correct_flipped_bit(seams.disk.as_ref(), &config.dir)?;
    let mut registry = Registry::default();
    let metrics = Arc::new(Metrics::register(&mut registry));
    let backup_metrics = BackupMetrics::register(&mut registry);
    let scrub_metrics = ScrubMetrics::register(&mut registry);
    let group_metrics = GroupMetrics::register(&mut registry);
    let rpc = tasks.child();
    let security = Security::open(&config, &seams, &mut registry)?;
    security.kerberos.load_keytab(&config)?;
    let role = Arc::new(Role::new(group_metrics.clone(), security, rpc.stopping()));
    let gate = Arc::new(Gate::new(Arc::clone(&role)));
    let ports = Ports::bind(&role, &listen_address(&config, &seams)).await?;
    let (listener, local_addr) = ports.rpc;
    let (http, http_addr) = ports.http.unzip();
    let (probes, metrics_addr) = ports.metrics.unzip();
    let seams = Seams { net: Arc::new(PeerNet::new(Arc::clone(&role))), ..seams };
    let registry = Arc::new(registry);
    let endpoints = health::endpoints(Arc::clone(&registry), &role, tasks);
    let listeners = Listeners { http, metrics: probes, https: Some(port::https(&role, tasks)?) };
    endpoints.serve(listeners, routes.map(|routes| jmx::add_to(routes, &gate)));
    let options = driver_options(&config, &callers, scrub_metrics);
    let (disk, stopping) = (Arc::clone(&seams.disk), tasks.stopping());
    let watching = disk_monitor::watch(disk, config.dir.clone(), Arc::clone(&metrics));
    let audit = AuditLog::start(&config, &seams, &metrics.gauges.audit_lines_dropped, tasks);
    let (ready, started) = oneshot::channel();
    let setup = Setup {
        config,
        options,
        seams,
        local_addr: local_addr.clone(),
        metrics,
        group_metrics,
        role,
        tasks: tasks.clone(),
    };
    let server = Server {
        who: CallerContext { callers: Arc::clone(&callers), audit: audit.map(Arc::new) },
        gate: Arc::clone(&gate),
        ready: Mutex::new(Some(ready)),
        keeper: OnceCell::new(),
        setup,
        backup_metrics,
        rpc,
    };
    tasks.spawn_critical("namenode", server.run(listener));
    let cluster = started.await.unwrap_or(Err(StartError::Panicked.into()))?;
    tasks.spawn("room", async move { _ = stopping.run_until_cancelled(watching).await });
    info!(address = local_addr, %cluster, "the namenode is ready");
    Ok(NamenodeHandle {
        local_addr,
        http_addr,
        metrics_addr,
        cluster,
        gate,
        callers,
        #[cfg(feature = "simulation")]
        registry,
    })
}

fn driver_options(
    config: &NamenodeConfig,
    callers: &Callers,
    scrub_metrics: ScrubMetrics,
) -> DriverOptions {
    DriverOptions {
        founder: Some(callers.founder().clone()),
        overlay_bytes: config.overlay_bytes.0 as usize,
        cache_bytes: config.cache_bytes.0 as usize,
        checkpoint_interval: config.checkpoint_interval.0,
        journal: config.journal(),
        allow_format: config.auto_format || config.is_new_cluster,
        is_format_automatic: !config.is_new_cluster,
        scrub: config.scrub(),
        scrub_metrics,
        ..DriverOptions::new(&config.dir)
    }
}

async fn callers(config: &NamenodeConfig, seams: &Seams) -> Result<Callers, BadSetting> {
    let mut system_groups = None;
    if config.system_groups {
        let started =
            SystemGroups::start(config.system_groups_cache.0, Arc::clone(&seams.clock)).await;
        system_groups =
            Some(started.map_err(|cause| BadSetting {
                setting: "system_groups",
                why: cause.to_string(),
            })?);
    }
    Ok(Callers::new(config, &system_user()).with_system_groups(system_groups))
}

/// Returns the address to listen on. A group member's address cannot change, so for a member, port 0 means the port
/// that it used before.
fn listen_address(config: &NamenodeConfig, seams: &Seams) -> String {
    let reused =
        config.listen.strip_suffix(":0").filter(|_| config.advertise.is_none()).and_then(|host| {
            // Ignore an unreadable directory here; it is reported later during startup.
            let identity = member::read_identity(seams.disk.as_ref(), &config.dir).ok()??;
            Some(format!("{host}:{}", config::address::port_of(&identity.address)?))
        });
    reused.unwrap_or_else(|| config.listen.clone())
}
