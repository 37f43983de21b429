//! Turns the results of `doctor`'s checks into findings, each with a suggested fix. Performs no I/O.

use std::collections::BTreeMap;

use doldam_client::{
    ClusterReport, ClusterStatus, DatanodeReport, DiskEncryption, Group, NodeId, NodeMode,
    NodeState, Probe, ProbeFailure, ProbeStep, RepairReport,
};
use doldam_web::{Alarm, Severity};

use crate::error::CommandError;
use crate::outliers::{RESPONSE_US_FLOOR, SYNC_US_FLOOR, slow_above};
use crate::output::size::{counted, human_bytes, human_millis, human_seconds};

/// The largest clock difference that is not reported.
const CLOCK_MS_MAX: u64 = 1_000;
/// A disk counts as nearly full when its free space is below its capacity divided by this number.
const LOW_SPACE_DIVISOR: u64 = 10;
/// The maximum number of servers that one finding lists.
const NAMES_MAX: usize = 5;

/// Describes a failure of this probe step in a few words.
pub(super) fn step(step: ProbeStep) -> &'static str {
    match step {
        ProbeStep::Resolve => "its host name cannot be resolved",
        ProbeStep::Connect => "no connection",
        ProbeStep::Handshake => "invalid response",
    }
}

/// Returns the findings from the namenode probes: connection failures, clock skew and version mismatches.
pub(super) fn of_namenodes(probes: &[Probe], our_version: &str) -> Vec<Alarm> {
    let nobody = !probes.iter().any(Probe::is_reached);
    let severity = if nobody { Severity::Danger } else { Severity::Warning };
    let mut found = Vec::new();
    for probe in probes {
        let address = &probe.address;
        if let Some(ProbeFailure { step: failed, cause, is_unauthenticated }) = &probe.failure {
            let next_step = match failed {
                ProbeStep::Resolve => "correct --namenode, or add the name to DNS or /etc/hosts",
                _ if *is_unauthenticated => {
                    "pass valid credentials with --credentials or DOLDAM_CREDENTIALS"
                }
                ProbeStep::Connect => {
                    "start it, or check the address in --namenode and any firewall in between"
                }
                ProbeStep::Handshake => {
                    "check that this is a namenode's --listen address, and not its HTTP port or another server"
                }
            };
            let what = format!("namenode {}: {}: {cause}", tried(probe), step(*failed));
            found.push(alarm(severity, what, next_step));
        }
        found.extend(namenode_clock(probe));
        if let Some(version) = probe.version.as_ref().filter(|version| *version != our_version) {
            let what = format!("this is release {our_version}, namenode {address} is {version}");
            found.push(alarm(Severity::Notice, what, FINISH_UPGRADE));
        }
    }
    found
}

/// Returns a finding if the namenode's clock differs too much from this machine's.
pub(super) fn namenode_clock(probe: &Probe) -> Option<Alarm> {
    let ahead = probe.clock_ahead_ms.filter(|ahead| ahead.unsigned_abs() > CLOCK_MS_MAX)?;
    let what = format!("the clock of namenode {} is {} this machine's", probe.address, off(ahead));
    Some(alarm(Severity::Warning, what, SET_CLOCKS))
}

const SET_CLOCKS: &str =
    "synchronize the clocks with NTP; this affects timestamps, but not stored data";
const FINISH_UPGRADE: &str = "use one release everywhere when the upgrade is done";

/// Returns the findings when a namenode responds but the cluster report failed with `error`. If the group has no
/// leader, that is reported instead of the error, because it is the cause.
pub(super) fn without_report(error: &CommandError, group: Option<&Group>) -> Vec<Alarm> {
    let mut found = group.map_or_default(Alarm::for_group);
    if group.is_none_or(|group| group.leader().is_some()) {
        found.push(alarm(Severity::Danger, error.one_line(), &error.next_step()));
    }
    found
}

