//! Runs a namenode on its directory: alone at first, and as a member once a group has formed.

#[cfg(test)]
mod cluster_test;
mod expiry;
mod formation;
pub(crate) mod jmx;
mod keeper;
pub(crate) mod listeners;
pub(crate) mod port;
mod rivals;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::ClusterId;
use doldam_proto::wire::{self, GroupView, MemberHealth, MemberRole, Membership};
use doldam_runtime::backups::request_before_stop;
use doldam_runtime::grpc;
use doldam_runtime::net::Listener;
use doldam_runtime::tasks::TaskFailure;
use doldam_runtime::tasks::{BackgroundTasks, run_blocking, with_causes};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, oneshot};
use tokio::time::{Instant, sleep_until};
use tracing::error;

use self::expiry::Sweeper;
use self::formation::Listed;
use self::keeper::Keeper;
use self::port::{PeerNet, Port};
use crate::backup::schedule::{BackupMetrics, Schedule};
use crate::config::address;
use crate::directory::{StartError, identity};
use crate::driver::Driver;
use crate::engine::membership::retired_after;
use crate::engine::records::meta;
use crate::error::{GroupError, NamenodeError};
use crate::member::Member;
use crate::member::lifecycle::{self, Services as _};
use crate::rpc::{CallerContext, Entry, Gate, HadoopRpc, Leader, Services, Serving};
use crate::setup::Setup;
use crate::succession::Succession;
use crate::{control, member};

/// How long requests in progress may take to finish when the server stops.
const STOP_GRACE: Duration = Duration::from_secs(3);

type Ready = oneshot::Sender<Result<ClusterId, NamenodeError>>;

/// The parts of a namenode that persist across leadership changes.
pub(crate) struct Server {
    pub(crate) setup: Setup,
    pub(crate) backup_metrics: BackupMetrics,
    pub(crate) who: CallerContext,
    pub(crate) gate: Arc<Gate>,
    /// The tasks of the RPC listener and its connections. They keep running while a leader hands over its leadership.
    pub(crate) rpc: BackgroundTasks,
    pub(crate) ready: Mutex<Option<Ready>>,
    pub(crate) keeper: OnceCell<Arc<Keeper>>,
}

impl Drop for Server {
    /// Breaks the reference cycle between the `Gate`, which tracks whether this namenode is serving, and the RPC
    /// services.
    fn drop(&mut self) {
        self.gate.leave();
    }
}

impl Server {
    /// Runs until the server stops. A failure during startup is returned to the caller that waits for the start. A
    /// later failure stops the server.
    pub(crate) async fn run(self, listener: Box<dyn Listener>) -> Result<(), Infallible> {
        let entry = Arc::new(Entry::new(Arc::clone(&self.gate), self.who.audit.clone()));
        let (services, connections) = (Services::new(Arc::clone(&entry)), self.rpc.clone());
        let hadoop = Arc::new(HadoopRpc(entry));
        let listed = self.setup.config.roster().map(|roster| Arc::new(Listed::new(roster)));
        let port = Arc::new(Port::new(Arc::clone(&self.setup.role), listed.clone()));
        self.rpc.spawn_critical("rpc", async move {
            let shared = Some(grpc::SharedPort { other: hadoop, guard: port });
            grpc::serve(services, shared, listener, STOP_GRACE, &connections).await;
            Ok::<_, Infallible>(())
        });
        let last_backup = Box::pin(back_up_before_stop(Arc::clone(&self.gate)));
        self.setup.tasks.spawn_before_stop("last backup", last_backup);
        let ended = match &listed {
            Some(listed) => Box::pin(formation::run(&self, listed)).await,
            None => Box::pin(self.run_directory()).await,
        };
        self.rpc.finish().await;
        let ready = self.ready.lock().take();
        let tasks = self.setup.tasks.clone();
        drop(self);
        match (ready, ended) {
            (Some(ready), ended) => {
                _ = ready.send(Err(ended.err().unwrap_or(GroupError::Stopped.into())));
                tasks.stopping().cancelled().await;
            }
            (None, Ok(()) | Err(NamenodeError::Group(GroupError::Stopped))) => {}
            (None, Err(cause)) => tasks.fail_with(TaskFailure::of("namenode", cause)),
        }
        Ok(())
    }

    async fn prepare_security(&self) -> Result<(), NamenodeError> {
        if self.setup.role.security.is_secured() {
            let prepared = async { self.keeper().await.prepare().await };
            let prepared =
                self.setup.tasks.stopping().run_until_cancelled(Box::pin(prepared)).await;
            prepared.ok_or(GroupError::Stopped)??;
        }
        Ok(())
    }

