//! `admin repair`: shows the blocks at risk, the running re-replication transfers, and why other blocks are waiting.

use std::fmt;
use std::time::Duration;

use doldam_client::{
    BlockingFile, CopyReason, RepairReport, RunningCopy, StuckRecovery, WaitingBlock,
};
use serde::Serialize;

use super::blockers;
use crate::args::parse_duration;
use crate::command::admin::balance::BalanceRecord;
use crate::command::admin::leaving::NodeRecord;
use crate::command::admin::report::INCOMPLETE;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, grouped, human_bytes, human_rate, human_seconds};
use crate::output::table::table;
use crate::session::Session;

/// The length of the window over which the re-replication rate is averaged.
const RATE_SECONDS: f64 = 60.0;
/// The maximum number of per-datanode reasons printed for one block. `--json` and `doldam explain` print all that the
/// namenode sends.
const REASONS_SHOWN_MAX: usize = 10;

/// Show re-replication progress: blocks at risk, active transfers and why blocks are waiting.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin repair
  doldam admin repair --watch
  doldam admin repair --json --blocks 1000 | jq '.blocks[] | select(.live == 0).path'")]
pub(crate) struct RepairArgs {
    /// List at most this many waiting blocks, each with its reason.
    #[arg(long, default_value = "10", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1000))]
    blocks: u32,

    /// List at most this many active transfers.
    #[arg(long, default_value = "20", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1000))]
    copies: u32,

    /// Repeat the report until interrupted.
    #[arg(long, short = 'W')]
    watch: bool,

    /// With --watch, refresh at this interval.
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = parse_duration)]
    every: Duration,
}

/// The re-replication report.
#[derive(Debug, Serialize)]
struct RepairRecord {
    /// The state of re-replication.
    #[serde(flatten)]
    report: RepairReport,
    /// Whether the namenode has not checked all datanodes yet, so that more blocks may be at risk.
    incomplete: bool,
    /// A few of the files for which each leaving datanode and each draining data directory waits.
    blocking_files: Vec<BlockingFile>,
    /// The first few of the stuck files, each with its cause.
    stuck_recoveries: Vec<StuckRecovery>,
}

/// Prints the report, repeatedly if `--watch` is given.
///
/// # Errors
/// Fails if the cluster does not respond or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: RepairArgs) -> CommandResult {
    let client = session.connect().await?;
    loop {
        let asked =
            tokio::try_join!(client.cluster_status(), client.repair(args.blocks, args.copies));
        let (status, report) =
            asked.map_err(CommandError::cluster("query", session.cluster_name()))?;
        session.output.record(&RepairRecord {
            report,
            incomplete: status.incomplete,
            blocking_files: status.blocking_files,
            stuck_recoveries: status.open_files.stuck_recoveries,
        })?;
        if !args.watch {
            return Ok(ExitCode::Done);
        }
        if !session.output.is_json() {
            session.output.text("")?;
        }
        session.output.flush()?;
        tokio::time::sleep(args.every).await;
    }
}

impl fmt::Display for RepairRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let report = &self.report;
        if self.incomplete {
            writeln!(formatter, "INCOMPLETE   {INCOMPLETE}")?;
        }
        if report.paused {
            writeln!(formatter, "PAUSED       {}", report.alarm)?;
        }
        let risk = |risk: &doldam_client::AtRisk| {
            format!("{} with {} live", counted(risk.blocks, "block", "blocks"), risk.live)
        };
        let risks: Vec<String> = report.at_risk.iter().map(risk).collect();
        let none = if self.incomplete { "not counted yet" } else { "nothing" };
        let risks = if risks.is_empty() { none.to_owned() } else { risks.join(", ") };
        writeln!(formatter, "at risk      {risks}")?;
        let estimate = match report.estimate_ms {
            Some(time) if report.todo_bytes > 0 => {
                format!(", about {} remaining", human_seconds(time as f64 / 1000.0))
            }
            Some(_) | None => String::new(),
        };
        writeln!(
            formatter,
            "repair       {} running, {} waiting, {} to copy{estimate}",
            grouped(report.running),
            grouped(report.waiting),
            human_bytes(report.todo_bytes)
        )?;
        let limit = match report.bytes_per_sec {
            0 => String::new(),
            limit => format!(", limit {}", human_rate(limit, 1.0)),
        };
        writeln!(
            formatter,
            "last minute  {} confirmed, {}{limit}",
            counted(report.minute_copies, "copy", "copies"),
            human_rate(report.minute_bytes, RATE_SECONDS)
        )?;
        write!(formatter, "balance      {}", BalanceRecord(report.balance.clone()))?;
        if report.stuck > 0 {
            let files = counted(report.stuck, "file", "files");
            write!(formatter, "\nstuck        {files} abandoned by their writers and still open")?;
        }
        for node in &report.leaving {
            write!(formatter, "\nleaving      {}", NodeRecord(node.clone()))?;
        }
        for file in &self.blocking_files {
            write!(
                formatter,
                "\nblocked      datanode {} waits for {}",
                file.node,
                blockers::describe(file)
            )?;
        }
        if !report.copies.is_empty() {
            write!(formatter, "\n\n{}", copies(&report.copies))?;
        }
        for file in &report.stuck_files {
            let known = self.stuck_recoveries.iter().find(|it| it.path == file.path);
            let why = if let Some(known) = known {
                known.why.clone()
            } else if file.missing.is_empty() {
                "even its synced data is missing; restore a disk that has it, or delete the file"
                    .to_owned()
            } else {
                format!("waiting for {}", file.missing.join(", "))
            };
            write!(formatter, "\n\nfile {}: {why}", file.path)?;
        }
        report.blocks.iter().try_for_each(|block| waiting(formatter, block))
    }
}

