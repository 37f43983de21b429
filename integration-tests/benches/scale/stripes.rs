//! Measures what erasure-coded blocks cost the namenode: the size of their records, and the time of the scan that looks
//! for files to convert. It calls the namenode's own code, without datanodes.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_namenode::driver::{Driver, DriverOptions, RequestContext};
use doldam_namenode::engine::cluster::capacity::Reserved;
use doldam_namenode::engine::cluster::{Cluster, LivenessLimits};
use doldam_namenode::engine::namespace::view;
use doldam_namenode::engine::placement::SeededRng;
use doldam_namenode::engine::repair::copy::budget::BudgetLimits;
use doldam_namenode::engine::repair::policy::pause::PauseLimits;
use doldam_namenode::engine::repair::{
    Action, Event, PlannerContext, ProposalEnd, RepairLimits, RepairPlanner,
};
use doldam_namenode::engine::tables::Table;
use doldam_namenode::metrics::Metrics;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, ROOT_INODE};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{self, BlockCommit, Caller, RequestId};
use doldam_runtime::Seams;
use doldam_runtime::tasks::BackgroundTasks;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use prometheus_client::registry::Registry;
use serde::Serialize;
use tokio::time::Instant;

use crate::files::TOO_MANY;
use crate::fill::{STOP_GRACE, commit, register, registration};
use crate::machine::round;
use crate::tree::BLOCK_LENGTH;
use crate::{Curve, Outcome, Plan, say};

/// The blocks of each file, which form ten stripes.
const FILE_BLOCKS: u64 = 60;
const DATANODES: u64 = 100;
/// The number of files that are written or converted concurrently.
const IN_FLIGHT: usize = 256;

/// The results for one number of data blocks. Sizes count the keys and values of all tables.
#[derive(Debug, Serialize)]
pub(crate) struct Point {
    blocks: u64,
    replicated_bytes_per_block: f64,
    converted_bytes_per_block: f64,
    /// The time that one pass over the converted files keeps the repair planner busy.
    scan_secs: f64,
    /// The longest time for which that pass holds the store.
    slice_ms_max: f64,
}

/// Runs the measurement for each number of blocks.
pub(crate) async fn measure(plan: &Plan) -> Outcome<Curve<Point>> {
    let mut curve = Curve::new();
    for blocks in if plan.quick { [6_000, 60_000] } else { [1_000_000, 10_000_000] } {
        if blocks > plan.files_max {
            curve.leave_out(&format!("{blocks} blocks"), TOO_MANY);
            continue;
        }
        let (dir, tasks) = (tempfile::tempdir_in(plan.folder())?, BackgroundTasks::default());
        let metrics = Arc::new(Metrics::register(&mut Registry::default()));
        let options = DriverOptions::new(dir.path().join("namenode"));
        let driver = Driver::start(options, Seams::system(), &tasks, metrics).await?;
        let point = point(&driver, blocks / FILE_BLOCKS).await;
        drop(driver);
        tasks.shutdown(STOP_GRACE).await?;
        curve.points.push(point.inspect(say)?);
    }
    Ok(curve)
}

async fn point(driver: &Driver, files: u64) -> Outcome<Point> {
    for number in 1..=DATANODES {
        register(driver, number as u32, registration(number as u32)).await?;
    }
    let written = stream::iter(0..files).map(|file| write(driver, file)).buffered(IN_FLIGHT);
    let written: Vec<Vec<u64>> = written.try_collect().await?;
    let replicated = record_bytes(driver).await?;
    let policy = Some(wire::ErasurePolicy { scheme: Scheme::Rs63.to_wire(), ..Default::default() });
    step(driver, Step::SetPolicy(wire::SetErasurePolicy { path: "/".to_owned(), policy })).await?;
    let stripes = stream::iter(written.iter().flat_map(|blocks| blocks.chunks(6)));
    stripes.map(|data| convert(driver, data)).buffered(4 * IN_FLIGHT).try_collect::<()>().await?;
    let (blocks, (scan, slice)) = (files * FILE_BLOCKS, scan(driver).await?);
    Ok(Point {
        blocks,
        replicated_bytes_per_block: round(replicated as f64 / blocks as f64),
        converted_bytes_per_block: round(record_bytes(driver).await? as f64 / blocks as f64),
        scan_secs: round(scan.as_secs_f64()),
        slice_ms_max: round(slice.as_secs_f64() * 1000.0),
    })
}

/// Returns the datanode that keeps the member at `position` of the stripe whose first block is `first`.
fn home(first: u64, position: usize) -> u32 {
    ((first + position as u64) % DATANODES) as u32 + 1
}

