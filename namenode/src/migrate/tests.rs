//! Runs the group of each release's fixture in this process, on a network in memory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::path::FsPath;
use doldam_proto::wire::peer_service_client::PeerServiceClient;
use doldam_proto::wire::{Membership, PeerAck, PeerBatch, PeerStatus};
use doldam_runtime::config::{ByteSize, HumanDuration};
use doldam_runtime::disk::unreliable::{Bytes, Fault, Names, UnreliableDisk};
use doldam_runtime::disk::{Disk, RealDisk};
use doldam_runtime::net::memory::MemoryNet;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_runtime::{Seams, grpc};
use futures::StreamExt;
use futures::future::join_all;
use tempfile::TempDir;
use tokio::time::{interval, timeout};

use crate::engine::features::{FEATURE_LEVEL, Level};
use crate::engine::namespace::view;
use crate::engine::records::meta;
use crate::{NamenodeConfig, NamenodeHandle};

const TIMEOUT: Duration = Duration::from_secs(90);
const BASELINE: u32 = Level::Baseline as u32;
/// The directory and the address of each member in the fixtures.
const MEMBERS: [(&str, &str); 3] = [
    ("namenode", "10.77.0.2:8020"),
    ("namenode-1", "10.77.0.3:8020"),
    ("namenode-2", "10.77.0.4:8020"),
];
/// Two election timeouts. The member with the shorter one usually leads.
const EAGER: Duration = Duration::from_millis(200);
const PATIENT: Duration = Duration::from_secs(1);

fn fixtures() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../integration-tests/fixtures");
    let archives = root.read_dir().unwrap().map(|entry| entry.unwrap().path().join("group.tar.gz"));
    let archives: Vec<_> = archives.filter(|archive| archive.exists()).collect();
    assert!(archives.len() >= 4, "{archives:?}");
    archives
}

struct Group {
    root: TempDir,
    net: Arc<MemoryNet>,
}

struct Running {
    handle: NamenodeHandle,
    tasks: BackgroundTasks,
}

impl Group {
    fn unpack(archive: &Path) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(root.path());
        assert!(tar.args(MEMBERS.map(|(name, _)| name)).status().unwrap().success());
        Self { root, net: Arc::default() }
    }

    fn dir(&self, member: usize) -> PathBuf {
        self.root.path().join(MEMBERS[member].0)
    }

    async fn start(&self, member: usize, election_timeout: Duration) -> Running {
        self.start_on(Arc::new(RealDisk), member, election_timeout).await
    }

    async fn start_on(
        &self,
        disk: Arc<dyn Disk>,
        member: usize,
        election_timeout: Duration,
    ) -> Running {
        let config = NamenodeConfig {
            dir: self.dir(member),
            listen: MEMBERS[member].1.to_owned(),
            insecure: true,
            election_timeout: Some(HumanDuration(election_timeout)),
            journal_segment_bytes: ByteSize(5 << 20),
            datanode_backups: 0,
            ..NamenodeConfig::default()
        };
        let seams = Seams { disk, net: Arc::<MemoryNet>::clone(&self.net), ..Seams::system() };
        let tasks = BackgroundTasks::default();
        let handle = crate::run(config, seams, &tasks, None).await.unwrap();
        Running { handle, tasks }
    }
}

async fn until<T>(what: &str, find: impl Fn() -> Option<T>) -> T {
    let polling = async {
        let mut ticks = interval(Duration::from_millis(2));
        loop {
            ticks.tick().await;
            if let Some(found) = find() {
                return found;
            }
        }
    };
    timeout(TIMEOUT, polling).await.expect(what)
}

/// Returns the membership of the member that serves, if any does, and checks that it has the fixture's files.
fn served(members: &[Running]) -> Option<Membership> {
    let serving = members.iter().find_map(|member| member.handle.gate.serving())?;
    let (found, _) = serving.driver.peek(|tables| {
        for path in ["/data/renamed", "/data/written-after-the-checkpoint"] {
            assert!(view::stat_if_exists(tables, &FsPath::parse(path).unwrap())?.is_some());
        }
        Ok(meta::membership(tables)?)
    });
    found.ok().flatten()
}

