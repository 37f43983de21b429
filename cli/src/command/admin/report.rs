//! `admin report`: prints the current state of the cluster.

use std::fmt;

use doldam_client::{ClusterStatus, Group, MemberHealth, NodeMode, NodeState};
use serde::Serialize;

use crate::command::admin::leaving::progress;
use crate::command::ec::savings;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, grouped, human_bytes, human_seconds, percent};
use crate::output::table::{table, table_without};
use crate::output::time::human_age;
use crate::session::Session;

/// The warning for reports of a namenode that has only just started, become the leader or lost a datanode.
pub(crate) const INCOMPLETE: &str =
    "the namenode has not checked all datanodes yet; more may be wrong";

/// Show the cluster's namenodes, datanodes, free space and block health.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin report
  doldam admin report --json | jq '.datanodes[] | select(.state != \"live\").address'")]
pub(crate) struct ReportArgs {}

/// The cluster report. `--json` prints the fields of [`ClusterStatus`].
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ReportRecord(ClusterStatus);

/// Prints the report.
///
/// # Errors
/// Fails if the cluster does not respond or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, _args: ReportArgs) -> CommandResult {
    let client = session.connect().await?;
    let report = client.cluster_status().await;
    let report = report.map_err(CommandError::cluster("query", session.cluster_name()))?;
    session.output.record(&ReportRecord(report))?;
    Ok(ExitCode::Done)
}

impl fmt::Display for ReportRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let report = &self.0.report;
        let uptime = human_seconds(report.uptime_ms as f64 / 1000.0);
        writeln!(formatter, "cluster      {}", report.cluster_id)?;
        writeln!(formatter, "namenode     version {}, up {uptime}", report.version)?;
        let group = Some(&self.0.group).filter(|group| group.group_id.is_some());
        if let Some(group) = group {
            writeln!(formatter, "group        {}", group_summary(group))?;
        }
        writeln!(
            formatter,
            "contents     {} files, {} directories, {} blocks",
            grouped(report.files),
            grouped(report.directories),
            grouped(report.blocks)
        )?;
        write_space_and_health(formatter, &self.0)?;
        if self.0.incomplete {
            writeln!(formatter, "INCOMPLETE   {INCOMPLETE}")?;
        }
        let paused = if report.repair_paused {
            ", PAUSED: too many datanodes are offline; see `doldam admin repair`"
        } else {
            ""
        };
        writeln!(
            formatter,
            "repair       {} running, {} waiting{paused}",
            grouped(report.repairs_running),
            grouped(report.repairs_waiting)
        )?;
        if self.0.restore_unconfirmed {
            writeln!(
                formatter,
                "RESTORED     nothing expires or is converted until `doldam admin confirm-restore`"
            )?;
        }
        if report.unknown_replicas > 0 {
            let kept = counted(report.unknown_replicas, "replica", "replicas");
            writeln!(formatter, "unknown      {kept}, kept for other backups")?;
        }
        let live = report.datanodes.iter().filter(|node| node.node.state == NodeState::Live);
        let leaving = report.datanodes.iter().filter(|node| node.mode != NodeMode::InService);
        let leaving = match leaving.count() {
            0 => String::new(),
            count => format!(", {count} draining or in maintenance"),
        };
        let all = report.datanodes.len();
        writeln!(formatter, "datanodes    {} live of {all}{leaving}", live.count())?;
        for node in &self.0.refused_datanodes {
            writeln!(
                formatter,
                "REFUSED      {}: {}; see `doldam doctor`",
                node.address, node.reason
            )?;
        }
        if report.datanodes.is_empty() {
            write!(formatter, "(none has registered)")?;
        } else {
            write!(formatter, "\n{}", datanodes(&self.0))?;
        }
        group.map_or(Ok(()), |group| write!(formatter, "\n\n{}", members(group)))
    }
}

fn write_space_and_health(
    formatter: &mut fmt::Formatter<'_>,
    status: &ClusterStatus,
) -> fmt::Result {
    let ClusterStatus { report, open_files, .. } = status;
    writeln!(
        formatter,
        "space        {} used, {} available of {}",
        human_bytes(report.used),
        human_bytes(report.available),
        human_bytes(report.capacity)
    )?;
    if open_files.reserved > 0 {
        writeln!(formatter, "reserved     {} for open files", human_bytes(open_files.reserved))?;
    }
    if let Some(erasure) = &status.erasure {
        writeln!(
            formatter,
            "stripes      {} sealed, {} degraded, {} changing{}; {}",
            grouped(erasure.stripes),
            grouped(erasure.degraded_stripes),
            grouped(erasure.encoding_stripes + erasure.dissolving_stripes),
            match erasure.misplaced_stripes {
                0 => String::new(),
                count => format!(", {} misplaced", grouped(count)),
            },
            savings(erasure.coded_bytes, erasure.saved_bytes)
        )?;
    }
    // The namenode also counts a last replica that its datanode no longer has.
    let lost = if report.corrupt > 0 && report.missing > 0 { " or lost" } else { "" };
    let open = match open_files.under_replicated {
        0 => String::new(),
        count => format!(" ({})", counted(count, "open file", "open files")),
    };
    writeln!(
        formatter,
        "health       {} under-replicated{open}, {} corrupt{lost}, {} missing",
        grouped(report.under_replicated),
        grouped(report.corrupt),
        grouped(report.missing)
    )
}

