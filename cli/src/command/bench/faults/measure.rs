//! The measurements of `bench faults`: large transfers and small reads and writes during a datanode failure,
//! re-replication, and a namenode restart.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use doldam_client::{
    Client, ClientError, ClusterReport, GetOptions, PutOptions, WriteOptions, WriteReport,
};
use doldam_runtime::clock::Uptime;
use futures::{FutureExt, StreamExt, TryStreamExt};
use tokio::io::AsyncWriteExt;

use super::cluster::{Cluster, Fault};
use super::watch::Watch;
use crate::error::CommandError;
use crate::output::size::megabytes_per_second;
use crate::session::Session;

/// A measurement's name, its unit, and the value from each run.
pub(super) type Series = (String, &'static str, Vec<f64>);

/// How long small reads and writes continue after a fault is injected.
const WATCHED_FOR: Duration = Duration::from_secs(12);
/// A small read that takes longer than this counts as affected by the fault. Writes need no threshold, because each
/// write reports whether its pipeline failed.
const SLOW: Duration = Duration::from_millis(250);
/// The pause between small operations, so that they measure the fault and not their own load.
const SMALL_PAUSE: Duration = Duration::from_millis(50);
const SMALL_BYTES: usize = 64 << 10;
const SMALL_FILES: usize = 48;
/// The number of files that are created concurrently.
const CONCURRENT_CREATES: usize = 32;
/// How many times the local baseline copy is repeated. The fastest run is used.
const BARE_COPIES: usize = 3;
/// The number of bytes per write to the local disk.
const PIECE_BYTES: usize = 1 << 20;

/// A kind of transfer whose slowdown during re-replication is measured.
#[derive(Debug, Clone, Copy)]
enum Transfer {
    Put,
    Get,
}

/// The cluster under test and the results collected so far.
pub(super) struct Measurements<'a> {
    session: &'a Session,
    cluster: Cluster<'a>,
    directory: PathBuf,
    bytes: u64,
    block_bytes: u64,
    series: Vec<Series>,
}

impl<'a> Measurements<'a> {
    /// Creates the local file that the measurements upload.
    pub(super) async fn prepare(
        session: &'a Session,
        cluster: Cluster<'a>,
        directory: &Path,
        bytes: u64,
        block_bytes: u64,
    ) -> Result<Self, CommandError> {
        let directory = directory.to_owned();
        let made = Self { session, cluster, directory, bytes, block_bytes, series: Vec::new() };
        made.write_source().await?;
        Ok(made)
    }

    /// Returns all results.
    pub(super) fn into_series(self) -> Vec<Series> {
        self.series
    }

    fn note(&mut self, what: impl Into<String>, unit: &'static str, value: f64) {
        let what = what.into();
        match self.series.iter_mut().find(|(known, ..)| *known == what) {
            Some((.., values)) => values.push(value),
            None => self.series.push((what, unit, vec![value])),
        }
    }

    /// Measures the longest stall of an upload and of a download when a datanode is killed or paused during the
    /// transfer.
    pub(super) async fn transfers(&mut self) -> Result<(), CommandError> {
        for (fault, name) in [(Fault::Killed, "killed"), (Fault::Stopped, "stopped")] {
            let (stall, victim) = self.disturbed_put(fault).await?;
            self.note(format!("longest stall of a put, a datanode {name}"), "s", stall);
            self.cluster.clear_fault(victim, fault).await?;
            let (stall, victim) = self.disturbed_get(fault).await?;
            self.note(format!("longest stall of a get, a datanode {name}"), "s", stall);
            self.cluster.clear_fault(victim, fault).await?;
        }
        Ok(())
    }

    async fn disturbed_put(&mut self, fault: Fault) -> Result<(f64, usize), CommandError> {
        let client = self.cluster.client().await?;
        let watch = Watch::start(&self.session.seams.clock, self.bytes / 4);
        let progress = Some(watch.advance());
        let options = PutOptions { create: self.options(), progress, ..PutOptions::default() };
        let source = self.directory.join("source");
        let put = client.put_file(&source, "/file", options).inspect(|_| watch.ended());
        let inject_fault = async {
            watch.reached().await;
            let victim = self.cluster.busy();
            self.cluster.inject_fault(victim, fault).map(|()| victim)
        };
        let (put, victim) = tokio::join!(put, inject_fault);
        let stall = watch.longest_stall().as_secs_f64();
        put.map_err(CommandError::cluster("store", "/file"))?;
        Ok((stall, victim?))
    }

