//! `top`: shows a live view of the datanodes, their throughput, re-replication and slow nodes.

mod answers;
mod rates;
mod screen;
mod view;

use std::io::{self, IsTerminal};
use std::time::Duration;

use doldam_client::{Client, ClusterStatus, NodeState, RepairReport};
use tokio::time::sleep;

use self::answers::ResponseTimes;
use self::rates::Rates;
use self::screen::Screen;
use self::view::{TopRecord, frame};
use crate::args::parse_duration;
use crate::command::doctor::members;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// The timeout for a request. It is short, so that an unreachable cluster is shown as such.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for each step of probing a datanode in the live view. It is shorter than `TIMEOUT`, because each refresh
/// waits for the probes.
const TIMEOUT_WITH_NODES: Duration = Duration::from_secs(1);
/// The number of re-replication transfers that are shown, the oldest first.
const COPIES_MAX: u32 = 5;
/// The maximum number of polls for `--once`. It polls until it has seen two heartbeats from every live datanode, which
/// it needs to compute transfer rates.
const POLLS_MAX: u32 = 5;

/// Show a live view of namenodes, datanodes, throughput and re-replication.
///
/// Datanodes that need attention are listed first, then the busiest. SLOW marks a datanode whose disk, or whose
/// response to this machine, is much slower than the others. CUT OFF marks one that sends heartbeats to the namenode
/// but does not respond to this machine.
///
/// Press `q` to quit. If standard output is not a terminal, the view is printed once, as with --once.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam top
  doldam top --every 5s
  doldam top --once --json | jq '.datanodes[] | select(.slow).address'")]
pub(crate) struct TopArgs {
    /// Refresh at this interval.
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = parse_duration)]
    every: Duration,

    /// Print the view once and exit; implied by --json.
    #[arg(long, short = '1')]
    once: bool,
}

/// Runs `top`.
///
/// # Errors
/// Fails if the cluster does not respond, or if the terminal or standard output fails.
pub(crate) async fn run(session: &mut Session, args: TopArgs) -> CommandResult {
    let hurry = |config: &mut doldam_client::ClientConfig| {
        config.operation_timeout = config.operation_timeout.min(TIMEOUT);
    };
    let client = session.connect_with(hurry).await?;
    if args.once || session.output.is_json() || !io::stdout().is_terminal() {
        return once(session, &client, args.every).await;
    }
    loop {
        let screen = Screen::enter().map_err(CommandError::Output)?;
        let left = tokio::select! {
            result = watch(session, &client, args.every) => return result,
            left = screen.until_left() => left,
        };
        match left {
            Some(code) => return Ok(code),
            None => screen::suspend().await.map_err(CommandError::Output)?,
        }
    }
}

async fn look(
    session: &Session,
    client: &Client,
) -> Result<(ClusterStatus, RepairReport), CommandError> {
    let looked = tokio::try_join!(
        client.cluster_status(),
        client.repair(super::doctor::BLOCKS_NAMED_MAX, COPIES_MAX)
    );
    looked.map_err(CommandError::cluster("query", session.cluster_name()))
}

async fn once(session: &mut Session, client: &Client, every: Duration) -> CommandResult {
    let mut rates = Rates::default();
    let mut looks = 0;
    let (status, repair) = loop {
        let (status, repair) = look(session, client).await?;
        rates.note(session.now(), &status.report, status.group.term);
        looks += 1;
        let live = status.report.datanodes.iter().filter(|node| node.node.state == NodeState::Live);
        if looks == POLLS_MAX || live.clone().all(|node| rates.of_node(node.node.id).is_some()) {
            break (status, repair);
        }
        sleep(every).await;
    };
    let mut answers = ResponseTimes::default();
    answers.ask(&status.report, client, TIMEOUT, &session.seams).await;
    session.output.record(&TopRecord::new(&status, &repair, &rates, &answers))?;
    Ok(ExitCode::Done)
}

/// Refreshes the view until this future is dropped or the terminal is closed.
async fn watch(session: &mut Session, client: &Client, every: Duration) -> CommandResult {
    let colors = session.colors_output();
    let (mut rates, mut answers) = (Rates::default(), ResponseTimes::default());
    let mut last: Option<TopRecord> = None;
    loop {
        let trouble = match look(session, client).await {
            Ok((status, repair)) => {
                rates.note(session.now(), &status.report, status.group.term);
                answers.ask(&status.report, client, TIMEOUT_WITH_NODES, &session.seams).await;
                last = Some(TopRecord::new(&status, &repair, &rates, &answers));
                None
            }
            // Keep showing the last known state, but refresh the namenode group: its members respond even without a
            // leader.
            Err(error) => {
                if let Some(last) = last.as_mut().filter(|last| last.group.group_id.is_some())
                    && let Some(group) =
                        members::view(session, &last.group, TIMEOUT_WITH_NODES).await
                {
                    last.group = group;
                }
                Some(error.one_line())
            }
        };
        let (height, width) = Screen::size();
        let shown = frame(last.as_ref(), trouble.as_deref(), height, width, colors);
        session.output.bytes(shown.as_bytes())?;
        session.output.flush()?;
        sleep(every).await;
    }
}
