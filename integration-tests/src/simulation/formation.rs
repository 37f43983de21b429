//! Simulates namenodes that all have the same `join` list, from their first start on.
//!
//! These runs have no datanodes. Their oracle reads the disks, which must never hold two clusters. A secured run uses
//! real TLS, so its seed determines the faults, but not every byte.

mod fleet;

use std::rc::Rc;
use std::time::Duration;

use doldam_runtime::planted::{Safeguard, turn_off};
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::{inline, with_causes};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

use self::fleet::Fleet;
use super::log::{self, Panics};
use super::settings::{namenode_address, namenode_name};
use super::trace::Trace;
use super::world::derive;
use super::{NO_PANIC, Violation, pace};

/// The invariant that all disks belong to the same cluster.
pub const ONE_CLUSTER: &str = "only one cluster exists";
const FORMS: &str = "the listed namenodes form a group";
const REJOINS: &str = "a wiped member waits for its removal, and then rejoins";

const FORMING_MAX: Duration = Duration::from_mins(2);
/// Long enough for several rounds of inquiries, and for the start of a new cluster.
const SEVERAL_ROUNDS: Duration = Duration::from_secs(6);
const FAULTS: usize = 12;

/// What happens in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// The namenodes start in any order, amid crashes, power failures, partitions and wrong DNS entries.
    Faults,
    /// The same, and disks are wiped too.
    Wipes,
    /// The first namenode loses power after this many changes to its disk.
    CrashWhileFormatting(u64),
    /// The first namenode is wiped as soon as this many disks hold the cluster.
    WipeFounder(usize),
    /// A group loses the disk of this member. With an even seed, the member is then cut off for a long time.
    LostDisk(usize),
    /// A group loses all disks but one. A secured group then loses that one too.
    LostQuorum,
    /// The last namenode has a lone namenode's directory.
    Grow,
    /// The cluster moves from one namenode to another during a round of inquiries. For three open namenodes.
    StaleReport,
}

/// The parameters of one run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The seed from which all random choices are derived.
    pub seed: u64,
    /// What happens in the run.
    pub script: Script,
    /// The length of the list.
    pub namenodes: usize,
    /// Whether the namenodes require TLS, and wait for a token file.
    pub is_secured: bool,
    /// A safeguard to turn off, which tests whether the simulator notices.
    pub without: Option<Safeguard>,
}

/// Runs one simulation. Returns its first violation, if any, and its trace.
///
/// # Panics
/// Panics if the Tokio runtime cannot be created.
pub fn run(options: Options) -> (Option<Violation>, String) {
    let trace = Trace::new(true);
    let panics = Panics::watch();
    let _logging = log::to_trace(&trace);
    turn_off(options.without);
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without I/O needs no resources");
    let entered = inline::enter(Rc::new(pace::DiskPace));
    let violation = runtime.block_on(async {
        trace.start();
        pace::reset(true);
        let fleet = Fleet::new(options, &trace);
        tokio::select! {
            biased;
            violation = fleet.supervise() => Some(violation),
            ended = Box::pin(play(&fleet)) => ended.err(),
        }
    });
    let violation = panics.first().map(|panic| Violation::new(NO_PANIC, panic)).or(violation);
    let text = trace.text();
    drop(runtime);
    drop(entered);
    turn_off(None);
    (violation, text)
}

async fn play(fleet: &Fleet) -> Result<(), Violation> {
    match fleet.options.script {
        Script::Faults | Script::Wipes => inject_faults(fleet).await,
        Script::CrashWhileFormatting(changes) => {
            fleet.start_all();
            fleet.crash_after(0, changes);
        }
        Script::WipeFounder(holders) => {
            fleet.start_all();
            require(fleet, "too few disks hold a cluster", || fleet.holders() >= holders).await?;
            fleet.wipe(0);
            // A cluster that no other namenode knew must be replaced without an operator.
            if holders > 1 {
                start_over_if_stuck(fleet).await;
            }
        }
        Script::LostDisk(number) => Box::pin(lose_disk(fleet, number)).await?,
        Script::LostQuorum => return lose_quorum(fleet).await,
        Script::Grow => {
            let last = fleet.options.namenodes - 1;
            fleet.start_alone(last);
            require(fleet, "the lone namenode does not start", || fleet.has_started(last)).await?;
            fleet.start_all();
        }
        Script::StaleReport => move_during_a_round(fleet).await?,
    }
    require_group(fleet).await
}

async fn require(fleet: &Fleet, what: &str, is_met: impl Fn() -> bool) -> Result<(), Violation> {
    if fleet.until(FORMING_MAX, is_met).await { Ok(()) } else { Err(Violation::new(FORMS, what)) }
}

async fn require_group(fleet: &Fleet) -> Result<(), Violation> {
    require(fleet, "not all namenodes are voters", || fleet.is_complete()).await
}

