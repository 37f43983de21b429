//! Code shared by `decommission`, `recommission` and `maintenance`: changes the admin state of datanodes, prints the
//! new state, and waits until they can be stopped.

use std::fmt;
use std::time::Duration;

use doldam_client::{Client, ClusterStatus, DatanodeReport, NodeMode, NodeState};
use doldam_proto::node::normal_rack;
use serde::Serialize;

use super::blockers;
use crate::args::parse_duration;
use crate::error::CommandError;
use crate::exit_code::ExitCode;
use crate::output::size::{counted, human_seconds};
use crate::output::time::utc;
use crate::session::Session;
use crate::tree::sources::Outcomes;

/// How often `--wait` polls a datanode's state.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often `--wait` prints a progress line.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The datanodes to operate on.
#[derive(Debug, clap::Args)]
pub(crate) struct NodesArgs {
    /// Datanodes by ID, name or HOST:PORT, or by host if it runs only one; `doldam admin report` lists them.
    #[arg(required = true, value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
}

/// The datanodes to operate on, or their rack.
#[derive(Debug, clap::Args)]
pub(crate) struct NodesOrRackArgs {
    /// Datanodes by ID, name or HOST:PORT, or by host if it runs only one; `doldam admin report` lists them.
    #[arg(required_unless_present = "rack", value_name = "NODE")]
    nodes: Vec<String>,

    /// Select the datanodes of this rack, such as /r1, except those that are decommissioned or draining.
    #[arg(long, value_name = "RACK", conflicts_with = "nodes", value_parser = parse_rack)]
    rack: Option<String>,
}

fn parse_rack(text: &str) -> Result<String, &'static str> {
    // An unset shell variable must not select the default rack, which may be the whole cluster.
    if text.is_empty() { Err("a rack name must not be empty") } else { normal_rack(text) }
}

impl NodesOrRackArgs {
    /// Returns the selected datanodes. Of a rack, it skips those whose re-replication a new admin state would stop.
    /// With `will_stop`, it refuses a rack with a datanode that is still draining, and may have the only replicas.
    /// It then also refuses the last rack that accepts writes.
    pub(crate) async fn resolve(
        self,
        session: &Session,
        client: &Client,
        will_stop: bool,
    ) -> Result<Vec<String>, CommandError> {
        let Some(rack) = self.rack else { return Ok(self.nodes) };
        let datanodes = status(session, client).await?.report.datanodes;
        let mut nodes = Vec::new();
        for it in datanodes.iter().filter(|it| it.node.rack == rack) {
            let why = match (it.mode, it.node.state) {
                (NodeMode::Draining, NodeState::Live | NodeState::Suspect)
                    if will_stop && !it.safe_to_stop =>
                {
                    return Err(CommandError::request(
                        format!("rack {rack} cannot be stopped: {} is {}", it.node, progress(it)),
                        "wait until it is decommissioned, or recommission it",
                    ));
                }
                (NodeMode::Draining, _) => progress(it),
                (NodeMode::InService, NodeState::Dead) => "dead".to_owned(),
                _ => {
                    nodes.push(it.node.id.to_string());
                    continue;
                }
            };
            session.messages.warn(&format!("skipped {}: {why}", it.node));
        }
        if nodes.is_empty() {
            return Err(CommandError::request(
                format!("rack {rack} has no datanode that is live or in maintenance"),
                "`doldam admin report` lists the datanodes and their racks",
            ));
        }
        let remains = |it: &DatanodeReport| {
            it.node.rack != rack
                && (it.mode, it.node.state) == (NodeMode::InService, NodeState::Live)
        };
        if will_stop && !datanodes.iter().any(remains) {
            return Err(CommandError::request(
                format!(
                    "rack {rack} cannot be stopped: no other rack has a live datanode in service"
                ),
                "return another rack to service first, or name single datanodes",
            ));
        }
        Ok(nodes)
    }
}

/// Options for waiting.
#[derive(Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Wait until all the datanodes can be stopped safely together.
    #[arg(long, short = 'w')]
    pub(crate) wait: bool,

    /// With -w, wait at most this long [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "wait")]
    pub(crate) wait_max: Option<Duration>,
}

/// The state of a datanode. `--json` prints the fields of [`DatanodeReport`].
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct NodeRecord(pub(crate) DatanodeReport);

impl fmt::Display for NodeRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.0.node, progress(&self.0))?;
        if self.0.mode == NodeMode::Maintenance {
            let left = human_seconds(self.0.maintenance_left_ms as f64 / 1000.0);
            write!(formatter, "; ends in {left}, {}", utc(self.0.maintenance_until_ms))?;
        }
        Ok(())
    }
}

/// Describes the datanode's admin state and its progress, such as "draining, 3 blocks left".
pub(crate) fn progress(node: &DatanodeReport) -> String {
    let open = match node.open_blocks_left {
        0 => String::new(),
        count => format!(", {} being written", counted(count, "block", "blocks")),
    };
    let left = counted(node.blocks_left, "block", "blocks");
    // Do not say "may be stopped" for an offline datanode: another datanode may be running at its address.
    let stop = if node.node.state == NodeState::Live { "may be stopped" } else { "offline" };
    match (node.mode, node.safe_to_stop) {
        (NodeMode::InService, _) => "in service".to_owned(),
        (NodeMode::Draining, true) => format!("decommissioned, {stop}"),
        (NodeMode::Draining, false) => format!("draining, {left} left{open}"),
        (NodeMode::Maintenance, true) => format!("in maintenance, {stop}"),
        (NodeMode::Maintenance, false) => {
            format!("in maintenance, {left} not yet live elsewhere{open}")
        }
    }
}

