//! Follows the re-replication after the loss of a rack.
//!
//! The simulated datanodes are also the oracle: the benchmark fails if a report shows fewer under-replicated blocks
//! than their replicas imply, or if `fsck` has a finding at the end.

mod datanodes;

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_client::Client;
use doldam_proto::node::NodeState;
use futures::TryStreamExt;
use serde::Serialize;
use tokio::time::{Instant, sleep};

pub(crate) use self::datanodes::{Datanodes, FAST_COPY, Racks};
use crate::machine::round;
use crate::tree::{path_of, scattered};
use crate::{Outcome, say};

/// The longest time for each of the phases.
pub(crate) const TIMEOUT: Duration = Duration::from_hours(3);
const REPORT_EVERY: Duration = Duration::from_millis(250);
const STAT_EVERY: Duration = Duration::from_millis(10);

/// The results of one loss. Times count from the verdict that the rack's datanodes are dead.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Point {
    blocks: u64,
    /// The blocks that the loss left with one replica, and with two.
    one_replica: u64,
    two_replicas: u64,
    copies: u64,
    /// The time from the loss until all blocks were counted. This one includes `dead_after`.
    counted_secs: f64,
    /// The time until no block had a single replica.
    one_replica_secs: f64,
    repaired_secs: f64,
    /// The duration of the final `fsck`, during which the `stat` calls continue.
    fsck_secs: f64,
    reports: u64,
    /// The largest excess of a complete report over the true number of under-replicated blocks.
    overcount_max: u64,
    stats: u64,
    pub(crate) stat_ms_max: f64,
    pub(crate) mkdir_ms_max: f64,
    /// The running datanodes that a report did not show as live. After a failover, that may be all of them.
    pub(crate) wrongly_suspect: usize,
    /// The most concurrent copies until all blocks were counted, and at any time.
    pub(crate) copies_max_while_counting: usize,
    copies_max: usize,
}

/// Waits for a complete report without under-replicated blocks.
pub(crate) async fn until_healthy(client: &Client, datanodes: &Datanodes) -> Outcome<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status = client.cluster_status().await?;
        if !status.incomplete && status.report.under_replicated == 0 {
            return Ok(());
        }
        check(datanodes, deadline)?;
        sleep(REPORT_EVERY).await;
    }
}

/// Loses a rack, and follows the repair. Copies are fast once all blocks are counted.
pub(crate) async fn lose(
    client: &Client,
    datanodes: &Datanodes,
    rack: u32,
    blocks: u64,
) -> Outcome<Point> {
    let copies_before = datanodes.copies();
    datanodes.lose_rack(rack);
    let [one_replica, two_replicas] = datanodes.short();
    let mut point = Point { blocks, one_replica, two_replicas, ..Point::default() };
    let mut stats = 0;
    let mut slowest = [Duration::ZERO; 2];
    let stat = async {
        loop {
            let began = Instant::now();
            client.stat(path_of(scattered(stats, blocks))).await?;
            slowest[0] = slowest[0].max(began.elapsed());
            let began = Instant::now();
            client.mkdir(format!("/probes/{rack}/{stats}"), true).await?;
            slowest[1] = slowest[1].max(began.elapsed());
            stats += 1;
            sleep(STAT_EVERY).await;
        }
    };
    let repair_and_check = async {
        watch(client, datanodes, rack, &mut point).await?;
        let began = Instant::now();
        if let Some(finding) = client.fsck_with_placement("/", true).try_next().await? {
            return Err(format!("fsck has a finding: {finding:?}").into());
        }
        point.fsck_secs = round(began.elapsed().as_secs_f64());
        Ok(())
    };
    let checked: Outcome<()> = tokio::select! {
        failed = stat => failed,
        checked = repair_and_check => checked,
    };
    checked.inspect_err(|_| say(&point))?;
    let [stat_ms_max, mkdir_ms_max] = slowest.map(|it| round(it.as_secs_f64() * 1000.0));
    Ok(Point {
        copies: datanodes.copies() - copies_before,
        stats,
        stat_ms_max,
        mkdir_ms_max,
        ..point
    })
}

/// Compares the reports with the datanodes' replicas until both show no under-replicated block.
async fn watch(
    client: &Client,
    datanodes: &Datanodes,
    rack: u32,
    point: &mut Point,
) -> Outcome<()> {
    let lost = Instant::now();
    let mut verdict = None;
    let mut suspects = BTreeSet::new();
    loop {
        sleep(REPORT_EVERY).await;
        check(datanodes, lost + TIMEOUT)?;
        let before: u64 = datanodes.short().iter().sum();
        let status = client.cluster_status().await?;
        let [one_replica, two_replicas] = datanodes.short();
        let truth = one_replica + two_replicas;
        let reported = status.report.under_replicated;
        let nodes = || status.report.datanodes.iter().map(|it| &it.node);
        let offline = nodes().filter(|it| it.state != NodeState::Live).map(|it| it.id.0);
        suspects.extend(offline.filter(|id| !datanodes.is_lost(*id)));
        point.wrongly_suspect = suspects.len();
        point.copies_max = point.copies_max.max(datanodes.copies_running());
        if point.counted_secs == 0.0 {
            point.copies_max_while_counting = point.copies_max;
        }
        let members = datanodes.racks.members(rack);
        let states = || nodes().filter(|it| members.contains(&it.id.0)).map(|it| it.state);
        if states().all(|state| state == NodeState::Live) {
            continue; // The namenode has not noticed the loss yet.
        }
        point.reports += 1;
        if point.reports.is_multiple_of(50) {
            let running = datanodes.copies_running();
            println!(
                "{:.0?}: {truth} under-replicated, {reported} reported, {running} copies, {} wrongly suspect",
                lost.elapsed(),
                suspects.len()
            );
        }
        if reported < truth {
            return Err(format!(
                "{truth} blocks are under-replicated, but the report has {reported}"
            )
            .into());
        }
        if !status.incomplete {
            point.overcount_max = point.overcount_max.max(reported.saturating_sub(before));
            if point.counted_secs == 0.0 {
                point.counted_secs = round(lost.elapsed().as_secs_f64());
                datanodes.set_copy_time(FAST_COPY);
            }
        }
        if states().any(|state| state == NodeState::Dead) {
            let secs = round(verdict.get_or_insert_with(Instant::now).elapsed().as_secs_f64());
            if one_replica > 0 {
                point.one_replica_secs = secs;
            }
            point.repaired_secs = secs;
        }
        if reported == 0 {
            return Ok(());
        }
    }
}

pub(crate) fn check(datanodes: &Datanodes, deadline: Instant) -> Outcome<()> {
    if let Some(failure) = datanodes.failure() {
        return Err(failure.into());
    }
    if Instant::now() > deadline {
        return Err(format!(
            "timed out with {:?} blocks at one and two replicas",
            datanodes.short()
        )
        .into());
    }
    Ok(())
}
