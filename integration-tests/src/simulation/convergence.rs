//! The final checks of a run. After the faults end, the cluster must become fully healthy within a bounded simulated
//! time, and all guarantees must hold.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use doldam_client::{Client, ClientError, Durability, FsckFile, NodeState};
use doldam_proto::FsError;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::with_causes;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep, timeout};

use super::mixed::erasure;
use super::workload::Actor;
use super::world::{World, home};
use super::{Violation, audit, backups, hadoop, held_files, mixed, outage};
use crate::invariant::reports_are_true::Conditions;
use crate::invariant::{self, deposed_leaders_are_fenced, replicas_converge};
use crate::simulation::oracle::content::ContentId;
use crate::simulation::oracle::history::Answer;
use crate::simulation::oracle::tree::{Change, Node, SNAPSHOT_DIR, snapshot_of, snapshot_path};

/// The maximum simulated time for the cluster to become fully healthy.
pub(super) const HEALING_MAX: Duration = Duration::from_mins(4);
/// The time within which a surplus of replicas that has outlasted [`HEALING_MAX`] must shrink further.
const TRIMMING_STEP_MAX: Duration = Duration::from_secs(20);
/// The maximum time to write a small file to a healthy cluster.
const PUT_MAX: Duration = Duration::from_secs(3);
/// The number of files that each client writes after the cluster has recovered.
const LAST_PUTS: usize = 6;
/// The trash retention that is set at the end of a run, so that the trash expires.
const TRASH_KEEP: Duration = Duration::from_secs(5);

/// Waits until the cluster is healthy, and then verifies all guarantees.
///
/// # Errors
/// Fails if the cluster does not become healthy in time or a guarantee is violated.
pub async fn check(world: &Rc<World>) -> Result<(), Violation> {
    let began = Instant::now();
    let deadline = began + HEALING_MAX;
    world.until_group_converges(deadline).await.map_err(|why| unhealthy(&why))?;
    let mut actors = Vec::new();
    for number in 0..world.settings.clients {
        actors.push((Actor::new(world, number), connect(world, number, deadline).await?));
    }
    // A forged replica of a new block, on a datanode that has not met the leader, looks like a restore from a backup.
    // The leader then keeps the leases of dead writers until an administrator follows its warning.
    if world.mixed.has_forged() {
        let client = &actors[0].1;
        let discard = async || {
            let discarded = client.discard_unknown().await;
            if let Err(Some(FsError::NotAllowed { .. })) =
                discarded.as_ref().map_err(ClientError::refusal)
            {
                // The probe is offline, so it could have the parity of a lost block.
                _ = client.forget_datanode(deposed_leaders_are_fenced::ADDRESS, true).await;
            }
            discarded
        };
        retry(discard).await?;
    }
    for (actor, client) in &actors {
        actor.settle(client, deadline).await?;
        actor.delete_lost_files(client, deadline).await?;
    }
    actors[0].0.settle_quota(&actors[0].1, deadline).await?;
    for file in 0..world.stream_count() {
        let (actor, client) = &actors[0];
        actor.settle_stream(client, file, deadline).await?;
    }
    actors[0].0.settle_stream_snapshots(&actors[0].1, deadline).await?;
    hadoop::settle(world, deadline).await?;
    mixed::settle(world, deadline).await?;
    Box::pin(held_files::settle(world, &actors[0].1)).await?;
    until_healthy(world, &actors[0].1, deadline).await?;
    world.summary.borrow_mut().healing_secs = began.elapsed().as_secs();
    check_reports(world, &actors[0].1).await?;
    for (actor, client) in &actors {
        last_puts(world, actor, client).await?;
        actor.read_all(client).await?;
    }
    mixed::write_last(world, &actors[0].1).await?;
    hadoop::write_last(world).await?;
    actors[0].0.fill_space(&actors[0].1).await?;
    until_healthy(world, &actors[0].1, Instant::now() + HEALING_MAX).await?;
    Box::pin(outage::run(world, &actors[0].1)).await?;
    // Empty the trash and delete all snapshots. The blocks that only they referenced must then be deleted too.
    expire_trash(world, &actors).await?;
    for (actor, client) in &actors {
        actor.delete_snapshots(client).await?;
        actor.clear_stream_snapshots(client).await;
    }
    until_healthy(world, &actors[0].1, Instant::now() + HEALING_MAX).await?;
    for fault in hadoop::deferred::FAULTS.into_iter().filter(|_| world.settings.is_mixed) {
        Box::pin(hadoop::deferred::check(world, fault)).await?;
        until_healthy(world, &actors[0].1, Instant::now() + HEALING_MAX).await?;
    }
    for step in erasure::STEPS.into_iter().filter(|_| world.settings.is_mixed) {
        Box::pin(erasure::check_step(world, &actors[0].1, step)).await?;
    }
    if world.settings.is_mixed {
        Box::pin(mixed::expiry::check(world, &actors[0].1)).await?;
        Box::pin(mixed::space::check(world, &actors[0].1)).await?;
    }
    // The datanodes of a secured run have no certificates.
    if !world.settings.is_secured {
        Box::pin(backups::check(world, &actors[0].1)).await?;
    }
    check_reports(world, &actors[0].1).await?;
    invariant::check(world)?;
    Box::pin(mixed::check_clocks_and_restores(world, &actors[0].1)).await
}

