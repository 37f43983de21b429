//! Measures this machine's limits: the raw disk, network and hashing work of the file system, without the file system.
//!
//! ```text
//! cargo bench -p doldam-integration-tests --no-default-features --bench limits -- [--dir DIR] [--json FILE]
//! ```
//! Each output line is one workload: its median rate over the rounds, and the process's CPU seconds per GiB or per
//! thousand calls. Each round runs all workloads in turn, so that a drift in the machine's speed affects them equally.
//! The first round is a warm-up. Compare a Doldam figure with the line for the same workload from the same run.
//!
//! Each file is newly created, and the previous one is deleted once the next exists, as happens with blocks. This
//! matters because, on a virtual machine, recently freed memory is cheap to touch and other memory is not. A workload
//! that keeps its files, as an upload does, runs twice. Its files are deleted after each timed run, so the second run,
//! which is the one reported, reuses their memory.
//!
//! `--direct-put FILE` instead measures the limit of a synced put with three replicas, once and without a warm-up.

#![expect(clippy::print_stdout, reason = "its output")]

mod append;
mod direct;
mod disk;
mod grpc;
mod random;
mod stream;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::Parser;
use doldam_runtime::Seams;
use serde::Serialize;

/// A result with any error type. Every error ends the benchmark.
type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const GIB: f64 = (1_u64 << 30) as f64;

/// Measure this machine's raw disk, network and hashing limits.
#[derive(Debug, Parser)]
struct Arguments {
    /// Directory for the benchmark's files [default: the system's temporary directory].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// MiB that each throughput workload transfers.
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Number of operations in each gRPC, random read and append workload.
    #[arg(long, default_value_t = 50_000)]
    calls: u64,
    /// Number of measured rounds, after one warm-up round.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Instead, compare buffer sizes and hashing threads in a three-hop pipeline that hashes and writes.
    #[arg(long)]
    choices: bool,
    /// Instead, store this file once through three hops that hash it, write it with direct I/O and sync it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["mib", "calls", "rounds", "choices", "only"])]
    direct_put: Option<PathBuf>,
    /// Run only the workloads whose name contains this text.
    #[arg(long, default_value = "")]
    only: String,
    /// Also write the results to this JSON file.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Passed by `cargo bench`, and ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The amount of work per round, and the directory in which to do it.
struct Bench {
    seams: Seams,
    dir: tempfile::TempDir,
    bytes: u64,
    calls: u64,
}

/// The results of all rounds of one workload.
#[derive(Debug, Serialize)]
struct Row {
    /// The workload's name.
    what: &'static str,
    /// `MB/s`, `reads/s`, `calls/s` or `appends/s`.
    unit: &'static str,
    /// The rate in each round.
    rates: Vec<f64>,
    /// CPU seconds per GiB, or per thousand calls, in each round.
    cpu: Vec<f64>,
}

/// A function that runs one workload.
type Work = fn(&Bench) -> Outcome<()>;

/// The name, unit and function of each workload, in the order in which they run.
const KINDS: &[(&str, &str, Work)] = &[
    ("copy of a file in the page cache", "MB/s", disk::copy),
    ("write of a file, 1 MiB at a time", "MB/s", disk::write),
    ("write of a file, synced at its end", "MB/s", disk::write_synced),
    ("loopback stream", "MB/s", stream::one_hop),
    ("three hops, forwarded", "MB/s", stream::three_hops),
    ("three hops, forwarded and hashed", "MB/s", stream::three_hops_hashed),
    ("three hops, forwarded, hashed and written", "MB/s", stream::three_hops_written),
    ("three hops, the same, synced at the end of each block", "MB/s", stream::three_hops_synced),
    ("three hops, hashed and written to files that stay", "MB/s", stream::three_hops_kept),
    ("one hop, hashed and written", "MB/s", stream::one_hop_written),
    ("a cached file, sent and hashed", "MB/s", stream::read_hashed),
    ("a cached file, sent, hashed and written", "MB/s", stream::read_written),
    ("random reads of 64 KiB, hashed, 1 concurrent", "reads/s", random::one),
    ("random reads of 64 KiB, hashed, 8 concurrent", "reads/s", random::eight),
    ("gRPC, 1 call in flight", "calls/s", grpc::one),
    ("gRPC, 32 calls in flight, 1 connection", "calls/s", grpc::many),
    ("gRPC, 32 calls in flight, 2 connections", "calls/s", grpc::many_on_two),
    ("appends, synced, 1 producer", "appends/s", append::one),
    ("appends, synced together, 32 producers", "appends/s", append::many),
];

/// Alternative designs for a datanode's write path, compared by `--choices`.
const CHOICES: &[(&str, &str, Work)] = &[
    ("64 KiB at a time", "MB/s", stream::three_hops_64_kib),
    ("256 KiB at a time", "MB/s", stream::three_hops_256_kib),
    ("1 MiB at a time", "MB/s", stream::three_hops_written),
    ("4 MiB at a time", "MB/s", stream::three_hops_4_mib),
    ("1 MiB at a time, hashed by another thread", "MB/s", stream::three_hops_hashed_apart),
];

fn main() -> Outcome<()> {
    let arguments = Arguments::parse();
    let parent = arguments.dir.clone().unwrap_or_else(std::env::temp_dir);
    let dir = tempfile::Builder::new().prefix("limits-").tempdir_in(parent)?;
    let bytes = match &arguments.direct_put {
        Some(source) => fs::metadata(source)?.len(),
        None => arguments.mib << 20,
    };
    if bytes == 0 {
        return Err("cannot measure a transfer of 0 bytes".into());
    }
    let bench = Bench { seams: Seams::system(), dir, bytes, calls: arguments.calls };
    fs::create_dir(bench.files())?;
    let rows = match &arguments.direct_put {
        Some(source) => vec![direct_put(&bench, source)?],
        None => all_rounds(&bench, &arguments)?,
    };
    for row in &rows {
        println!(
            "{:<56} {:>9.0} {:<9} {:>6.2} CPU s",
            row.what,
            median(&row.rates),
            row.unit,
            median(&row.cpu)
        );
    }
    if let Some(path) = &arguments.json {
        fs::write(path, serde_json::to_vec_pretty(&rows)?)?;
    }
    Ok(())
}

fn direct_put(bench: &Bench, source: &Path) -> Outcome<Row> {
    let (what, unit) = ("three hops, hashed, written with direct I/O and synced", "MB/s");
    let (rate, cpu) = bench.measure_once(unit, |bench| Ok(direct::put(source, &bench.files())?))?;
    Ok(Row { what, unit, rates: vec![rate], cpu: vec![cpu] })
}

fn all_rounds(bench: &Bench, arguments: &Arguments) -> Outcome<Vec<Row>> {
    let kinds = if arguments.choices { CHOICES } else { KINDS }.iter();
    let kinds: Vec<_> = kinds.filter(|(what, ..)| what.contains(&arguments.only)).collect();
    let rows = kinds.iter().map(|(what, unit, _)| Row { what, unit, rates: vec![], cpu: vec![] });
    let mut rows: Vec<Row> = rows.collect();
    for round in 0..=arguments.rounds {
        for ((_, unit, work), row) in kinds.iter().copied().zip(&mut rows) {
            let (rate, cpu) = bench.measure(unit, *work)?;
            if round > 0 {
                row.rates.push(rate);
                row.cpu.push(cpu);
            }
        }
    }
    Ok(rows)
}

impl Bench {
    /// Returns the directory for files that a workload keeps, which are deleted after it is timed.
    fn files(&self) -> PathBuf {
        self.dir.path().join("files")
    }

