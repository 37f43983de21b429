//! Checks the goals for ten million files on 1,000 simulated datanodes in 25 racks. Each namenode has 1 GiB of memory,
//! including its page cache.
//!
//! A false report or a lost block ends the run. A missed goal fails it at the end, and all figures are still saved.

mod member;
mod site;

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use doldam_client::{HadoopCallKind, HadoopResponse, XattrMode};
use doldam_hadoop::wire::{DiffListingResponse, SnapshotPairRequest};
use doldam_namenode::NamenodeConfig;
use prost::Message;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::member::{Member, RAFT_LOG_BYTES};
use self::site::Site;
use crate::fill::registration;
use crate::machine::{self, round};
use crate::rack_loss::{self, Racks, TIMEOUT, until_healthy};
use crate::tree::{ROOT, directory_of, path_of};
use crate::{Curve, Outcome, Plan, files, say};

/// A part of the run. Those with a failover first let two members join.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Phase {
    /// Compare the cost of a create with 30 and with 1,000 datanodes.
    Placement,
    /// Compare two snapshots.
    Diff,
    /// Make scattered calls.
    Calls,
    /// Lose a rack.
    Rack,
    /// Add two members.
    Join,
    /// Kill the leader.
    Failover,
    /// Lose a rack during another's maintenance, with a failover.
    Trouble,
    /// Add an empty rack, with a failover.
    Balance,
}

/// One result, with the range in which it should lie.
#[derive(Debug, Serialize)]
pub(crate) struct Figure {
    name: &'static str,
    value: Value,
    goal: Option<String>,
    is_missed: bool,
}

pub(crate) type Figures = Curve<Figure>;

impl Figures {
    fn add(&mut self, figure: Figure) {
        say(&figure);
        self.points.push(figure);
    }

    fn detail(&mut self, name: &'static str, value: impl Serialize) {
        self.add(Figure { name, value: json!(value), goal: None, is_missed: false });
    }

    /// Records a number. One that could not be measured becomes `null`.
    pub(crate) fn note(&mut self, name: &'static str, value: f64) {
        self.detail(name, value.is_finite().then(|| round(value)));
    }

    pub(crate) fn goal(
        &mut self,
        name: &'static str,
        value: f64,
        goal: impl RangeBounds<f64> + Debug,
    ) {
        let is_missed = !goal.contains(&value);
        self.add(Figure {
            name,
            value: json!(round(value)),
            goal: Some(format!("{goal:?}")),
            is_missed,
        });
    }

    /// Fails if a goal was missed, unless the run was too small to judge that.
    pub(crate) fn verdict(&self, plan: &Plan) -> Outcome<()> {
        let missed: Vec<&str> =
            self.points.iter().filter(|it| it.is_missed).map(|it| it.name).collect();
        if missed.is_empty() || plan.quick {
            Ok(())
        } else {
            Err(format!("missed goals: {missed:?}").into())
        }
    }
}

pub(crate) async fn measure(plan: &Plan, figures: &mut Figures) -> Outcome<()> {
    if plan.cgroup.is_none() {
        figures.leave_out("the memory limit", "no --cgroup was given");
    }
    let racks =
        if plan.quick { Racks { count: 6, size: 6 } } else { Racks { count: 25, size: 40 } };
    let phases: &[Phase] =
        if plan.phases.is_empty() { Phase::value_variants() } else { &plan.phases };
    if phases.contains(&Phase::Placement) {
        let few = create_cpu_micros(plan, Racks { count: 5, size: 6 }).await?;
        figures.note("create_cpu_micros_with_30_datanodes", few);
        figures.goal("create_cpu_ratio", create_cpu_micros(plan, racks).await? / few, ..=1.5);
        if phases.len() == 1 {
            return figures.verdict(plan);
        }
    }
    let mut site = Site::start(plan, racks, if plan.quick { 2000 } else { plan.files_max }).await?;
    figures.detail("files", site.files);
    figures.detail("datanodes", racks.datanodes());
    figures.note("store_bytes", machine::store_bytes(&site.dir.path().join("0"))?);
    figures.note("first_start_cpu_secs", machine::whole_cpu_secs(site.leader().namenode.id())?);
    for phase in phases.iter().filter(|it| **it != Phase::Placement) {
        if let Err(cause) = Box::pin(run(*phase, plan, &mut site, figures)).await {
            site.members.iter().for_each(|it| it.namenode.server.print_log());
            figures.leave_out(&format!("{phase:?} and later phases"), &cause.to_string());
            return Err(cause);
        }
    }
    figures.verdict(plan)
}

async fn run(phase: Phase, plan: &Plan, site: &mut Site, figures: &mut Figures) -> Outcome<()> {
    let needs_group =
        matches!(phase, Phase::Join | Phase::Failover | Phase::Trouble | Phase::Balance);
    if needs_group && site.members.len() == 1 {
        join(plan, site, figures).await?;
    }
    match phase {
        Phase::Placement | Phase::Join => {}
        Phase::Diff => diff(site, figures).await?,
        Phase::Calls => cold_store(plan, site, figures).await?,
        Phase::Rack => lose_rack(plan, site, figures).await?,
        Phase::Failover => fail_over(plan, site, figures).await?,
        Phase::Trouble => lose_rack_in_trouble(site, figures).await?,
        Phase::Balance => add_rack(site, figures).await?,
    }
    let mut peaks = Vec::new();
    for member in &site.members {
        peaks.push(round(member.namenode.memory()?.peak_mib));
    }
    figures.detail("peak_mib_so_far", peaks);
    Ok(())
}

