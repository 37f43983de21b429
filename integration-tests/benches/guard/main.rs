//! A fixed workload for tools that count operations instead of measuring time. `count.py` in this directory runs it
//! under those tools.
//!
//! ```text
//! cargo bench -p doldam-integration-tests --no-default-features --bench guard -- WORK AMOUNT
//! ```
//! It runs a namenode, three datanodes and a client in one process, over loopback, with files in a temporary directory.
//! Every run includes the startup cost, so run it with two amounts and take the difference. All timeouts are generous:
//! such tools slow everything down about fifty times, which must not be mistaken for a node failure.

mod hadoop;
mod s3;

use std::sync::mpsc;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use doldam_client::security::ServerRole;
use doldam_client::{Client, ClientConfig, Credentials};
use doldam_datanode::{DatanodeConfig, DatanodeHandle};
use doldam_namenode::{ADMIN_CREDENTIALS, NamenodeConfig, NamenodeHandle, SecureMode};
use doldam_proto::file::Durability;
use doldam_runtime::Seams;
use doldam_runtime::config::{ByteSize, HumanDuration};
use doldam_runtime::tasks::BackgroundTasks;
use tokio::io::AsyncWriteExt;

/// A result with any error type. Every error ends the run.
type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const MIB: usize = 1 << 20;
const BLOCK_BYTES: u64 = 8 << 20;
const LONG: Duration = Duration::from_mins(10);

/// Run a fixed workload.
#[derive(Debug, Parser)]
struct Arguments {
    work: Work,
    /// Amount of work: the number of MiB, names or flushes.
    amount: usize,
    /// Passed by `cargo bench`, and ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Work {
    /// Write data with three replicas, verified on every datanode and not synced.
    Write,
    /// Read and verify data.
    Read,
    /// Read and verify data on a secured cluster.
    SecuredRead,
    /// Create, stat and delete empty files.
    Names,
    /// Write and read files of 4 KiB with three synced replicas, 16 at a time. All but the first ones use spare blocks.
    Small,
    /// Write records of 1,000 bytes as a Hadoop client, each with `hflush`.
    Hflush,
    /// Read data as a Hadoop client.
    HadoopRead,
    /// Create, stat and delete directories as a Hadoop client.
    HadoopNames,
    /// List a directory with ten subdirectories as a Hadoop client.
    HadoopList,
    /// Upload an S3 object in parts of 5 MiB, with three synced replicas.
    S3Upload,
}

struct Cluster {
    client: Client,
    namenode: NamenodeHandle,
    _datanodes: Vec<DatanodeHandle>,
}

/// Pauses the main runtime's timers until it is dropped. Their cost grows with the run time, not with the work, so a
/// slower machine would count more.
struct PausedTimers {
    _ends_blocking_task: mpsc::Sender<()>,
}

impl PausedTimers {
    fn new() -> Self {
        // An idle runtime advances its paused clock to the next timer, unless a blocking task is running.
        let (sender, receiver) = mpsc::channel();
        tokio::task::spawn_blocking(move || receiver.recv());
        tokio::time::pause();
        Self { _ends_blocking_task: sender }
    }
}

impl Drop for PausedTimers {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let arguments = Arguments::parse();
    let (tasks, dir) = (BackgroundTasks::default(), tempfile::tempdir()?);
    let secure = matches!(arguments.work, Work::SecuredRead).then_some(SecureMode::Required);
    let cluster = start(&tasks, dir.path(), secure).await?;
    let (client, java) = (&cluster.client, hadoop::connect(cluster.namenode.local_addr()));
    // This setup may wait for timers, for example until a datanode has its block keys.
    let mut gateway = String::new();
    match arguments.work {
        Work::SecuredRead => {
            write(client, 8, 1).await?;
            read(client, 8).await?; // Opens the connections.
        }
        Work::S3Upload => gateway = s3::start(&tasks, cluster.namenode.local_addr()).await?,
        _ => {}
    }
    let paused = PausedTimers::new();
    workload_boundary();
    match arguments.work {
        Work::Write => write(client, arguments.amount, 3).await?,
        Work::Read => {
            write(client, 8, 1).await?;
            read(client, arguments.amount).await?;
        }
        Work::SecuredRead => read(client, arguments.amount).await?,
        Work::Names => names(client, arguments.amount).await?,
        Work::Small => small(client, arguments.amount).await?,
        Work::Hflush => hadoop::flush(&java, arguments.amount).await?,
        Work::HadoopRead => {
            write(client, 8, 1).await?;
            hadoop::read(&java, arguments.amount).await?;
        }
        Work::HadoopList => hadoop::list(&java, arguments.amount).await?,
        Work::HadoopNames => hadoop::names(&java, arguments.amount).await?,
        Work::S3Upload => s3::upload(&gateway, arguments.amount).await?,
    }
    workload_boundary();
    drop((paused, java, cluster));
    tasks.shutdown(LONG).await?;
    Ok(())
}

