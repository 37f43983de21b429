//! A chaos test that repeatedly kills random servers and clients with SIGKILL. Meanwhile, clients write, overwrite,
//! rename, copy, delete, read, snapshot, flush, sync, append and truncate.
//!
//! `DOLDAM_STORM_KILLS` sets the number of kills, and `DOLDAM_STORM_SEED` determines their targets. The seed is
//! printed.

use std::env;
use std::io::Write;
use std::sync::Arc;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::{Layout, SHORT_LEASES};
use doldam_integration_tests::test_size;
use doldam_integration_tests::workload::streams::Streams;
use doldam_integration_tests::workload::verdict::{check, patient_client};
use doldam_integration_tests::workload::{Load, Workload};
use doldam_runtime::random::{Random, SeededRandom, SystemRandom};

const DATANODES: usize = 5;
/// Between two kills, clients complete at least `STEPS_MIN` operations, plus a random number below `STEPS_MORE`.
const STEPS_MIN: u64 = 3;
const STEPS_MORE: u64 = 40;

/// The chaos test's driver, which kills and restarts servers and kills clients.
struct KillDriver {
    cluster: Cluster,
    random: SeededRandom,
    workload: Workload,
    streams: Arc<Streams>,
    kills: u64,
    /// The indexes of the datanodes that were killed and are not restarted yet.
    down: Vec<usize>,
}

impl KillDriver {
    async fn run_kills(&mut self, kills: u64) {
        while self.kills < kills {
            self.wait_for_operations().await;
            self.workload.assert_no_violation();
            match self.random.below(20) {
                0..=2 => self.restart_namenode(),
                3 => {
                    // Kill all servers together, as in a data center power failure.
                    self.kill_datanodes(DATANODES);
                    self.restart_namenode();
                    self.start_all();
                }
                4 => {
                    self.kill_datanodes(DATANODES);
                    self.start_all();
                }
                5..=7 => self.kill_datanodes(2),
                8..=11 => {
                    self.streams.kill_one(&self.random);
                    self.kills += 1;
                }
                _ => self.kill_datanodes(1),
            }
            // Up to two of the five datanodes may stay down for a while. Files with three replicas remain available.
            if self.down.len() >= 2 || self.random.below(2) == 0 {
                self.start_all();
            }
        }
        self.start_all();
    }

    /// Waits until the clients have completed a random number of further operations.
    async fn wait_for_operations(&self) {
        let steps = STEPS_MIN + self.random.below(STEPS_MORE);
        let done = || self.workload.changes() + self.workload.reads();
        let goal = done() + steps;
        let what = format!("clients get {steps} more things done after {} kills", self.kills);
        self.cluster
            .until(&what, || async {
                self.workload.assert_no_violation();
                (done() >= goal).then_some(())
            })
            .await;
    }

    fn restart_namenode(&mut self) {
        self.cluster.namenode.kill();
        self.cluster.namenode.restart();
        self.kills += 1;
    }

    /// Kills `count` random running datanodes.
    fn kill_datanodes(&mut self, count: usize) {
        for _ in 0..count {
            let running: Vec<usize> =
                (0..DATANODES).filter(|index| !self.down.contains(index)).collect();
            let Some(last) = running.len().checked_sub(1) else { return };
            let victim = running[self.random.below(last as u64 + 1) as usize];
            self.cluster.datanodes[victim].server.kill();
            self.down.push(victim);
            self.kills += 1;
        }
    }

    fn start_all(&mut self) {
        for index in self.down.drain(..) {
            self.cluster.datanodes[index].server.restart();
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|value| value.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn random_kills_lose_nothing_that_was_acknowledged() {
    let kills = number("DOLDAM_STORM_KILLS").unwrap_or_else(|| test_size(16, 40));
    let seed = number("DOLDAM_STORM_SEED").unwrap_or_else(|| SystemRandom.next_u64() >> 32);
    // Write to stderr directly, because the test harness hides the `eprintln!` output of passing tests.
    let line = format!("{kills} kills, DOLDAM_STORM_SEED={seed}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    let cluster = Cluster::start_as(Layout::new(DATANODES).settings(SHORT_LEASES)).await;
    let load = Load::default();
    let client = async || patient_client(&cluster).await;
    let mut workload = Workload::start(seed, load, client).await;
    let streams = Streams::new(env!("CARGO_BIN_EXE_doldam-writer"), cluster.address());
    workload.stream(seed, &streams, client).await;
    let random = SeededRandom::new(seed);
    let mut storm = KillDriver { cluster, random, workload, streams, kills: 0, down: Vec::new() };
    storm.run_kills(kills).await;
    let KillDriver { cluster, workload, streams, .. } = storm;
    let changes = workload.changes();
    let reads = workload.reads();
    let failures = workload.failures();
    let history = workload.stop().await;
    let (acknowledged, unknown) = history.counts();
    let steps = streams.steps();
    eprintln!(
        "{changes} changes ({acknowledged} acknowledged, {unknown} without an answer), {reads} reads, \
         {steps} steps of writers that may be killed, {failures} failures"
    );
    streams.settle(&cluster).await;
    check(&cluster, &history, load).await;
}
