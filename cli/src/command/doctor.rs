//! `doctor`: checks the connection to every server and the cluster's health, and lists problems with suggested fixes,
//! the most urgent first.

mod buckets;
mod disk_keys;
mod findings;
mod identities;
mod kerberos;
mod lifecycles;
pub(super) mod members;
mod racks;
mod security;

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use doldam_client::{
    Client, ClientError, ClusterStatus, DiskReport, FsError, FsPath, Group, MemberHealth, NodeMode,
    NodeState, OpenFiles, Probe, RepairReport, VolumeReport,
};
use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_web::{Alarm, Severity};
use futures::stream::{self, StreamExt};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::command::admin::report;
use crate::command::uploads;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{grouped, human_bytes, human_millis};
use crate::output::table::table;
use crate::session::Session;

/// The timeout for each step of probing a server, unless `--timeout` is given.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a new leader to learn the state of the cluster, and how often to check.
const SETTLE_WAIT: Duration = Duration::from_secs(2);
const SETTLE_POLL: Duration = Duration::from_millis(100);
/// The number of waiting blocks whose files the findings can name.
pub(super) const BLOCKS_NAMED_MAX: u32 = 20;
/// The number of servers that are probed concurrently.
const PARALLEL: usize = 64;
/// How much of a Hadoop token file is read, which covers its first token.
const TOKEN_BYTES_MAX: u64 = 4096;

/// Diagnose the cluster from this machine and suggest fixes.
///
/// Resolves, connects to and queries every namenode and every datanode. Compares their clocks and versions, and checks
/// that all namenodes belong to one cluster. Checks their quorum and health, free and reserved space, failed and slow
/// disks, racks, refused datanodes, re-replication, lifecycle rules, and the expiry of certificates and access keys. On
/// a secured cluster, lists the buckets in the `root` of the section `[s3]` that every user can read. Changes nothing.
/// Problems are listed last, in order of urgency.
///
/// The exit code is 0 if nothing needs attention, 1 if something does, and 3 if no namenode responds or the namenodes
/// have no leader. The warning that an open cluster listens beyond loopback does not affect it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam doctor
  doldam --namenode 10.0.0.1:8020 --timeout 1s doctor
  doldam doctor --json | jq -r '.findings[] | .severity + \": \" + .what'")]
pub(crate) struct DoctorArgs {}

/// The results of all checks.
#[derive(Debug, Default, Serialize)]
struct Examination {
    /// Version of this program.
    version: &'static str,
    /// Protocol version of this program. A server with another version fails the handshake.
    protocol_version: u32,
    /// The attempts to reach the namenodes.
    namenodes: Vec<Probe>,
    /// The members of a group of namenodes, also if it has no leader; `None` for a lone namenode.
    group: Option<Group>,
    /// The attempts to reach the datanodes, in the order of the report.
    datanodes: Vec<Probe>,
    /// The output of `admin report`, if a namenode responds.
    report: Option<ClusterStatus>,
    /// Problems, the most urgent first.
    findings: Vec<Alarm>,
    #[serde(skip)]
    is_restricted: bool,
}

/// Runs `doctor`.
///
/// # Errors
/// Fails if the setting `root` is invalid, or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, _args: DoctorArgs) -> CommandResult {
    let within = session.settings.timeout.unwrap_or(STEP_TIMEOUT);
    let buckets = session.file.s3.root_path()?;
    let namenodes = session.settings.namenodes.clone();
    let probes = namenodes.iter().map(|address| members::probe_namenode(session, address, within));
    let mut examined = Examination {
        version: env!("CARGO_PKG_VERSION"),
        protocol_version: PROTOCOL_VERSION,
        namenodes: stream::iter(probes).buffered(PARALLEL).collect().await,
        ..Examination::default()
    };
    let mut findings = findings::of_namenodes(&examined.namenodes, examined.version);
    if examined.namenodes.iter().any(Probe::is_reached) {
        match ask(session, within).await {
            Ok((client, status, repair)) => {
                let nodes = status.report.datanodes.iter();
                let probes = nodes.map(|node| client.probe_datanode(&node.node, within));
                examined.datanodes = stream::iter(probes).buffered(PARALLEL).collect().await;
                findings.extend(findings::of_cluster(&status, &repair, &examined.datanodes));
                examined.group = Some(status.group.clone()).filter(|it| it.group_id.is_some());
                let disks = examined.report.insert(status).disks.clone();
                findings.extend(check_expiry(&client).await);
                if session.credentials.is_some()
                    && let Err(error) =
                        check_security(&client, &buckets, &disks, &mut findings).await
                {
                    let error = CommandError::cluster("query", "the cluster's security")(error);
                    findings.extend(findings::without_report(&error, None));
                }
            }
            Err(CommandError::Cluster { source, .. })
                if matches!(source.refusal(), Some(FsError::SuperuserOnly { .. })) =>
            {
                examined.is_restricted = true;
                findings.push(security::not_a_superuser());
                findings.extend(check_own_key(session).await);
            }
            Err(error) => {
                examined.group = members::view(session, &Group::default(), within).await;
                findings.extend(findings::without_report(&error, examined.group.as_ref()));
            }
        }
    }
    if let Some(group) = &examined.group {
        let (probes, missed) = members::probe(session, group, &examined.namenodes, within).await;
        findings.extend(missed);
        findings.extend(probes.iter().filter_map(findings::namenode_clock));
        examined.namenodes.extend(probes);
    }
    findings.extend(
        identities::check(session, &examined.namenodes, examined.group.as_ref(), within).await,
    );
    findings.extend(check_token_file(session).into_iter().chain(disk_keys::check(session)));
    examined.findings = findings;
    let code = examined.exit_code();
    // The warning about unauthenticated access is added after the exit code is computed, because running without
    // security is a valid choice.
    examined.findings.extend(security::exposure(
        &examined.namenodes,
        examined.report.as_ref(),
        session.credentials.is_some(),
    ));
    examined.findings.sort_by_key(|finding| finding.severity);
    session.output.ignore_closed_pipe();
    session.output.record(&examined)?;
    Ok(code)
}