async fn stop(members: impl IntoIterator<Item = Running>) {
    join_all(members.into_iter().map(async |member| member.tasks.finish().await)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_a_missing_member_serves_at_the_baseline_level() {
    let open = async |archive: &Path, missing: usize| {
        let group = Group::unpack(archive);
        let mut members = Vec::new();
        for member in (0..MEMBERS.len()).filter(|member| *member != missing) {
            members.push(group.start(member, EAGER).await);
        }
        let first = until("a member serves", || served(&members)).await;
        assert_eq!(first.feature_level, BASELINE, "{}", archive.display());

        members.push(group.start(missing, EAGER).await);
        let is_newest = |membership: &Membership| membership.feature_level == FEATURE_LEVEL;
        let last = until("the level rises", || served(&members).filter(is_newest)).await;
        assert_eq!(last.members, first.members, "the missing member returns as itself");
        stop(members).await;
    };
    for archive in fixtures() {
        join_all((0..MEMBERS.len()).map(|missing| open(&archive, missing))).await;
    }
}

/// Cuts the power of the first of two members at its disk write number `at` since they met. Returns false if a member
/// served before that write.
async fn crash_and_restart(archive: &Path, timeouts: [Duration; 2], at: u64) -> bool {
    let group = Group::unpack(archive);
    let disk = UnreliableDisk::over(&group.dir(0)).unwrap();
    let victim = group.start_on(Arc::new(disk.clone()), 0, timeouts[0]).await;
    disk.plan(Fault::Crash { at });
    let members = [victim, group.start(1, timeouts[1]).await];
    let has_crashed = until("the member crashes, or the group serves", || {
        served(&members).map(|_| false).or_else(|| disk.has_crashed().then_some(true))
    });
    let has_crashed = has_crashed.await;
    disk.plan(Fault::Crash { at: 0 });
    stop(members).await;
    disk.lose_power(Names::Synced, Bytes::Synced).unwrap();

    // The third member lacks whatever the other two have committed.
    let members = [group.start(0, EAGER).await, group.start(2, EAGER).await];
    let membership = until("a member serves again", || served(&members)).await;
    assert_eq!(membership.feature_level, BASELINE, "{} at {at}", archive.display());
    assert_eq!(membership.members.len(), MEMBERS.len());
    stop(members).await;
    has_crashed
}

#[tokio::test(flavor = "multi_thread")]
async fn the_baseline_level_survives_a_crash_at_every_write_of_its_commit() {
    let crash_everywhere = async |archive: &Path, timeouts| {
        let mut at = 0;
        while crash_and_restart(archive, timeouts, at).await {
            at += 1;
        }
        assert!(at >= 4, "an election and a commit need more than {at} writes");
    };
    let archives = fixtures();
    let as_leader = archives.iter().map(|archive| crash_everywhere(archive, [EAGER, PATIENT]));
    let as_follower = archives.iter().map(|archive| crash_everywhere(archive, [PATIENT, EAGER]));
    futures::join!(join_all(as_leader), join_all(as_follower));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_ignores_a_peer_below_the_baseline_level() {
    let group = Group::unpack(&fixtures()[0]);
    let running = group.start(0, PATIENT).await;
    let view = until("the member knows its group", || {
        Some(running.handle.group()).filter(|view| view.members.len() == MEMBERS.len())
    });
    let view = view.await;
    let peer = view.members.iter().find(|member| member.id != view.responder_id).unwrap();
    for (feature_level, expected) in [(BASELINE - 1, None), (BASELINE, Some(PeerAck::default()))] {
        let status = PeerStatus {
            cluster_id: view.cluster_id.clone(),
            group_id: view.group_id.clone(),
            from: peer.id,
            to: view.responder_id,
            address: peer.address.clone(),
            feature_level,
            ..PeerStatus::default()
        };
        let batch = PeerBatch { status: Some(status), ..PeerBatch::default() };
        let batches = futures::stream::iter([batch]).chain(futures::stream::pending());
        let channel = grpc::channel(Arc::<MemoryNet>::clone(&group.net), MEMBERS[0].1, TIMEOUT);
        let acks = PeerServiceClient::new(channel.unwrap()).exchange(batches).await;
        assert_eq!(acks.unwrap().into_inner().message().await.unwrap(), expected);
    }
    stop([running]).await;
}
