//! Derives alarms, each with a next step, from the state of a cluster. It does no I/O.

mod disks;
mod erasure;
pub(crate) mod group;
mod membership;
mod open_files;

use std::collections::BTreeSet;

use doldam_client::{ClusterReport, DatanodeReport, NodeMode, NodeState, RepairReport};
use serde::Serialize;

/// Free space raises an alarm when it falls below `1 / LOW_SPACE_DIVISOR` of the capacity.
const LOW_SPACE_DIVISOR: u64 = 10;
/// This much free space on the namenode's disk never raises an alarm, however large the disk is.
const NAMENODE_BYTES_ENOUGH: u64 = 10_000_000_000;
/// The journal sync latency, in microseconds, above which an alarm is raised. Every metadata change waits for this
/// sync.
const JOURNAL_US_MAX: u64 = 100_000;
/// The maximum number of names that one alarm lists.
const NAMES_MAX: usize = 5;
const NO_DATANODES: &str = "no datanode has registered";

/// The severity of a problem, from highest to lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Data is unavailable until an operator acts.
    Danger,
    /// An operator should investigate.
    Warning,
    /// The cluster recovers without help.
    Notice,
}

/// A problem in the cluster, with its severity and a suggested next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Alarm {
    /// How urgent the problem is.
    pub severity: Severity,
    /// Description of the problem.
    pub what: String,
    /// The suggested next step.
    pub next_step: String,
}

/// Returns the alarms about blocks, datanodes, free space and the namenode's disk, the most severe first.
pub fn alarms(report: &ClusterReport, repair: &RepairReport) -> Vec<Alarm> {
    general_alarms(report, repair, false)
}

/// Like [`alarms`], with next steps that allow for an unconfirmed restore.
fn general_alarms(
    report: &ClusterReport,
    repair: &RepairReport,
    restore_unconfirmed: bool,
) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let mut say = |severity, what: String, next_step: &str| {
        alarms.push(Alarm { severity, what, next_step: next_step.to_owned() });
    };
    blocks(report, repair, &mut say);
    datanodes(report, &mut say);
    room(report, restore_unconfirmed, &mut say);
    namenode_disk(report, &mut say);
    journal(report, &mut say);
    alarms.sort_by_key(|alarm| alarm.severity);
    alarms
}

fn blocks(
    report: &ClusterReport,
    repair: &RepairReport,
    say: &mut impl FnMut(Severity, String, &str),
) {
    if report.missing > 0 {
        let missing =
            repair.blocks.iter().filter(|block| block.live == 0 && !block.path.is_empty());
        let paths: BTreeSet<&str> = missing.clone().map(|block| block.path.as_str()).collect();
        let is_all = paths.len() <= NAMES_MAX && missing.count() as u64 >= report.missing;
        let mut files = paths.into_iter().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
        if !files.is_empty() {
            files += if is_all { ": " } else { ", ...: " };
        }
        let what = format!(
            "{files}{} no good replica on any live datanode",
            have(report.missing, "block")
        );
        let next_step = "start a datanode or return a disk that has their replicas; `doldam admin repair` lists these \
                         datanodes, and `doldam fsck --include-snapshots` all the files";
        say(Severity::Danger, what, next_step);
    }
    if repair.paused {
        let next_step = "check the network and start the missing datanodes; if they will not return, run \
                         `doldam admin resume-repair`";
        say(Severity::Danger, format!("repair is paused: {}", repair.alarm), next_step);
    }
    if repair.stuck > 0 {
        let what =
            format!("lease recovery cannot close {}", counted(repair.stuck, "abandoned file"));
        let next_step =
            "run `doldam admin repair` to list them and the datanodes that each is waiting for";
        say(Severity::Warning, what, next_step);
    }
    // A missing block counts as corrupt even if its last replica is only lost, and nothing can replace that.
    let replaceable = report.corrupt.saturating_sub(report.missing);
    if replaceable > 0 {
        let what = format!("{} a corrupt replica", have(replaceable, "block"));
        say(
            Severity::Notice,
            what,
            "no action is needed: corrupt replicas are never served, and are replaced automatically",
        );
    }
    if repair.paused {
        return;
    }
    let thin = report.under_replicated.saturating_sub(report.missing);
    let stay_thin = everywhere(report, repair).min(thin);
    if stay_thin > 0 {
        let what = format!(
            "{} under-replicated, and no datanode can take another replica",
            be(stay_thin, "block")
        );
        let next_step =
            "start or add datanodes, or lower the replication factor with `doldam setrep`";
        say(Severity::Warning, what, next_step);
    }
    if thin > stay_thin {
        let what = format!("{} under-replicated", be(thin - stay_thin, "block"));
        say(
            Severity::Notice,
            what,
            "re-replication is automatic; if this persists, run `doldam admin repair`",
        );
    }
}

/// Counts the under-replicated blocks that cannot be repaired, because every datanode that is available or expected to
/// return already has a replica.
fn everywhere(report: &ClusterReport, repair: &RepairReport) -> u64 {
    let is_gone = |node: &DatanodeReport| match node.mode {
        NodeMode::InService => node.node.state == NodeState::Dead,
        NodeMode::Draining => node.node.state == NodeState::Dead || node.safe_to_stop,
        NodeMode::Maintenance => false,
    };
    let nodes = report.datanodes.iter().filter(|node| !is_gone(node)).count();
    let risks = repair.at_risk.iter().filter(|risk| risk.live > 0 && risk.live as usize >= nodes);
    risks.map(|risk| risk.blocks).sum()
}

