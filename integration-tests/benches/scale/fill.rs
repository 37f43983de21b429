//! Populates a namenode's directory by calling the namenode's own code directly, without gRPC.
//!
//! It runs as a separate process, so that its memory use does not affect any measurement.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_namenode::driver::{Driver, DriverOptions, RequestContext};
use doldam_namenode::metrics::Metrics;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    BlockCommit, Caller, CompleteCommand, CreateCommand, FailureDomains, IndexCrowdedCommand,
    MkdirCommand, RegisterNodeCommand, RequestId,
};
use doldam_runtime::Seams;
use doldam_runtime::tasks::BackgroundTasks;
use futures::StreamExt;
use prometheus_client::registry::Registry;

use crate::Outcome;
use crate::rack_loss::Racks;
use crate::tree::{
    BLOCK_LENGTH, FILES_PER_DIRECTORY, GENERATION, ROOT, directory_of, node_count, nodes_of,
    path_of,
};

/// The number of files that are created concurrently.
const IN_FLIGHT: usize = 1024;
/// The limit on uncheckpointed changes in memory. It exceeds the namenode's default, so that there are fewer
/// checkpoints.
const OVERLAY_BYTES: usize = 256 << 20;
/// The same for replicas that are scattered over racks. Each checkpoint then rewrites most of their table.
const SCATTERED_OVERLAY_BYTES: usize = 1 << 30;
/// The time allowed for the final checkpoint at shutdown.
pub(crate) const STOP_GRACE: Duration = Duration::from_mins(5);
/// How often to poll whether the child process has exited.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Options for populating a namenode directory.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Filling {
    /// The namenode's directory.
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// Number of files to create.
    #[arg(long)]
    pub(crate) files: u64,
    /// Create empty files, all in one directory.
    #[arg(long)]
    pub(crate) flat: bool,
    /// Place three replicas of each block in two of several racks, such as `25x40` for 40 datanodes in each.
    #[arg(long)]
    pub(crate) racks: Option<Racks>,
}

/// Returns the directory that holds the files created with [`Filling::flat`].
pub(crate) fn flat_directory() -> String {
    format!("{ROOT}/flat")
}

impl Filling {
    /// Populates the directory in a child process. If that takes longer than `time`, kills the process and returns
    /// `false`.
    pub(crate) async fn in_a_process(&self, time: Duration) -> Outcome<bool> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("fill").arg("--dir").arg(&self.dir);
        command.args(["--files", &self.files.to_string()]);
        if self.flat {
            command.arg("--flat");
        }
        if let Some(Racks { count, size }) = self.racks {
            command.args(["--racks", &format!("{count}x{size}")]);
        }
        let mut process = command.spawn()?;
        let deadline = tokio::time::Instant::now() + time;
        loop {
            match process.try_wait()? {
                Some(status) if status.success() => return Ok(true),
                Some(status) => return Err(format!("filling: {status}").into()),
                None if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(LOOK_EVERY).await;
                }
                None => {
                    process.kill()?;
                    process.wait()?;
                    return Ok(false);
                }
            }
        }
    }

    /// Populates the directory in this process.
    pub(crate) async fn run(&self) -> Outcome<()> {
        let tasks = BackgroundTasks::default();
        let metrics = Arc::new(Metrics::register(&mut Registry::default()));
        let overlay_bytes =
            if self.racks.is_some() { SCATTERED_OVERLAY_BYTES } else { OVERLAY_BYTES };
        let options = DriverOptions { overlay_bytes, ..DriverOptions::new(&self.dir) };
        let driver = Driver::start(options, Seams::system(), &tasks, metrics).await?;
        let filled = self.fill(&driver).await;
        drop(driver);
        tasks.shutdown(STOP_GRACE).await?;
        filled
    }

    async fn fill(&self, driver: &Driver) -> Outcome<()> {
        let count = self.racks.map_or_else(node_count, Racks::datanodes);
        let nodes = (1..=count).map(|number| {
            let mut known = registration(number);
            if let Some(racks) = self.racks {
                known.rack = racks.rack_of(number);
            }
            register(driver, number, known)
        });
        let mut registered = futures::stream::iter(nodes).buffered(IN_FLIGHT);
        while let Some(node) = registered.next().await {
            node?;
        }
        drop(registered);
        let directories: Vec<String> = if self.flat {
            vec![flat_directory()]
        } else {
            let count = self.files.div_ceil(FILES_PER_DIRECTORY);
            (0..count).map(|number| directory_of(number * FILES_PER_DIRECTORY)).collect()
        };
        let mkdir = |path| {
            driver.propose(
                None,
                Change::Mkdir(MkdirCommand {
                    path,
                    parents: true,
                    permissions: None,
                    masked_bits: 0,
                }),
            )
        };
        let mut made =
            futures::stream::iter(directories.into_iter().map(mkdir)).buffered(IN_FLIGHT);
        while let Some(directory) = made.next().await {
            directory?;
        }
        drop(made);
        // Collect the results in order. Each request's `answered_below` tells the namenode that all requests more than
        // a fixed distance before it have been answered.
        let files = (0..self.files).map(|number| self.write(driver, number));
        let mut written = futures::stream::iter(files).buffered(IN_FLIGHT);
        while let Some(file) = written.next().await {
            file?;
        }
        if let Some(racks) = self.racks {
            record_topology(driver, racks).await?;
        }
        Ok(())
    }

    async fn write(&self, driver: &Driver, number: u64) -> Outcome<()> {
        let block = number + 1;
        let path = if self.flat {
            format!("{}/file-{number:08}", flat_directory())
        } else {
            path_of(number)
        };
        let placed = self.racks.map_or_else(|| nodes_of(block), |it| it.nodes_of(block));
        let replication = placed.len() as u32;
        let targets = if self.flat { Vec::new() } else { placed };
        let create = CreateCommand {
            path,
            replication,
            block_bytes: doldam_proto::limits::BLOCK_BYTES_DEFAULT,
            holder: "scale".to_owned(),
            allocate_first: !self.flat,
            first_targets: targets,
            ..CreateCommand::default()
        };
        let outcome = driver.propose(Some(asked(number * 2)), Change::Create(create)).await?;
        let Some(Kind::Create(created)) = outcome.kind else {
            return Err("create has another outcome".into());
        };
        let mut complete =
            CompleteCommand { inode_id: created.inode_id, ..CompleteCommand::default() };
        if !self.flat {
            if (created.block_id, created.generation) != (block, GENERATION) {
                return Err(format!("block {block} became block {}", created.block_id).into());
            }
            complete.length = BLOCK_LENGTH;
            complete.commits = vec![commit(block, created.targets)];
        }
        driver.propose(Some(asked(number * 2 + 1)), Change::Complete(complete)).await?;
        Ok(())
    }
}