fn idle_period(plan: &Plan) -> Duration {
    Duration::from_secs(if plan.quick { 1 } else { 15 })
}

/// Returns the CPU time of a create in a small namespace, without that of the heartbeats.
async fn create_cpu_micros(plan: &Plan, racks: Racks) -> Outcome<f64> {
    let site = Site::start(plan, racks, 1000).await?;
    let idle = site.cores(idle_period(plan)).await?;
    let rate = site.create(if plan.quick { 200 } else { 100_000 }).await?;
    Ok(rate.namenode_cpu_micros - idle * 1e6 / rate.per_second)
}

/// Measures scattered calls, and the disk traffic and checkpoints that they cause.
async fn cold_store(plan: &Plan, site: &Site, figures: &mut Figures) -> Outcome<()> {
    let leader = site.leader();
    let count = if plan.quick { 1000 } else { 200_000 };
    figures.detail("stat", files::stats(&leader.namenode, &site.client, site.files, count).await?);
    figures.detail(
        "list",
        files::pages(&leader.namenode, &site.client, site.files, count / 250).await?,
    );
    let counters = async || -> Outcome<[f64; 6]> {
        let [read, written] = machine::disk_bytes(leader.namenode.id())?;
        Ok([
            read,
            written,
            machine::written_by_thread(leader.namenode.id(), "checkpoint")?,
            leader.metric("checkpoint_seconds_count").await?,
            leader.metric("checkpoint_seconds_sum").await?,
            leader.metric("checkpoint_wait_seconds_total").await?,
        ])
    };
    let before = counters().await?;
    let rate = site.create(count).await?;
    let after = counters().await?;
    let [read, written, stored, checkpoints, secs, waited]: [f64; 6] =
        std::array::from_fn(|at| after[at] - before[at]);
    figures.detail("create", &rate);
    figures.note("read_bytes_per_create", read / count as f64);
    figures.note("written_bytes_per_create", written / count as f64);
    figures.note("checkpoints", checkpoints);
    figures.note("bytes_per_checkpoint", stored / checkpoints);
    figures.note("secs_per_checkpoint", secs / checkpoints);
    figures.note("checkpoint_wait_share", waited * rate.per_second / count as f64);
    Ok(())
}

async fn diff(site: &Site, figures: &mut Figures) -> Outcome<()> {
    let client = &site.client;
    client.create_snapshot(ROOT, "old").await?;
    client.mkdir(format!("{}/change", directory_of(site.files / 2)), false).await?;
    client.create_snapshot(ROOT, "new").await?;
    let request =
        SnapshotPairRequest { path: ROOT.to_owned(), from: "old".to_owned(), to: "new".to_owned() };
    let before = site.leader().namenode.cpu_secs()?;
    let body = request.encode_to_vec().into();
    let response =
        client.hadoop_call(HadoopCallKind::Read, "getSnapshotDiffReportListing", body).await?;
    figures.goal("diff_cpu_secs", site.leader().namenode.cpu_secs()? - before, ..0.1);
    let HadoopResponse::Success(body) = response else {
        return Err(format!("{response:?}").into());
    };
    let page = DiffListingResponse::decode(body)?.page;
    if [&page.modified, &page.created, &page.deleted].map(Vec::len) != [1, 1, 0] {
        return Err(format!("the diff is wrong: {page:?}").into());
    }
    client.delete_snapshot(ROOT, "old").await?;
    Ok(client.delete_snapshot(ROOT, "new").await?)
}

async fn lose_rack(plan: &Plan, site: &Site, figures: &mut Figures) -> Outcome<()> {
    until_healthy(&site.client, &site.datanodes).await?;
    if !plan.quick {
        site.datanodes.set_copy_time(Duration::from_secs(4)); // A block of 128 MiB at 32 MiB/s.
    }
    let cpu_secs = || machine::whole_cpu_secs(site.leader().namenode.id());
    let before = cpu_secs()?;
    let loss = rack_loss::lose(&site.client, &site.datanodes, 0, site.files).await?;
    figures.note("rack_loss_and_fsck_cpu_secs", cpu_secs()? - before);
    let racks = site.datanodes.racks;
    let budget = f64::from(racks.datanodes() - racks.size)
        * NamenodeConfig::default().repair_copies_per_node as f64;
    figures.goal("call_ms_max", loss.stat_ms_max.max(loss.mkdir_ms_max), ..3000.0);
    figures.goal("wrongly_suspect", loss.wrongly_suspect as f64, ..=0.0);
    figures.goal(
        "budget_share_while_counting",
        loss.copies_max_while_counting as f64 / budget,
        0.5..,
    );
    figures.detail("rack_loss", loss);
    Ok(())
}