    async fn disturbed_get(&mut self, fault: Fault) -> Result<(f64, usize), CommandError> {
        let client = self.cluster.client().await?;
        let watch = Watch::start(&self.session.seams.clock, self.bytes / 8);
        let progress = Some(watch.advance());
        let options = GetOptions { progress, ..GetOptions::default() };
        let target = self.directory.join("target");
        let get = client.get_file("/file", &target, options).inspect(|_| watch.ended());
        let inject_fault = async {
            watch.reached().await;
            // Each block is on three of the four datanodes, so datanode 0 has replicas of most blocks that are read
            // next.
            self.cluster.inject_fault(0, fault)
        };
        let (got, inject_fault) = tokio::join!(get, inject_fault);
        let stall = watch.longest_stall().as_secs_f64();
        got.map_err(CommandError::cluster("get", "/file"))?;
        inject_fault?;
        self.remove_target()?;
        Ok((stall, 0))
    }

    /// Measures how long small sequential writes and reads are affected after a datanode is killed or paused.
    pub(super) async fn small_operations(&mut self) -> Result<(), CommandError> {
        let client = self.cluster.client().await?;
        for index in 0..SMALL_FILES {
            let written = write_small(&client, &format!("/small/{index}")).await;
            written.map_err(CommandError::cluster("store", "/small"))?;
        }
        for (fault, name) in [(Fault::Killed, "killed"), (Fault::Stopped, "stopped")] {
            let (writer, reader) = (self.cluster.client().await?, self.cluster.client().await?);
            let start = self.session.now();
            let until = start + WATCHED_FOR;
            self.cluster.inject_fault(0, fault)?;
            let session = self.session;
            let writes = run_sequentially(session, until, |index| {
                let (writer, path) = (writer.clone(), format!("/new/{}", index % SMALL_FILES));
                async move { !write_small(&writer, &path).await.is_ok_and(|it| is_unbroken(&it)) }
            });
            let reads = run_sequentially(session, until, |index| {
                let (reader, path) = (reader.clone(), format!("/small/{}", index % SMALL_FILES));
                let slow = session.now() + SLOW;
                async move { read_small(&reader, &path).await.is_err() || session.now() > slow }
            });
            let (writes, reads) = tokio::join!(writes, reads);
            let since = |felt: &FaultImpact| felt.last_met.saturating_sub(start).as_secs_f64();
            self.note(format!("writes avoid a {name} datanode after"), "s", since(&writes));
            let longest = writes.longest_other.as_secs_f64();
            self.note(format!("longest write that avoids a {name} datanode"), "s", longest);
            self.note(format!("reads avoid a {name} datanode after"), "s", since(&reads));
            self.cluster.clear_fault(0, fault).await?;
        }
        Ok(())
    }

    /// Measures re-replication after a datanode is killed: on an idle cluster, during an upload, and during a download.
    /// The datanode is restarted only after its blocks are re-replicated.
    pub(super) async fn repair(&mut self) -> Result<(), CommandError> {
        let client = self.cluster.client().await?;
        self.put(&client, "/file").await?;
        self.cluster.wait_until_idle().await?;
        let killed = self.session.now();
        self.cluster.inject_fault(0, Fault::Killed)?;
        let begun = self.repair_starts().await?;
        let bytes = self.cluster.pending_repair_bytes().await?;
        self.cluster.wait_until_replicated().await?;
        let rate = megabytes_per_second(bytes, self.session.seconds_since(begun));
        let bare = self.baseline_copy_rate().await?;
        self.cluster.clear_fault(0, Fault::Killed).await?;
        self.note("repair starts after", "s", begun.saturating_sub(killed).as_secs_f64());
        self.note("repair, nobody else at work", "MB/s", rate);
        self.note("bare copy of a file, synced, best of three", "MB/s", bare);
        self.note("repair of that", "%", 100.0 * rate / bare);

        self.slowed(&client, Transfer::Put, ["/other", "/another"]).await?;
        self.slowed(&client, Transfer::Get, ["/file", "/file"]).await
    }

    /// Measures how much re-replication slows `transfer`. It runs twice: with the path `quiet` on an idle cluster, and
    /// with the path `busy` while a killed datanode's blocks are being re-replicated.
    async fn slowed(
        &mut self,
        client: &Client,
        transfer: Transfer,
        [quiet, busy]: [&str; 2],
    ) -> Result<(), CommandError> {
        // The previous measurement restarted a datanode, whose replicas may then have been deleted as excess. Rewriting
        // the file puts replicas on all datanodes again.
        self.put(client, "/file").await?;
        self.cluster.wait_until_idle().await?;
        let quiet = self.transfer(client, transfer, quiet).await?;
        self.cluster.wait_until_idle().await?;
        self.cluster.inject_fault(0, Fault::Killed)?;
        self.repair_starts().await?;
        let busy = self.transfer(client, transfer, busy).await?;
        self.cluster.wait_until_replicated().await?;
        self.cluster.clear_fault(0, Fault::Killed).await?;
        let what = match transfer {
            Transfer::Put => "put",
            Transfer::Get => "get",
        };
        self.note(format!("a {what} while nothing is repaired"), "MB/s", quiet);
        self.note(format!("a {what} during repair"), "MB/s", busy);
        self.note(format!("a {what} is slowed by repair by"), "%", 100.0 * (1.0 - busy / quiet));
        Ok(())
    }