/// Returns the findings for the cluster and its datanodes. `probes` must be in the same order as the report's
/// datanodes.
pub(super) fn of_cluster(
    status: &ClusterStatus,
    repair: &RepairReport,
    probes: &[Probe],
) -> Vec<Alarm> {
    let report = &status.report_by_name();
    let mut found = Alarm::for_cluster(status, repair);
    let mut nodes: Vec<(&DatanodeReport, &Probe)> = report.datanodes.iter().zip(probes).collect();
    // Ignore an offline datanode whose address another process is using: the probe reached that process instead.
    nodes.retain(|(node, _)| {
        let mut all = status.report.datanodes.iter().map(|it| &it.node);
        let last = all.clone().find(|it| it.id == node.node.id).map_or("", |it| &it.address);
        let is_reused = all.any(|it| it.state == NodeState::Live && it.address == last);
        let is_replaced = status.replaced_datanodes.iter().any(|former| former.id == node.node.id);
        let is_contested = status.refused_datanodes.iter().any(|it| it.address == last);
        node.node.state == NodeState::Live || !(is_replaced || is_contested || is_reused)
    });
    ways(&nodes, &mut found);
    shared_addresses(&nodes, &mut found);
    speed(&nodes, &mut found);
    let mut usable = status.report_without_history();
    for disk in status.disks.iter().filter(|disk| disk.encryption == DiskEncryption::Excluded) {
        leave_out_directory(&mut usable, disk.node, &disk.path);
    }
    room(&usable, &mut found);
    let serving = nodes.iter().filter(|(node, _)| node.mode == NodeMode::InService);
    found.extend(super::racks::check(
        serving.map(|(node, _)| (node.node.rack.as_str(), address(node))),
    ));
    let clocks = nodes.iter().filter(|(node, _)| {
        node.node.state == NodeState::Live && node.clock_ahead_ms.unsigned_abs() > CLOCK_MS_MAX
    });
    let clocks = clocks.map(|(node, _)| {
        format!("{} ({:+.1} s)", address(node), node.clock_ahead_ms as f64 / 1000.0)
    });
    if let Some(names) = listed(clocks) {
        let what = format!("clocks differ from the namenode's: {names}");
        found.push(alarm(Severity::Warning, what, SET_CLOCKS));
    }
    let others = nodes
        .iter()
        .filter(|(node, _)| node.node.state == NodeState::Live && node.version != report.version);
    let others = others.map(|(node, _)| format!("{} is {}", address(node), node.version));
    if let Some(names) = listed(others) {
        let what = format!("the namenode is release {}, and {names}", report.version);
        found.push(alarm(Severity::Notice, what, FINISH_UPGRADE));
    }
    found
}

/// Reports datanodes that are live but unreachable from this machine, and those that are reachable but not connected to
/// the namenode.
fn ways(nodes: &[(&DatanodeReport, &Probe)], found: &mut Vec<Alarm>) {
    let is_live = |node: &DatanodeReport| node.node.state == NodeState::Live;
    let live = nodes.iter().filter(|(node, _)| is_live(node));
    let nobody = !live.clone().any(|(_, probe)| probe.is_reached());
    let severity = if nobody { Severity::Danger } else { Severity::Warning };
    for failed in [ProbeStep::Resolve, ProbeStep::Connect, ProbeStep::Handshake] {
        let failure = |probe: &Probe| probe.failure.clone().filter(|it| it.step == failed);
        let barred = live.clone().filter_map(|(_, probe)| Some((probe, failure(probe)?)));
        let names = barred.map(|(probe, failure)| format!("{} ({})", tried(probe), failure.cause));
        let next_step = match failed {
            ProbeStep::Resolve => {
                "add their names to DNS or /etc/hosts, or make them advertise other addresses (--advertise)"
            }
            ProbeStep::Connect => {
                "open the firewall for clients, or make them advertise an address that is reachable from here \
                 (--advertise)"
            }
            ProbeStep::Handshake => {
                "check which process listens at their advertised addresses, and the datanodes' logs"
            }
        };
        if let Some(names) = listed(names) {
            let what = format!(
                "connected to the namenode but unreachable from this machine: {}: \
                {names}",
                step(failed)
            );
            found.push(alarm(severity, what, next_step));
        }
    }
    let unheard = nodes.iter().filter(|(node, probe)| !is_live(node) && probe.is_reached());
    if let Some(names) = listed(unheard.map(|(node, _)| address(node).to_owned())) {
        let what =
            format!("reachable from this machine but not connected to the namenode: {names}");
        let next_step = "check their network route to the namenode, and their logs";
        found.push(alarm(Severity::Warning, what, next_step));
    }
}

/// Reports live datanodes whose addresses resolve to the same socket. The namenode cannot detect this, because it
/// compares addresses as text.
fn shared_addresses(nodes: &[(&DatanodeReport, &Probe)], found: &mut Vec<Alarm>) {
    let mut at_socket = BTreeMap::<&str, Vec<String>>::new();
    for (node, probe) in nodes.iter().filter(|(node, _)| node.node.state == NodeState::Live) {
        for socket in &probe.resolved {
            let names = at_socket.entry(socket).or_default();
            names.push(node.node.to_string());
            names.dedup();
        }
    }
    let shared = at_socket.iter().filter(|(_, names)| names.len() > 1);
    let shared = shared.map(|(socket, names)| format!("{} at {socket}", names.join(" and ")));
    if let Some(names) = listed(shared) {
        let what =
            format!("datanodes share an address, so clients reach only one of them: {names}");
        let next_step = "give each datanode an address of its own with --listen or --advertise";
        found.push(alarm(Severity::Danger, what, next_step));
    }
}

