//! `mirror`: keeps a directory on another cluster up to date from snapshots.
//!
//! The [`engine`] decides. A [`pass`] carries that out through the [`site`] interface, which [`cluster`] implements.
//! See `docs/development/decisions/0071-mirroring.md`.

mod apply;
mod cluster;
mod engine;
mod location;
mod metrics;
mod pass;
mod site;
#[cfg(test)]
mod tests;
mod walk;

use std::cell::Cell;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use doldam_runtime::access::Access;
use doldam_runtime::http::{Endpoints, HttpPort, Listeners, Pages};
use doldam_runtime::tasks::BackgroundTasks;
use serde::Serialize;

use self::cluster::{ClusterSite, Throttle};
use self::engine::exclusions::Exclusions;
use self::engine::snapshots::{MIRRORED, PassId};
use self::location::{Endpoint, Location};
use self::metrics::Metrics;
use self::pass::{Mirror, Report};
use self::site::{Outcome, Site};
use crate::args::{parse_address, parse_duration};
use crate::command::sync::parse_rate;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, human_bytes};
use crate::output::time::utc;
use crate::server::gateway;
use crate::session::Session;
use crate::transfer::resume::LeaseWait;

/// The memory for finding renames.
const RENAME_BYTES_MAX: usize = 512 << 20;
/// How many entries are changed concurrently by default, and how many of them may be large files.
const PARALLEL_DEFAULT: u16 = 64;
const STREAMS_DEFAULT: u16 = 8;
/// The longest wait after a failed pass.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// Keep a directory on another cluster up to date from snapshots.
///
/// Each pass copies what has changed since the previous one, and ends with a verified snapshot of the target. Renamed
/// and appended files are not copied again. Owners, permissions, ACLs, extended attributes, modification times and
/// links are kept, so the command needs a superuser on both clusters.
///
/// An interrupted pass resumes. A pass fails if another client has changed the target. To reverse the direction, swap
/// the two sides.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam mirror /data doldam://site-b/data
  doldam mirror /data /data --source-credentials a.credentials --target-credentials b.credentials
  doldam mirror /data doldam://b1,b2,b3/data --interval 1m --bwlimit 50M
  doldam mirror --roll-back doldam://site-b/data    before applications switch to the target")]
pub(crate) struct MirrorArgs {
    /// The directory to copy: `/PATH`, or `doldam://HOST[:PORT]/PATH` with one or more comma-separated namenodes.
    #[arg(value_name = "SOURCE", value_parser = Location::parse, required_unless_present = "roll_back")]
    source: Option<Location>,

    /// The directory of the copy, in the same form. It is created if it is missing.
    #[arg(value_name = "TARGET", value_parser = Location::parse, required_unless_present = "roll_back")]
    target: Option<Location>,

    /// Authenticate to the source with this credentials file. It also supplies the default namenodes.
    #[arg(long, value_name = "FILE")]
    source_credentials: Option<PathBuf>,

    /// Authenticate to the target with this credentials file. It also supplies the default namenodes.
    #[arg(long, value_name = "FILE")]
    target_credentials: Option<PathBuf>,

    /// Keep running, and start a pass this often, such as 1m. Failed passes are reported and retried.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    interval: Option<Duration>,

    /// Copy at most this much per second, such as 1.5M. A plain number means KiB, and 0 means no limit.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    bwlimit: Option<u64>,

    /// Copy this many files concurrently [default: 8, or 64 of up to 64 KiB].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=64))]
    parallel: Option<u16>,

    /// Keep this many verified snapshots on the target.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=900))]
    keep: u16,

    /// Serve /metrics on this address [default: disabled].
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    metrics_listen: Option<String>,

    /// Serve --metrics-listen on any address and to every account, although the cluster is not secured.
    #[arg(long, env = "DOLDAM_INSECURE", value_parser = BoolishValueParser::new())]
    insecure: bool,

    /// Replace the target's own changes, after saving them in a snapshot. Also abandons an unfinished pass.
    #[arg(long, conflicts_with = "interval")]
    overwrite: bool,

