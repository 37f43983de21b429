//! Builds one sample of the cluster's state for `top`, and lays it out on the screen. Performs no I/O.

use std::fmt;

use doldam_client::{
    ClusterStatus, CopyReason, DatanodeReport, Group, NodeMode, NodeState, RepairReport,
};
use serde::Serialize;

use super::answers::ResponseTimes;
use super::rates::Rates;
use crate::command::admin::repair::purpose;
use crate::command::admin::report::{INCOMPLETE, group_summary, members};
use crate::outliers::{RESPONSE_US_FLOOR, SYNC_US_FLOOR, slow_above};
use crate::output::size::{
    counted, grouped, human_bytes, human_millis, human_rate, human_seconds, percent,
};
use crate::output::table::table;

/// The window, in seconds, over which the namenode counts re-replicated bytes.
const MINUTE: f64 = 60.0;

/// The state of the cluster at one moment.
#[derive(Debug, Serialize)]
pub(super) struct TopRecord {
    /// Number of live datanodes.
    live: u64,
    /// Number of files.
    files: u64,
    /// Number of blocks.
    blocks: u64,
    /// Total size of all replicas.
    used: u64,
    /// Free space for new replicas.
    available: u64,
    /// Rate of client calls to the namenode; `None` before the second sample.
    calls_per_sec: Option<u64>,
    /// Recent latency of journal syncs, in microseconds.
    journal_sync_us: u64,
    /// Number of under-replicated blocks.
    under_replicated: u64,
    /// Number of blocks without a good live replica.
    missing: u64,
    /// Whether re-replication is paused because too many datanodes went offline together.
    repair_paused: bool,
    /// Whether the namenode has not checked all datanodes yet, so that more blocks may be at risk.
    incomplete: bool,
    /// Number of active transfers.
    repairs_running: u64,
    /// Number of waiting transfers.
    repairs_waiting: u64,
    /// Bytes that remain to be re-replicated.
    repair_todo_bytes: u64,
    /// Bytes that were re-replicated within the last minute.
    repair_minute_bytes: u64,
    /// Estimated time remaining, at the rate of the last minute; `None` if it is unknown or nothing is waiting.
    repair_estimate_ms: Option<u64>,
    /// The namenodes.
    pub(super) group: Group,
    /// The datanodes: those that need attention first, then the busiest.
    datanodes: Vec<NodeRecord>,
    /// The longest-running transfers.
    copies: Vec<CopyRecord>,
}

/// A datanode in the view.
#[derive(Debug, Serialize)]
struct NodeRecord {
    /// The datanode's short id.
    id: u32,
    /// `HOST:PORT` of its data transfer server.
    address: String,
    /// Its name; absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    /// Its liveness state.
    state: NodeState,
    /// Its admin state.
    mode: NodeMode,
    /// Block bytes received per second; `None` if it is not live, or has sent only one heartbeat.
    received_per_sec: Option<u64>,
    /// Block bytes sent per second; `None` in the same cases.
    sent_per_sec: Option<u64>,
    /// Number of open block streams.
    active_streams: u32,
    /// Recent latency of block syncs, in microseconds.
    sync_us: u64,
    /// Recent response time to this machine, in microseconds; `None` if it is not live or does not respond.
    answer_us: Option<u64>,
    /// Whether its syncs or responses are much slower than those of the other datanodes.
    slow: bool,
    /// Whether it is live but does not respond to this machine.
    cut_off: bool,
    /// Number of its failed data directories.
    failed_folders: u64,
    /// Total size of its replicas in bytes.
    used: u64,
    /// Free space for new replicas.
    available: u64,
}

/// A transfer in the view.
#[derive(Debug, Serialize)]
struct CopyRecord {
    /// `HOST:PORT` of the datanode that sends.
    from: String,
    /// `HOST:PORT` of the datanode that receives.
    to: String,
    /// Size of the transfer.
    bytes: u64,
    /// Time since the namenode requested it.
    age_ms: u64,
    /// Its purpose.
    reason: CopyReason,
}

