//! Measures how cost grows with scale. It produces the data for the charts in `docs/benchmarks.md`.
//!
//! ```text
//! cargo bench -p doldam-integration-tests --no-default-features --bench scale -- [PART] [--quick] [--out DIR]
//! ```
//! Without a part, all parts are measured in turn. Each writes `scale-<part>.json` to the `--out` directory, and
//! `integration-tests/benches/scale/plot.py` turns those files into charts and tables. A size that does not fit on the
//! disk (20 GB for ten million files) or takes too long is skipped, and the results record that.
//!
//! - [`files`]: memory, restart time and call rates of a namenode with ten thousand to ten million files.
//! - [`listing`]: listing one directory with up to a million entries.
//! - [`heartbeats`]: 1 to 1,000 datanodes that together hold ten million blocks.
//! - [`streams`]: transfers with 1 to 64 concurrent streams.
//! - [`stripes`]: the metadata and the scan of one and ten million erasure-coded blocks.
//! - [`large`]: the goals for ten million files and 1,000 datanodes, with a store that is larger than memory.
//! - [`slow_datanode`]: the latency of writes while one of 30 datanodes has a slow link.

#![expect(clippy::print_stdout, reason = "its output")]

mod counted_net;
mod datanode;
mod files;
mod fill;
mod heartbeats;
mod large;
mod listing;
mod load;
mod machine;
mod namenode;
mod rack_loss;
mod slow_datanode;
mod streams;
mod stripes;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};
use serde::Serialize;

use self::machine::Circumstances;

/// Any error. Every error ends the benchmark.
type Failure = Box<dyn std::error::Error + Send + Sync>;
type Outcome<T> = Result<T, Failure>;

/// Measure how cost grows with scale.
#[derive(Debug, Parser)]
struct Arguments {
    /// The part to measure [default: all parts].
    #[command(subcommand)]
    part: Option<Part>,
    /// Use small sizes for a smoke test. The figures are meaningless.
    #[arg(long, global = true)]
    quick: bool,
    /// Maximum number of files, which is also the maximum total number of blocks.
    #[arg(long, global = true, default_value_t = 10_000_000)]
    files_max: u64,
    /// Directory for namenode and datanode state [default: the system's temporary directory].
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    /// Directory for the results [default: docs/benchmarks of this repository].
    #[arg(long, global = true)]
    out: Option<PathBuf>,
    /// A writable memory cgroup, below which `large` limits each namenode to 1 GiB.
    #[arg(long, global = true)]
    cgroup: Option<PathBuf>,
    /// Keep the namespace of `large` in this directory, and run on a copy. Later runs of the same size reuse it.
    #[arg(long, global = true)]
    filled: Option<PathBuf>,
    /// Run only these phases of `large`, in this order [default: all].
    #[arg(long, global = true, value_enum, value_delimiter = ',')]
    phases: Vec<large::Phase>,
    /// Passed by `cargo bench`, and ignored.
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

/// A part of the benchmark.
#[derive(Debug, Clone, Subcommand)]
enum Part {
    /// Measure metadata operations with increasing numbers of files.
    Files,
    /// Measure listing a directory with increasing numbers of entries.
    Listing,
    /// Measure heartbeats from increasing numbers of datanodes.
    Heartbeats,
    /// Measure increasing numbers of concurrent transfers.
    Streams,
    /// Measure the cost of erasure-coded blocks for the namenode.
    Stripes,
    /// Check the goals for a large cluster whose store exceeds the memory.
    Large,
    /// Measure writes while one datanode is slow.
    SlowDatanode,
    /// Populate a namenode directory. Used internally by the other parts.
    #[command(hide = true)]
    Fill(fill::Filling),
    /// List a directory and print the time and memory used. Used internally by the other parts.
    #[command(hide = true)]
    List(listing::Listing),
}

/// The size limits and directories of a benchmark run.
struct Plan {
    quick: bool,
    files_max: u64,
    dir: tempfile::TempDir,
    out: PathBuf,
    cgroup: Option<PathBuf>,
    filled: Option<PathBuf>,
    phases: Vec<large::Phase>,
}

/// The results of one benchmark part, with one point per size.
struct Curve<T> {
    points: Vec<T>,
    /// The sizes that were skipped, each with the reason.
    left_out: Vec<String>,
}

impl<T> Curve<T> {
    fn new() -> Self {
        Self { points: Vec::new(), left_out: Vec::new() }
    }