    fn measure(&self, unit: &str, work: Work) -> Outcome<(f64, f64)> {
        let first = self.measure_once(unit, work)?;
        if !self.delete_files()? {
            return Ok(first);
        }
        let second = self.measure_once(unit, work)?;
        self.delete_files()?;
        Ok(second)
    }

    /// Deletes the files that a workload kept, and returns whether there were any.
    fn delete_files(&self) -> io::Result<bool> {
        let mut any = false;
        for file in fs::read_dir(self.files())? {
            fs::remove_file(file?.path())?;
            any = true;
        }
        Ok(any)
    }

    /// Runs `work` once. Returns its rate, and the CPU seconds per GiB or per thousand calls.
    fn measure_once(
        &self,
        unit: &str,
        work: impl FnOnce(&Self) -> Outcome<()>,
    ) -> Outcome<(f64, f64)> {
        let (began, cpu) = (self.seams.clock.now(), cpu_secs()?);
        work(self)?;
        let secs = self.seams.clock.now().saturating_sub(began).as_secs_f64();
        let cpu = cpu_secs()? - cpu;
        Ok(if unit == "MB/s" {
            let bytes = self.bytes as f64;
            (bytes / 1e6 / secs, cpu * GIB / bytes)
        } else {
            let calls = self.calls as f64;
            (calls / secs, cpu * 1000.0 / calls)
        })
    }
}

/// CPU time of this process, to the hundredth of a second.
fn cpu_secs() -> io::Result<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    // Skip the process name, which may contain any character but ends at the last parenthesis.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok());
    Ok(ticks.sum::<f64>() / 100.0)
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}
