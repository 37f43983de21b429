//! Tests of the periodic tasks: all garbage is eventually collected, whenever it appears; the retry cache ages only by
//! the monotonic clock; and a restored namenode does not abort writes that may have completed after the backup.

use std::sync::atomic::{AtomicU64, Ordering};

use doldam_proto::id::{NodeId, NodeUuid};
use doldam_proto::wire::{
    AgeHistoryCommand, Caller, CollectGarbageCommand, CreateCommand, DeleteCommand,
    DiscardUnknownCommand, HistoryCommand, HoldChanges, MkdirCommand, RequestId, SkipBlocksCommand,
    history_command,
};
use doldam_runtime::Seams;
use doldam_runtime::clock::ManualClock;
use doldam_runtime::config::HumanDuration;
use doldam_runtime::disk::Space;
use doldam_runtime::tasks::BackgroundTasks;
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::*;
use crate::control::access_times::AccessTimes;
use crate::control::leases::Leases;
use crate::driver::{DriverOptions, RequestContext};
use crate::engine::cluster::{Cluster, NodeIdentity};

const RETENTION: Duration = Duration::from_hours(1);

/// A clock whose monotonic time and wall time are set independently.
#[derive(Default)]
struct TwoClocks {
    monotonic: ManualClock,
    wall_ms: AtomicU64,
}

impl Clock for TwoClocks {
    fn now(&self) -> Uptime {
        self.monotonic.now()
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }
}

struct World {
    clock: Arc<TwoClocks>,
    driver: Driver,
    cluster_state: ClusterState,
    periodic: PeriodicTasks,
    tasks: BackgroundTasks,
    _dir: TempDir,
}

impl World {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(TwoClocks::default());
        let seams = Seams { clock: Arc::<TwoClocks>::clone(&clock), ..Seams::system() };
        let metrics = Arc::new(Metrics::register(&mut Registry::default()));
        let tasks = BackgroundTasks::default();
        let options = DriverOptions::new(dir.path());
        let driver = Driver::start(options, seams, &tasks, Arc::clone(&metrics)).await.unwrap();
        let cluster = Cluster::new(NamenodeConfig::default().liveness(), [], Duration::ZERO);
        let leases = Leases::new(RETENTION, RETENTION);
        let hub_clock = Arc::<TwoClocks>::clone(&clock);
        let cluster_state = ClusterState::new(
            hub_clock,
            cluster,
            leases,
            driver.epoch(),
            mpsc::channel(1).0,
            mpsc::channel(1).0,
            AccessTimes::new(Duration::ZERO),
        );
        let config = NamenodeConfig {
            request_retention: HumanDuration(RETENTION),
            trash_keep: HumanDuration(Duration::ZERO),
            history: false,
            ..NamenodeConfig::default()
        };
        let periodic = PeriodicTasks::new(Arc::<TwoClocks>::clone(&clock), metrics, &config);
        Self { clock, driver, cluster_state, periodic, tasks, _dir: dir }
    }

    async fn stop(self) {
        self.tasks.shutdown(Duration::from_mins(1)).await.unwrap();
    }

    fn tick(&mut self) -> Vec<Change> {
        self.periodic.tick(self.clock.now(), &self.driver, &self.cluster_state)
    }

    /// Creates and deletes a directory, which leaves garbage to collect.
    async fn delete_something(&self) {
        let path = "/d".to_owned();
        let mkdir = MkdirCommand { path: path.clone(), ..MkdirCommand::default() };
        let delete = DeleteCommand { path, ..DeleteCommand::default() };
        let (mkdir, delete) = (Change::Mkdir(mkdir), Change::Delete(delete));
        for change in [mkdir, delete] {
            self.driver.propose(None, change).await.unwrap();
        }
    }

    fn proposed(&mut self, change: &Change, outcome: Result<Outcome, FsError>) -> Option<Change> {
        self.periodic.proposed(change, &outcome, &self.driver, &self.cluster_state)
    }

    /// Creates a file as `client` and leaves it open.
    async fn write(&self, client: ClientId) {
        let request = RequestId {
            client_id: client.to_bytes(),
            sequence: 1,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        };
        let caller = Caller { superuser: true, ..Caller::default() };
        let create = CreateCommand {
            path: format!("/{client}"),
            replication: 1,
            block_bytes: 1 << 20,
            ..CreateCommand::default()
        };
        let asked = Some(RequestContext { request, caller });
        self.driver.propose(asked, Change::Create(create)).await.unwrap();
    }

    /// Advances the clock by `time` in ten ticks, and returns the proposed lease expiries.
    fn ended(&mut self, time: Duration) -> Vec<Change> {
        let mut ended = Vec::new();
        for _ in 0..10 {
            self.clock.monotonic.advance(time / 10);
            ended.extend(self.tick());
        }
        ended.retain(|change| matches!(change, Change::ExpireLease(_)));
        ended
    }
}