/// Runs those phases of [`check`] in which automatic work meets full disks, wrong clocks and restores.
///
/// # Errors
/// Fails if a guarantee is violated.
pub async fn check_automatic_work(world: &Rc<World>) -> Result<(), Violation> {
    let deadline = Instant::now() + HEALING_MAX;
    let client = connect(world, 0, deadline).await?;
    world.lifecycle_interval.set(Some(mixed::expiry::SWEEP_INTERVAL));
    until_healthy(world, &client, deadline).await?;
    Box::pin(mixed::space::check(world, &client)).await?;
    Box::pin(mixed::check_clocks_and_restores(world, &client)).await
}

/// Compares the reports of a healthy cluster with the survival oracle.
async fn check_reports(world: &World, client: &Client) -> Result<(), Violation> {
    if world.settings.has_outages() {
        let conditions = Conditions::healthy(&world.settings.topology);
        Box::pin(audit::settle(world, client, &conditions)).await?;
    }
    Ok(())
}

/// Repeats an idempotent `operation` until it succeeds.
pub(super) async fn retry<T>(
    operation: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, Violation> {
    let deadline = Instant::now() + HEALING_MAX;
    loop {
        match operation().await {
            Ok(result) => return Ok(result),
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            Err(error) => return Err(unhealthy(&with_causes(&error))),
        }
    }
}

/// Restarts the namenodes with a short trash retention, and checks that the trash expires and nothing else disappears.
async fn expire_trash(world: &World, actors: &[(Actor, Client)]) -> Result<(), Violation> {
    if world.trash.borrow().iter().all(|trash| trash.names().is_empty()) {
        return Ok(());
    }
    world.trash_keep.set(TRASH_KEEP);
    for number in world.enabled_namenodes() {
        world.stop(world.settings.server_of(number));
    }
    let deadline = Instant::now() + HEALING_MAX;
    for (actor, client) in actors {
        actor.see_trash_expire(client, deadline).await?;
    }
    for (actor, client) in actors {
        actor.check_all_directories(client, deadline).await?;
    }
    Ok(())
}

/// Connects client `number`, retrying until `deadline`. Also creates its home directory, in case it could never connect
/// during the faults.
async fn connect(world: &World, number: usize, deadline: Instant) -> Result<Client, Violation> {
    loop {
        let connected = match world.connect(number).await {
            Ok(client) => client.mkdir(home(number), true).await.map(|_| client),
            Err(error) => Err(error),
        };
        match connected {
            Ok(client) => return Ok(client),
            Err(_) if Instant::now() < deadline => sleep(Duration::from_secs(1)).await,
            Err(error) => return Err(unhealthy(&with_causes(&error))),
        }
    }
}

/// Returns the oracle change that removes `path`. A path inside a snapshot can only be removed by deleting the whole
/// snapshot.
fn deletion(path: &str) -> Change {
    match snapshot_of(path) {
        Some((path, name)) => Change::DeleteSnapshot { path, name },
        None => Change::Delete { path: path.to_owned(), recursive: true },
    }
}

pub(super) fn unhealthy(why: &str) -> Violation {
    Violation::new("the cluster heals", format!("not after {HEALING_MAX:?}: {why}"))
}

pub(super) async fn until_healthy(
    world: &World,
    client: &Client,
    mut deadline: Instant,
) -> Result<(), Violation> {
    let mut replicas = u64::MAX;
    loop {
        invariant::check(world)?;
        if Instant::now() >= deadline
            && let Some(left) = replicas_while_trimming(client).await.filter(|it| *it < replicas)
        {
            (replicas, deadline) = (left, Instant::now() + TRIMMING_STEP_MAX);
        }
        let is_late = Instant::now() >= deadline;
        let converged = world.until_group_converges(deadline).await;
        // After the deadline, the group has no time to catch up. That must not hide why the cluster was late.
        match is_healthy(world, client, is_late).await.and(converged) {
            Ok(()) => return Ok(()),
            Err(why) if is_late => return Err(unhealthy(&why)),
            Err(_) => sleep(Duration::from_secs(1)).await,
        }
    }
}

/// Returns the number of replicas if no block lacks one, and the repair queue is shrunk. Such a queue removes only
/// about one surplus replica in two seconds, because each removal waits for a verification.
async fn replicas_while_trimming(client: &Client) -> Option<u64> {
    if Limit::new("namenode.repair_queue", usize::MAX).get() == usize::MAX {
        return None;
    }
    let report = client.cluster_status().await.ok()?.report;
    (report.under_replicated + report.corrupt + report.missing == 0)
        .then(|| report.datanodes.iter().map(|node| node.replicas).sum())
}

pub(super) async fn is_healthy(
    world: &World,
    client: &Client,
    is_late: bool,
) -> Result<(), String> {
    if !world.all_up() {
        return Err("a server is down".to_owned());
    }
    let status = client.cluster_status().await.map_err(|error| with_causes(&error))?;
    if status.open_files.reserved > 0 {
        return Err(format!("space is still reserved: {:?}", status.open_files));
    }
    let report = status.report;
    let live = report.datanodes.iter().filter(|node| node.node.state == NodeState::Live).count();
    let sick = report.under_replicated + report.corrupt + report.missing;
    if live != world.settings.datanodes
        || sick + report.repairs_running + report.repairs_waiting > 0
    {
        let found: Result<Vec<FsckFile>, _> = client.fsck("/", true).try_collect().await;
        let waiting = if is_late { Some(client.repair(8, 0).await) } else { None };
        return Err(format!(
            "{live} datanodes are live, found is {found:?}: {waiting:?}, {report:?}"
        ));
    }
    let mut files = Vec::new();
    let mut snapshots = snapshots(world);
    snapshots.extend(world.held.snapshot_paths());
    snapshots.extend(world.mixed.has_cold_snapshot.get().then(|| erasure::SNAPSHOT.to_owned()));
    for path in std::iter::once("/").chain(snapshots.iter().map(String::as_str)) {
        let found: Result<Vec<_>, _> = client.fsck_with_placement(path, false).try_collect().await;
        files.extend(found.map_err(|error| with_causes(&error))?);
    }
    if files.iter().flat_map(|it| &it.erasure).any(|it| it.misplaced_stripes > 0) {
        // The probe's host counts as a possible home until it is forgotten.
        _ = client.forget_datanode(deposed_leaders_are_fenced::ADDRESS, true).await;
    }
    files.iter().try_for_each(erasure::check_settled)?;
    replicas_converge::check(world, &files)
}

/// Returns the paths of all snapshots that are known to exist.
fn snapshots(world: &World) -> Vec<String> {
    let histories = world.histories.borrow();
    let paths =
        histories.iter().filter_map(|history| history.state()).flat_map(|state| state.keys());
    let is_one = |path: &&String| {
        snapshot_of(path).is_some_and(|(of, name)| snapshot_path(&of, &name) == **path)
    };
    paths.filter(is_one).cloned().chain(world.stream_snapshot_paths()).collect()
}

/// Checks that the recovered cluster accepts new files without delay.
async fn last_puts(world: &World, actor: &Actor, client: &Client) -> Result<(), Violation> {
    for number in 0..LAST_PUTS {
        let content = world.contents.borrow_mut().add(70_000 + number as u64, 65_536, false);
        let path = format!("{}/last{number}", home(actor.number()));
        let change = Change::Put { path, content, replication: Some(3), overwrite: true };
        let put = actor.change(client, &change, Durability::All);
        let answer = timeout(PUT_MAX, put).await.unwrap_or(Ok(Answer::Unknown))?;
        actor.note(&change, answer)?;
        if answer != Answer::Done {
            let what = format!("{answer:?} within {PUT_MAX:?}: {change:?}");
            return Err(Violation::new("a healthy cluster takes files", what));
        }
    }
    Ok(())
}

impl Actor {
    /// Reads the client's namespace until the oracle has only one possible state left, and fails if several remain.
    async fn settle(&self, client: &Client, deadline: Instant) -> Result<(), Violation> {
        self.check_all_directories(client, deadline).await?;
        match self.world().histories.borrow()[self.number()].states() {
            [state] => {
                self.world().summary.borrow_mut().files += state.len() as u64 - 1;
                Ok(())
            }
            states => Err(Violation::new("answers are true", format!("{states:#?}"))),
        }
    }

    /// Reads the trash, the home directory and every directory that may exist, and reports the results to the oracle.
    async fn check_all_directories(
        &self,
        client: &Client,
        deadline: Instant,
    ) -> Result<(), Violation> {
        while !(self.check_trash(client).await?
            && self.read_note(client).await?
            && self.check_home_status(client).await?)
        {
            if Instant::now() >= deadline {
                return Err(unhealthy("the trash or the home cannot be looked at"));
            }
            sleep(Duration::from_secs(1)).await;
        }
        let mut paths: Vec<String> = self.states_paths();
        paths.insert(0, home(self.number()));
        for directory in ["", "/a", "/b"] {
            paths.push(format!("{}{directory}{SNAPSHOT_DIR}", home(self.number())));
        }
        for path in paths {
            while !self.list(client, &path).await? {
                if Instant::now() >= deadline {
                    return Err(unhealthy(&format!("{path} cannot be listed")));
                }
                sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }

    fn states_paths(&self) -> Vec<String> {
        let histories = self.world().histories.borrow();
        let states = histories[self.number()].states().iter();
        let mut paths: Vec<String> = states.flat_map(|state| state.keys().cloned()).collect();
        paths.sort();
        paths.dedup();
        paths
    }

    /// Deletes the files that are unreadable and that a power failure was allowed to lose, given their weak durability
    /// level. A real user would do the same.
    async fn delete_lost_files(&self, client: &Client, deadline: Instant) -> Result<(), Violation> {
        let mut gone = BTreeSet::new();
        for (path, content) in self.files() {
            let facts = self.world().contents.borrow().get(content).clone();
            let snapshot = snapshot_of(&path);
            if snapshot.is_some_and(|it| gone.contains(&it)) {
                continue;
            }
            if !facts.may_be_lost || facts.length == 0 {
                continue;
            }
            let who = format!("c{}", self.number());
            self.world().trace.line(&who, format_args!("{path} may be lost"));
            let reader = client.open(self.real_path(&path)).await;
            let is_there = match reader {
                Ok(reader) => reader.read_at(0, facts.length as usize).await.is_ok(),
                Err(_) => false,
            };
            if is_there {
                continue;
            }
            let change = deletion(&path);
            if let Change::DeleteSnapshot { path, name } = &change {
                gone.insert((path.clone(), name.clone()));
            }
            self.retry_deletion(client, &change, deadline).await?;
        }
        Ok(())
    }

    /// Retries the deletion `change` until it succeeds. Fails at `deadline` or on an unknown outcome.
    async fn retry_deletion(
        &self,
        client: &Client,
        change: &Change,
        deadline: Instant,
    ) -> Result<(), Violation> {
        loop {
            let answer = self.change(client, change, Durability::All).await?;
            self.note(change, answer)?;
            if answer == Answer::Done {
                return Ok(());
            }
            if answer == Answer::Unknown || Instant::now() >= deadline {
                return Err(unhealthy(&format!("{answer:?}: {change:?}")));
            }
        }
    }

    /// Deletes every snapshot.
    async fn delete_snapshots(&self, client: &Client) -> Result<(), Violation> {
        let mut gone = BTreeSet::new();
        for path in self.states_paths() {
            if snapshot_of(&path).is_some_and(|it| gone.insert(it)) {
                self.retry_deletion(client, &deletion(&path), Instant::now() + PUT_MAX).await?;
            }
        }
        Ok(())
    }

    fn files(&self) -> Vec<(String, ContentId)> {
        let histories = self.world().histories.borrow();
        let state = histories[self.number()].state();
        let files = state.into_iter().flatten().filter_map(|(path, node)| match node {
            Node::File { content, .. } => Some((path.clone(), *content)),
            Node::Folder(_) => None,
        });
        files.collect()
    }

    /// Reads every file in the client's home directory and verifies all of its bytes.
    async fn read_all(&self, client: &Client) -> Result<(), Violation> {
        for (path, content) in self.files() {
            let facts = self.world().contents.borrow().get(content).clone();
            let lost = |why: String| Violation::new("acknowledged files are read", why);
            let reader = client.open(self.real_path(&path)).await;
            let reader =
                reader.map_err(|error| lost(format!("{path}: {}", with_causes(&error))))?;
            let bytes = reader.read_at(0, facts.length as usize + 1).await;
            let bytes = bytes.map_err(|error| lost(format!("{path}: {}", with_causes(&error))))?;
            if blake3::hash(&bytes) != facts.digest {
                return Err(Violation::new("what is read was written", path));
            }
        }
        Ok(())
    }
}
