//! Periodic tasks: lease expiry, garbage collection, the expiry of trash, history, uploads and the retry cache, the
//! census and metrics.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::ClientId;
use doldam_proto::node::NodeState;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    ExpireLeaseCommand, ForgetRequestsCommand, GarbageOutcome, Outcome, outcome,
};
use doldam_runtime::clock::{Clock, Uptime};
use doldam_runtime::limit::Limit;
use prometheus_client::metrics::gauge::Gauge;
use tracing::info;

use super::census;
use super::history::HistoryKeeper;
use super::recovery::Adoption;
use super::shared_state::ClusterState;
use super::trash::TrashKeeper;
use super::uploads::UploadKeeper;
use crate::config::NamenodeConfig;
use crate::driver::Driver;
use crate::engine::activity::Reading;
use crate::engine::cluster::Mode;
use crate::engine::cluster::admission::Conflict;
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::view;
use crate::engine::records::meta;
use crate::engine::repair::crowded_index::Indexer;
use crate::metrics::{Gauges, Metrics};

/// The maximum number of blocks, directory entries and inodes that one garbage collection command removes.
const GARBAGE_ITEMS: Limit = Limit::new("namenode.garbage_batch", 500);
/// Garbage collection pauses while more replica deletions than this are queued, not counting the slowest datanodes.
/// If their queues overflow, their block reports find the replicas again.
const DROPS_WAITING_MAX: Limit = Limit::new("namenode.garbage_pause", 20_000);
/// The maximum number of retry cache entries that one expiry command examines.
const RETRY_CACHE_EXPIRY_ITEMS: u32 = 1000;
/// The interval between two rounds of retry cache expiry.
const RETRY_CACHE_EXPIRY_INTERVAL: Duration = Duration::from_mins(10);
/// The interval at which batched access time updates are written.
const ACCESS_TIME_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two updates of the metrics.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// The schedules and progress of the periodic tasks.
pub(crate) struct PeriodicTasks {
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    retention: Duration,
    trash: TrashKeeper,
    uploads: UploadKeeper,
    history: HistoryKeeper,
    collecting: bool,
    counting: bool,
    adoption: Adoption,
    indexer: Indexer,
    forgetting: bool,
    forget_at: Uptime,
    /// The uptime at which the retry cache entries were last aged.
    aged_to: Uptime,
    measure_at: Uptime,
    note_reads_at: Uptime,
    /// The planners' counters at the last metrics update. The metrics grow by the difference, because the planners
    /// restart from zero in each Raft term and the metrics do not.
    counted: [u64; 6],
}