#[tokio::test]
async fn a_guarantee_outlasts_a_shorter_retention_of_history() {
    let world = World::start().await;
    let config = NamenodeConfig { history_keep: HumanDuration(RETENTION), ..Default::default() };
    let begin = Change::AgeHistory(AgeHistoryCommand::default());
    world.driver.propose(None, begin).await.unwrap();
    for (guarantee, kept) in [(RETENTION / 2, RETENTION), (RETENTION * 2, RETENTION * 2)] {
        let change = Some(history_command::Change::GuaranteeMs(guarantee.as_millis() as u64));
        let command = HistoryCommand { path: "/".to_owned(), change };
        world.driver.propose(None, Change::History(command)).await.unwrap();
        let disk = Space { total: 0, available: 0 };
        let round = HistoryKeeper::new(&config).tick(
            Uptime::ZERO,
            &world.driver,
            &world.cluster_state,
            disk,
        );
        let Some(Change::AgeHistory(round)) = round else { panic!("{round:?}") };
        assert_eq!(Duration::from_millis(round.keep_ms), kept);
    }
    world.stop().await;
}

#[tokio::test]
async fn garbage_created_at_the_end_of_a_round_is_collected_in_the_next_round() {
    let mut world = World::start().await;
    assert_eq!(world.tick(), []);
    world.delete_something().await;
    let collect_to = |queue_end| {
        let holds = Some(HoldChanges { queue_end, ..HoldChanges::default() });
        Change::CollectGarbage(CollectGarbageCommand {
            holds,
            max_items: GARBAGE_ITEMS.get() as u32,
        })
    };
    let collect = collect_to(1);
    assert_eq!(world.tick(), std::slice::from_ref(&collect));
    assert_eq!(world.tick(), [], "one round at a time");
    let outcome = world.driver.propose(None, collect.clone()).await;
    // New garbage appears after the round has reported that none is left.
    world.delete_something().await;
    assert_eq!(world.proposed(&collect, outcome), None);
    let collect = collect_to(2);
    assert_eq!(world.tick(), std::slice::from_ref(&collect));
    // A rejected collection is retried.
    let refused = Err(FsError::Unavailable { why: "full".to_owned() });
    assert_eq!(world.proposed(&collect, refused), None);
    assert_eq!(world.tick(), [collect]);
    world.stop().await;
}

