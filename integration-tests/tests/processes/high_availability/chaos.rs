//! A chaos test for a group of three namenodes: kills, freezes, network partitions and member replacement while clients
//! work.
//!
//! Every server has its own network namespace. `DOLDAM_CHAOS_ROUNDS` sets how often each fault occurs, and
//! `DOLDAM_CHAOS_SEED` determines their order and targets. The seed is printed.

use std::{env, fs};

use doldam_integration_tests::cluster::network::{Host, Network};
use doldam_integration_tests::cluster::{Cluster, sandbox};
use doldam_integration_tests::test_size;
use doldam_integration_tests::workload::streams::Streams;
use doldam_integration_tests::workload::verdict::{check, patient_client};
use doldam_integration_tests::workload::{Load, Workload};
use doldam_runtime::random::{Random, SeededRandom, SystemRandom};

use super::{ALL, layout, others};

const DATANODES: usize = 4;
const WRITERS: u64 = 3;

#[derive(Debug, Clone, Copy)]
enum Fault {
    KillLeaderAndDatanode,
    KillAllNamenodes,
    FreezeLeader,
    /// The leader is cut off from all other hosts.
    IsolateLeader,
    /// The leader reaches clients and datanodes, but no other member.
    SplitGroup,
    /// The leader's packets to the other members are lost.
    MuteLeader,
    /// The other members' packets to the leader are lost.
    DeafenLeader,
    /// One follower is cut off from the leader, but still reaches the other follower.
    CutOneFollower,
    /// A random member loses its disk, is removed, and joins again.
    ReplaceMember,
}

const FAULTS: [Fault; 9] = [
    Fault::KillLeaderAndDatanode,
    Fault::KillAllNamenodes,
    Fault::FreezeLeader,
    Fault::IsolateLeader,
    Fault::SplitGroup,
    Fault::MuteLeader,
    Fault::DeafenLeader,
    Fault::CutOneFollower,
    Fault::ReplaceMember,
];

struct Chaos {
    cluster: Cluster,
    workload: Workload,
    random: SeededRandom,
}

impl Chaos {
    /// Injects `fault`, waits until clients make progress despite it, and undoes it.
    async fn survive(&mut self, fault: Fault) {
        let leader = self.cluster.wait_for_group(&ALL).await;
        eprintln!("{fault:?} while namenode {leader} leads");
        match fault {
            Fault::KillLeaderAndDatanode => {
                let datanode = self.random.below(DATANODES as u64) as usize;
                self.cluster.server(leader).kill();
                self.cluster.datanodes[datanode].server.kill();
                self.wait_for_progress().await;
                self.cluster.server(leader).restart();
                self.cluster.datanodes[datanode].server.restart();
            }
            Fault::KillAllNamenodes => {
                for member in ALL {
                    self.cluster.server(member).kill();
                }
                // Restart only the followers. They must have every acknowledged change without the old leader.
                for member in others(leader) {
                    self.cluster.server(member).restart();
                }
                self.wait_for_progress().await;
                self.cluster.server(leader).restart();
            }
            Fault::FreezeLeader => {
                self.cluster.server(leader).freeze();
                self.wait_for_progress().await;
                self.cluster.server(leader).thaw();
            }
            Fault::IsolateLeader => self.partition(leader, |net, host, _| net.isolate(host)).await,
            Fault::SplitGroup => self.partition_each(leader, Network::cut).await,
            Fault::MuteLeader => self.partition_each(leader, Network::cut_one_way).await,
            Fault::DeafenLeader => {
                self.partition_each(leader, |net, leader, other| net.cut_one_way(other, leader))
                    .await;
            }
            Fault::CutOneFollower => {
                self.partition(leader, |net, leader, others| net.cut(leader, others[0])).await;
            }
            Fault::ReplaceMember => {
                self.replace(self.random.below(ALL.len() as u64) as usize).await;
            }
        }
    }

    /// Calls `cut` with the hosts of the leader and of the followers.
    async fn partition(&self, leader: usize, cut: impl Fn(&Network, Host, [Host; 2])) {
        let network = self.cluster.network.as_ref().unwrap();
        cut(network, Host::namenode(leader), others(leader).map(Host::namenode));
        self.wait_for_progress().await;
        network.heal();
    }

    /// Calls `cut` with the hosts of the leader and of each follower in turn.
    async fn partition_each(&self, leader: usize, cut: impl Fn(&Network, Host, Host)) {
        self.partition(leader, |network, leader, followers| {
            for follower in followers {
                cut(network, leader, follower);
            }
        })
        .await;
    }

    async fn replace(&mut self, member: usize) {
        self.cluster.server(member).kill();
        let namenode = &self.cluster.namenodes[member];
        fs::remove_dir_all(&namenode.dir).unwrap();
        self.wait_for_progress().await;
        self.cluster.doldam_ok(&["admin", "remove-member", &namenode.address]);
        self.cluster.restart_joining(member);
    }

    /// Waits until the writers make progress during the fault. It waits for more changes than there are writers,
    /// because each writer may have had one response in flight when the fault began.
    async fn wait_for_progress(&self) {
        self.workload.wait_for_changes(&self.cluster, WRITERS + 5 + self.random.below(10)).await;
    }
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|value| value.parse().unwrap())
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn kills_freezes_partitions_and_replacements_lose_nothing_that_was_acknowledged() {
    sandbox::run(sandbox::NETWORK, || async {
        let rounds = number("DOLDAM_CHAOS_ROUNDS").unwrap_or_else(|| test_size(1, 5));
        let seed = number("DOLDAM_CHAOS_SEED").unwrap_or_else(|| SystemRandom.next_u64() >> 32);
        eprintln!("DOLDAM_CHAOS_ROUNDS={rounds} DOLDAM_CHAOS_SEED={seed}");
        let network = Network::with_namenodes(ALL.len(), DATANODES);
        // Checkpoints then coincide with the faults, and a restart takes no longer in late rounds than in early ones.
        let layout = layout(DATANODES).settings("checkpoint_interval = \"10s\"");
        let cluster = Cluster::start_as(layout.network(network)).await;
        let load = Load { writers: WRITERS, readers: 1, bytes_max: 150_000, ..Load::default() };
        let client = async || patient_client(&cluster).await;
        let mut workload = Workload::start(seed, load, client).await;
        let streams = Streams::new(env!("CARGO_BIN_EXE_doldam-writer"), cluster.address());
        workload.stream(seed, &streams, client).await;

        let mut chaos = Chaos { cluster, workload, random: SeededRandom::new(seed) };
        for _ in 0..rounds {
            let mut faults = FAULTS;
            faults.sort_by_cached_key(|_| chaos.random.next_u64());
            for fault in faults {
                chaos.survive(fault).await;
            }
        }
        let Chaos { cluster, workload, .. } = chaos;
        cluster.wait_for_group(&ALL).await;
        let changes = workload.changes();
        let reads = workload.reads();
        let failures = workload.failures();
        eprintln!(
            "{changes} changes, {reads} reads, {} steps, {failures} failures",
            streams.steps()
        );
        let history = workload.stop().await;
        streams.settle(&cluster).await;
        check(&cluster, &history, load).await;
    });
}