/// Returns the findings about unfinished uploads and lifecycle rules.
async fn check_expiry(client: &Client) -> Vec<Alarm> {
    let mut found = Vec::new();
    if let Some(uploads) = uploads::summary(client, "/").await {
        let what = format!("the cluster has {uploads}");
        found.push(findings::alarm(Severity::Notice, what, uploads::NEXT_STEP));
    }
    found.extend(lifecycles::check(client).await.unwrap_or_else(|error| {
        let what = format!("the lifecycle rules were not checked: {error}");
        Some(findings::alarm(Severity::Notice, what, "run `doldam lifecycle ls`"))
    }));
    found
}

/// Adds the findings about a secured cluster's servers and access keys, and the buckets in `root`.
async fn check_security(
    client: &Client,
    root: &FsPath,
    disks: &[DiskReport],
    findings: &mut Vec<Alarm>,
) -> Result<(), ClientError> {
    findings.extend(buckets::check(client, root).await?);
    if client.who_am_i().await?.principal.is_some() {
        let what = "certificates, keys and Kerberos were not checked, because the credentials come from a ticket";
        let next_step = "run this with a superuser's access key";
        findings.push(findings::alarm(Severity::Notice, what.to_owned(), next_step));
        return Ok(());
    }
    let status = client.security_status().await?;
    findings.extend(security::of_status(&status));
    findings.extend(disk_keys::of_status(&status, disks));
    findings.extend(kerberos::of_status(&client.kerberos_status().await?));
    let mut expiring = security::ExpiringKeys::default();
    let mut users = client.list_users("").await?;
    while let Some(last) = users.last().map(|user| user.name.clone()) {
        expiring.add(&users, status.time_ms);
        users = client.list_users(&last).await?;
    }
    findings.extend(expiring.finding());
    Ok(())
}

fn check_token_file(session: &Session) -> Option<Alarm> {
    let path =
        std::env::var_os("HADOOP_TOKEN_FILE_LOCATION").filter(|it| Path::new(it).is_file())?;
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(TOKEN_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let (issued_ms, expires_ms) = doldam_hadoop::delegation::validity_of(&bytes)?;
    security::of_token(issued_ms, expires_ms, session.seams.clock.wall_ms())
}

async fn check_own_key(session: &Session) -> Option<Alarm> {
    let user = session.connect().await.ok()?.who_am_i().await.ok()?;
    // The key of a Kerberos login always expires soon.
    let expires_ms = user.key_expires_ms.filter(|_| user.principal.is_none());
    security::of_own_key(expires_ms, session.seams.clock.wall_ms())
}

/// Connects to the namenode, and fetches the cluster status and the re-replication report.
async fn ask(
    session: &Session,
    within: Duration,
) -> Result<(Client, ClusterStatus, RepairReport), CommandError> {
    let hurry = |config: &mut doldam_client::ClientConfig| {
        config.connect_timeout = within;
        config.operation_timeout = within;
        config.attempt_timeout = config.attempt_timeout.min(within);
    };
    let client = session.connect_with(hurry).await?;
    let deadline = Instant::now() + SETTLE_WAIT.min(within);
    loop {
        let asked = tokio::try_join!(client.cluster_status(), client.repair(BLOCKS_NAMED_MAX, 0));
        let (status, repair) =
            asked.map_err(CommandError::cluster("query", session.cluster_name()))?;
        let is_unknown = status.incomplete
            || status.group.members.iter().any(|member| member.health == MemberHealth::Unknown);
        if !is_unknown || Instant::now() >= deadline {
            return Ok((client, status, repair));
        }
        sleep(SETTLE_POLL).await;
    }
}

impl Examination {
    fn exit_code(&self) -> ExitCode {
        let needs_somebody = |finding: &Alarm| finding.severity < Severity::Notice;
        if self.report.is_none() && !self.is_restricted {
            ExitCode::ClusterFailed
        } else if self.findings.iter().any(needs_somebody) {
            ExitCode::AnswerIsNo
        } else {
            ExitCode::Done
        }
    }
}

impl fmt::Display for Examination {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&namenodes(&self.namenodes))?;
        let (version, protocol) = (self.version, self.protocol_version);
        write!(
            formatter,
            "\nclient version {version}, protocol {protocol}; all reachable servers use this protocol"
        )?;
        if let Some(status) = self.report.as_ref().filter(|it| it.report.journal_sync_us > 0) {
            let sync = human_millis(status.report.journal_sync_us);
            write!(formatter, "\njournal sync time: {sync}")?;
        }
        if let Some(group) = &self.group {
            write!(formatter, "\n\n{}\n{}", report::group_summary(group), report::members(group))?;
        }
        if let Some(status) = self.report.as_ref().filter(|it| !it.report.datanodes.is_empty()) {
            write!(formatter, "\n\n{}", datanodes(status, &self.datanodes))?;
        }
        if let Some(status) = self.report.as_ref().filter(|it| !it.open_files.holders.is_empty()) {
            write!(formatter, "\n\n{}", space_holders(&status.open_files))?;
        }
        if self.findings.is_empty() {
            return formatter.write_str("\n\nNothing needs attention.");
        }
        formatter.write_str("\n\nRecommended actions, most urgent first:")?;
        for (number, Alarm { severity, what, next_step }) in (1..).zip(&self.findings) {
            let word = match severity {
                Severity::Danger => "DANGER",
                Severity::Warning => "warning",
                Severity::Notice => "notice",
            };
            write!(formatter, "\n{number}. {word}: {what}\n   -> {next_step}")?;
        }
        Ok(())
    }
}