impl TopRecord {
    pub(super) fn new(
        status: &ClusterStatus,
        repair: &RepairReport,
        rates: &Rates,
        answers: &ResponseTimes,
    ) -> Self {
        let ClusterStatus { report, group, incomplete, .. } = status;
        let nodes = report.datanodes.iter();
        let mut datanodes: Vec<NodeRecord> =
            nodes.map(|node| NodeRecord::new(node, status, rates, answers)).collect();
        let sync_max = slow_above(datanodes.iter().map(|node| node.sync_us), SYNC_US_FLOOR);
        let known = datanodes.iter().filter_map(|node| node.answer_us);
        let answer_max = slow_above(known, RESPONSE_US_FLOOR);
        for node in &mut datanodes {
            node.slow = node.sync_us > sync_max || node.answer_us > Some(answer_max);
        }
        datanodes.sort_by_key(NodeRecord::place);
        let live = report.datanodes.iter().filter(|node| node.node.state == NodeState::Live);
        let copies = repair.copies.iter().map(|copy| CopyRecord {
            from: copy.source.address.clone(),
            to: copy.target.address.clone(),
            bytes: copy.bytes,
            age_ms: copy.age_ms,
            reason: copy.reason,
        });
        Self {
            live: live.count() as u64,
            files: report.files,
            blocks: report.blocks,
            used: report.used,
            available: report.available,
            calls_per_sec: rates.calls_per_sec(),
            journal_sync_us: report.journal_sync_us,
            under_replicated: report.under_replicated,
            missing: report.missing,
            repair_paused: repair.paused,
            incomplete: *incomplete,
            repairs_running: repair.running,
            repairs_waiting: repair.waiting,
            repair_todo_bytes: repair.todo_bytes,
            repair_minute_bytes: repair.minute_bytes,
            repair_estimate_ms: repair.estimate_ms,
            group: group.clone(),
            datanodes,
            copies: copies.collect(),
        }
    }

    /// Returns the summary lines for the whole cluster.
    fn summary(&self) -> Vec<String> {
        let (received, sent) = self.datanodes.iter().fold((0, 0_u64), |(received, sent), node| {
            (
                node.received_per_sec.unwrap_or(0).saturating_add(received),
                node.sent_per_sec.unwrap_or(0).saturating_add(sent),
            )
        });
        let all = self.used.saturating_add(self.available);
        let calls = self.calls_per_sec.map_or_else(|| "-".to_owned(), grouped);
        let mut lines = vec![
            format!(
                "datanodes  {} live of {}, {} used, {}",
                self.live,
                self.datanodes.len(),
                percent(self.used, all),
                counted(self.files, "file", "files"),
            ),
            format!(
                "traffic    {} in, {} out, {calls} calls/s, journal synced in {}",
                human_rate(received, 1.0),
                human_rate(sent, 1.0),
                known(self.journal_sync_us, human_millis),
            ),
        ];
        let mut repair = match (self.missing, self.under_replicated) {
            (0, 0) => "nothing at risk".to_owned(),
            (missing, thin) => {
                format!("{} missing, {} under-replicated", grouped(missing), grouped(thin))
            }
        };
        if self.repair_paused {
            repair += ", PAUSED";
        }
        if self.repairs_running + self.repairs_waiting > 0 {
            let (running, waiting) = (self.repairs_running, self.repairs_waiting);
            repair += &format!(", {} running, {} waiting", grouped(running), grouped(waiting));
        }
        lines.push(format!("repair     {repair}"));
        lines.extend(self.incomplete.then(|| format!("INCOMPLETE {INCOMPLETE}")));
        if self.repair_todo_bytes > 0 {
            let estimate = self.repair_estimate_ms.map_or_else(String::new, |time| {
                format!(", about {} remaining", human_seconds(time as f64 / 1000.0))
            });
            let todo = human_bytes(self.repair_todo_bytes);
            let rate = human_rate(self.repair_minute_bytes, MINUTE);
            lines.push(format!("           {todo} to copy at {rate}{estimate}"));
        }
        if self.group.group_id.is_some() {
            lines.push(format!("namenodes  {}", group_summary(&self.group)));
            lines.push(String::new());
            lines.extend(members(&self.group).lines().map(str::to_owned));
        }
        lines
    }

    fn nodes(&self) -> String {
        let header = ["id", "datanode", "state", "in", "out", "busy", "sync", "answers", "use"];
        let rate =
            |rate: Option<u64>| rate.map_or_else(|| "-".to_owned(), |rate| human_rate(rate, 1.0));
        let rows = self.datanodes.iter().map(|node| {
            [
                node.id.to_string(),
                node.name.as_ref().unwrap_or(&node.address).clone(),
                node.in_words(),
                rate(node.received_per_sec),
                rate(node.sent_per_sec),
                node.active_streams.to_string(),
                known(node.sync_us, human_millis),
                known(node.answer_us.unwrap_or(0), human_millis),
                percent(node.used, node.used.saturating_add(node.available)),
            ]
        });
        table(header, rows.collect(), &[0, 3, 4, 5, 6, 7, 8])
    }

    fn copies(&self) -> Vec<String> {
        let line = |copy: &CopyRecord| {
            format!(
                "{} -> {}: {} for {}, since {}",
                copy.from,
                copy.to,
                human_bytes(copy.bytes),
                purpose(copy.reason),
                human_seconds(copy.age_ms as f64 / 1000.0)
            )
        };
        self.copies.iter().map(line).collect()
    }
}

