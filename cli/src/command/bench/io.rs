//! `bench io`: measures the upload and download throughput of one large file, both in memory and on the local disk.

use std::fmt;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, GetOptions, PutOptions, WriteOptions};
use serde::Serialize;

use super::{ScratchDirectory, median, pattern, write_file};
use crate::args::{ParallelArgs, WriteArgs, parse_bytes, parse_duration, parse_remote};
use crate::command::put::write_options;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::progress::Advance;
use crate::output::size::{human_bytes, megabytes_per_second};
use crate::output::table::table;
use crate::session::Session;

/// Measure upload and download throughput for one large file.
///
/// Each run uploads a file from memory and from the local disk, then downloads it twice: discarding the data, and
/// writing it to the local disk. Prints the MB/s (10⁶ bytes) of each run and the median. All data is deleted
/// afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam bench io
  doldam bench io --size 4GiB --runs 5 --parallel 4
  doldam bench io --replication 1 --durability memory --json")]
pub(crate) struct IoArgs {
    /// Use a file of this size.
    #[arg(long, default_value = "1GiB", value_name = "SIZE", value_parser = parse_bytes)]
    size: u64,

    /// Run each measurement this many times.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,

    /// Work in this cluster directory.
    #[arg(long, default_value = "/", value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,

    /// Keep the local files in this directory [default: the system's temporary directory].
    #[arg(long, value_name = "DIR")]
    tmp: Option<PathBuf>,

    /// Before each upload, delete the previous one, wait this long, and sync this machine's disks. Without a pause,
    /// background work from one upload slows down the next.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pause: Option<Duration>,

    #[command(flatten)]
    write: WriteArgs,

    #[command(flatten)]
    parallel: ParallelArgs,
}

/// Results of the large-file benchmark.
#[derive(Debug, Serialize)]
struct IoRecord {
    /// File size in bytes.
    bytes: u64,
    /// Replication factor.
    replication: u32,
    /// Block size in bytes.
    block_bytes: u64,
    /// Durability level of the uploads.
    durability: String,
    /// Number of blocks transferred concurrently; `None` if the client's default was used.
    parallel: Option<usize>,
    /// Measurements, in the order they were taken.
    results: Vec<Measured>,
}

/// The results for one kind of transfer.
#[derive(Debug, Serialize)]
struct Measured {
    /// `put from memory`, `put from file`, `get to nowhere` or `get to file`.
    what: &'static str,
    /// Throughput of each run in MB/s.
    megabytes_per_second: Vec<f64>,
    /// Median throughput in MB/s.
    median: f64,
}

impl fmt::Display for IoRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            formatter,
            "{}, replication {}, blocks of {}, durability {}; MB/s:",
            human_bytes(self.bytes),
            self.replication,
            human_bytes(self.block_bytes),
            self.durability
        )?;
        let rows = self.results.iter().map(|measured| {
            let runs = measured.megabytes_per_second.iter().map(|rate| format!("{rate:.0}"));
            let runs = runs.collect::<Vec<_>>().join("  ");
            [measured.what.to_owned(), format!("{:.0}", measured.median), runs]
        });
        formatter.write_str(&table(["", "median", "runs"], rows.collect(), &[1]))
    }
}

/// Runs `bench io`.
///
/// # Errors
/// Fails if any transfer fails.
pub(crate) async fn run(session: &mut Session, args: IoArgs) -> CommandResult {
    let settings = session.settings.clone().with_write(&args.write).with_parallel(&args.parallel);
    let directory = local_dir(&args)?;
    let client = session.connect().await?;
    let workplace = ScratchDirectory::make(session, &client, &args.path).await?;
    session.progress.start("bench");
    let bench = Bench {
        session,
        client: &client,
        options: WriteOptions { overwrite: true, ..write_options(&settings) },
        parallel: settings.parallel,
        remote: workplace.child("file"),
        local: directory.path(),
        bytes: args.size,
        pause: args.pause,
    };
    let measured = bench.measure(args.runs).await;
    session.progress.finish();
    let removed = workplace.remove(&client).await;
    let record = measured?;
    session.output.record(&record)?;
    removed?;
    Ok(ExitCode::Done)
}

/// Reads the whole file to load it into the page cache, from which it may have been evicted since it was written.
async fn read_through(path: &Path) -> Result<(), CommandError> {
    let source = path.to_owned();
    let read = move || std::io::copy(&mut std::fs::File::open(source)?, &mut std::io::sink());
    let read = tokio::task::spawn_blocking(read).await;
    let read = read.unwrap_or_else(|stopped| Err(std::io::Error::other(stopped)));
    read.map(drop).map_err(CommandError::local("read", path))
}

fn local_dir(args: &IoArgs) -> Result<tempfile::TempDir, CommandError> {
    let parent = args.tmp.clone().unwrap_or_else(std::env::temp_dir);
    let directory = tempfile::Builder::new().prefix("doldam-bench-").tempdir_in(&parent);
    directory.map_err(CommandError::local("create a directory in", parent))
}