    /// Undo an unfinished pass on this target, without contacting its source.
    #[arg(long, value_name = "TARGET", value_parser = Location::parse)]
    #[arg(conflicts_with_all = ["source", "target", "source_credentials", "interval", "overwrite"])]
    roll_back: Option<Location>,
}

/// A finished pass or roll-back. The counts exclude the work of interrupted runs.
#[derive(Debug, Serialize)]
struct PassRecord {
    /// Name of the target's newest verified snapshot.
    snapshot: String,
    /// When the source was known to equal that snapshot, in milliseconds since the Unix epoch.
    as_of_ms: u64,
    /// Whether there was anything to do.
    changed: bool,
    /// Files and links that were created, replaced, appended to or truncated.
    files: u64,
    /// Bytes copied.
    bytes: u64,
    /// Entries renamed. A directory counts once.
    renamed: u64,
    /// Entries removed. A directory counts once.
    removed: u64,
}

impl From<Report> for PassRecord {
    fn from(report: Report) -> Self {
        let changed = report.counts.is_some();
        let counts = report.counts.unwrap_or_default();
        Self {
            snapshot: report.id.name(MIRRORED),
            as_of_ms: report.as_of_ms,
            changed,
            files: counts.files.get(),
            bytes: counts.bytes.get(),
            renamed: counts.renamed.get(),
            removed: counts.removed.get(),
        }
    }
}

impl fmt::Display for PassRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { snapshot, renamed, removed, .. } = self;
        if self.changed {
            let files = counted(self.files, "file", "files");
            write!(
                formatter,
                "copied {files} ({}), renamed {renamed}, removed {removed}",
                human_bytes(self.bytes)
            )?;
        } else {
            formatter.write_str("nothing to do")?;
        }
        write!(formatter, "; the snapshot {snapshot} has the source as of {}", utc(self.as_of_ms))
    }
}

/// The state that lasts from one pass to the next.
struct Runner {
    args: MirrorArgs,
    /// The source and the target.
    endpoints: [Endpoint; 2],
    sites: Option<[ClusterSite; 2]>,
    metrics: Metrics,
    /// The pass to which the lag refers.
    newest: Option<PassId>,
}

/// Brings the target up to date, once or until a signal arrives.
///
/// # Errors
/// Fails if an argument is invalid. Without `--interval`, also fails if a pass does.
pub(crate) async fn run(session: &mut Session, args: MirrorArgs) -> CommandResult {
    let target =
        args.roll_back.as_ref().or(args.target.as_ref()).expect("the parser requires a target");
    let target = || target.resolve(session, args.target_credentials.as_deref());
    let source = match &args.source {
        Some(source) => source.resolve(session, args.source_credentials.as_deref())?,
        None => target()?,
    };
    let endpoints = [source, target()?];
    let metrics = Metrics::default();
    let tasks = BackgroundTasks::default();
    if let Some(address) = &args.metrics_listen {
        let is_secured = endpoints.iter().any(Endpoint::has_credentials);
        let access = Access::fixed(args.insecure, is_secured);
        let (listener, bound) =
            gateway::bind(session, address, "--metrics-listen", &access, HttpPort::Text).await?;
        let pages = Pages { registry: Arc::new(metrics.registry()), ..gateway::pages() };
        let listeners = Listeners { metrics: Some(listener), ..Listeners::default() };
        Endpoints::new(pages, None, None, &tasks).serve(listeners, None);
        session.messages.note(&format!("mirror: metrics at http://{bound}/metrics"));
    }
    session.output.ignore_closed_pipe();
    let interval = args.interval;
    let mut runner = Runner { args, endpoints, sites: None, metrics, newest: None };
    let mut reported = None;
    loop {
        let start = session.now();
        let pause = match (Box::pin(runner.attempt(session)).await, interval) {
            (Ok(report), _) => {
                runner.metrics.passes.inc();
                let is_resumed = report.is_resumed;
                if reported.replace(report.id) != Some(report.id) {
                    session.output.record(&PassRecord::from(report))?;
                    session.output.flush()?;
                }
                if is_resumed {
                    continue;
                }
                let Some(interval) = interval else { return Ok(ExitCode::Done) };
                interval.saturating_sub(session.now().saturating_sub(start))
            }
            // A mistake in the arguments ends the command, but an outage at its start does not.
            (Err(error), Some(interval))
                if runner.sites.is_some() || error.exit_code() == ExitCode::ClusterFailed =>
            {
                runner.metrics.failures.inc();
                session.messages.error(&error);
                reported = None;
                interval.min(RETRY_AFTER)
            }
            (Err(error), _) => return Err(error),
        };
        tokio::time::sleep(pause).await;
    }
}

