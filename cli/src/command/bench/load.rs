//! `bench load`: runs a mix of operations at a fixed rate, regardless of how fast the cluster responds.
//!
//! The load is an open loop: each operation starts at its scheduled time, even if earlier ones have not finished, and
//! its latency is measured from that time. A stall therefore shows in the latency of every operation that it delays,
//! not only in the one that was running. This avoids coordinated omission (Gil Tene, "How NOT to Measure Latency").

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, FileWriter, WriteOptions};
use doldam_runtime::clock::{Clock, Uptime};
use doldam_runtime::random::Random;
use doldam_runtime::tasks::spawn_detached;
use futures::TryStreamExt;
use serde::Serialize;
use tokio::sync::{Mutex, Semaphore, mpsc};

use super::small::{put_small, read_small};
use super::workers::{Latencies, LatencySummary, stopped, whole_rate};
use super::{ScratchDirectory, pattern};
use crate::args::{WriteArgs, parse_bytes, parse_remote};
use crate::command::put::write_options;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{grouped, human_bytes};
use crate::output::table::table;
use crate::session::Session;

/// A timer may fire this late. Such a delay is caused by this program, so it is not counted as cluster latency.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// The number of distinct values from which a random fraction is drawn.
const RANDOM_RANGE: u64 = 1 << 32;

/// Measure the latency of a mixed workload at a fixed rate.
///
/// Operations start at random times, at the given average rate, even if earlier ones are still running. Latency is
/// measured from each operation's scheduled start. All data is deleted afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam bench load
  doldam bench load --rate 2000 --seconds 60
  doldam bench load --mix read=70,write=10,stat=20 --size 64KiB --json")]
pub(crate) struct LoadArgs {
    /// Start this many operations per second.
    #[arg(long, default_value_t = 200, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,

    /// Run for this many seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=86_400))]
    seconds: u32,

    /// Set the relative weights of the operations stat, list, read, write and sync (a synced append to a log).
    #[arg(long, default_value = "stat=40,list=10,read=40,write=10", value_name = "MIX")]
    mix: Mix,

    /// Read and write files of this size.
    #[arg(long, default_value = "64KiB", value_name = "SIZE", value_parser = parse_bytes)]
    size: u64,

    /// Create this many files to stat and read.
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    files: u64,

    /// Run at most this many operations concurrently. Further operations wait, which adds to their latency.
    #[arg(long, default_value_t = 1024, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    in_flight: u32,

    /// Work in this cluster directory.
    #[arg(long, default_value = "/", value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,

    #[command(flatten)]
    write: WriteArgs,
}

/// A kind of operation in the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Stat,
    List,
    Read,
    Write,
    Sync,
}

impl Operation {
    const ALL: [Self; 5] = [Self::Stat, Self::List, Self::Read, Self::Write, Self::Sync];

    fn name(self) -> &'static str {
        match self {
            Self::Stat => "stat",
            Self::List => "list",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
        }
    }
}

/// The relative weight of each operation.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Mix(BTreeMap<Operation, u32>);

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut mix = BTreeMap::new();
        for part in text.split(',') {
            let (name, share) = part
                .split_once('=')
                .ok_or(format!("invalid entry {part:?}: expected NAME=SHARE"))?;
            let operation = Operation::ALL.into_iter().find(|operation| operation.name() == name);
            let operation = operation.ok_or(format!(
                "unknown operation {name:?}: expected stat, list, read, write or sync"
            ))?;
            let share: u16 = share.parse().map_err(|_| format!("invalid share: {share:?}"))?;
            if mix.insert(operation, u32::from(share)).is_some() {
                return Err(format!("{name} is specified twice"));
            }
        }
        if mix.values().all(|share| *share == 0) {
            return Err("at least one share must be greater than 0".to_owned());
        }
        Ok(Self(mix))
    }
}

impl Mix {
    fn draw(&self, chance: &dyn Random) -> Operation {
        let mut left = chance.below(u64::from(self.0.values().sum::<u32>()));
        for (operation, share) in &self.0 {
            match left.checked_sub(u64::from(*share)) {
                Some(rest) => left = rest,
                None => return *operation,
            }
        }
        unreachable!("the random number is below the sum of the shares")
    }
}

/// Results of the mixed-workload benchmark.
#[derive(Debug, Serialize)]
struct LoadRecord {
    /// Requested operations per second.
    rate: u32,
    /// Seconds during which operations were started.
    seconds: u32,
    /// Seconds until the last operation finished.
    took_seconds: f64,
    /// Size of each file in bytes.
    bytes: u64,
    /// Results for each operation.
    operations: Vec<Measured>,
}

/// The results for one kind of operation.
#[derive(Debug, Serialize)]
struct Measured {
    /// Name of the operation.
    operation: &'static str,
    /// Number of calls.
    calls: u64,
    /// Number of failed calls.
    failures: u64,
    /// Latency from the scheduled start of a call to its completion.
    #[serde(flatten)]
    latencies: LatencySummary,
}