/// Records that no block is within one rack, as the namenode of a cluster that grew to this size would have.
async fn record_topology(driver: &Driver, racks: Racks) -> Outcome<()> {
    let mut nodes = vec![0_u8; 8];
    for node in 1..=racks.datanodes() {
        nodes.extend((node - (node - 1) % racks.size).to_be_bytes());
        nodes.extend(node.to_be_bytes());
    }
    let domains = FailureDomains { nodes: nodes.into(), has_racks: true, shares_hosts: false };
    for command in [
        IndexCrowdedCommand { domains: Some(domains), ..Default::default() },
        IndexCrowdedCommand { last: u64::MAX, ..Default::default() },
    ] {
        driver.propose(None, Change::IndexCrowded(command)).await?;
    }
    Ok(())
}

pub(crate) async fn register(
    driver: &Driver,
    number: u32,
    known: RegisterNodeCommand,
) -> Outcome<()> {
    let outcome = driver.propose(None, Change::RegisterNode(known)).await?;
    match outcome.kind {
        Some(Kind::RegisterNode(registered)) if registered.node_id == number => Ok(()),
        other => Err(format!("datanode {number} was registered as {other:?}").into()),
    }
}

/// Returns the registration command of the simulated datanode `number`.
pub(crate) fn registration(number: u32) -> RegisterNodeCommand {
    let mut uuid = [0; 16];
    uuid[..4].copy_from_slice(&number.to_be_bytes());
    RegisterNodeCommand {
        node_uuid: Bytes::copy_from_slice(&uuid),
        address: format!("node-{number}.scale:9000"),
        // Use a single rack. A second rack would make the namenode scan all blocks once, which would distort the
        // heartbeat figures.
        rack: "/scale".to_owned(),
        ..Default::default()
    }
}

/// Builds the request context for change number `sequence`. Like a real client, it lets the namenode discard older
/// entries of its retry cache.
fn asked(sequence: u64) -> RequestContext {
    let sequence = sequence + 1;
    let answered_below = sequence.saturating_sub(2 * IN_FLIGHT as u64 + 2).max(1);
    let client_id = Bytes::from_static(&[7; 16]);
    let caller = Caller { user: "scale".to_owned(), superuser: true, ..Caller::default() };
    RequestContext {
        request: RequestId {
            client_id,
            sequence,
            answered_below,
            ignores_quotas: false,
            fence: None,
        },
        caller,
    }
}

pub(crate) fn commit(block: u64, nodes: Vec<u32>) -> BlockCommit {
    let mut value = [3; 32];
    value[..8].copy_from_slice(&block.to_be_bytes());
    let value = Bytes::copy_from_slice(&value);
    BlockCommit {
        block_id: block,
        generation: GENERATION,
        length: BLOCK_LENGTH,
        chaining_value: value.clone(),
        root_value: value,
        node_ids: nodes,
    }
}
