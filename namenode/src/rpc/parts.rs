//! Builds the parts that several services share.
//!
//! Each part and each service copies from [`Leader`] and [`Parts`] only what it may touch. None keeps either of them.

use std::sync::Arc;

use doldam_runtime::Seams;
use doldam_runtime::tasks::BackgroundTasks;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

use super::admin::disks::DiskOrders;
use super::admin::fsck::Fsck;
use super::admin::report::Reports;
use super::admin::security_service::Logins;
use super::client::catch_up::DeferredFlushes;
use super::client::erasure::ErasurePolicies;
use super::client::files::Files;
use super::client::locate::Locator;
use super::client::tokens::BlockTokens;
use super::client::write::Writes;
use super::client::write::lease_takeover::LeaseTakeover;
use super::client::write::placement::Placer;
use super::datanode::admission::Admission;
use super::datanode::restore_guard::RestoreGuard;
use super::first_datanode::FirstDatanode;
use super::hadoop::{DatanodeHosts, Pipelines};
use super::responder::Responder;
use super::tail_rewrites::TailRewrites;
use super::{CallerContext, Gate};
use crate::audit::AuditLog;
use crate::callers::Callers;
use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::datanode_backups::Backups;
use crate::driver::Driver;
use crate::metrics::Metrics;
use crate::role::Role;
use crate::setup::Setup;

/// The resources of one leadership term, or of one run of a lone namenode.
pub(crate) struct Leader {
    pub(super) driver: Driver,
    pub(super) cluster_state: Arc<ClusterState>,
    pub(super) config: Arc<NamenodeConfig>,
    pub(super) seams: Seams,
    pub(super) metrics: Arc<Metrics>,
    pub(super) role: Arc<Role>,
    pub(super) gate: Arc<Gate>,
    pub(super) callers: Arc<Callers>,
    pub(super) audit: Option<Arc<AuditLog>>,
    pub(super) stopping: CancellationToken,
    pub(super) local_addr: String,
    pub(super) backups: Arc<Backups>,
    pub(super) first_datanode: Arc<FirstDatanode>,
    pub(super) disk_orders: Arc<DiskOrders>,
    pub(super) hosts: Arc<RwLock<DatanodeHosts>>,
}

impl Leader {
    pub(crate) fn new(
        setup: &Setup,
        gate: Arc<Gate>,
        who: CallerContext,
        driver: Driver,
        cluster_state: Arc<ClusterState>,
        tasks: &BackgroundTasks,
    ) -> Self {
        Self {
            first_datanode: Arc::new(FirstDatanode::new(
                &driver,
                &cluster_state,
                &setup.config.dir,
            )),
            backups: Backups::start(setup, &driver, &cluster_state, tasks),
            driver,
            cluster_state,
            config: Arc::new(setup.config.clone()),
            seams: setup.seams.clone(),
            metrics: Arc::clone(&setup.metrics),
            role: Arc::clone(&setup.role),
            gate,
            callers: who.callers,
            audit: who.audit,
            stopping: tasks.stopping(),
            local_addr: setup.local_addr.clone(),
            disk_orders: Arc::default(),
            hosts: Arc::default(),
        }
    }
}

/// The handlers that several services use. Each depends only on those before it.
pub(super) struct Parts {
    pub(super) responder: Arc<Responder>,
    pub(super) tokens: Arc<BlockTokens>,
    pub(super) placer: Arc<Placer>,
    pub(super) flushes: Arc<DeferredFlushes>,
    pub(super) takeover: Arc<LeaseTakeover>,
    pub(super) tail_rewrites: Arc<TailRewrites>,
    pub(super) writes: Arc<Writes>,
    pub(super) locator: Arc<Locator>,
    pub(super) erasure: Arc<ErasurePolicies>,
    pub(super) files: Arc<Files>,
    pub(super) admission: Arc<Admission>,
    pub(super) restore_guard: Arc<RestoreGuard>,
    pub(super) reports: Arc<Reports>,
    pub(super) fsck: Arc<Fsck>,
    pub(super) logins: Arc<Logins>,
    pub(super) pipelines: Arc<Pipelines>,
}

impl Parts {
    pub(super) fn new(leader: &Leader) -> Self {
        let responder = Arc::new(Responder::new(leader));
        let tokens = Arc::new(BlockTokens::new(leader));
        let placer = Arc::new(Placer::new(leader));
        let flushes = Arc::new(DeferredFlushes::new(leader));
        let takeover = Arc::new(LeaseTakeover::new(leader));
        let tail_rewrites = Arc::new(TailRewrites::new(leader));
        let writes = Arc::new(Writes::new(leader, &tokens, &placer, &takeover, &tail_rewrites));
        let locator = Arc::new(Locator::new(leader, &tokens, &flushes));
        let erasure = Arc::new(ErasurePolicies::new(leader));
        let files = Arc::new(Files::new(leader, &placer, &flushes));
        let admission = Arc::new(Admission::new(leader));
        let restore_guard = Arc::new(RestoreGuard::new(leader));
        let reports =
            Arc::new(Reports::new(leader, &responder, &erasure, &admission, &restore_guard));
        let fsck = Arc::new(Fsck::new(leader, &responder));
        let logins = Arc::new(Logins::new(leader, &responder));
        let pipelines = Arc::new(Pipelines::new(leader, &tokens, &placer, &flushes));
        Self {
            responder,
            tokens,
            placer,
            flushes,
            takeover,
            tail_rewrites,
            writes,
            locator,
            erasure,
            files,
            admission,
            restore_guard,
            reports,
            fsck,
            logins,
            pipelines,
        }
    }
}