/// Marks the start and the end of the workload. `count.py` finds this function by its name.
#[inline(never)]
fn workload_boundary() {
    // A unique body keeps the compiler from removing the function, or merging it with another.
    std::hint::black_box("workload boundary");
}

async fn start(
    tasks: &BackgroundTasks,
    dir: &std::path::Path,
    secure: Option<SecureMode>,
) -> Outcome<Cluster> {
    let long = HumanDuration(LONG);
    let config = NamenodeConfig {
        dir: dir.join("namenode"),
        listen: "127.0.0.1:0".to_owned(),
        heartbeat: HumanDuration(Duration::from_secs(10)),
        suspect_after: long,
        dead_after: Some(HumanDuration(LONG * 2)),
        secure,
        ..NamenodeConfig::default()
    };
    let namenode = doldam_namenode::run(config, Seams::system(), tasks, None).await?;
    let builder = Client::builder().namenodes([namenode.local_addr()]).config(client_config());
    let (client, join_token) = if secure.is_some() {
        let credentials = Credentials::read(dir.join("namenode").join(ADMIN_CREDENTIALS))?;
        let client = builder.credentials(credentials).connect().await?;
        let token = client.create_join_token(ServerRole::Datanode, LONG, 3).await?;
        (client, Some(token))
    } else {
        (builder.connect().await?, None)
    };
    let mut datanodes = Vec::new();
    for index in 0..3 {
        let config = DatanodeConfig {
            dirs: vec![dir.join(format!("datanode-{index}"))],
            listen: "127.0.0.1:0".to_owned(),
            namenodes: vec![namenode.local_addr().to_owned()],
            reserve_bytes: ByteSize(0),
            data_threads: 1,
            join_token: join_token.clone(),
            ..DatanodeConfig::default()
        };
        let datanode = doldam_datanode::run(config, Seams::system(), tasks).await?;
        datanode.registered().await;
        datanodes.push(datanode);
    }
    Ok(Cluster { client, namenode, _datanodes: datanodes })
}

fn client_config() -> ClientConfig {
    ClientConfig {
        connect_timeout: LONG,
        operation_timeout: LONG,
        attempt_timeout: LONG,
        placement_timeout: LONG,
        read_timeout: LONG,
        write_timeout: LONG,
        probe_after: LONG,
        slow_node_factor: 0,
        hedged_reads: false,
        ..ClientConfig::default()
    }
}

/// Returns data that is identical in every run, and is not trivially compressible.
fn one_mib() -> Vec<u8> {
    (0..MIB as u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8).collect()
}

async fn write(client: &Client, mib: usize, replication: u32) -> Outcome<()> {
    let piece = one_mib();
    let create = client.create("/file").replication(replication).block_bytes(BLOCK_BYTES);
    let mut file = create.durability(Durability::Memory).open().await?;
    for _ in 0..mib {
        file.write_all(&piece).await?;
    }
    file.close().await?;
    Ok(())
}

async fn read(client: &Client, mib: usize) -> Outcome<()> {
    for _ in 0..mib / 8 {
        let mut file = client.open("/file").await?;
        while file.read_chunk().await?.is_some() {}
    }
    Ok(())
}

async fn small(client: &Client, count: usize) -> Outcome<()> {
    let write_and_read = async |index: usize| -> Outcome<()> {
        let path = format!("/file-{index}");
        client.create(&path).block_bytes(BLOCK_BYTES).write([7_u8; 4096].as_slice()).await?;
        client.open(&path).await?.read_chunk().await?;
        Ok(())
    };
    for first in (0..count).step_by(16) {
        futures::future::try_join_all((first..first + 16).map(write_and_read)).await?;
    }
    Ok(())
}

async fn names(client: &Client, count: usize) -> Outcome<()> {
    client.mkdir("/names", true).await?;
    for index in 0..count {
        let path = format!("/names/file-{index}");
        client.create(&path).open().await?.close().await?;
        client.stat(&path).await?;
        client.delete(&path, false).await?;
    }
    Ok(())
}