/// Applies `change` to each of `nodes`, then waits for them if `--wait` is given. A failure for one datanode does not
/// stop the others.
pub(crate) async fn change_all<F>(
    session: &mut Session,
    client: &Client,
    nodes: &[String],
    wait: Option<&WaitArgs>,
    change: impl Fn(Client, String) -> F,
) -> Result<ExitCode, CommandError>
where
    F: Future<Output = Result<DatanodeReport, CommandError>>,
{
    let mut outcomes = Outcomes::default();
    let mut changed = Vec::new();
    for node in nodes {
        match change(client.clone(), node.clone()).await {
            Ok(report) => changed.push(report),
            Err(error) => outcomes.fail(session, &error),
        }
    }
    let results = match wait.filter(|wait| wait.wait) {
        Some(wait) => {
            let deadline = wait.wait_max.map(|max| session.now() + max);
            wait_for(session, client, &changed, deadline).await?
        }
        None => changed.into_iter().map(Ok).collect(),
    };
    for result in results {
        if let Some(report) = outcomes.take(session, result)? {
            session.output.record(&NodeRecord(report))?;
        }
    }
    Ok(outcomes.exit_code())
}

/// Waits until one cluster report shows that all `nodes` can be stopped safely, because one that was safe may be needed
/// again. Returns a result for each. One whose admin state changes has failed, and is no longer waited for.
pub(super) async fn wait_for(
    session: &Session,
    client: &Client,
    nodes: &[DatanodeReport],
    deadline: Option<Duration>,
) -> Result<Vec<Result<DatanodeReport, CommandError>>, CommandError> {
    let started = session.now();
    let mut told_at = started;
    let mut results: Vec<_> = nodes.iter().cloned().map(Ok).collect();
    loop {
        let report = client.report().await;
        let report = report.map_err(CommandError::cluster("query", session.cluster_name()))?;
        for result in &mut results {
            if let Ok(before) = result {
                *result = find_unchanged(before, &report.datanodes);
            }
        }
        let Some(pending) = results.iter().flatten().find(|node| !node.safe_to_stop) else {
            return Ok(results);
        };
        if deadline.is_some_and(|deadline| session.now() >= deadline) {
            break;
        }
        if session.now().saturating_sub(told_at) >= PROGRESS_INTERVAL {
            told_at = session.now();
            let cause = cause(session, client, pending).await?;
            session.messages.note(&format!("{}: {}{cause}", pending.node, progress(pending)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let waited = human_seconds(session.now().saturating_sub(started).as_secs_f64());
    for result in &mut results {
        if let Some(late) = result.as_ref().ok().filter(|node| !node.safe_to_stop) {
            let cause = cause(session, client, late).await?;
            *result = Err(CommandError::Unmet {
                what: format!("{}: {} after {waited}{cause}", late.node, progress(late)),
                next_step:
                    "the operation continues in the background; `doldam admin repair` shows what it is waiting for"
                        .to_owned(),
            });
        }
    }
    Ok(results)
}

/// Returns the report among `current` of the datanode that `before` describes, unless its admin state has changed.
fn find_unchanged(
    before: &DatanodeReport,
    current: &[DatanodeReport],
) -> Result<DatanodeReport, CommandError> {
    let id = before.node.id;
    match current.iter().find(|report| report.node.id == id) {
        Some(report) if report.mode == before.mode => Ok(report.clone()),
        Some(report) => Err(CommandError::Unmet {
            what: format!("{}: state changed while waiting: {}", report.node, progress(report)),
            next_step: "another administrator changed its state, or its maintenance period ended; see `doldam \
                admin report`".to_owned(),
        }),
        None => Err(CommandError::Unmet {
            what: format!("datanode {id} is no longer in the cluster"),
            next_step: "check that this is the same namenode, and see `doldam admin report`"
                .to_owned(),
        }),
    }
}

pub(super) async fn status(
    session: &Session,
    client: &Client,
) -> Result<ClusterStatus, CommandError> {
    client.cluster_status().await.map_err(CommandError::cluster("query", session.cluster_name()))
}

/// Names the open files on `node`, and the first waiting block if no transfer is running.
async fn cause(
    session: &Session,
    client: &Client,
    node: &DatanodeReport,
) -> Result<String, CommandError> {
    let open = blockers::suffix(&status(session, client).await?, node.node.id, None);
    let repair = client
        .repair(1, 0)
        .await
        .map_err(CommandError::cluster("query", session.cluster_name()))?;
    let block = repair
        .blocks
        .first()
        .filter(|it| repair.running == 0 && node.blocks_left > 0 && !it.path.is_empty());
    Ok(block.iter().fold(open, |open, it| {
        format!("{open}; cannot replicate {}: {} ({})", it.path, it.why, blockers::hint(&it.path))
    }))
}