fn namenodes(probes: &[Probe]) -> String {
    let header = ["namenode", "reached at", "connects", "answers", "clock", "version"];
    let rows = probes.iter().map(|probe| {
        [
            probe.address.clone(),
            reached(probe),
            time(probe.connect_us),
            time(probe.answer_us),
            probe.clock_ahead_ms.map_or_else(dash, clock),
            probe.version.clone().unwrap_or_else(dash),
        ]
    });
    table(header, rows.collect(), &[2, 3, 4])
}

fn datanodes(status: &ClusterStatus, probes: &[Probe]) -> String {
    let header = [
        "id",
        "datanode",
        "state",
        "reached at",
        "connects",
        "answers",
        "clock",
        "sync",
        "available",
        "version",
    ];
    let rows = status.report.datanodes.iter().zip(probes).map(|(node, probe)| {
        let is_replaced = status.replaced_datanodes.iter().any(|former| former.id == node.node.id);
        let is_retired = node.mode == NodeMode::Draining && node.safe_to_stop;
        let state = match node.node.state {
            _ if is_replaced => "replaced",
            NodeState::Suspect | NodeState::Dead if is_retired => "decommissioned",
            NodeState::Live => "live",
            NodeState::Suspect => "suspect",
            NodeState::Dead => "DEAD",
        };
        [
            node.node.id.to_string(),
            status.name_of(node.node.id).unwrap_or(&node.node.address).to_owned(),
            state.to_owned(),
            reached(probe),
            time(probe.connect_us),
            time(probe.answer_us),
            clock(node.clock_ahead_ms),
            syncs(&node.volumes),
            human_bytes(node.available),
            node.version.clone(),
        ]
    });
    table(header, rows.collect(), &[0, 4, 5, 6, 7, 8])
}

/// Formats a table of the users whose open files reserve the most space.
fn space_holders(files: &OpenFiles) -> String {
    let rows = files.holders.iter().map(|holder| {
        let (user, path) = (holder.user.clone(), holder.largest_path.clone());
        [user, grouped(holder.files), human_bytes(holder.reserved), path]
    });
    table(["user", "open files", "reserved", "largest reservation"], rows.collect(), &[1, 2])
}

/// Formats the outcome of a probe: the resolved address, or the step that failed.
fn reached(probe: &Probe) -> String {
    match &probe.failure {
        Some(failure) => format!("NO: {}", findings::step(failure.step)),
        None => probe.resolved.first().cloned().unwrap_or_else(dash),
    }
}

fn time(micros: Option<u64>) -> String {
    micros.map_or_else(dash, human_millis)
}

/// Formats the time that syncing a block takes in each data directory, one per line. Paths are included if there are
/// several.
fn syncs(directories: &[VolumeReport]) -> String {
    let sync =
        |directory: &VolumeReport| time(Some(directory.sync_us).filter(|micros| *micros > 0));
    match directories {
        [] => dash(),
        [directory] => sync(directory),
        several => {
            let lines =
                several.iter().map(|directory| format!("{} {}", directory.path, sync(directory)));
            lines.collect::<Vec<_>>().join("\n")
        }
    }
}

/// Formats a clock offset, such as `+3 ms`.
fn clock(ahead_ms: i64) -> String {
    format!("{ahead_ms:+} ms")
}

fn dash() -> String {
    "-".to_owned()
}