impl PeriodicTasks {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        config: &NamenodeConfig,
    ) -> Self {
        let started = clock.now();
        Self {
            clock,
            metrics,
            retention: config.request_retention.0,
            trash: TrashKeeper::new(config.trash_keep.0, started),
            uploads: UploadKeeper::default(),
            history: HistoryKeeper::new(config),
            collecting: false,
            counting: false,
            adoption: Adoption::default(),
            indexer: Indexer::default(),
            forgetting: false,
            forget_at: started + RETRY_CACHE_EXPIRY_INTERVAL,
            aged_to: started,
            measure_at: started,
            note_reads_at: started,
            counted: [0; 6],
        }
    }

    /// Also aborts the multipart uploads that are older than `keep`.
    pub(crate) fn with_upload_keep(self, keep: Duration) -> Self {
        Self { uploads: UploadKeeper::new(keep, self.clock.now()), ..self }
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Runs the tasks that are due, and returns the metadata changes to propose.
    pub(super) fn tick(
        &mut self,
        now: Uptime,
        driver: &Driver,
        cluster_state: &ClusterState,
    ) -> Vec<Change> {
        let mut changes = expired_leases(now, driver, cluster_state);
        changes.extend(self.collect(driver, cluster_state));
        changes.extend(self.trash.tick(now));
        changes.extend(self.history.tick(
            now,
            driver,
            cluster_state,
            self.metrics.last_disk_space(),
        ));
        let has_uploads =
            || driver.peek(|tables| Ok(view::has_uploads(tables)?)).0.unwrap_or(false);
        changes.extend(self.uploads.tick(now, has_uploads));
        if now >= self.forget_at && !self.forgetting {
            self.forget_at = now + RETRY_CACHE_EXPIRY_INTERVAL;
            changes.push(self.forget(now));
        }
        if now >= self.note_reads_at {
            // After a batch, check again at the next tick, because more updates may be pending.
            let noted = cluster_state.reads.take();
            self.note_reads_at = if noted.is_some() { now } else { now + ACCESS_TIME_INTERVAL };
            changes.extend(noted);
        }
        if now >= self.measure_at {
            self.measure_at = now + MEASURE_EVERY;
            // The error can be ignored, because a store failure already stops the process.
            _ = driver.peek(|tables| Ok(driver.reservations().expire(now, tables)?));
            self.measure(driver, cluster_state);
            // A new leader knows neither the capacity nor the backlog until the datanodes have reported.
            if cluster_state.has_completed() {
                let reading = read_activity(&self.metrics, cluster_state);
                self.metrics.activity.lock().record(self.clock.now(), reading);
            }
            if !self.counting && census::is_due(driver) {
                self.counting = true;
                changes.push(census::batch());
            }
            changes.extend(self.adoption.tick(driver));
            changes.extend(self.index(driver, cluster_state));
        }
        changes
    }

    /// Handles the outcome of a proposed change. Returns the follow-up change to propose immediately, if any.
    pub(super) fn proposed(
        &mut self,
        change: &Change,
        outcome: &Result<Outcome, FsError>,
        driver: &Driver,
        cluster_state: &ClusterState,
    ) -> Option<Change> {
        let more = match outcome {
            Ok(Outcome {
                kind: Some(outcome::Kind::Garbage(GarbageOutcome { more, .. })), ..
            }) => *more,
            Ok(_) | Err(_) => false,
        };
        match change {
            Change::CollectGarbage(_) => {
                self.collecting = false;
                // If this batch left no garbage, any that appeared since waits for the next tick. `collect` sets
                // `collecting`, so call it only if its result is proposed, or the flag would stay set forever.
                if more { self.collect(driver, cluster_state) } else { None }
            }
            Change::Census(_) => {
                self.counting = more;
                more.then(census::batch)
            }
            Change::AdoptOpenBlocks(_) => self.adoption.next(more),
            Change::IndexCrowded(_) => {
                self.indexer.proposed();
                if outcome.is_ok() { self.index(driver, cluster_state) } else { None }
            }
            Change::AgeHistory(_) => {
                self.history.done(more);
                more.then(|| change.clone())
            }
            Change::ExpireTrash(_) => self.trash.done(outcome),
            Change::Object(_) => {
                if let Ok(Outcome { kind: Some(outcome::Kind::Garbage(batch)), .. }) = outcome
                    && batch.items > 0
                {
                    info!(uploads = batch.items, "aborted abandoned multipart uploads");
                }
                more.then(|| self.uploads.batch(Duration::ZERO))
            }
            Change::ForgetRequests(_) => {
                self.forgetting = false;
                more.then(|| self.forget(self.clock.now()))
            }
            Change::ExpireLease(expire) => {
                if outcome.is_err()
                    && let Some(client) = ClientId::from_slice(&expire.client_id)
                {
                    cluster_state.leases().renew(client, self.clock.now()); // Retry at the next expiry.
                }
                more.then(|| change.clone())
            }
            _ => None,
        }
    }

    fn index(&mut self, driver: &Driver, cluster_state: &ClusterState) -> Option<Change> {
        let (planned, _) =
            driver.peek(|tables| Ok(self.indexer.plan(tables, &cluster_state.cluster())?));
        planned.ok().flatten()
    }

    fn collect(&mut self, driver: &Driver, cluster_state: &ClusterState) -> Option<Change> {
        if self.collecting {
            return None;
        }
        let is_paused = cluster_state.repair().drops_backlog > DROPS_WAITING_MAX.get();
        let max_items = if is_paused { 0 } else { GARBAGE_ITEMS.get() as u32 };
        let now = cluster_state.now();
        let (planned, _) =
            driver.peek(|tables| Ok(cluster_state.holds.lock().plan(now, tables, max_items)?));
        let command = planned.ok().flatten()?;
        self.collecting = true;
        Some(Change::CollectGarbage(command))
    }

    /// Returns the change that expires old retry cache entries.
    ///
    /// Entries age by the elapsed monotonic time, capped at the interval between two rounds, so that entries created
    /// right after a long pause of the process do not count as old. An entry's age is thus overestimated by at most two
    /// rounds, and the retention is extended by that much.
    fn forget(&mut self, now: Uptime) -> Change {
        self.forgetting = true;
        let passed = now.saturating_sub(self.aged_to).min(RETRY_CACHE_EXPIRY_INTERVAL);
        self.aged_to = now;
        let retention = self.retention.saturating_add(2 * RETRY_CACHE_EXPIRY_INTERVAL);
        Change::ForgetRequests(ForgetRequestsCommand {
            max_items: RETRY_CACHE_EXPIRY_ITEMS,
            passed_ms: passed.as_millis() as u64,
            retention_ms: retention.as_millis() as u64,
        })
    }

    fn measure(&mut self, driver: &Driver, cluster_state: &ClusterState) {
        let gauges = &self.metrics.gauges;
        {
            let cluster = cluster_state.cluster();
            set(&gauges.nodes_live, cluster.count(NodeState::Live) as u64);
            set(&gauges.nodes_suspect, cluster.count(NodeState::Suspect) as u64);
            set(&gauges.nodes_slow, cluster.slow().len() as u64);
            let waits = cluster.nodes().filter_map(|it| cluster.reboot_wait_end(it.identity.id));
            set(&gauges.nodes_in_reboot_wait, waits.count() as u64);
            let refusals = cluster.refused().map(|(_, refusal)| refusal.conflict);
            let foreign = refusals.filter(|it| matches!(it, Conflict::ForeignCluster(_))).count();
            set(&gauges.nodes_foreign, foreign as u64);
            set(&gauges.nodes_conflicting, (cluster.refused().count() - foreign) as u64);
        }
        measure_capacity(gauges, cluster_state);
        set(&gauges.reserved_bytes, driver.reservations().total());
        measure_admin_states(gauges, driver, cluster_state);
        let repair = cluster_state.repair();
        set(&gauges.counts_complete, cluster_state.is_complete().into());
        set(&gauges.disputed, repair.disputed as u64);
        set(&gauges.repair_todo_bytes, repair.todo_bytes);
        set(&gauges.balance_moves_running, repair.moves_running as u64);
        set(&gauges.repairs_running, repair.running as u64);
        set(&gauges.repairs_waiting, repair.waiting as u64);
        set(&gauges.repair_paused, u64::from(repair.paused));
        set(&gauges.drops_waiting, repair.drops_waiting as u64);
        let recovery = cluster_state.recovery();
        set(&gauges.recoveries_running, recovery.running as u64);
        set(&gauges.recoveries_waiting, recovery.waiting as u64);
        set(&gauges.recoveries_stuck, recovery.stuck as u64);
        let totals = [
            (&gauges.repair_copies, repair.copied.copies),
            (&gauges.repair_copied_bytes, repair.copied.bytes),
            (&gauges.repair_failures, repair.failures),
            (&gauges.recoveries_shortened, recovery.shortened),
            (&gauges.recoveries_lost_bytes, recovery.lost_bytes),
            (&gauges.erasure.failed_conversions, repair.failed_conversions),
        ];
        for ((counter, total), counted) in totals.into_iter().zip(&mut self.counted) {
            counter.inc_by(total.saturating_sub(*counted));
            *counted = total.max(*counted);
        }
        // The error can be ignored, because a store failure already stops the process.
        _ = driver.peek(|tables| {
            set(&gauges.restore_unconfirmed, RestoreGate::of(tables)?.is_closed().into());
            let history = meta::counters(tables)?.past.unwrap_or_default();
            set(&gauges.history_bytes, history.space);
            set(&gauges.history_evicted_rows, history.evicted_rows);
            Ok(gauges.erasure.measure(tables, &repair)?)
        });
        set(&gauges.proposals_waiting, driver.waiting() as u64);
        let (counts, _) = driver.peek(|tables| {
            Ok((cluster_state.block_counts(driver, tables)?, view::totals(tables)?))
        });
        if let Ok((counts, totals)) = counts {
            set(&gauges.under_replicated, counts.under_replicated);
            set(&gauges.missing, counts.missing);
            set(&gauges.history_missing, counts.missing_past);
            set(&gauges.corrupt, counts.corrupt);
            set(&gauges.files, totals.files);
            set(&gauges.directories, totals.directories);
            set(&gauges.blocks, totals.blocks);
            set(&gauges.garbage, totals.garbage);
        }
    }
}

