//! `bench faults`: measures how long failures delay clients, by killing and pausing the servers of a temporary cluster.

mod cluster;
mod measure;
mod watch;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use super::median;
use crate::args::{parse_block_bytes, parse_bytes, parse_duration};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::human_bytes;
use crate::output::table::table;
use crate::session::Session;
use measure::Measurements;

/// Four datanodes, so that three replicas can still be placed when one datanode is down.
const DATANODES: usize = 4;

/// Measure the impact of server failures.
///
/// Starts a namenode and four datanodes as separate processes in a temporary directory, then kills (kill -9) and pauses
/// (kill -STOP) them during transfers. Measures how long running transfers and small reads and writes are delayed, and
/// how long re-replication takes. No other cluster is affected, and all data is deleted afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam bench faults
  doldam bench faults --size 2GiB --runs 5 --tmp /srv/scratch
  doldam bench faults --files 1000000 --runs 1 --json")]
pub(crate) struct FaultsArgs {
    /// Set the size of each transferred file, and of the data to re-replicate.
    #[arg(long, default_value = "512MiB", value_name = "SIZE", value_parser = parse_bytes)]
    size: u64,

    /// Use this block size.
    #[arg(long, default_value = "16MiB", value_name = "SIZE", value_parser = parse_block_bytes)]
    block_size: u64,

    /// Create this many files before killing and restarting the namenode.
    #[arg(long, default_value_t = 100_000, value_name = "COUNT")]
    files: u64,

    /// Declare a datanode dead and re-replicate its blocks after this long without a heartbeat.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_duration)]
    dead_after: Duration,

    /// Run each measurement this many times.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,

    /// Work in this local directory, which needs about eight times --size of free space [default: the system's
    /// temporary directory].
    #[arg(long, value_name = "DIR")]
    tmp: Option<PathBuf>,
}

/// Results of the failure benchmark.
#[derive(Debug, Serialize)]
struct FaultsRecord {
    /// Size of each file in bytes.
    bytes: u64,
    /// Block size in bytes.
    block_bytes: u64,
    /// Number of files in the namespace.
    files: u64,
    /// Seconds without a heartbeat before a datanode was declared dead.
    dead_after_secs: f64,
    /// Measurements, in the order they were taken.
    results: Vec<Measured>,
}

/// One measurement.
#[derive(Debug, Serialize)]
struct Measured {
    /// Name of the measurement.
    what: String,
    /// Unit of the values: `s`, `MB/s` or `%`.
    unit: &'static str,
    /// Median of `values`.
    median: f64,
    /// Result of each run.
    values: Vec<f64>,
}

impl fmt::Display for FaultsRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            formatter,
            "{DATANODES} datanodes, 3 replicas; {} in blocks of {}; {} files at the namenode; dead after {:.0} s",
            human_bytes(self.bytes),
            human_bytes(self.block_bytes),
            self.files,
            self.dead_after_secs
        )?;
        let rows = self.results.iter().map(|measured| {
            let values = measured.values.iter().map(|value| format!("{value:.2}"));
            let values = values.collect::<Vec<_>>().join("  ");
            let median = format!("{:.2}", measured.median);
            [measured.what.clone(), median, measured.unit.to_owned(), values]
        });
        formatter.write_str(&table(["", "median", "", "runs"], rows.collect(), &[1]))
    }
}

/// Runs `bench faults`.
///
/// # Errors
/// Fails if the temporary cluster does not start, or does not recover from an injected fault.
pub(crate) async fn run(session: &mut Session, args: FaultsArgs) -> CommandResult {
    let parent = args.tmp.clone().unwrap_or_else(std::env::temp_dir);
    let directory = tempfile::Builder::new().prefix("doldam-bench-").tempdir_in(&parent);
    let directory = directory.map_err(CommandError::local("create a directory in", parent))?;
    let settings = format!("[namenode]\ndead_after = \"{}ms\"\n", args.dead_after.as_millis());
    session.progress.start("bench");
    let measured = measure_all(session, &args, directory.path(), &settings).await;
    session.progress.finish();
    let results = measured?.into_iter().map(|(what, unit, values)| Measured {
        what,
        unit,
        median: median(&values),
        values,
    });
    let record = FaultsRecord {
        bytes: args.size,
        block_bytes: args.block_size,
        files: args.files,
        dead_after_secs: args.dead_after.as_secs_f64(),
        results: results.collect(),
    };
    session.output.record(&record)?;
    Ok(ExitCode::Done)
}

async fn measure_all(
    session: &Session,
    args: &FaultsArgs,
    directory: &std::path::Path,
    settings: &str,
) -> Result<Vec<measure::Series>, CommandError> {
    let cluster = cluster::Cluster::start(session, directory, DATANODES, settings).await?;
    let mut measurements =
        Measurements::prepare(session, cluster, directory, args.size, args.block_size).await?;
    for _ in 0..args.runs {
        measurements.transfers().await?;
        measurements.small_operations().await?;
        measurements.repair().await?;
    }
    measurements.make_files(args.files).await?;
    for _ in 0..args.runs {
        measurements.restart().await?;
    }
    Ok(measurements.into_series())
}