    async fn run_directory(&self) -> Result<(), NamenodeError> {
        let dir = &self.setup.config.dir;
        self.prepare_security().await?;
        while !self.setup.tasks.stopping().is_cancelled() {
            if member::has_lost_identity(self.setup.seams.disk.as_ref(), dir) {
                return lifecycle::run(&self.setup, self).await;
            }
            let found = identity::read(self.setup.seams.disk.as_ref(), dir)
                .map_err(|source| StartError::Identity { dir: dir.clone(), source })?;
            match (found, self.setup.config.join.is_empty()) {
                (Some(found), _) if found.format == identity::MEMBER_FORMAT => {
                    return lifecycle::run(&self.setup, self).await;
                }
                (None, false) => return lifecycle::run(&self.setup, self).await,
                (Some(found), false) => {
                    return Err(GroupError::HoldsNamespace {
                        dir: dir.clone(),
                        cluster: found.cluster,
                    }
                    .into());
                }
                (_, true) => self.run_alone().await?,
            }
        }
        Ok(())
    }

    /// Returns the task that renews certificates and keys, and starts it on first use. A cluster without security never
    /// needs it.
    async fn keeper(&self) -> &Keeper {
        let start = async {
            let account = self.who.callers.founder().user.clone();
            let keeper = Arc::new(
                Keeper::new(Arc::clone(&self.gate), &self.setup.local_addr, account).await,
            );
            let (running, stopping) = (Arc::clone(&keeper), self.setup.tasks.stopping());
            self.setup.tasks.spawn("security", async move {
                _ = stopping.run_until_cancelled(Box::pin(running.run())).await;
            });
            keeper
        };
        self.keeper.get_or_init(|| start).await
    }

    /// Serves as a lone namenode until the server stops or another namenode joins.
    async fn run_alone(&self) -> Result<(), NamenodeError> {
        self.gate.hold();
        let tasks = self.setup.tasks.child();
        let ended = self.serve_alone(&tasks).await;
        if matches!(ended, Ok(Some(_))) {
            self.gate.hold();
        } else {
            self.rpc.stop();
        }
        tasks.finish().await;
        let Some((driver, address)) = ended? else { return Ok(()) };
        driver.end();
        let seams = self.setup.seams.clone();
        let options = self.setup.options.clone();
        let cluster = driver.cluster_id();
        drop(driver);
        if !self.setup.tasks.stopping().is_cancelled() {
            let converted =
                run_blocking(move || member::convert(&seams, &options, cluster, address)).await;
            if let Err(cause) = converted.unwrap_or(Err(StartError::Panicked)) {
                error!(cause = with_causes(&cause), "cannot form a group");
            }
        }
        Ok(())
    }

    /// Serves as a lone namenode. If another namenode asks to join, returns the driver and this namenode's address, for
    /// the conversion to a group.
    async fn serve_alone(
        &self,
        tasks: &BackgroundTasks,
    ) -> Result<Option<(Driver, String)>, NamenodeError> {
        let (seams, dir) = (&self.setup.seams, &self.setup.config.dir);
        let serves_from = Instant::now() + self.setup.probation();
        let driver = Driver::start(
            self.setup.options.clone(),
            seams.clone(),
            tasks,
            Arc::clone(&self.setup.metrics),
        )
        .await?;
        member::remove_leftovers(seams.disk.as_ref(), dir)?;
        let former = driver
            .read(|tables| Ok(meta::membership(tables)?))
            .await
            .map_err(NamenodeError::State)?;
        if let Some(former) = &former {
            Box::pin(member::confirm_recovery(seams, dir, former)).await?;
        }
        self.setup.role.conversion.send_replace(None);
        let mut conversion = self.setup.role.conversion.subscribe();
        let view = self.lone_view(driver.cluster_id(), former.as_ref()).await;
        let mut succession = Succession::open(&self.setup, driver.clone(), view)?;
        let stopping = self.setup.tasks.stopping();
        let listened = stopping.run_until_cancelled(sleep_until(serves_from));
        succession.watch_until(listened).await?.ok_or(GroupError::Stopped)?;
        succession.close_restore_gate().await.map_err(NamenodeError::State)?;
        succession.publish();
        self.setup.role.security.load(&driver).await.map_err(NamenodeError::State)?;
        if self.setup.role.security.is_secured() {
            Box::pin(self.keeper().await.start_alone(&driver)).await?;
        }
        self.serve(driver.clone(), tasks).await?;
        self.ready(driver.cluster_id());
        let requested = async { conversion.wait_for(Option::is_some).await.ok()?.clone() };
        let address =
            succession.watch_until(stopping.run_until_cancelled(requested)).await?.flatten();
        Ok(address.map(|address| (driver, address)))
    }