impl Runner {
    async fn open(&self, session: &Session, endpoint: &Endpoint) -> Outcome<ClusterSite> {
        let site = ClusterSite {
            client: endpoint.connect().await?,
            namenodes: endpoint.namenodes.join(","),
            root: endpoint.path.clone(),
            throttle: self.args.bwlimit.and_then(Throttle::new),
            lease_wait: LeaseWait::new(&session.messages, &session.seams),
            copied_bytes: self.metrics.copied_bytes.clone(),
            under_replicated: Cell::new(0),
        };
        site.check_access().await?;
        Ok(site)
    }

    async fn connect(&self, session: &Session) -> Outcome<[ClusterSite; 2]> {
        let source = self.open(session, &self.endpoints[0]).await?;
        let target = self.open(session, &self.endpoints[1]).await?;
        let is_nested =
            source.root.starts_with(&target.root) || target.root.starts_with(&source.root);
        if is_nested
            && self.args.roll_back.is_none()
            && source.client.cluster_id() == target.client.cluster_id()
        {
            return Err(CommandError::request(
                format!(
                    "{} and {} overlap in the same cluster",
                    source.describe(""),
                    target.describe("")
                ),
                "name the other cluster with doldam://HOST/PATH, or with its credentials file",
            ));
        }
        source.identity(false).await?;
        session.adopt(&target.client);
        Ok([source, target])
    }

    async fn attempt(&mut self, session: &Session) -> Outcome<Report> {
        let sites = match self.sites.take() {
            Some(sites) => sites,
            None => Box::pin(self.connect(session)).await?,
        };
        let [source, target] = &*self.sites.insert(sites);
        let mut identities = [source.identity(false).await?, target.identity(true).await?];
        identities.sort();
        let hash = blake3::hash(identities.join(" ").as_bytes());
        let streams_max = source.throttle.as_ref().map_or(usize::MAX, |it| it.limit.streams_max());
        let files_max = source.throttle.as_ref().map_or(usize::MAX, |it| it.files_max);
        let excluded = Exclusions::new([&source.root, &target.root]);
        let mirror = Mirror {
            source,
            target,
            pair: u32::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index])),
            excluded: &excluded,
            protected: &excluded.foreign_to(&target.root),
            overwrites: self.args.overwrite,
            keep: self.args.keep.into(),
            parallel: files_max.min(self.args.parallel.unwrap_or(PARALLEL_DEFAULT).into()),
            streams: streams_max.min(self.args.parallel.unwrap_or(STREAMS_DEFAULT).into()),
            rename_bytes_max: RENAME_BYTES_MAX,
            warn: &|text| session.messages.warn(text),
        };
        let base = mirror.history().await?.base;
        if std::mem::replace(&mut self.newest, base) != base {
            self.metrics.set_as_of(base.map_or(0, |id| id.time_ms));
        }
        let lock = Box::pin(target.lock()).await?;
        let now_ms = session.seams.clock.wall_ms();
        let result = match self.args.roll_back {
            Some(_) => Box::pin(mirror.roll_back(now_ms)).await,
            None => Box::pin(mirror.pass(now_ms)).await,
        };
        lock.release().await;
        let files = target.under_replicated.take();
        if files > 0 {
            session.messages.warn(&format!(
                "{}: stored {} with too few replicas, because too few datanodes were available; the cluster \
                 re-replicates when it can, and --min-replication makes such a pass fail",
                target.describe(""),
                counted(files, "file", "files")
            ));
        }
        let report = result?;
        self.newest = Some(report.id);
        self.metrics.set_as_of(report.as_of_ms);
        Ok(report)
    }
}
