//! Advances the clock of history, expires its rows, and evicts them when space is short.
//!
//! Freed space shows in the heartbeats only after the datanodes have deleted the replicas. So each eviction waits for
//! that before the next is planned. Otherwise it would take far more than is needed.

mod row_limit;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::wire::command::Change;
use doldam_proto::wire::{AgeHistoryCommand, CountersRecord};
use doldam_runtime::clock::Uptime;
use doldam_runtime::disk::Space;
use doldam_runtime::limit::Limit;
use tracing::warn;

use super::shared_state::ClusterState;
use super::trash::round_interval;
use crate::config::NamenodeConfig;
use crate::driver::Driver;
use crate::engine::cluster::history_room::{Demand, excess};
use crate::engine::namespace::past::clock::TICK_MS;
use crate::engine::namespace::past::expiry::evictable_space;
use crate::engine::records::meta;
use row_limit::RowLimit;

/// The most rows of content that has lived for less than an hour.
const SHORT_LIVED_MAX: Limit = Limit::new("namenode.short_lived_rows", 1_000_000);
/// The most rows that one command removes.
const ROWS_PER_COMMAND: Limit = Limit::new("namenode.history_batch", 500);
/// The interval at which the free space and the number of rows are checked.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The longest wait for the deletions of an eviction. A busy cluster always has some queued.
const DELETIONS_WAIT_MAX: Duration = Duration::from_mins(1);

/// What the writers and the [`HistoryKeeper`] tell each other.
#[derive(Debug, Default)]
pub(crate) struct HistoryRoom {
    /// The free bytes that a refused writer needs on each datanode.
    wanted: AtomicU64,
    is_freeing: AtomicBool,
}

/// Returns whether a writer who found no room for a block of `bytes` can expect it, because history gives way.
pub(crate) fn makes_room(
    driver: &Driver,
    cluster_state: &ClusterState,
    config: &NamenodeConfig,
    bytes: u64,
) -> bool {
    let replicas = config.default_replication as usize;
    // Open files reserve about the same on each datanode.
    let nodes = cluster_state.cluster().nodes().count().max(1) as u64;
    let room = bytes.saturating_add(driver.reservations().total() / nodes);
    let can_free = space_to_free(driver, cluster_state, Demand { replicas, room }) > 0;
    if can_free {
        cluster_state.history_room.wanted.fetch_max(room, Ordering::Relaxed);
    }
    can_free || cluster_state.history_room.is_freeing.load(Ordering::Relaxed)
}

fn space_to_free(driver: &Driver, cluster_state: &ClusterState, demand: Demand) -> u64 {
    let (space, _) = driver.peek(|tables| Ok(evictable_space(tables)?));
    match space {
        Ok(space) if space > 0 => excess(&cluster_state.cluster(), demand, space),
        Ok(_) | Err(_) => 0,
    }
}

/// The progress of an eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Eviction {
    None,
    RemovingRows,
    /// Garbage collection has yet to reach this position.
    Collecting(u64),
    /// The datanodes delete the replicas. This waits for them until then at most.
    Deleting(Uptime),
    /// Their heartbeats show the free space by then.
    Reporting(Uptime),
}

/// Schedules the commands that age history.
pub(super) struct HistoryKeeper {
    is_on: bool,
    keep: Duration,
    replicas: usize,
    heartbeat: Duration,
    age_at: Uptime,
    check_at: Uptime,
    running: bool,
    eviction: Eviction,
    evicted_rows: Option<u64>,
    row_limit: RowLimit,
}

impl HistoryKeeper {
    pub(super) fn new(config: &NamenodeConfig) -> Self {
        Self {
            is_on: config.history,
            keep: config.history_keep.0,
            replicas: config.default_replication as usize,
            heartbeat: config.heartbeat.0,
            age_at: Uptime::ZERO,
            check_at: Uptime::ZERO,
            running: false,
            eviction: Eviction::None,
            evicted_rows: None,
            row_limit: RowLimit::default(),
        }
    }

    /// Returns the first command of a round, if one is due.
    pub(super) fn tick(
        &mut self,
        now: Uptime,
        driver: &Driver,
        cluster_state: &ClusterState,
        own_disk: Space,
    ) -> Option<Change> {
        let room = &cluster_state.history_room;
        let is_awaited =
            self.eviction != Eviction::None || room.wanted.load(Ordering::Relaxed) != 0;
        if self.running || (now < self.check_at && !is_awaited) {
            return None;
        }
        self.check_at = now + CHECK_EVERY;
        let counters = driver.peek(|tables| Ok(meta::counters(tables)?)).0.ok()?;
        if counters.past.is_none() && !self.is_on {
            return None;
        }
        let state = counters.past.unwrap_or_default();
        let evicted = state.evicted_rows;
        if let Some(known) = self.evicted_rows.replace(evicted).filter(|known| *known < evicted) {
            warn!(rows = evicted - known, "history gave up lasting entries before their time");
        }
        self.follow_eviction(now, &counters, cluster_state);
        let mut space_max = None;
        if self.eviction == Eviction::None {
            let demand =
                Demand { replicas: self.replicas, room: room.wanted.swap(0, Ordering::Relaxed) };
            let bytes = space_to_free(driver, cluster_state, demand);
            if bytes > 0 {
                space_max = Some(state.space.saturating_sub(bytes));
                self.eviction = Eviction::RemovingRows;
            }
        }
        room.is_freeing.store(self.eviction != Eviction::None, Ordering::Relaxed);
        let short_lived_max = SHORT_LIVED_MAX.get() as u64;
        let rows = state.short_lived_rows + state.lasting_rows;
        let rows_max = self.row_limit.update(own_disk, rows);
        let is_flooded =
            state.short_lived_rows > short_lived_max || rows_max.is_some_and(|max| rows > max);
        if now < self.age_at && counters.past.is_some() && space_max.is_none() && !is_flooded {
            return None;
        }
        self.age_at = now + round_interval(self.keep).min(Duration::from_millis(TICK_MS));
        self.running = true;
        Some(Change::AgeHistory(AgeHistoryCommand {
            is_off: !self.is_on,
            keep_ms: state.guarantee_ms.max(self.keep.as_millis() as u64),
            short_lived_max,
            space_max,
            rows_max,
            max_items: ROWS_PER_COMMAND.get() as u32,
        }))
    }

    /// Handles the outcome of a command, which is repeated if it has left `more` rows.
    pub(super) fn done(&mut self, more: bool) {
        self.running = more;
    }

    fn follow_eviction(&mut self, now: Uptime, counters: &CountersRecord, state: &ClusterState) {
        self.eviction = match self.eviction {
            Eviction::RemovingRows => Eviction::Collecting(counters.garbage_tail),
            Eviction::Collecting(end) if counters.garbage_head >= end => {
                Eviction::Deleting(now + DELETIONS_WAIT_MAX)
            }
            Eviction::Deleting(until) if now >= until || state.repair().drops_waiting == 0 => {
                Eviction::Reporting(now + self.heartbeat * 3)
            }
            Eviction::Reporting(until) if now >= until => {
                // The writers have asked for room that they may have by now.
                state.history_room.wanted.store(0, Ordering::Relaxed);
                Eviction::None
            }
            unchanged => unchanged,
        };
    }
}
