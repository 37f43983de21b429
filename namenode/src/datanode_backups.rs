//! Backups of the metadata on the datanodes. See `docs/development/decisions/0074-backups-on-datanodes.md`.
//!
//! The leader's [`keeper`] takes them in rounds, as [`engine::backup_plan`](crate::engine::backup_plan) decides. The
//! other tasks reach it through [`Backups`]. A [`Catalog`] finds the backups again, and restores one.

mod catalog;
mod keeper;
mod link;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::id::{JournalIndex, NodeId};
use doldam_proto::wire::{BackUpBeforeStopRequest, BackupReport};
use doldam_runtime::backups::{STOP_LIMIT, STOP_POLL};
use doldam_runtime::tasks::BackgroundTasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::warn;

pub use self::catalog::{Catalog, CatalogError, DirectoryKeys, FoundBackup, Source};
use self::keeper::Keeper;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::departures::{Departures, EXIT_TIME};
use crate::role::Role;
use crate::setup::Setup;

/// The state of the backups of one leadership.
pub(crate) struct Backups {
    driver: Driver,
    role: Arc<Role>,
    cluster_state: Arc<ClusterState>,
    departures: Mutex<Departures>,
    status: Mutex<Status>,
    /// Requests a round that takes a backup regardless of the pause.
    hurry: Notify,
    rounds_begun: AtomicU64,
    rounds_ended: AtomicU64,
    round_has_ended: Notify,
}

#[derive(Default)]
struct Status {
    report: BackupReport,
    /// The last command of this run that is backed up, if any.
    index: Option<JournalIndex>,
    /// The datanodes that hold the newest backup.
    holders: Vec<NodeId>,
    /// Why the last round failed, if it did.
    last_failure: Option<String>,
}

impl Backups {
    /// Starts to take backups in `tasks`, unless they are turned off.
    pub(crate) fn start(
        setup: &Setup,
        driver: &Driver,
        cluster_state: &Arc<ClusterState>,
        tasks: &BackgroundTasks,
    ) -> Arc<Self> {
        let on_datanodes = setup.config.datanode_backups > 0;
        let in_directory = setup.config.backup_dir.is_some();
        let report = BackupReport { on_datanodes, in_directory, ..BackupReport::default() };
        let backups = Arc::new(Self {
            driver: driver.clone(),
            role: Arc::clone(&setup.role),
            cluster_state: Arc::clone(cluster_state),
            departures: Mutex::default(),
            status: Mutex::new(Status { report, ..Status::default() }),
            hurry: Notify::new(),
            rounds_begun: AtomicU64::new(0),
            rounds_ended: AtomicU64::new(0),
            round_has_ended: Notify::new(),
        });
        if on_datanodes {
            let keeper = Keeper::new(setup, Arc::clone(&backups), Arc::clone(cluster_state));
            let stopping = tasks.stopping();
            tasks.spawn("datanode backups", async move {
                _ = stopping.run_until_cancelled(Box::pin(keeper.run())).await;
            });
        }
        backups
    }

    pub(crate) fn report(&self) -> BackupReport {
        self.status.lock().report.clone()
    }

    /// Handles the call of a stopping server. Returns the round that it must still wait for, or 0.
    pub(crate) async fn poll_before_stop(&self, request: BackUpBeforeStopRequest) -> u64 {
        let is_namenode = request.node_id == 0;
        let is_final = is_namenode && self.depart(request.member_id, STOP_POLL);
        let holders = self.status.lock().holders.clone();
        let could_be_last = is_namenode || holders.is_empty();
        // A holder may be leaving the cluster, so it gets a round even if nothing has changed.
        let is_needed =
            holders.contains(&NodeId(request.node_id)) || (could_be_last && self.is_behind());
        let round = match request.round {
            0 if is_needed => self.request_round(),
            round => round,
        };
        match timeout(STOP_POLL, self.wait_for(round)).await {
            Ok(()) if is_final && self.needs_another_round() => self.request_round(),
            Ok(()) => 0,
            Err(_elapsed) => round,
        }
    }

    /// Backs up the latest changes before this namenode stops.
    pub(crate) async fn before_own_stop(&self) {
        let own_id = self.role.view().responder_id;
        let mut is_final = self.depart(own_id, STOP_LIMIT);
        let mut is_needed = self.is_behind();
        while is_needed {
            self.wait_for(self.request_round()).await;
            is_final = self.depart(own_id, STOP_LIMIT);
            is_needed = is_final && self.needs_another_round();
        }
        if is_final && self.is_behind() {
            let cause = self.status.lock().last_failure.clone();
            warn!(cause, "stopping without a backup of the latest changes on the datanodes");
        }
    }

    /// Records that the namenode `member_id` stops `within` this time, and returns whether no quorum remains then. In
    /// that case, changes are refused until it has exited, because no later backup could contain them.
    fn depart(&self, member_id: u64, within: Duration) -> bool {
        let members = self.role.view().members;
        let now = self.cluster_state.now();
        let mut departures = self.departures.lock();
        departures.announce(&members, member_id, now + within);
        let is_final = self.is_on() && !departures.leave_quorum(&members, now);
        if is_final {
            self.driver.refuse_changes(within + EXIT_TIME);
        }
        is_final
    }

    /// Returns whether a round has succeeded, but missed the changes that were already queued at its start.
    fn needs_another_round(&self) -> bool {
        self.is_behind() && self.status.lock().last_failure.is_none()
    }

    fn is_on(&self) -> bool {
        self.status.lock().report.on_datanodes
    }

    fn is_behind(&self) -> bool {
        let index = self.status.lock().index;
        self.is_on() && index.is_none_or(|index| index < self.driver.last_change())
    }

    fn request_round(&self) -> u64 {
        let round = self.rounds_begun.load(Ordering::SeqCst) + 1;
        self.hurry.notify_one();
        round
    }

    async fn wait_for(&self, round: u64) {
        loop {
            let ended = self.round_has_ended.notified();
            if self.rounds_ended.load(Ordering::SeqCst) >= round {
                return;
            }
            ended.await;
        }
    }
}

/// Returns the associated data of a backup's sealed hash. It binds the hash to the number that orders the backups.
fn seal_purpose(number: u64) -> String {
    format!("backup {number}")
}