struct Bench<'a> {
    session: &'a Session,
    client: &'a Client,
    options: WriteOptions,
    parallel: Option<usize>,
    remote: String,
    local: &'a Path,
    bytes: u64,
    pause: Option<Duration>,
}

impl Bench<'_> {
    async fn measure(&self, runs: u32) -> Result<IoRecord, CommandError> {
        let pattern = Arc::new(pattern(self.session));
        let source = self.local.join("source");
        self.write_source(&source, Arc::clone(&pattern)).await?;
        let kinds = ["put from memory", "put from file", "get to nowhere", "get to file"];
        let mut rates: [Vec<f64>; 4] = Default::default();
        for _ in 0..runs {
            for (kind, rates) in kinds.iter().zip(&mut rates) {
                // Always download to a new file: when a rename replaces a file, ext4 first writes the new file to disk.
                self.remove_copy()?;
                if let Some(pause) = self.pause
                    && kind.starts_with("put")
                {
                    self.rest(pause).await?;
                }
                if *kind == "put from file" {
                    read_through(&source).await?;
                }
                self.session.progress.expect_file(self.bytes);
                let progress = self.session.progress.start_file(kind, Some(self.bytes));
                let advance = progress.advance();
                let start = self.session.now();
                match *kind {
                    "put from memory" => {
                        let (path, options) = (&self.remote, self.options.clone());
                        write_file(self.client, path, options, &pattern, self.bytes, &*advance)
                            .await?;
                    }
                    "put from file" => self.put_file(&source, advance).await?,
                    "get to nowhere" => self.get_nowhere(&advance).await?,
                    _ => self.get_file(advance).await?,
                }
                rates.push(megabytes_per_second(self.bytes, self.session.seconds_since(start)));
                progress.done();
            }
        }
        let status = self.client.stat(&self.remote).await;
        let status = status.map_err(CommandError::cluster("stat", &self.remote))?;
        let results = kinds.into_iter().zip(rates).map(|(what, rates)| Measured {
            what,
            median: median(&rates),
            megabytes_per_second: rates,
        });
        Ok(IoRecord {
            bytes: self.bytes,
            replication: status.replication,
            block_bytes: status.block_bytes,
            durability: self.options.durability.to_string(),
            parallel: self.parallel,
            results: results.collect(),
        })
    }

    /// Deletes the previous upload, waits for `pause` so that the datanodes can delete its replicas, and syncs the
    /// local disks.
    async fn rest(&self, pause: Duration) -> Result<(), CommandError> {
        let deleted = self.client.delete(&self.remote, false).await;
        if let Err(error) = deleted
            && !error.is_not_found()
        {
            return Err(CommandError::cluster("delete", &self.remote)(error));
        }
        tokio::time::sleep(pause).await;
        let written = tokio::task::spawn_blocking(rustix::fs::sync).await;
        written.map_err(|stopped| CommandError::local("write back", self.local)(stopped.into()))
    }

    async fn write_source(&self, path: &Path, pattern: Arc<Vec<u8>>) -> Result<(), CommandError> {
        let (target, bytes) = (path.to_owned(), self.bytes);
        let written = tokio::task::spawn_blocking(move || {
            let mut file = std::fs::File::create(target)?;
            let mut left = bytes;
            while left > 0 {
                let count = left.min(pattern.len() as u64);
                file.write_all(&pattern[..count as usize])?;
                left -= count;
            }
            // Sync now, or the first run would be slowed by the writeback of this file.
            file.sync_all()
        })
        .await;
        let written = written.unwrap_or_else(|stopped| Err(std::io::Error::other(stopped)));
        written.map_err(CommandError::local("write", path))
    }

    async fn put_file(&self, source: &Path, advance: Advance) -> Result<(), CommandError> {
        let mut options = PutOptions::default();
        options.create = self.options.clone();
        options.progress = Some(advance);
        options.parallel = self.parallel.unwrap_or(options.parallel);
        let put = self.client.put_file(source, &self.remote, options).await;
        put.map(drop).map_err(CommandError::cluster("store", &self.remote))
    }

    fn copy(&self) -> PathBuf {
        self.local.join("copy")
    }

    fn remove_copy(&self) -> Result<(), CommandError> {
        match std::fs::remove_file(self.copy()) {
            Err(cause) if cause.kind() != std::io::ErrorKind::NotFound => {
                Err(CommandError::local("remove", self.copy())(cause))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn get_nowhere(&self, advance: &Advance) -> Result<(), CommandError> {
        let error = || CommandError::cluster("read", &self.remote);
        let mut reader = self.client.open(&self.remote).await.map_err(error())?;
        while let Some(chunk) = reader.read_chunk().await.map_err(error())? {
            advance(chunk.len() as u64);
        }
        Ok(())
    }

    async fn get_file(&self, advance: Advance) -> Result<(), CommandError> {
        let mut options = GetOptions::default();
        options.progress = Some(advance);
        options.parallel = self.parallel.unwrap_or(options.parallel);
        let got = self.client.get_file(&self.remote, &self.copy(), options).await;
        got.map(drop).map_err(CommandError::cluster("get", &self.remote))
    }
}