/// Adds two members, while extended attributes fill the log. They are on different files, so that checkpoints are due
/// and let the leader remove that log.
async fn join(plan: &Plan, site: &mut Site, figures: &mut Figures) -> Outcome<()> {
    const VALUE_BYTES: u64 = 60 << 10;
    let address = site.leader().namenode.address();
    let began = Instant::now();
    let logged = |member: &Member, text: &str| member.namenode.server.log().matches(text).count();
    for name in ["1", "2"] {
        let member = Member::start(plan, &site.dir.path().join(name), &["--join", &address])?;
        site.datanodes.namenodes.lock().push(member.namenode.address());
        site.members.push(member);
    }
    let new = &site.members[1..];
    site.until(async || Ok(new.iter().all(|it| logged(it, "downloading a snapshot") > 0))).await?;
    let mut written = 0_u64;
    while written < 20 * RAFT_LOG_BYTES && new.iter().all(|it| logged(it, "built a store") == 0) {
        let path = path_of(written / VALUE_BYTES % site.files);
        let value = vec![1_u8; VALUE_BYTES as usize];
        site.client.set_xattr(path, "user.filler", value, XattrMode::default()).await?;
        written += VALUE_BYTES;
        sleep(Duration::from_millis(10)).await;
    }
    site.until(async || Ok(site.client.members().await?.voters() == 3)).await?;
    let downloads = new.iter().map(|it| logged(it, "downloading a snapshot")).max().unwrap_or(0);
    figures.note("join_secs", began.elapsed().as_secs_f64());
    figures.note("join_cpu_secs", machine::whole_cpu_secs(new[0].namenode.id())?);
    figures.note("joined_store_bytes", machine::store_bytes(&site.dir.path().join("1"))?);
    figures.goal("join_downloads", downloads as f64, 1.0..=1.0);
    figures.goal("join_log_multiple", written as f64 / RAFT_LOG_BYTES as f64, 10.0..);
    site.find_leader().await?;
    site.client = site.leader().namenode.client(ROOT).await?;
    until_healthy(&site.client, &site.datanodes).await
}

/// Measures how much more CPU time a new leader uses than an idle one, until well after its counts are complete.
async fn fail_over(plan: &Plan, site: &mut Site, figures: &mut Figures) -> Outcome<()> {
    let idle = site.cores(idle_period(plan)).await?;
    let began = Instant::now();
    let before = site.fail_over().await?;
    until_healthy(&site.client, &site.datanodes).await?;
    figures.note("idle_cores", idle);
    figures.note("failover_counted_secs", began.elapsed().as_secs_f64());
    sleep(5 * idle_period(plan)).await; // Includes a periodic survey, and checks of the balance.
    let used = machine::whole_cpu_secs(site.leader().namenode.id())? - before;
    figures.note("failover_cpu_secs_with_heartbeats", used);
    figures.goal("failover_cpu_secs", used - idle * began.elapsed().as_secs_f64(), ..10.0);
    Ok(())
}

/// Fails over once the datanodes have made some copies.
async fn interrupt(site: &mut Site) -> Outcome<()> {
    let goal = site.datanodes.copies() + site.files / 500;
    site.until(async || Ok(site.datanodes.copies() > goal)).await?;
    site.fail_over().await.map(drop)
}

/// Loses a rack while another is in maintenance, and the leader during the repair.
async fn lose_rack_in_trouble(site: &mut Site, figures: &mut Figures) -> Outcome<()> {
    let client = site.client.clone();
    let datanodes = Arc::clone(&site.datanodes);
    for node in datanodes.racks.members(2) {
        client.enter_maintenance(&registration(node).address, 2 * TIMEOUT).await?;
    }
    let loss = rack_loss::lose(&client, &datanodes, 1, site.files);
    let (loss, ()) = tokio::try_join!(loss, interrupt(site))?;
    figures.detail("rack_loss_with_maintenance_and_failover", loss);
    for node in datanodes.racks.members(2) {
        client.recommission(&registration(node).address).await?;
    }
    Ok(())
}

/// Adds an empty rack to a cluster that is a ninth full, and waits for the balancer across a failover.
async fn add_rack(site: &mut Site, figures: &mut Figures) -> Outcome<()> {
    let datanodes = Arc::clone(&site.datanodes);
    let mean = |usage: &[u64]| usage.iter().sum::<u64>() / usage.len() as u64;
    let capacity = 9 * mean(&datanodes.usage());
    let began = Instant::now();
    let before = datanodes.copies();
    site.find_leader().await?;
    datanodes.start_rack(datanodes.racks.count, &site.leader().namenode.address()).await?;
    datanodes.set_capacity(capacity);
    interrupt(site).await?;
    site.until(async || {
        let usage = datanodes.usage();
        let least = mean(&usage) - capacity.div_ceil(10);
        Ok(usage.iter().all(|replicas| *replicas >= least))
    })
    .await?;
    figures.note("balanced_secs", began.elapsed().as_secs_f64());
    figures.detail("balancer_copies", datanodes.copies() - before);
    Ok(())
}