    fn leave_out(&mut self, what: &str, why: &str) {
        println!("left out: {what}: {why}");
        self.left_out.push(format!("{what}: {why}"));
    }
}

impl Plan {
    fn of(arguments: &Arguments) -> Outcome<Self> {
        let parent = arguments.dir.clone().unwrap_or_else(std::env::temp_dir);
        let of_repository = || {
            Path::new(env!("CARGO_MANIFEST_DIR")).parent().map(|root| root.join("docs/benchmarks"))
        };
        let out = arguments.out.clone().or_else(of_repository).ok_or("name a folder with --out")?;
        fs::create_dir_all(&out)?;
        let dir = tempfile::Builder::new().prefix("scale-").tempdir_in(parent)?;
        Ok(Self {
            quick: arguments.quick,
            files_max: arguments.files_max,
            dir,
            out,
            cgroup: arguments.cgroup.clone(),
            filled: arguments.filled.clone(),
            phases: arguments.phases.clone(),
        })
    }

    /// Returns the numbers of files to measure.
    fn file_counts(&self) -> &'static [u64] {
        if self.quick { &[2_000, 20_000] } else { &[10_000, 100_000, 1_000_000, 10_000_000] }
    }

    /// Returns the temporary directory, which is deleted when the benchmark ends.
    fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of the namenode's log file.
    fn log(&self) -> PathBuf {
        self.folder().join("namenode.log")
    }

    fn write<T: Serialize>(
        &self,
        part: &str,
        before: &Circumstances,
        Curve { points, left_out }: &Curve<T>,
    ) -> Outcome<()> {
        #[derive(Serialize)]
        struct Figures<'a, T> {
            circumstances: &'a Circumstances,
            left_out: &'a [String],
            points: &'a [T],
        }
        let path = self.out.join(format!("scale-{part}.json"));
        let figures = Figures { circumstances: before, left_out, points };
        let mut json = serde_json::to_string_pretty(&figures)?;
        json.push('\n');
        Ok(fs::write(path, json)?)
    }
}

/// Prints a result as one line of JSON, to show progress.
fn say(point: &impl Serialize) {
    if let Ok(json) = serde_json::to_string(point) {
        println!("{json}");
    }
}

fn main() -> Outcome<()> {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(run(&arguments))
}

async fn run(arguments: &Arguments) -> Outcome<()> {
    let parts = match &arguments.part {
        Some(Part::Fill(filling)) => return filling.run().await,
        Some(Part::List(listing)) => return listing.run().await,
        Some(part) => vec![part.clone()],
        None => vec![
            Part::Streams,
            Part::Listing,
            Part::Files,
            Part::Heartbeats,
            Part::Stripes,
            Part::SlowDatanode,
            Part::Large,
        ],
    };
    let plan = Plan::of(arguments)?;
    for part in parts {
        let before = Circumstances::now(plan.quick)?;
        match part {
            Part::Files => plan.write("files", &before, &files::measure(&plan).await?)?,
            Part::Listing => plan.write("listing", &before, &listing::measure(&plan).await?)?,
            Part::Heartbeats => {
                plan.write("heartbeats", &before, &heartbeats::measure(&plan).await?)?;
            }
            Part::Streams => plan.write("streams", &before, &streams::measure(&plan).await?)?,
            Part::Stripes => plan.write("stripes", &before, &stripes::measure(&plan).await?)?,
            Part::Large => {
                let mut figures = Curve::new();
                let ended = Box::pin(large::measure(&plan, &mut figures)).await;
                if !figures.points.is_empty() {
                    plan.write("large", &before, &figures)?;
                }
                ended?;
            }
            Part::SlowDatanode => {
                plan.write("slow-datanode", &before, &slow_datanode::measure(&plan).await?)?;
            }
            Part::Fill(_) | Part::List(_) => {}
        }
    }
    Ok(())
}