/// Summarizes the leader and the quorum of a namenode group in one line.
pub(crate) fn group_summary(group: &Group) -> String {
    let leader = group.leader().map(|leader| format!("leader {}", leader.address));
    format!(
        "{}, term {}, {} of {} reachable, {}",
        leader.as_deref().unwrap_or("NO LEADER"),
        group.term,
        group.reachable_voters(),
        counted(group.voters() as u64, "voter", "voters"),
        tolerance(group)
    )
}

/// Says how many more namenode failures the cluster survives, such as `tolerates 1 more failure`.
pub(super) fn tolerance(group: &Group) -> String {
    match group.failures_tolerated {
        0 => "tolerates no further failure".to_owned(),
        spare => format!("tolerates {}", counted(spare.into(), "more failure", "more failures")),
    }
}

/// Formats a table with one row per namenode of the group.
pub(crate) fn members(group: &Group) -> String {
    let rows = group.members.iter().map(|member| {
        let state = member.health.to_string();
        let is_healthy = member.health == MemberHealth::Healthy;
        [
            member.address.clone(),
            member.role.to_string(),
            if is_healthy { state } else { state.to_uppercase() },
            human_seconds(member.silent_ms as f64 / 1000.0),
            grouped(member.lag),
            if member.version.is_empty() { "-".to_owned() } else { member.version.clone() },
        ]
    });
    table(["member", "role", "state", "last contact", "lag", "version"], rows.collect(), &[3, 4])
}

/// Formats a table with one row per datanode.
fn datanodes(status: &ClusterStatus) -> String {
    let header = [
        "id",
        "name",
        "address",
        "host",
        "rack",
        "state",
        "last contact",
        "used",
        "available",
        "use",
        "replicas",
        "streams",
        "verified",
        "version",
    ];
    let rows = status.report.datanodes.iter().map(|node| {
        let state = match node.node.state {
            NodeState::Live if node.unconfirmed => "live, not confirmed yet",
            NodeState::Live => "live",
            NodeState::Suspect => "suspect",
            NodeState::Dead => "DEAD",
        };
        let mode = match node.mode {
            NodeMode::InService => String::new(),
            NodeMode::Draining | NodeMode::Maintenance => format!(", {}", progress(node)),
        };
        let replaced = status.replaced_datanodes.iter().find(|former| former.id == node.node.id);
        let replaced =
            replaced.map_or_else(String::new, |it| format!(", replaced by {}", it.replaced_by));
        let failed = match node.failed_volumes.len() {
            0 => String::new(),
            count => format!(" ({count} directories failed)"),
        };
        [
            node.node.id.to_string(),
            status.name_of(node.node.id).unwrap_or("-").to_owned(),
            node.node.address.clone(),
            status.host_of(node.node.id).unwrap_or("-").to_owned(),
            node.node.rack.clone(),
            format!("{state}{replaced}{failed}{mode}"),
            human_seconds(node.silent_ms as f64 / 1000.0),
            human_bytes(node.used),
            human_bytes(node.available),
            percent(node.used, node.used.saturating_add(node.available)),
            grouped(node.replicas),
            node.active_streams.to_string(),
            verified(node.scrub_passes, node.scrub_oldest_secs),
            node.version.clone(),
        ]
    });
    let hidden: &[usize] = if status.datanode_names.is_empty() { &[1, 3] } else { &[] };
    table_without(header, rows.collect(), &[0, 6, 7, 8, 9, 10, 11], hidden)
}

/// Formats how long ago the block scanner verified a datanode's least recently verified replica, or "not yet" before
/// its first complete pass.
fn verified(passes: u64, oldest_secs: u64) -> String {
    if passes == 0 { "not yet".to_owned() } else { format!("{} ago", human_age(oldest_secs)) }
}

#[cfg(test)]
pub(crate) mod tests {
    use doldam_proto::wire;

    use super::*;

    /// Returns a group with a leader, a follower, and an unreachable follower that lags.
    pub(crate) fn group() -> Group {
        let member = |id: u64, role: wire::MemberRole, lag: u64| wire::Member {
            id,
            address: format!("nn{id}:8020"),
            role: role.into(),
            reachable: lag == 0,
            lag,
            ..Default::default()
        };
        let members = vec![
            member(1, wire::MemberRole::Leader, 0),
            member(2, wire::MemberRole::Follower, 0),
            member(3, wire::MemberRole::Follower, 1_234),
        ];
        let group_id = vec![1; 16].into();
        wire::GroupView { group_id, term: 7, members, ..Default::default() }.into()
    }

    #[test]
    fn a_group_shows_its_leader_and_each_members_state_and_lag() {
        let summary =
            "leader nn1:8020, term 7, 2 of 3 voters reachable, tolerates no further failure";
        assert_eq!(group_summary(&group()), summary);
        let table = members(&group());
        let last: Vec<&str> = table.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(last[..3], ["nn3:8020", "follower", "UNREACHABLE"]);
        assert!(last.contains(&"1,234"), "{table}");
    }

    #[test]
    fn a_datanode_without_a_complete_scrub_pass_is_shown_as_not_yet_verified() {
        assert_eq!(verified(0, 0), "not yet");
        assert_eq!(verified(0, 50), "not yet");
        assert_eq!(verified(1, 0), "0 s ago");
        assert_eq!(verified(9, 7_300), "2 h ago");
    }
}