impl fmt::Display for LoadRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            formatter,
            "{} operations per second for {} s, files of {}; latencies in ms, from each scheduled start:",
            whole_rate(f64::from(self.rate)),
            self.seconds,
            human_bytes(self.bytes)
        )?;
        let rows = self.operations.iter().map(|measured| {
            let [p50, p99, p999, max] = measured.latencies.columns();
            let (calls, failures) = (grouped(measured.calls), grouped(measured.failures));
            [measured.operation.to_owned(), calls, failures, p50, p99, p999, max]
        });
        let [p50, p99, p999, max] = LatencySummary::HEADER;
        let header = ["operation", "calls", "failed", p50, p99, p999, max];
        formatter.write_str(&table(header, rows.collect(), &[1, 2, 3, 4, 5, 6]))
    }
}

/// Runs `bench load`.
///
/// # Errors
/// Fails if the test files cannot be created. If operations fail, the first failure is returned after the results are
/// printed.
pub(crate) async fn run(session: &mut Session, args: LoadArgs) -> CommandResult {
    let settings = session.settings.clone().with_write(&args.write);
    let client = session.connect().await?;
    let workplace = ScratchDirectory::make(session, &client, &args.path).await?;
    let target = prepare(session, &client, &workplace, &args, write_options(&settings)).await;
    let outcome = match target {
        Ok(target) => {
            let target = Arc::new(target);
            let outcome = load(session, &target, &args).await;
            let log = target.log.lock().await.take();
            if let Some(log) = log {
                _ = log.close().await; // Each append has reported its own result.
            }
            outcome
        }
        Err(error) => Err(error),
    };
    let removed = workplace.remove(&client).await;
    let (record, failure) = outcome?;
    session.output.record(&record)?;
    removed?;
    failure.map_or(Ok(ExitCode::Done), Err)
}

/// The client, directory and file content that the operations use.
struct Target {
    client: Client,
    base: String,
    content: Vec<u8>,
    options: WriteOptions,
    /// The file to which `sync` appends. The first such call creates it.
    log: Mutex<Option<FileWriter>>,
}

async fn prepare(
    session: &Session,
    client: &Client,
    workplace: &ScratchDirectory,
    args: &LoadArgs,
    options: WriteOptions,
) -> Result<Target, CommandError> {
    let mut content = pattern(session);
    content.truncate(args.size as usize);
    let (client, base) = (client.clone(), workplace.path.to_string());
    let target = Target { client, base, content, options, log: Mutex::default() };
    for number in 0..args.files {
        put_small(&target.client, &target.read(number), target.options.clone(), &target.content)
            .await?;
    }
    Ok(target)
}

impl Target {
    /// Returns the path of the prepared file with this number.
    fn read(&self, number: u64) -> String {
        format!("{}/r{number}", self.base)
    }

    /// Performs one operation. For a stat or a read, `file` selects one of the prepared files. A write creates a new
    /// file that is named after `number`, the sequence number of the call.
    async fn call(&self, operation: Operation, file: u64, number: u64) -> Result<(), CommandError> {
        let path = self.read(file);
        match operation {
            Operation::Stat => {
                let found = self.client.stat(&path).await;
                found.map(drop).map_err(CommandError::cluster("stat", path))
            }
            Operation::List => {
                let listed = self.client.list(&self.base).try_for_each(async |_| Ok(())).await;
                listed.map_err(CommandError::cluster("list", &self.base))
            }
            Operation::Read => read_small(&self.client, &path, self.content.len()).await,
            Operation::Write => {
                let path = format!("{}/w{number}", self.base);
                put_small(&self.client, &path, self.options.clone(), &self.content).await
            }
            Operation::Sync => Box::pin(self.append_to_log()).await,
        }
    }

    async fn append_to_log(&self) -> Result<(), CommandError> {
        let path = format!("{}/log", self.base);
        let error = || CommandError::cluster("store", &path);
        let mut log = self.log.lock().await;
        let writer = if let Some(writer) = log.take() {
            writer
        } else {
            self.client.create(&path).options(self.options.clone()).open().await.map_err(error())?
        };
        let writer = log.insert(writer);
        writer.write_chunk(&self.content).await.map_err(error())?;
        writer.sync().await.map_err(error())
    }
}

/// A finished call: its operation, its latency and its result.
type FinishedCall = (Operation, Duration, Result<(), CommandError>);