/// Takes a reading for the history, after the gauges have been updated.
fn read_activity(metrics: &Metrics, cluster_state: &ClusterState) -> Reading {
    let counts = cluster_state.repair().counts;
    let mut reading = Reading {
        calls: metrics.calls_of_clients(),
        available: metrics.gauges.available_bytes.get().cast_unsigned(),
        under_replicated: metrics.gauges.under_replicated.get().cast_unsigned(),
        missing: metrics.gauges.missing.get().cast_unsigned(),
        degraded_stripes: counts.degraded_stripes,
        ..Reading::default()
    };
    for node in cluster_state.cluster().nodes().filter(|node| node.state() != NodeState::Dead) {
        reading.used = reading.used.saturating_add(node.load.used);
        // The gauge is only an upper bound while it includes every replica of a returning datanode.
        if !node.confirmed && !node.standing().is_lost() {
            reading.under_replicated = counts.under_replicated;
        }
        let totals = [node.load.received_bytes, node.load.sent_bytes];
        // The load is unknown, and 0, until the datanode's first heartbeat.
        if node.load.capacity > 0 {
            reading.traffic.insert(node.identity.id, totals);
        }
    }
    reading
}

fn set(gauge: &Gauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}

/// Updates the capacity and free space gauges. Like the admin report, they sum over all nodes that are not dead.
fn measure_capacity(gauges: &Gauges, cluster_state: &ClusterState) {
    let (mut capacity, mut available) = (0_u64, 0_u64);
    for node in cluster_state.cluster().nodes().filter(|node| node.state() != NodeState::Dead) {
        capacity = capacity.saturating_add(node.load.capacity);
        available = available.saturating_add(node.load.available);
    }
    set(&gauges.capacity_bytes, capacity);
    set(&gauges.available_bytes, available);
}

