//! Measures throughput as one client transfers the same total amount with increasing numbers of concurrent streams. It
//! uploads a cached local file, and then reads the data back, verifying and discarding every byte.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use doldam_client::{Client, Durability, PutOptions, WriteOptions};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_runtime::Seams;
use doldam_runtime::tasks::spawn_detached;
use serde::Serialize;

use crate::machine::{forget_peak, memory, round};
use crate::{Curve, Outcome, Plan, say};

/// The numbers of concurrent streams to measure.
const STREAMS: [u64; 4] = [1, 4, 16, 64];
/// The number of measured rounds, after one warm-up.
const ROUNDS: usize = 3;
/// The size of each write when the local source file is created.
const CHUNK_BYTES: usize = 1 << 20;
/// Timeout for the datanodes to delete the replicas of deleted files.
const DROP_TIMEOUT: Duration = Duration::from_mins(1);

/// The results for one number of concurrent streams.
#[derive(Debug, Serialize)]
pub(crate) struct Point {
    streams: u64,
    /// The total bytes of all streams in each round.
    bytes: u64,
    /// The median upload throughput of all streams together.
    put_mb_per_sec: f64,
    put_rounds: Vec<f64>,
    /// The median download throughput of all streams together, with every byte verified.
    get_mb_per_sec: f64,
    get_rounds: Vec<f64>,
    client_peak_mib: f64,
    /// The highest peak memory of any datanode.
    datanode_peak_mib: f64,
    namenode_peak_mib: f64,
}

/// Runs the measurement for each number of streams.
pub(crate) async fn measure(plan: &Plan) -> Outcome<Curve<Point>> {
    let bytes = if plan.quick { 128 << 20 } else { 1 << 30 };
    let rounds = if plan.quick { 1 } else { ROUNDS };
    // Each round waits until the replicas of its deleted files are gone.
    let layout = Layout::new(3).with_default_settings().settings("history_keep = \"1s\"");
    let cluster = Cluster::start_as(layout).await;
    let client = cluster.client().await;
    let bench = Bench { cluster, client, bytes };
    bench.round(1).await?; // Warm-up.
    let mut curve = Curve::new();
    for streams in STREAMS {
        let point = bench.point(streams, rounds).await?;
        say(&point);
        curve.points.push(point);
    }
    Ok(curve)
}

struct Bench {
    cluster: Cluster,
    client: Client,
    bytes: u64,
}

impl Bench {
    async fn point(&self, streams: u64, rounds: usize) -> Outcome<Point> {
        let datanodes: Vec<u32> =
            self.cluster.datanodes.iter().map(|node| node.server.id()).collect();
        let (client, namenode) = (std::process::id(), self.cluster.namenode.id());
        for &process in datanodes.iter().chain([&client, &namenode]) {
            forget_peak(process)?;
        }
        let (mut put_rounds, mut get_rounds) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            let (put, get) = self.round(streams).await?;
            put_rounds.push(round(put));
            get_rounds.push(round(get));
        }
        let mut datanode_peak_mib = 0.0_f64;
        for datanode in datanodes {
            datanode_peak_mib = datanode_peak_mib.max(memory(datanode)?.peak_mib);
        }
        Ok(Point {
            streams,
            bytes: self.bytes,
            put_mb_per_sec: median(&put_rounds),
            put_rounds,
            get_mb_per_sec: median(&get_rounds),
            get_rounds,
            client_peak_mib: round(memory(client)?.peak_mib),
            datanode_peak_mib: round(datanode_peak_mib),
            namenode_peak_mib: round(memory(namenode)?.peak_mib),
        })
    }

    /// Runs one round, and returns the upload and download throughput in MB/s.
    async fn round(&self, streams: u64) -> Outcome<(f64, f64)> {
        let bytes = self.bytes / streams;
        let source = self.source(bytes)?;
        let put = self.timed(streams, |path| put(self.client.clone(), source.clone(), path));
        let put = put.await?;
        let get = self.timed(streams, |path| get(self.client.clone(), path, bytes)).await?;
        for stream in 0..streams {
            self.client.delete(path_of(stream), false).await?;
        }
        self.wait_until_dropped().await?;
        Ok((put, get))
    }

    /// Returns a local file with `bytes` of random data, which a disk cannot compress. Creates it if necessary.
    fn source(&self, bytes: u64) -> Outcome<PathBuf> {
        let path = self.cluster.folder().join(format!("source-{bytes}"));
        if path.exists() {
            return Ok(path);
        }
        let (mut file, mut chunk) = (File::create(&path)?, vec![0; CHUNK_BYTES]);
        Seams::system().random.fill(&mut chunk);
        for _ in 0..bytes / CHUNK_BYTES as u64 {
            file.write_all(&chunk)?;
        }
        // Sync the file, so that its writeback does not slow down the first round.
        file.sync_all()?;
        Ok(path)
    }

    async fn timed<F>(&self, streams: u64, transfer: impl Fn(String) -> F) -> Outcome<f64>
    where
        F: Future<Output = Outcome<()>> + Send + 'static,
    {
        let clock = Seams::system().clock;
        let began = clock.now();
        let transfers: Vec<_> = (0..streams)
            .map(|stream| spawn_detached("stream", transfer(path_of(stream))))
            .collect();
        for transfer in transfers {
            transfer.await??;
        }
        let secs = clock.now().saturating_sub(began).as_secs_f64();
        Ok(self.bytes as f64 / 1e6 / secs)
    }

    /// Waits until the datanodes have deleted all replicas, so that this work does not slow down the next round.
    async fn wait_until_dropped(&self) -> Outcome<()> {
        let dropped = async {
            loop {
                let report = self.client.report().await?;
                if report.datanodes.iter().all(|node| node.replicas == 0) {
                    return Ok::<_, crate::Failure>(());
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(DROP_TIMEOUT, dropped).await?
    }
}

fn path_of(stream: u64) -> String {
    format!("/stream-{stream}")
}

async fn put(client: Client, source: PathBuf, path: String) -> Outcome<()> {
    let create = WriteOptions { durability: Durability::Memory, ..WriteOptions::default() };
    let options = PutOptions { create, ..PutOptions::default() };
    client.put_file(&source, path, options).await?;
    Ok(())
}

async fn get(client: Client, path: String, bytes: u64) -> Outcome<()> {
    let mut reader = client.open(&path).await?;
    let mut got = 0;
    while let Some(chunk) = reader.read_chunk().await? {
        got += chunk.len() as u64;
    }
    if got == bytes { Ok(()) } else { Err(format!("{path} has {got} bytes, not {bytes}").into()) }
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}