fn datanodes(report: &ClusterReport, say: &mut impl FnMut(Severity, String, &str)) {
    if report.datanodes.is_empty() {
        let next_step = "if the cluster is new, start one with `doldam datanode`; otherwise check that the \
                         namenode's disk is mounted";
        say(Severity::Danger, NO_DATANODES.to_owned(), next_step);
    }
    // Raise no alarm for datanodes that are decommissioned or in maintenance.
    let missed = |node: &&DatanodeReport| match node.mode {
        NodeMode::InService => true,
        NodeMode::Draining => !node.safe_to_stop,
        NodeMode::Maintenance => false,
    };
    let in_state = |state| {
        let nodes = report.datanodes.iter().filter(missed);
        names(nodes.filter(|node| node.node.state == state))
    };
    if let Some(dead) = in_state(NodeState::Dead) {
        let next_step = "restart them; if one will not return, run `doldam admin forget` once its replicas are \
                         re-replicated";
        say(Severity::Warning, format!("dead datanodes: {dead}"), next_step);
    }
    if let Some(suspect) = in_state(NodeState::Suspect) {
        let next_step = "no action is needed yet: they are read last and get no new blocks until their next heartbeat";
        say(Severity::Notice, format!("unresponsive datanodes: {suspect}"), next_step);
    }
    let failures = report.datanodes.iter().filter(|node| !node.failed_volumes.is_empty());
    if let Some(failed) = listed(
        failures.map(|node| format!("{} ({})", node.node.address, node.failed_volumes.join(", "))),
    ) {
        let next_step = "mount or replace the disk, then restart the datanode";
        say(Severity::Warning, format!("data directories have failed on {failed}"), next_step);
    }
}

/// The next step for a lack of free space while [`has_offline_storage`].
const RESTORE_STORAGE: &str = "first start the offline datanodes and repair the failed disks";

/// Returns whether a datanode or a disk that belongs in service cannot take blocks, although it may have free space.
fn has_offline_storage(report: &ClusterReport) -> bool {
    let mut nodes = report.datanodes.iter().filter(|node| node.mode != NodeMode::Draining);
    nodes.any(|node| node.node.state != NodeState::Live || !node.failed_volumes.is_empty())
}

fn room(
    report: &ClusterReport,
    restore_unconfirmed: bool,
    say: &mut impl FnMut(Severity, String, &str),
) {
    let all = report.used.saturating_add(report.available);
    // Without a working disk on a datanode that is online, the free space is unknown. Other alarms name the cause.
    if report.capacity == 0 || report.available > all / LOW_SPACE_DIVISOR {
        return;
    }
    let percent = u128::from(report.available) * 100 / u128::from(all).max(1);
    let (space, next_step) = if has_offline_storage(report) {
        ("space that is online", RESTORE_STORAGE)
    } else if restore_unconfirmed {
        // Deleting older files frees no space until then.
        (
            "cluster's space",
            "add datanodes or disks, or confirm the restore with `doldam admin confirm-restore`",
        )
    } else {
        (
            "cluster's space",
            "add datanodes or disks, or delete files; full datanodes reject new blocks but remain readable",
        )
    };
    say(Severity::Warning, format!("only {percent}% of the {space} is free"), next_step);
}

fn is_namenode_disk_low(available: u64, capacity: u64) -> bool {
    available < (capacity / LOW_SPACE_DIVISOR).min(NAMENODE_BYTES_ENOUGH)
}

fn namenode_disk(report: &ClusterReport, say: &mut impl FnMut(Severity, String, &str)) {
    let (left, capacity) = (report.namenode_available, report.namenode_capacity);
    if is_namenode_disk_low(left, capacity) {
        let what = format!(
            "only {:.1} GB are free on the namenode's disk; the namenode stops when it is full",
            left as f64 / 1e9
        );
        let next_step =
            "delete other files on that disk, or move the namenode's --dir to a larger one";
        say(Severity::Warning, what, next_step);
    }
}

fn journal(report: &ClusterReport, say: &mut impl FnMut(Severity, String, &str)) {
    if report.journal_sync_us > JOURNAL_US_MAX {
        let took_ms = report.journal_sync_us / 1000;
        let what =
            format!("the namenode's journal takes {took_ms} ms to sync, which delays every change");
        let next_step =
            "check what else uses that disk, or move the namenode's --dir to a faster one";
        say(Severity::Warning, what, next_step);
    }
}

/// Lists the addresses of the first few `nodes`. Returns `None` if there are no nodes.
fn names<'a>(nodes: impl Iterator<Item = &'a DatanodeReport>) -> Option<String> {
    listed(nodes.map(|node| node.node.address.clone()))
}

/// Joins the first `NAMES_MAX` items with commas and counts the rest. Returns `None` if there are no items.
fn listed(items: impl Iterator<Item = String>) -> Option<String> {
    let names: Vec<String> = items.collect();
    let shown = names.get(..NAMES_MAX).unwrap_or(&names).join(", ");
    match names.len() {
        0 => None,
        count if count > NAMES_MAX => Some(format!("{shown} and {} more", count - NAMES_MAX)),
        _ => Some(shown),
    }
}

fn have(count: u64, thing: &str) -> String {
    if count == 1 { format!("1 {thing} has") } else { format!("{count} {thing}s have") }
}

fn be(count: u64, thing: &str) -> String {
    if count == 1 { format!("1 {thing} is") } else { format!("{count} {thing}s are") }
}

fn counted(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests;