/// A wipe can destroy the quorum of a group that is still forming. The operator then empties all directories.
async fn start_over_if_stuck(fleet: &Fleet) {
    if !fleet.until(SEVERAL_ROUNDS, || fleet.is_complete()).await {
        fleet.start_over();
    }
}

async fn inject_faults(fleet: &Fleet) {
    let Options { seed, script, namenodes, .. } = fleet.options;
    let chance = SeededRandom::new(derive(seed, "faults", 0));
    let any = || chance.below(namenodes as u64) as usize;
    let mut stopped: Vec<usize> = (0..namenodes).collect();
    while !stopped.is_empty() {
        sleep(Duration::from_millis(chance.below(3000))).await;
        fleet.restart(stopped.swap_remove(any() % stopped.len()), false);
    }
    for _ in 0..FAULTS {
        // Strike early if the cluster has just reached another disk.
        let holders = fleet.holders();
        fleet.until(Duration::from_millis(chance.below(3000)), || fleet.holders() > holders).await;
        sleep(Duration::from_millis(chance.below(40))).await;
        let victim = if chance.below(3) == 0 { 0 } else { any() };
        match chance.below(10) {
            0 => fleet.restart(victim, chance.below(2) == 0),
            1 => fleet.crash_after(victim, chance.below(40)),
            2 => fleet.network.block(&namenode_name(victim), &namenode_name(any())),
            // No machine has the name after the last one.
            3 => fleet.misdirect(victim, any(), any() + 1),
            4 | 5 if script == Script::Wipes => fleet.wipe(victim),
            _ => fleet.heal(),
        }
    }
    fleet.heal();
    if script == Script::Wipes {
        start_over_if_stuck(fleet).await;
    }
}

async fn lose_disk(fleet: &Fleet, number: usize) -> Result<(), Violation> {
    let failed = |error: doldam_client::ClientError| Violation::new(REJOINS, with_causes(&error));
    fleet.start_all();
    require_group(fleet).await?;
    // Without a datanode, no file can be the change that must survive.
    fleet.connect().await.map_err(failed)?.set_safe_mode(true).await.map_err(failed)?;
    fleet.wipe(number);
    if fleet.options.seed.is_multiple_of(2) {
        // The partition outlasts every timeout of a join.
        for other in 0..fleet.options.namenodes {
            fleet.network.block(&namenode_name(number), &namenode_name(other));
        }
        sleep(Duration::from_secs(40)).await;
        fleet.heal();
    }
    let address = namenode_address(number);
    let advice = format!("doldam admin remove-member {address}");
    let deadline = Instant::now() + FORMING_MAX;
    while !fleet.trace.text().contains(&advice) {
        let has_started = fleet.until(SEVERAL_ROUNDS, || fleet.has_started(number)).await;
        if has_started || Instant::now() > deadline {
            return Err(Violation::new(REJOINS, format!("{address} did not ask for its removal")));
        }
    }
    fleet.connect().await.map_err(failed)?.remove_member(&address).await.map_err(failed)?;
    require_group(fleet).await?;
    let status = fleet.connect().await.map_err(failed)?.cluster_status().await.map_err(failed)?;
    if status.safe_mode { Ok(()) } else { Err(Violation::new(REJOINS, "a change was lost")) }
}

async fn lose_quorum(fleet: &Fleet) -> Result<(), Violation> {
    let last = fleet.options.namenodes - 1;
    fleet.start_all();
    require_group(fleet).await?;
    // The only survivor is first mistaken for an empty namenode, and then reachable.
    fleet.misdirect(0, last, 1);
    (0..last).for_each(|number| fleet.wipe(number));
    sleep(SEVERAL_ROUNDS).await;
    fleet.heal();
    sleep(SEVERAL_ROUNDS).await;
    if fleet.options.is_secured {
        (0..=last).for_each(|number| fleet.wipe(number));
        fleet.deliver_token(0);
        sleep(Duration::from_secs(35)).await;
        if fleet.holders() > 0 {
            return Err(Violation::new(ONE_CLUSTER, "a namenode with a token created a cluster"));
        }
        if !fleet.trace.text().contains("has a join token, so it creates no cluster") {
            return Err(Violation::new(FORMS, "a namenode with a token waits without advice"));
        }
    }
    Ok(())
}

/// Namenode 1 reports that it is empty, and then joins namenode 2, which is wiped before the inquiry reaches it.
async fn move_during_a_round(fleet: &Fleet) -> Result<(), Violation> {
    let moment = Duration::from_millis(100);
    fleet.start_alone(2);
    require(fleet, "the lone namenode does not start", || fleet.has_started(2)).await?;
    for number in [1, 0] {
        fleet.network.block(&namenode_name(number), &namenode_name(2));
        fleet.restart(number, false);
        sleep(moment).await;
    }
    fleet.network.unblock(&[(namenode_name(1), namenode_name(2))].into());
    require(fleet, "the second namenode does not join", || fleet.holders() == 2).await?;
    fleet.wipe(2);
    sleep(moment).await;
    fleet.heal();
    start_over_if_stuck(fleet).await;
    Ok(())
}