/// Writes a file with three replicas, and returns the ids of its blocks.
async fn write(driver: &Driver, file: u64) -> Outcome<Vec<u64>> {
    let request = async |sequence, change| {
        let client_id = Bytes::copy_from_slice(&u128::from(file + 1).to_be_bytes());
        let request = RequestId {
            client_id,
            sequence,
            answered_below: sequence,
            ignores_quotas: false,
            fence: None,
        };
        let caller = Caller { user: "scale".to_owned(), superuser: true, ..Caller::default() };
        driver.propose(Some(RequestContext { request, caller }), change).await
    };
    let create = wire::CreateCommand {
        path: format!("/file-{file:08}"),
        replication: 3,
        block_bytes: BLOCK_LENGTH,
        holder: "scale".to_owned(),
        ..Default::default()
    };
    let Some(Kind::Create(created)) = request(1, Change::Create(create)).await?.kind else {
        return Err("create has another outcome".into());
    };
    let (inode_id, mut commits) = (created.inode_id, Vec::<BlockCommit>::new());
    for index in 0..FILE_BLOCKS as u32 {
        let place = |offset| home(file * FILE_BLOCKS, index as usize + offset);
        let targets: Vec<u32> = (0..3).map(place).collect();
        let allocate =
            wire::AllocateBlockCommand { inode_id, index, targets, ..Default::default() };
        let allocated = request(u64::from(index) + 2, Change::AllocateBlock(allocate)).await?;
        let Some(Kind::Allocate(block)) = allocated.kind else { return Err("no block".into()) };
        let committed = commit(block.block_id, block.targets);
        let root_value = if index == 0 { committed.root_value.clone() } else { Bytes::new() };
        commits.push(BlockCommit { root_value, ..committed });
    }
    let blocks = commits.iter().map(|it| it.block_id).collect();
    let length = FILE_BLOCKS * BLOCK_LENGTH;
    let complete = wire::CompleteCommand { inode_id, length, commits, object: None, update: None };
    request(FILE_BLOCKS + 2, Change::Complete(complete)).await?;
    Ok(blocks)
}

async fn step(driver: &Driver, step: Step) -> Outcome<()> {
    driver.propose(None, Change::Erasure(wire::ErasureCommand { change: Some(step) })).await?;
    Ok(())
}

/// Makes a sealed stripe of the blocks `data`.
async fn convert(driver: &Driver, data: &[u64]) -> Outcome<()> {
    let first_block = async || {
        let block = driver.read(|tables| Ok(view::block(tables, BlockId(data[0]))?)).await?;
        Outcome::Ok(block.ok_or("a block is gone")?)
    };
    let first = u64::from(first_block().await?.good[0].0) - 1;
    let (blocks, scheme) = (data.to_vec(), Scheme::Rs63.to_wire());
    step(
        driver,
        Step::Begin(wire::BeginStripe {
            blocks,
            scheme,
            encoder: home(first, 6),
            ..Default::default()
        }),
    )
    .await?;
    let stripe = first_block().await?.stripe.ok_or("no stripe")?;
    let (stripe_id, hash) = (stripe.id.0, Bytes::from_static(&[5; 32]));
    let chaining_values = vec![hash.clone(); 3];
    step(driver, Step::Commit(wire::CommitParity { stripe_id, chaining_values })).await?;
    let copy = |position: usize| {
        let member = &stripe.members[position];
        driver.propose(
            None,
            Change::AddReplica(wire::AddReplicaCommand {
                block_id: member.id.0,
                generation: member.generation.0,
                length: member.length,
                chaining_value: hash.clone(),
                node_id: home(first, position),
                replaces_node_id: 0,
            }),
        )
    };
    try_join_all([7, 8].map(copy)).await?;
    let nodes = (0..9).map(|position| home(first, position)).collect();
    step(driver, Step::Seal(wire::SealStripe { stripe_id, nodes })).await
}

async fn record_bytes(driver: &Driver) -> Outcome<u64> {
    let sum = driver.read(|tables| {
        let mut bytes = 0;
        for table in Table::ALL {
            tables.scan(table, Bound::Unbounded, &mut |key, value| {
                bytes += (key.len() + value.len()) as u64;
                ControlFlow::Continue(())
            })?;
        }
        Ok(bytes)
    });
    Ok(sum.await?)
}

/// Runs a new repair planner until it has walked all files. Returns its total time, and that of its longest poll.
async fn scan(driver: &Driver) -> Outcome<(Duration, Duration)> {
    let long = Duration::from_hours(1);
    let limits = RepairLimits {
        budget: BudgetLimits { copies_max: 1, bytes_max: 1 },
        pause: PauseLimits { share_percent: 50, nodes_min: 3, window: long },
        copy_timeout: long,
        copy_rate_min: 1,
        bytes_per_sec: 0,
        tracked_max: 1000,
    };
    let liveness = LivenessLimits { suspect_after: long, dead_after: long };
    let (cluster, reserved) = (Cluster::new(liveness, [], Duration::ZERO), Reserved::default());
    let (mut planner, mut rng) = (RepairPlanner::new(limits, Duration::ZERO), SeededRng::new(1));
    let mut now = Duration::ZERO;
    let mut total = Duration::ZERO;
    let mut longest = Duration::ZERO;
    loop {
        let began = Instant::now();
        let poll = driver.read(|tables| {
            let around = PlannerContext { cluster: &cluster, reserved: &reserved, tables };
            let mut is_done = false;
            for action in planner.poll_actions(now, &around, &mut rng)? {
                let Action::Propose(Change::Erasure(command)) = action else { continue };
                if let Some(Step::UpdateBacklog(batch)) = &command.change {
                    is_done = batch.updates.iter().any(|it| it.inode_id == ROOT_INODE.0);
                }
                planner.handle_event(
                    now,
                    Event::Proposed(Change::Erasure(command), ProposalEnd::Changed),
                    &around,
                )?;
            }
            Ok(is_done)
        });
        let is_done = poll.await?;
        let took = began.elapsed();
        (now, total, longest) = (now + Duration::from_secs(1), total + took, longest.max(took));
        if is_done {
            return Ok((total, longest));
        }
    }
}