/// Updates the gauges for draining nodes, their remaining replicas, nodes in maintenance and dead nodes. A node that is
/// fully decommissioned or in maintenance may be offline, so it does not count as dead.
fn measure_admin_states(gauges: &Gauges, driver: &Driver, cluster_state: &ClusterState) {
    let mut draining = Vec::new();
    let mut in_maintenance = 0;
    let mut dead = 0;
    for node in cluster_state.cluster().nodes() {
        let is_dead = node.state() == NodeState::Dead;
        match node.mode {
            Mode::InService => dead += u64::from(is_dead),
            Mode::Draining { .. } => draining.push((node.identity.id, is_dead)),
            Mode::Maintenance { .. } => in_maintenance += 1,
        }
    }
    set(&gauges.nodes_draining, draining.len() as u64);
    set(&gauges.nodes_in_maintenance, in_maintenance);
    let (left, _) = driver.peek(|tables| {
        let (mut left, mut dead_early) = (0, 0);
        for (node, is_dead) in &draining {
            let replicas = view::replica_sum(tables, *node)?.count;
            left += replicas;
            dead_early += u64::from(*is_dead && replicas > 0);
        }
        Ok((left, dead_early))
    });
    if let Ok((left, dead_early)) = left {
        set(&gauges.drain_replicas_left, left);
        set(&gauges.nodes_dead, dead + dead_early);
    }
}

/// Returns the changes that end the writes of clients whose leases have expired. Files that were never flushed are
/// deleted, and the others are closed.
///
/// After a restore from a backup, clients that have not renewed their lease since the namenode started are spared. They
/// may have completed their files after the backup was taken, using the very replicas that would be deleted here.
fn expired_leases(now: Uptime, driver: &Driver, cluster_state: &ClusterState) -> Vec<Change> {
    let (keeps_newer, _) = driver.peek(|tables| Ok(RestoreGate::of(tables)?.is_closed()));
    let expired = cluster_state.leases().take_expired(now, keeps_newer.unwrap_or(true));
    let writes = |client: &ClientId| {
        let (writes, _) = driver.peek(|tables| Ok(view::has_lease(tables, *client)?));
        writes.unwrap_or(false)
    };
    let expire = |client: ClientId| {
        info!(%client, "a client's lease expired; ending its unfinished writes");
        Change::ExpireLease(ExpireLeaseCommand { client_id: client.to_bytes() })
    };
    expired.into_iter().filter(writes).map(expire).collect()
}

#[cfg(test)]
mod tests;