impl NodeRecord {
    /// Builds the record of one datanode. The caller sets `slow` later, because it depends on the other datanodes.
    fn new(
        node: &DatanodeReport,
        status: &ClusterStatus,
        rates: &Rates,
        answers: &ResponseTimes,
    ) -> Self {
        let rate = rates.of_node(node.node.id);
        let is_live = node.node.state == NodeState::Live;
        Self {
            id: node.node.id.0,
            address: node.node.address.clone(),
            name: status.name_of(node.node.id).map(str::to_owned),
            state: node.node.state,
            mode: node.mode,
            received_per_sec: rate.map(|rate| rate.received),
            sent_per_sec: rate.map(|rate| rate.sent),
            active_streams: node.active_streams,
            sync_us: node.sync_us,
            answer_us: answers.micros(node.node.id).filter(|_| is_live),
            slow: false,
            cut_off: is_live && answers.is_cut_off(node.node.id),
            failed_folders: node.failed_volumes.len() as u64,
            used: node.used,
            available: node.available,
        }
    }

    fn needs_attention(&self) -> bool {
        self.state != NodeState::Live || self.slow || self.cut_off || self.failed_folders > 0
    }

    /// Returns the sort key: datanodes that need attention come first, then the busiest.
    fn place(&self) -> (bool, std::cmp::Reverse<u64>, u32) {
        let bytes = |rate: Option<u64>| rate.unwrap_or(0);
        let busy = bytes(self.received_per_sec).saturating_add(bytes(self.sent_per_sec));
        (!self.needs_attention(), std::cmp::Reverse(busy), self.id)
    }

    fn in_words(&self) -> String {
        let state = match self.state {
            NodeState::Live if self.failed_folders > 0 => "DISK",
            NodeState::Live if self.cut_off => "CUT OFF",
            NodeState::Live if self.slow => "SLOW",
            NodeState::Live => match self.mode {
                NodeMode::InService => "live",
                NodeMode::Draining => "draining",
                NodeMode::Maintenance => "maint.",
            },
            NodeState::Suspect => "suspect",
            NodeState::Dead => "DEAD",
        };
        state.to_owned()
    }
}

fn known(value: u64, shown: fn(u64) -> String) -> String {
    if value == 0 { "-".to_owned() } else { shown(value) }
}

impl fmt::Display for TopRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}\n\n{}", self.summary().join("\n"), self.nodes())?;
        self.copies().iter().try_for_each(|copy| write!(formatter, "\n{copy}"))
    }
}

/// The display style of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Plain,
    Header,
    Alarm,
}

/// Renders the text and escape sequences that replace the whole screen with the sample `look`, for a terminal of the
/// given height and width.
pub(super) fn frame(
    look: Option<&TopRecord>,
    trouble: Option<&str>,
    height: usize,
    width: usize,
    colors: bool,
) -> String {
    let mut lines = Vec::new();
    match trouble {
        Some(trouble) => lines.push((Style::Alarm, format!("{trouble}; retrying"))),
        None => lines.push((Style::Plain, "doldam top, q quits".to_owned())),
    }
    if let Some(look) = look {
        lines.extend(look.summary().into_iter().map(|line| (Style::Plain, line)));
        lines.push((Style::Plain, String::new()));
        let copies = look.copies();
        let nodes = look.nodes();
        let mut nodes = nodes.lines().map(str::to_owned);
        lines.extend(nodes.next().map(|header| (Style::Header, header)));
        // Reserve space for the transfers at the bottom, and show as many datanodes as fit above them.
        let room = height.saturating_sub(lines.len() + copies.len() + 1).max(1);
        let styled = nodes.zip(&look.datanodes).map(|(line, node)| {
            let style = if node.needs_attention() { Style::Alarm } else { Style::Plain };
            (style, line)
        });
        lines.extend(styled.take(room));
        lines.extend(copies.into_iter().map(|line| (Style::Plain, line)));
    }
    let mut text = String::from("\x1b[H");
    for (number, (style, line)) in lines.iter().take(height).enumerate() {
        let line: String = line.chars().take(width).collect();
        let (start, end) = match style {
            _ if !colors => ("", ""),
            Style::Plain => ("", ""),
            Style::Header => ("\x1b[7m", "\x1b[0m"),
            Style::Alarm => ("\x1b[31m", "\x1b[0m"),
        };
        let next = if number == 0 { "" } else { "\r\n" };
        text += &format!("{next}{start}{line}{end}\x1b[K");
    }
    text + "\x1b[J"
}

#[cfg(test)]
pub(super) mod tests;
