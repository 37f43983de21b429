//! Measures the namenode's cost of heartbeats and block reports as the same blocks are spread over more and more
//! datanodes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use doldam_runtime::Seams;
use doldam_runtime::tasks::spawn_detached;
use futures::StreamExt;
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::counted_net::{CountedNet, Counts};
use crate::datanode::{Datanode, Place, Question};
use crate::files::filled;
use crate::machine::round;
use crate::namenode::Namenode;
use crate::tree::{GROUPS, path_of};
use crate::{Curve, Outcome, Plan, say};

/// The number of datanodes that register concurrently.
const JOINING: usize = 32;
/// Timeout for measuring one cluster size. Most of the time goes to comparing the full block reports.
const GROUP_MAX: Duration = Duration::from_mins(15);
/// The length of the windows over which the namenode's CPU use is sampled. The namenode counts as settled once its CPU
/// use stops falling from one window to the next.
const CALM: Duration = Duration::from_secs(2);
/// Maximum number of windows to wait for the namenode to settle.
const CALM_LOOKS_MAX: u32 = 60;

/// The results for one number of datanodes.
#[derive(Debug, Serialize)]
pub(crate) struct Point {
    datanodes: u32,
    /// The total number of blocks on these datanodes, with one replica each.
    blocks: u64,
    heartbeats_per_sec: f64,
    /// The namenode's CPU use while it handles only heartbeats, as a percentage of one core.
    namenode_cpu_percent: f64,
    /// The namenode's CPU use without any datanode, as a percentage of one core.
    idle_cpu_percent: f64,
    /// The heartbeat traffic that the namenode receives.
    bytes_per_sec: f64,
    /// The namenode's CPU time for registering all datanodes and checking their block reports, excluding heartbeats.
    join_namenode_cpu_secs: f64,
    /// The cost when one block report bucket of each datanode mismatches.
    one_bucket: Comparison,
    /// The cost when all buckets mismatch, so that every replica is listed.
    all_buckets: Comparison,
    namenode_peak_mib: f64,
}

/// The cost of comparing the block reports of all datanodes.
#[derive(Debug, Serialize)]
struct Comparison {
    secs: f64,
    namenode_cpu_secs: f64,
    /// The bytes that the namenode receives.
    bytes: u64,
}

/// Runs the measurement for each number of datanodes, with the largest number of blocks that is feasible.
pub(crate) async fn measure(plan: &Plan) -> Outcome<Curve<Point>> {
    let mut curve = Curve::new();
    for &blocks in plan.file_counts().iter().rev() {
        match filled(plan, blocks).await? {
            Ok((dir, _secs)) => {
                measure_groups(plan, &dir, blocks, &mut curve).await?;
                break;
            }
            Err(why) => curve.leave_out(&format!("{blocks} blocks"), &why),
        }
    }
    Ok(curve)
}

async fn measure_groups(
    plan: &Plan,
    dir: &Path,
    blocks: u64,
    curve: &mut Curve<Point>,
) -> Outcome<()> {
    for (group, datanodes) in GROUPS.iter().enumerate() {
        match tokio::time::timeout(GROUP_MAX, point(plan, dir, blocks, group)).await {
            Ok(point) => curve.points.push(point?),
            Err(_elapsed) => {
                let why = format!("not done after {} minutes", GROUP_MAX.as_secs() / 60);
                curve.leave_out(&format!("{datanodes} datanodes"), &why);
            }
        }
    }
    Ok(())
}

/// The running simulated datanodes, and the channels that control them.
struct Group {
    questions: watch::Sender<(u64, Question)>,
    answered: mpsc::Receiver<()>,
    running: Vec<JoinHandle<Outcome<()>>>,
    counts: Arc<Counts>,
    seams: Seams,
}