/// Starts each operation at its scheduled time and collects the results.
async fn load(
    session: &Session,
    target: &Arc<Target>,
    args: &LoadArgs,
) -> Result<(LoadRecord, Option<CommandError>), CommandError> {
    let (ended, results) = mpsc::unbounded_channel();
    let start = session.now();
    let gathering = spawn_detached("bench", gather(results));
    begin_all(session, target, args, start, ended).await;
    let (operations, failure) = gathering.await.map_err(|_panicked| stopped("load"))?;
    let record = LoadRecord {
        rate: args.rate,
        seconds: args.seconds,
        took_seconds: session.seconds_since(start),
        bytes: args.size,
        operations,
    };
    Ok((record, failure))
}

async fn begin_all(
    session: &Session,
    target: &Arc<Target>,
    args: &LoadArgs,
    start: Uptime,
    ended: mpsc::UnboundedSender<FinishedCall>,
) {
    let (clock, random) = (&session.seams.clock, &session.seams.random);
    let in_flight = Arc::new(Semaphore::new(args.in_flight as usize));
    let (mut due, mut number) = (Duration::ZERO, 0);
    while due < Duration::from_secs(u64::from(args.seconds)) {
        let waiting = (start + due).saturating_sub(clock.now());
        tokio::time::sleep(waiting).await;
        let permit = Arc::clone(&in_flight).acquire_owned().await;
        let begun = latency_start(start + due, clock.now());
        let (operation, file) = (args.mix.draw(&**random), random.below(args.files));
        let target = Arc::clone(target);
        let clock = Arc::clone(clock);
        let ended = ended.clone();
        spawn_detached("bench", async move {
            let result = target.call(operation, file, number).await;
            drop(permit);
            // The receiver is gone only if `gather` panicked, which is reported separately.
            _ = ended.send((operation, took(&*clock, begun), result));
        });
        number += 1;
        due += gap(&**random, args.rate);
    }
}

/// Returns the time from which a call's latency is measured: its scheduled time `due`, or `now` if the call is late by
/// no more than `TIMER_SLACK`.
fn latency_start(due: Uptime, now: Uptime) -> Uptime {
    if now.saturating_sub(due) <= TIMER_SLACK { now } else { due }
}

fn took(clock: &dyn Clock, begun: Uptime) -> Duration {
    clock.now().saturating_sub(begun)
}

/// Returns a random, exponentially distributed delay until the next operation.
fn gap(random: &dyn Random, rate: u32) -> Duration {
    let chance = (random.below(RANDOM_RANGE) + 1) as f64 / RANDOM_RANGE as f64;
    Duration::from_secs_f64(-chance.ln() / f64::from(rate))
}

async fn gather(
    mut results: mpsc::UnboundedReceiver<FinishedCall>,
) -> (Vec<Measured>, Option<CommandError>) {
    let mut found: BTreeMap<Operation, (u64, u64, Latencies)> = BTreeMap::new();
    let mut failure = None;
    while let Some((operation, took, result)) = results.recv().await {
        let (calls, failures, latencies) =
            found.entry(operation).or_insert_with(|| (0, 0, Latencies::new()));
        *calls += 1;
        match result {
            Ok(()) => latencies.record(took),
            Err(error) => {
                *failures += 1;
                failure = failure.or(Some(error));
            }
        }
    }
    let measured = found.into_iter().map(|(operation, (calls, failures, latencies))| Measured {
        operation: operation.name(),
        calls,
        failures,
        latencies: latencies.summary(),
    });
    (measured.collect(), failure)
}

#[cfg(test)]
mod tests {
    use doldam_runtime::random::SeededRandom;

    use super::*;

    #[test]
    fn operations_are_drawn_in_proportion_to_their_weights() {
        let mix: Mix = "read=3,stat=1,list=0".parse().unwrap();
        let chance = SeededRandom::new(1);
        let drawn: Vec<Operation> = (0..4000).map(|_| mix.draw(&chance)).collect();
        let count = |wanted| drawn.iter().filter(|operation| **operation == wanted).count();
        assert!((2800..3200).contains(&count(Operation::Read)), "{}", count(Operation::Read));
        assert_eq!(count(Operation::Read) + count(Operation::Stat), 4000);
    }

    #[test]
    fn an_invalid_mix_is_refused_with_a_reason() {
        for text in ["", "read", "read=x", "fly=1", "read=0,stat=0", "read=1,read=2"] {
            let refused = text.parse::<Mix>().unwrap_err();
            assert!(!refused.is_empty(), "{text:?}");
        }
    }

    #[test]
    fn random_intervals_average_to_the_requested_rate() {
        let chance = SeededRandom::new(2);
        let all: Duration = (0..10_000).map(|_| gap(&chance, 100)).sum();
        assert!((95.0..105.0).contains(&all.as_secs_f64()), "{all:?}");
    }

    #[test]
    fn the_latency_of_a_stalled_request_counts_from_its_scheduled_start() {
        let at = |millis| Uptime::ZERO + Duration::from_millis(millis);
        assert_eq!(latency_start(at(10), at(11)), at(11));
        assert_eq!(latency_start(at(10), at(500)), at(10));
    }
}