/// Formats a table with one row per running replica transfer.
fn copies(copies: &[RunningCopy]) -> String {
    let header = ["block", "from", "to", "size", "age", "for"];
    let rows = copies.iter().map(|copy| {
        [
            copy.block.to_string(),
            copy.source.address.clone(),
            copy.target.address.clone(),
            human_bytes(copy.bytes),
            human_seconds(copy.age_ms as f64 / 1000.0),
            purpose(copy.reason).to_owned(),
        ]
    });
    table(header, rows.collect(), &[0, 3, 4])
}

/// Returns a short label for the reason why a replica is being copied.
pub(crate) fn purpose(reason: CopyReason) -> &'static str {
    match reason {
        CopyReason::Repair => "repair",
        CopyReason::Drain => "drain",
        CopyReason::Maintenance => "maintenance",
        CopyReason::Spread => "spread over racks",
        CopyReason::Balance => "balance",
    }
}

/// Writes a block that is waiting for re-replication, with the reason why each datanode cannot be used.
fn waiting(formatter: &mut fmt::Formatter<'_>, block: &WaitingBlock) -> fmt::Result {
    let path = if block.path.is_empty() { "(no name)" } else { &block.path };
    write!(
        formatter,
        "\n\nblock {} of {path}: {} of {} live: ",
        block.block, block.live, block.wanted
    )?;
    reasons(formatter, block, "  ", REASONS_SHOWN_MAX)?;
    if path.contains("/.snapshot/") || path.starts_with("/.trash/") {
        write!(formatter, "\n  {}", blockers::hint(path))?;
    }
    Ok(())
}

/// Writes why `block` is waiting, then one line per datanode with the reason why it cannot be used. At most `shown_max`
/// datanodes are listed, each prefixed with `indent`.
pub(crate) fn reasons(
    formatter: &mut fmt::Formatter<'_>,
    block: &WaitingBlock,
    indent: &str,
    shown_max: usize,
) -> fmt::Result {
    formatter.write_str(&block.why)?;
    if let Some(retry) = block.retry_ms {
        write!(formatter, "; retry in {}", human_seconds(retry as f64 / 1000.0))?;
    }
    for node in block.nodes.iter().take(shown_max) {
        write!(formatter, "\n{indent}{}: {}", node.node, node.reason)?;
    }
    match block.nodes.len().saturating_sub(shown_max) + block.more_nodes as usize {
        0 => Ok(()),
        more => write!(formatter, "\n{indent}and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use doldam_client::{BlockId, NodeReason};
    use doldam_proto::wire;

    use super::*;

    /// Displays a waiting block with 12 listed datanodes that are full, and `more_nodes` unlisted ones.
    struct Shown {
        more_nodes: u32,
        shown_max: usize,
    }

    impl fmt::Display for Shown {
        fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            let reason = |id: u32| NodeReason { node: id.to_string(), reason: "full".to_owned() };
            let block = WaitingBlock {
                block: BlockId(1),
                path: String::new(),
                live: 1,
                wanted: 2,
                why: "why".to_owned(),
                nodes: (1..=12).map(reason).collect(),
                more_nodes: self.more_nodes,
                retry_ms: None,
            };
            reasons(formatter, &block, " ", self.shown_max)
        }
    }

    #[test]
    fn reasons_that_are_not_shown_are_counted() {
        let shown = |more_nodes, shown_max| Shown { more_nodes, shown_max }.to_string();
        assert_eq!(shown(0, 2), "why\n 1: full\n 2: full\n and 10 more");
        assert_eq!(shown(5, 2), "why\n 1: full\n 2: full\n and 15 more");
        assert!(shown(0, usize::MAX).ends_with("\n 11: full\n 12: full"));
        assert!(shown(5, usize::MAX).ends_with("\n 12: full\n and 5 more"));
    }

    #[test]
    fn the_time_to_finish_is_shown_if_the_namenode_knows_it() {
        let shown = |estimate_ms| {
            let report = wire::RepairResponse { todo_bytes: 1, estimate_ms, ..Default::default() };
            RepairRecord {
                report: report.try_into().unwrap(),
                incomplete: false,
                blocking_files: Vec::new(),
                stuck_recoveries: Vec::new(),
            }
            .to_string()
        };
        assert!(shown(90_000).contains(" to copy, about 90 s remaining\n"), "{}", shown(90_000));
        assert!(shown(0).contains(" to copy\n"), "{}", shown(0));
    }
}