    async fn lone_view(&self, cluster: ClusterId, former: Option<&Membership>) -> GroupView {
        let local = &self.setup.local_addr;
        let address = if let Some(configured) = address::configured(&self.setup.config, local) {
            configured
        } else {
            let host = self.setup.seams.net.local_names(local).await.into_iter().next();
            host.zip(address::port_of(local))
                .map_or_else(|| local.clone(), |(host, port)| format!("{host}:{port}"))
        };
        let own = wire::Member {
            address,
            role: MemberRole::Leader.into(),
            external_address: self.setup.config.advertise_external.clone().unwrap_or_default(),
            reachable: true,
            health: MemberHealth::Healthy.into(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..wire::Member::default()
        };
        let (cluster_id, retired_groups) = (cluster.to_bytes(), retired_after(former));
        GroupView { cluster_id, members: vec![own], retired_groups, ..GroupView::default() }
    }
}

/// Backs up the latest changes to the datanodes before a clean stop. A follower asks its leader, because the group may
/// have no quorum afterwards.
async fn back_up_before_stop(gate: Arc<Gate>) {
    if let Some(serving) = gate.serving() {
        return serving.backups.before_own_stop().await;
    }
    let GroupView { members, responder_id: member_id, .. } = gate.role.view();
    let leader = members.iter().find(|member| member.role() == MemberRole::Leader);
    let net = Arc::new(PeerNet::new(Arc::clone(&gate.role)));
    if let Some(Ok(channel)) = leader.map(|leader| grpc::channel(net, &leader.address, STOP_GRACE))
    {
        let request = wire::BackUpBeforeStopRequest { member_id, ..Default::default() };
        request_before_stop(channel, request).await;
    }
}

impl lifecycle::Services for Server {
    async fn admitted(&self, address: &str, leader: &str) {
        if let Some(keeper) = self.keeper.get() {
            keeper.report_admission(address, leader).await;
        }
    }

    fn enter(&self, member: Arc<Member>) {
        self.gate.enter(member);
    }

    fn leave(&self) {
        self.gate.leave();
    }

    fn ready(&self, cluster: ClusterId) -> bool {
        self.ready.lock().take().is_some_and(|ready| ready.send(Ok(cluster)).is_ok())
    }

    async fn serve(&self, driver: Driver, tasks: &BackgroundTasks) -> Result<(), NamenodeError> {
        // A member may have become the leader of a cluster that was secured while it ran.
        self.setup.role.security.load(&driver).await.map_err(NamenodeError::State)?;
        if let Some(schedule) = Schedule::new(
            &self.setup.config,
            &driver,
            &self.setup.seams,
            self.backup_metrics.clone(),
        ) {
            let stopping = tasks.stopping();
            tasks.spawn("backups", async move {
                _ = stopping.run_until_cancelled(Box::pin(schedule.run())).await;
            });
        }
        let Setup { config, seams, metrics, role, .. } = &self.setup;
        let inputs = control::Inputs { config, seams, metrics, findings: &role.findings };
        let cluster_state =
            control::start(inputs, &driver, tasks).await.map_err(NamenodeError::State)?;
        let gate = Arc::clone(&self.gate);
        let sweeper = Sweeper {
            driver: driver.clone(),
            clock: Arc::clone(&seams.clock),
            who: self.who.clone(),
        };
        let leader = Leader::new(&self.setup, gate, self.who.clone(), driver, cluster_state, tasks);
        let serving = Serving::new(leader, tasks);
        let sweeps = Box::pin(expiry::run(sweeper, config.lifecycle_interval.0));
        let stopping = tasks.stopping();
        tasks.spawn("lifecycle", async move {
            _ = stopping.run_until_cancelled(sweeps).await;
        });
        self.gate.start_serving(serving);
        Ok(())
    }

    async fn stop_serving(&self, tasks: &BackgroundTasks) {
        self.gate.stop_serving();
        tasks.finish().await;
        self.setup.metrics.gauges.reset();
        self.backup_metrics.pause();
    }
}