#[tokio::test]
async fn the_state_ages_by_the_monotonic_clock_and_never_by_more_than_one_round() {
    let mut world = World::start().await;
    let forget = |passed: Duration| {
        let retention_ms = (RETENTION + 2 * RETRY_CACHE_EXPIRY_INTERVAL).as_millis() as u64;
        let passed_ms = passed.as_millis() as u64;
        let command =
            ForgetRequestsCommand { max_items: RETRY_CACHE_EXPIRY_ITEMS, passed_ms, retention_ms };
        Change::ForgetRequests(command)
    };
    let done = |more| {
        let kind = outcome::Kind::Garbage(GarbageOutcome { more, items: 0 });
        Ok(Outcome { kind: Some(kind), ..Outcome::default() })
    };
    // The last case simulates a long pause of the process.
    for (wall_ms, passed) in [
        (u64::MAX, RETRY_CACHE_EXPIRY_INTERVAL),
        (0, RETRY_CACHE_EXPIRY_INTERVAL),
        (7, 99 * RETRY_CACHE_EXPIRY_INTERVAL),
    ] {
        world.clock.wall_ms.store(wall_ms, Ordering::Relaxed);
        assert_eq!(world.tick(), []);
        world.clock.monotonic.advance(passed);
        assert_eq!(world.tick(), [forget(RETRY_CACHE_EXPIRY_INTERVAL)]);
        world.clock.monotonic.advance(Duration::from_secs(1));
        let next = world.proposed(&forget(RETRY_CACHE_EXPIRY_INTERVAL), done(true));
        assert_eq!(next, Some(forget(Duration::from_secs(1))));
        assert_eq!(world.proposed(&forget(Duration::ZERO), done(false)), None);
    }
    world.stop().await;
}

#[tokio::test]
async fn after_a_restore_inherited_leases_do_not_expire_until_discard_unknown() {
    let mut world = World::start().await;
    let (of_the_copy, of_this_run) = (ClientId([1; 16]), ClientId([2; 16]));
    let expire =
        |client: ClientId| Change::ExpireLease(ExpireLeaseCommand { client_id: client.to_bytes() });
    for client in [of_the_copy, of_this_run] {
        world.write(client).await;
    }
    world.cluster_state.leases().inherit(of_the_copy, Duration::ZERO);
    world.cluster_state.leases().renew(of_this_run, Duration::ZERO);
    let skip = SkipBlocksCommand { first_block: 1, last_block: 9 };
    world.driver.propose(None, Change::SkipBlocks(skip)).await.unwrap();
    assert_eq!(world.ended(RETENTION), [expire(of_this_run)]);
    assert_eq!(world.ended(RETENTION), []);
    let discard = Change::DiscardUnknown(DiscardUnknownCommand {});
    world.driver.propose(None, discard).await.unwrap();
    assert_eq!(world.ended(Duration::ZERO), [expire(of_the_copy)]);
    world.stop().await;
}

#[tokio::test]
async fn the_dead_node_metric_excludes_decommissioned_and_maintenance_datanodes() {
    let mut world = World::start().await;
    for id in 1..=3_u8 {
        let (address, rack) = (format!("dn{id}:1"), "/r".to_owned());
        let (id, uuid) = (NodeId(u32::from(id)), NodeUuid([id; 16]));
        world.cluster_state.register(NodeIdentity::new(id, uuid, address, rack), 0, String::new());
    }
    world.cluster_state.set_mode(NodeId(2), Mode::Draining { accept_fewer: false });
    let until = Duration::from_hours(1);
    world.cluster_state.set_mode(NodeId(3), Mode::Maintenance { until, until_ms: 0 });
    world.clock.monotonic.advance(Duration::from_mins(1));
    world.cluster_state.tick(world.clock.now(), world.clock.now());
    assert_eq!(world.cluster_state.cluster().count(NodeState::Dead), 3);
    world.tick();
    assert_eq!(world.periodic.metrics.gauges.nodes_dead.get(), 1);
    world.stop().await;
}

#[tokio::test]
async fn a_new_leader_records_no_activity_until_its_counts_are_complete() {
    let mut world = World::start().await;
    for is_complete in [false, true] {
        for _ in 0..3 {
            world.clock.monotonic.advance(MEASURE_EVERY);
            world.tick();
        }
        let report = world.periodic.metrics.activity.lock().report(world.clock.now(), 0, false);
        assert_eq!(!report.points.is_empty(), is_complete);
        world.cluster_state.complete();
    }
    world.stop().await;
}