    async fn transfer(
        &self,
        client: &Client,
        transfer: Transfer,
        path: &str,
    ) -> Result<f64, CommandError> {
        match transfer {
            Transfer::Put => self.put(client, path).await,
            Transfer::Get => self.get(client, path).await,
        }
    }

    /// Waits until re-replication is running or has already finished, and returns the time at which that was seen.
    async fn repair_starts(&self) -> Result<Uptime, CommandError> {
        let lacked = AtomicBool::new(false);
        let begun = |report: &ClusterReport| {
            has_begun(&lacked, report.under_replicated, report.repairs_running)
        };
        self.cluster.until("repair starts", begun).await
    }

    /// Uploads the local source file to `path`, and returns the throughput in MB/s.
    async fn put(&self, client: &Client, path: &str) -> Result<f64, CommandError> {
        let start = self.session.now();
        let options = PutOptions { create: self.options(), ..PutOptions::default() };
        let put = client.put_file(&self.directory.join("source"), path, options).await;
        put.map_err(CommandError::cluster("store", path))?;
        Ok(megabytes_per_second(self.bytes, self.session.seconds_since(start)))
    }

    /// Downloads `path`, which has the size of the source file, and returns the throughput in MB/s.
    async fn get(&self, client: &Client, path: &str) -> Result<f64, CommandError> {
        let start = self.session.now();
        let got =
            client.get_file(path, &self.directory.join("target"), GetOptions::default()).await;
        got.map_err(CommandError::cluster("get", path))?;
        let rate = megabytes_per_second(self.bytes, self.session.seconds_since(start));
        self.remove_target().map(|()| rate)
    }

    /// Deletes the downloaded file, so that each download creates a new one. When a rename replaces a file, ext4 first
    /// writes the new file to disk. That takes longer than the download, and would be mistaken for a stall of the
    /// cluster.
    fn remove_target(&self) -> Result<(), CommandError> {
        let target = self.directory.join("target");
        std::fs::remove_file(&target).map_err(CommandError::local("remove", &target))
    }

    fn options(&self) -> WriteOptions {
        WriteOptions {
            block_bytes: Some(self.block_bytes),
            overwrite: true,
            ..WriteOptions::default()
        }
    }

    /// Creates `count` empty files, so that the namenode has a namespace to load when it restarts.
    pub(super) async fn make_files(&self, count: u64) -> Result<(), CommandError> {
        const PER_DIRECTORY: u64 = 1000;
        let client = self.cluster.client().await?;
        let directories = (0..count.div_ceil(PER_DIRECTORY)).map(|index| format!("/many/{index}"));
        for directory in directories {
            let made = client.mkdir(&directory, true).await;
            made.map_err(CommandError::cluster("create the directory", directory))?;
        }
        let make = |index: u64| {
            let client = client.clone();
            let path = format!("/many/{}/{index}", index / PER_DIRECTORY);
            async move { client.create_empty(path, WriteOptions::default()).await.map(drop) }
        };
        let made = futures::stream::iter(0..count).map(make).buffer_unordered(CONCURRENT_CREATES);
        made.try_collect::<()>().await.map_err(CommandError::cluster("create files in", "/many"))
    }

    /// Kills and restarts the namenode, and measures the time until reads and writes succeed again.
    pub(super) async fn restart(&mut self) -> Result<(), CommandError> {
        self.cluster.restart_namenode()?;
        let start = self.session.now();
        let client = self.cluster.client().await?;
        let read = client.stat("/file").await;
        read.map_err(CommandError::cluster("stat", "/file"))?;
        let answered = self.session.seconds_since(start);
        let written = write_small(&client, "/after").await;
        written.map_err(CommandError::cluster("store", "/after"))?;
        self.note("a killed namenode answers reads again after", "s", answered);
        let written = self.session.seconds_since(start);
        self.note("a killed namenode and its datanodes take a file after", "s", written);
        Ok(())
    }