fn speed(nodes: &[(&DatanodeReport, &Probe)], found: &mut Vec<Alarm>) {
    let named = |times: Vec<(String, u64)>, floor| {
        let limit = slow_above(times.iter().map(|(_, micros)| *micros), floor);
        let slow = times.into_iter().filter(|(_, micros)| *micros > limit);
        listed(slow.map(|(name, micros)| format!("{name} ({})", human_millis(micros))))
    };
    let syncs = nodes.iter().flat_map(|(node, _)| {
        let directories = node.volumes.iter();
        directories.map(move |it| (format!("{} {}", address(node), it.path), it.sync_us))
    });
    if let Some(names) = named(syncs.collect(), SYNC_US_FLOOR) {
        let what = format!("much slower than the others to write a block to disk: {names}");
        let next_step =
            "check the disk (`smartctl`); `doldam admin disk drain` moves the replicas off it";
        found.push(alarm(Severity::Warning, what, next_step));
    }
    let answers =
        nodes.iter().map(|(node, probe)| (address(node).to_owned(), probe.answer_us.unwrap_or(0)));
    if let Some(names) = named(answers.collect(), RESPONSE_US_FLOOR) {
        let what = format!("much slower than the others to respond: {names}");
        let next_step = "check the network and the load of that machine; reads use other replicas";
        found.push(alarm(Severity::Notice, what, next_step));
    }
}

/// Removes a plain directory that takes no new replicas from `report`, where it has no free space.
fn leave_out_directory(report: &mut ClusterReport, id: NodeId, path: &str) {
    for node in report.datanodes.iter_mut().filter(|it| it.node.id == id) {
        node.volumes.retain(|volume| volume.path != path);
        node.capacity = node.volumes.iter().map(|volume| volume.capacity).sum();
        node.available = node.volumes.iter().map(|volume| volume.available).sum();
    }
}

/// Reports unevenly used space: datanodes that are nearly full while others are not, and data directories that are
/// nearly full while their datanode is not. A nearly full cluster is reported by the cluster's own alarms.
fn room(report: &ClusterReport, found: &mut Vec<Alarm>) {
    let serving = report
        .datanodes
        .iter()
        .filter(|node| node.node.state == NodeState::Live && node.mode == NodeMode::InService)
        .filter(|node| node.capacity > 0); // Otherwise all of its disks have failed.
    let (full, others): (Vec<&DatanodeReport>, Vec<_>) =
        serving.partition(|node| is_short(node.available, node.capacity));
    let full = full.iter().map(|node| left(address(node), node.available));
    if let Some(names) = listed(full).filter(|_| !others.is_empty()) {
        let what = format!("nearly full, while other datanodes have free space: {names}");
        let next_step = "check what else uses their disks; `doldam admin balance` moves blocks to emptier datanodes";
        found.push(alarm(Severity::Warning, what, next_step));
    }
    let directories = others.iter().flat_map(|node| {
        let full = node.volumes.iter().filter(|it| is_short(it.available, it.capacity));
        full.map(move |it| left(&format!("{} {}", address(node), it.path), it.available))
    });
    if let Some(names) = listed(directories) {
        let what =
            format!("nearly full, while their datanodes have other data directories: {names}");
        let next_step =
            "check what else uses these disks; new blocks go to the other data directories";
        found.push(alarm(Severity::Notice, what, next_step));
    }
}

fn is_short(available: u64, capacity: u64) -> bool {
    available < capacity / LOW_SPACE_DIVISOR
}

/// Formats a name with its free space, such as `dn1:8030 (1.0 GiB left)`.
fn left(name: &str, available: u64) -> String {
    format!("{name} ({} left)", human_bytes(available))
}

/// Formats the probed address, followed by the resolved one if it differs: `localhost:1 at 127.0.0.1:1`.
fn tried(probe: &Probe) -> String {
    let (address, resolved) = (&probe.address, probe.resolved.join(", "));
    if resolved.is_empty() || resolved == *address {
        address.clone()
    } else {
        format!("{address} at {resolved}")
    }
}

fn address(node: &DatanodeReport) -> &str {
    &node.node.address
}

/// Formats a clock offset for use in a sentence, such as `3.0 s ahead of`.
fn off(ahead_ms: i64) -> String {
    let word = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!("{} {word}", human_seconds(ahead_ms.unsigned_abs() as f64 / 1000.0))
}

/// Joins the first `NAMES_MAX` names and counts the rest. Returns `None` if there are no names.
pub(super) fn listed(names: impl Iterator<Item = String>) -> Option<String> {
    let names: Vec<String> = names.collect();
    let shown = names.get(..NAMES_MAX).unwrap_or(&names).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        _ if names.is_empty() => None,
        0 => Some(shown),
        more => Some(format!("{shown} and {}", counted(more as u64, "other", "others"))),
    }
}

pub(super) fn alarm(severity: Severity, what: String, next_step: &str) -> Alarm {
    Alarm { severity, what, next_step: next_step.to_owned() }
}

#[cfg(test)]
mod tests;
