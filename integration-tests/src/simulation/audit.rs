//! Waits until a cluster has settled, healthy or not, and then compares its reports with the survival oracle.

use std::time::Duration;

use doldam_client::{Client, ClientError, DatanodeReport, NodeState};
use doldam_runtime::tasks::with_causes;
use tokio::time::{Instant, sleep, sleep_until};

use super::Violation;
use super::convergence::{HEALING_MAX, retry};
use super::topology::Datanodes;
use super::world::World;
use crate::invariant::blocks_are_repaired::{self, REPAIRED};
use crate::invariant::reports_are_true::{self, COUNTS, Claims, Conditions};
use crate::invariant::survival::{Stored, Survey, listing};
use crate::invariant::{self, replica_copies};

/// The guarantee that a file is readable while the oracle says that it survives.
pub const SURVIVORS: &str = "files that survive are read";
/// How long no replica may change before the cluster counts as settled.
const QUIET: Duration = Duration::from_secs(4);
/// How long a read may fail after a datanode has stopped. A stripe is decoded once the namenode has noticed that.
const READ_MAX: Duration = Duration::from_secs(15);

/// Waits until the cluster has repaired all that it can, and checks its reports whenever it is quiet meanwhile.
///
/// # Errors
/// Fails if a report claims too much, or if a possible repair does not happen in time.
pub(super) async fn settle(
    world: &World,
    client: &Client,
    conditions: &Conditions,
) -> Result<Survey, Violation> {
    let deadline = Instant::now() + HEALING_MAX;
    let mut pause = QUIET;
    loop {
        invariant::check(world)?;
        let (pending, is_quiet) = match Box::pin(observe(world, client, conditions)).await {
            Ok((files, claims)) => {
                let survey = Survey::new(world, &files)?;
                reports_are_true::check(world, &claims, &survey, conditions)?;
                let repaired =
                    blocks_are_repaired::check(&world.settings.topology, &survey, conditions);
                let Err(pending) = repaired else { return Ok(survey) };
                (pending, true)
            }
            Err(pending) => (pending, false),
        };
        world.trace.line("world", format_args!("has not settled: {pending}"));
        if Instant::now() >= deadline {
            return Err(Violation::new(REPAIRED, format!("not after {HEALING_MAX:?}: {pending}")));
        }
        if is_quiet {
            // An audit is expensive, and a quiet cluster rarely changes.
            sleep_until(deadline.min(Instant::now() + pause)).await;
            pause *= 2;
        }
    }
}

/// Checks the first report in which no stopped datanode is live, even if it is incomplete or comes from a new leader.
///
/// # Errors
/// Fails if it has fewer under-replicated blocks than the disks show afterwards. Repair can only have lowered that.
pub(super) async fn check_first_count(
    world: &World,
    client: &Client,
    conditions: &Conditions,
) -> Result<(), Violation> {
    let deadline = Instant::now() + HEALING_MAX;
    let is_noticed = |report: &DatanodeReport| {
        let number = world.settings.topology.datanode_at(&report.node.address);
        report.node.state != NodeState::Live
            || number.is_some_and(|it| conditions.online.contains(&it))
    };
    let claimed = loop {
        let report = retry(async || client.report().await).await?;
        if report.datanodes.iter().all(is_noticed) {
            break report.under_replicated;
        }
        if Instant::now() >= deadline {
            return Err(Violation::new(COUNTS, "a stopped datanode stays live"));
        }
        sleep(Duration::from_millis(200)).await;
    };
    let files = retry(async || listing::all_files(client).await).await?;
    let survey = Survey::new(world, &files)?;
    // Open blocks and stripes may have changed since the report, also for the worse.
    let found = survey.count_blocks(|block| {
        !block.is_open && block.stripe.is_none() && block.is_degraded(&conditions.online)
    });
    if claimed < found {
        let what =
            format!("under-replicated in the first report: {claimed}, but the disks show {found}");
        return Err(Violation::new(COUNTS, what));
    }
    Ok(())
}

/// Lists the files and collects the reports. Fails unless the cluster was quiet before and during that.
async fn observe(
    world: &World,
    client: &Client,
    conditions: &Conditions,
) -> Result<(Vec<listing::ListedFile>, Claims), String> {
    let failed = |error: ClientError| with_causes(&error);
    let before = replica_copies(world);
    let is_quiet = || (replica_copies(world) == before).then_some(()).ok_or("replicas change");
    let verdicts = check_verdicts(world, client, &conditions.online).await;
    sleep(QUIET).await;
    verdicts?;
    is_quiet()?;
    let files = listing::all_files(client).await.map_err(failed)?;
    let claims = Claims::collect(world, client).await.map_err(failed)?;
    is_quiet()?;
    Ok((files, claims))
}

/// Checks that the namenode has declared all stopped datanodes dead, and considers its counts complete.
async fn check_verdicts(world: &World, client: &Client, online: &Datanodes) -> Result<(), String> {
    let status = client.cluster_status().await.map_err(|error| with_causes(&error))?;
    for report in &status.report.datanodes {
        let number = world.settings.topology.datanode_at(&report.node.address);
        let is_online = number.is_some_and(|it| online.contains(&it));
        let expected = if is_online { NodeState::Live } else { NodeState::Dead };
        if report.node.state != expected || (is_online && report.unconfirmed) {
            return Err(format!("{} is not confirmed as {expected:?}", report.node.address));
        }
    }
    if status.incomplete { Err("the report is incomplete".to_owned()) } else { Ok(()) }
}

/// Reads every file that the datanodes `online` have. No report claims more, so this also tests their claims.
///
/// # Errors
/// Fails if such a file cannot be read, or has other bytes than its digest says.
pub(super) async fn read_survivors(
    client: &Client,
    survey: &Survey,
    online: &Datanodes,
) -> Result<(), Violation> {
    for file in survey.files.iter().filter(|file| file.is_readable(online)) {
        let deadline = Instant::now() + READ_MAX;
        let what = loop {
            match client.read(&file.path).await {
                Ok(bytes) if file.digest.is_some_and(|it| blake3::hash(&bytes) == it.0) => {
                    break None;
                }
                Ok(_) => break Some("other bytes".to_owned()),
                Err(error) if Instant::now() >= deadline => break Some(with_causes(&error)),
                Err(_) => sleep(Duration::from_secs(1)).await,
            }
        };
        if let Some(what) = what {
            return Err(Violation::new(SURVIVORS, format!("{what}: {file:?}, online: {online:?}")));
        }
    }
    Ok(())
}