    /// Writes `bytes` random bytes to a new local file and syncs it.
    async fn write_source(&self) -> Result<(), CommandError> {
        let (path, bytes) = (self.directory.join("source"), self.bytes);
        let mut piece = vec![0; PIECE_BYTES];
        self.session.seams.random.fill(&mut piece);
        let target = path.clone();
        let write = move || {
            let mut file = File::create(target)?;
            let mut left = bytes;
            while left > 0 {
                let count = left.min(piece.len() as u64);
                file.write_all(&piece[..count as usize])?;
                left -= count;
            }
            file.sync_all()
        };
        in_thread(write).await.map_err(CommandError::local("write", &path))
    }

    /// Measures the baseline for re-replication: copies and syncs the local file several times, and returns the best
    /// throughput in MB/s.
    ///
    /// A copy can spend most of its time waiting for the kernel to provide memory. It is faster if the previous copy
    /// was just deleted, which frees memory. The measured re-replication may have run in either situation, so it is
    /// compared with the fastest copy.
    async fn baseline_copy_rate(&self) -> Result<f64, CommandError> {
        let (source, target) = (self.directory.join("source"), self.directory.join("bare"));
        let mut best = 0.0_f64;
        for _ in 0..BARE_COPIES {
            let start = self.session.now();
            let (from, to) = (source.clone(), target.clone());
            let copied = in_thread(move || copy_synced(&from, &to)).await;
            copied.map_err(CommandError::local("write", &target))?;
            best = best.max(megabytes_per_second(self.bytes, self.session.seconds_since(start)));
            std::fs::remove_file(&target).map_err(CommandError::local("remove", &target))?;
        }
        Ok(best)
    }
}

/// Returns whether re-replication has started, given one cluster report's numbers of under-replicated blocks
/// (`lacking`) and running transfers (`copies`). A short re-replication may finish between two reports, so `lacked`
/// remembers whether an earlier report had under-replicated blocks.
fn has_begun(lacked: &AtomicBool, lacking: u64, copies: u64) -> bool {
    let did_lack = lacked.fetch_or(lacking > 0, Ordering::Relaxed);
    copies > 0 || (did_lack && lacking == 0)
}

async fn in_thread(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|stopped| Err(io::Error::other(stopped)))
}

/// Copies a file with plain reads and writes, then syncs it. A copy system call is not used, because it may skip
/// reading or writing the bytes.
fn copy_synced(from: &Path, to: &Path) -> io::Result<()> {
    let (mut source, mut target) = (File::open(from)?, File::create(to)?);
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let count = source.read(&mut piece)?;
        if count == 0 {
            return target.sync_all();
        }
        target.write_all(&piece[..count])?;
    }
}

/// How a fault affected a series of small operations.
#[derive(Debug, Default)]
struct FaultImpact {
    /// When the last affected operation finished.
    last_met: Uptime,
    /// The duration of the slowest unaffected operation.
    longest_other: Duration,
}

/// Repeats `operation` sequentially until the time `until`. Each call returns whether the fault affected it.
async fn run_sequentially<F: Future<Output = bool>>(
    session: &Session,
    until: Uptime,
    operation: impl Fn(usize) -> F,
) -> FaultImpact {
    let mut felt = FaultImpact::default();
    for index in 0.. {
        let begun = session.now();
        if begun >= until {
            break;
        }
        if operation(index).await {
            felt.last_met = session.now();
        } else {
            felt.longest_other = felt.longest_other.max(session.now().saturating_sub(begun));
        }
        tokio::time::sleep(SMALL_PAUSE).await;
    }
    felt
}

/// Whether every block was written by its first pipeline, without recovery or a retry.
fn is_unbroken(report: &WriteReport) -> bool {
    report.rewritten_blocks + report.recovered_blocks == 0
}

async fn write_small(client: &Client, path: &str) -> Result<WriteReport, ClientError> {
    let mut file = client.create(path).parents(true).overwrite(true).open().await?;
    // The writer remembers a write error, and `close` returns it.
    let _ = file.write_all(&vec![7; SMALL_BYTES]).await;
    file.close().await
}

async fn read_small(client: &Client, path: &str) -> Result<(), ClientError> {
    let reader = client.open(path).await?;
    reader.read_at(0, SMALL_BYTES).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_counts_as_started_even_if_it_finished_between_two_polls() {
        let lacked = AtomicBool::new(false);
        assert!(!has_begun(&lacked, 0, 0), "nobody misses the datanode yet");
        assert!(!has_begun(&lacked, 7, 0));
        assert!(has_begun(&lacked, 0, 0));
        assert!(has_begun(&AtomicBool::new(false), 7, 1));
    }
}