async fn point(plan: &Plan, dir: &Path, blocks: u64, group: usize) -> Outcome<Point> {
    let steady = Duration::from_secs(if plan.quick { 2 } else { 10 });
    let namenode = Namenode::start(dir, &plan.log());
    drop(namenode.client(&path_of(0)).await?);
    settle(&namenode).await?;
    let idle = cpu_share(&namenode, steady).await?;
    let seams = Seams::system();
    let (began, cpu) = (seams.clock.now(), namenode.cpu_secs()?);
    let mut nodes = Group::join(&namenode, group, blocks).await?;
    settle(&namenode).await?;
    let join_secs = seams.clock.now().saturating_sub(began).as_secs_f64();
    let join_cpu = namenode.cpu_secs()? - cpu;
    let sent = nodes.counts.sent.load(Ordering::Relaxed);
    let busy = cpu_share(&namenode, steady).await?;
    let sent = nodes.counts.sent.load(Ordering::Relaxed) - sent;
    let one_bucket = nodes.ask(&namenode, Question::OneBucket, busy).await?;
    let all_buckets = nodes.ask(&namenode, Question::AllBuckets, busy).await?;
    nodes.end().await?;
    let point = Point {
        datanodes: GROUPS[group],
        blocks,
        heartbeats_per_sec: f64::from(GROUPS[group]),
        namenode_cpu_percent: round(busy * 100.0),
        idle_cpu_percent: round(idle * 100.0),
        bytes_per_sec: round(sent as f64 / steady.as_secs_f64()),
        join_namenode_cpu_secs: round((join_cpu - busy * join_secs).max(0.0)),
        one_bucket,
        all_buckets,
        namenode_peak_mib: round(namenode.memory()?.peak_mib),
    };
    say(&point);
    Ok(point)
}

/// Returns the namenode's CPU use during the period `over`, as a fraction of one core.
async fn cpu_share(namenode: &Namenode, over: Duration) -> Outcome<f64> {
    let clock = Seams::system().clock;
    let (began, cpu) = (clock.now(), namenode.cpu_secs()?);
    tokio::time::sleep(over).await;
    let secs = clock.now().saturating_sub(began).as_secs_f64();
    Ok((namenode.cpu_secs()? - cpu) / secs)
}

/// Waits until the namenode has finished its pending work, which is when its CPU use stops falling.
async fn settle(namenode: &Namenode) -> Outcome<()> {
    let mut before = cpu_share(namenode, CALM).await?;
    for _ in 0..CALM_LOOKS_MAX {
        let now = cpu_share(namenode, CALM).await?;
        if now > before * 0.8 {
            break;
        }
        before = now;
    }
    Ok(())
}

impl Group {
    async fn join(namenode: &Namenode, group: usize, blocks: u64) -> Outcome<Self> {
        let (seams, counts) = (Seams::system(), Arc::new(Counts::default()));
        let inner = Arc::clone(&seams.net);
        let net = Arc::new(CountedNet { inner, counts: Arc::clone(&counts) });
        let joining = (0..GROUPS[group]).map(|member| {
            let (net, address) = (Arc::clone(&net), namenode.address());
            Datanode::join(Place { net, address, group, member, blocks })
        });
        let (questions, asked) = watch::channel((0, Question::Nothing));
        let (answer, answered) = mpsc::channel(GROUPS[group] as usize);
        let mut joined = futures::stream::iter(joining).buffer_unordered(JOINING);
        let mut running = Vec::new();
        while let Some(node) = joined.next().await {
            let node = node?.run(asked.clone(), answer.clone());
            running.push(spawn_detached("datanode", async move {
                // Print the error, because a failed datanode would otherwise look like a slow namenode.
                node.await.inspect_err(|error| println!("a datanode ended: {error}"))
            }));
        }
        drop(joined);
        Ok(Self { questions, answered, running, counts, seams })
    }

    /// Fakes a block report mismatch on every datanode, and measures the namenode's work to resolve it. `share` is the
    /// CPU use of heartbeats alone, which is subtracted.
    async fn ask(
        &mut self,
        namenode: &Namenode,
        question: Question,
        share: f64,
    ) -> Outcome<Comparison> {
        let sent = || self.counts.sent.load(Ordering::Relaxed);
        let began = self.seams.clock.now();
        let cpu = namenode.cpu_secs()?;
        let sent_before = sent();
        self.questions.send_modify(|(number, asked)| (*number, *asked) = (*number + 1, question));
        for _ in 0..self.running.len() {
            self.answered.recv().await.ok_or("the datanodes ended")?;
        }
        let secs = self.seams.clock.now().saturating_sub(began).as_secs_f64();
        let bytes = self.counts.sent.load(Ordering::Relaxed) - sent_before;
        settle(namenode).await?;
        let all_secs = self.seams.clock.now().saturating_sub(began).as_secs_f64();
        let cpu = namenode.cpu_secs()? - cpu - share * all_secs;
        Ok(Comparison { secs: round(secs), namenode_cpu_secs: round(cpu.max(0.0)), bytes })
    }

    async fn end(self) -> Outcome<()> {
        drop(self.questions);
        for node in self.running {
            node.await??;
        }
        Ok(())
    }
}
