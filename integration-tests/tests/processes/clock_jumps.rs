//! Tests that jumps of the wall clock, in either direction, do not affect an in-process cluster. Wall time is only
//! informational and must not drive any decision.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_client::{Client, Credentials, NodeState};
use doldam_datanode::DatanodeConfig;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::{DEADLINE, POLL_INTERVAL};
use doldam_namenode::{NamenodeConfig, SecureMode};
use doldam_runtime::Seams;
use doldam_runtime::clock::{Clock, SystemClock, Uptime};
use doldam_runtime::config::ByteSize;
use doldam_runtime::disk::{Disk, RealDisk};
use doldam_runtime::tasks::BackgroundTasks;
use tokio::io::AsyncWriteExt;

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
const NOW_MS: u64 = 57 * YEAR_MS;

/// A clock with real monotonic time and a wall time that the test sets.
#[derive(Default)]
struct JumpingClock {
    monotonic: SystemClock,
    wall_ms: AtomicU64,
}

impl Clock for JumpingClock {
    fn now(&self) -> Uptime {
        self.monotonic.now()
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }
}

struct InProcess {
    tasks: BackgroundTasks,
    address: String,
    datanode_dirs: [PathBuf; 3],
}

/// Starts a namenode and three datanodes with their data directories under `dir`.
async fn start(dir: &Path, seams: &Seams) -> InProcess {
    let tasks = BackgroundTasks::default();
    let listen = "127.0.0.1:0".to_owned();
    let config = NamenodeConfig {
        dir: dir.join("namenode"),
        listen: listen.clone(),
        journal_segment_bytes: ByteSize(5 << 20),
        ..NamenodeConfig::default()
    };
    let namenode = doldam_namenode::run(config, seams.clone(), &tasks, None).await.unwrap();
    let address = namenode.local_addr().to_owned();
    let datanode_dirs = [0, 1, 2].map(|index| dir.join(format!("datanode-{index}")));
    for dir in &datanode_dirs {
        let config = DatanodeConfig {
            dirs: vec![dir.clone()],
            listen: listen.clone(),
            namenodes: vec![address.clone()],
            data_threads: 1,
            ..DatanodeConfig::default()
        };
        let datanode = doldam_datanode::run(config, seams.clone(), &tasks).await.unwrap();
        tokio::time::timeout(DEADLINE, datanode.registered()).await.unwrap();
    }
    let cluster = InProcess { tasks, address, datanode_dirs };
    // A registered datanode becomes live with a later heartbeat.
    let client = cluster.client().await;
    wait_until("all datanodes are live", async || all_are_live(&client).await).await;
    cluster
}

async fn wait_until(what: &str, holds: impl AsyncFn() -> bool) {
    let polling = async {
        while !holds().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(DEADLINE, polling).await.expect(what);
}

impl InProcess {
    async fn client(&self) -> Client {
        Client::connect(&self.address).await.unwrap()
    }

    async fn stop(self) {
        self.tasks.shutdown(DEADLINE).await.unwrap();
        // A disk check that is in progress outlives the shutdown, and keeps its directory locked.
        for dir in &self.datanode_dirs {
            wait_until("the directory is unlocked", async || RealDisk.lock_dir(dir).is_ok()).await;
        }
    }
}

/// Waits until the namenode's reported uptime has grown by `by_ms` milliseconds.
async fn wait_for_namenode_to_age(client: &Client, by_ms: u64) {
    let started = client.report().await.unwrap().uptime_ms;
    while client.report().await.unwrap().uptime_ms < started + by_ms {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn all_are_live(client: &Client) -> bool {
    let report = client.report().await.unwrap();
    report.datanodes.iter().all(|node| node.node.state == NodeState::Live)
}

async fn put(client: &Client, path: &str, content: &[u8]) {
    let mut file = client.create(path).overwrite(true).open().await.unwrap();
    file.write_all(content).await.unwrap();
    file.close().await.unwrap();
}

async fn get(client: &Client, path: &str) -> Vec<u8> {
    let reader = client.open(path).await.unwrap();
    reader.read_at(0, 1 << 22).await.unwrap().to_vec()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn wall_clocks_that_jump_end_no_lease_kill_no_node_and_lose_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(JumpingClock::default());
    clock.wall_ms.store(NOW_MS, Ordering::Relaxed);
    let seams = Seams { clock: Arc::<JumpingClock>::clone(&clock), ..Seams::system() };
    let content = |seed| bytes(seed, (1 << 20) + 13);

    let mut cluster = start(dir.path(), &seams).await;
    let mut client = cluster.client().await;
    put(&client, "/before", &content(0)).await;
    // Jump ten years ahead, to 1970, back to the present, and to extreme values, each while a file is being written.
    let jumps = [NOW_MS + 10 * YEAR_MS, 0, NOW_MS, u64::MAX / 2, 1];
    for (index, jump) in (1_u64..).zip(jumps) {
        let path = format!("/file-{index}");
        let mut file = client.create(&path).open().await.unwrap();
        file.write_all(&content(index)[..70_000]).await.unwrap();
        clock.wall_ms.store(jump, Ordering::Relaxed);
        // The namenode checks leases and datanode liveness ten times a second, using its monotonic clock.
        wait_for_namenode_to_age(&client, 1000).await;
        assert!(all_are_live(&client).await, "after a jump to {jump}");
        file.write_all(&content(index)[70_000..]).await.unwrap();
        file.close().await.unwrap();
        client.rename(&path, &format!("/renamed-{index}"), false).await.unwrap();

        // Restart the cluster with the changed clock. All files must still be there.
        cluster.stop().await;
        cluster = start(dir.path(), &seams).await;
        client = cluster.client().await;
        assert!(get(&client, "/before").await == content(0));
        for earlier in 1..=index {
            assert!(get(&client, &format!("/renamed-{earlier}")).await == content(earlier));
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_that_were_issued_while_the_clock_was_ahead_lock_no_user_out() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), Arc::new(JumpingClock::default()));
    let seams = Seams { clock: clock.clone(), ..Seams::system() };
    let tasks = BackgroundTasks::default();
    let now_ms = clock.monotonic.wall_ms();
    clock.wall_ms.store(now_ms + YEAR_MS, Ordering::Relaxed);
    let (listen, secure) = ("127.0.0.1:0".to_owned(), Some(SecureMode::Required));
    let config =
        NamenodeConfig { dir: dir.path().to_owned(), listen, secure, ..NamenodeConfig::default() };
    let namenode = doldam_namenode::run(config, seams, &tasks, None).await.unwrap();
    clock.wall_ms.store(now_ms, Ordering::Relaxed);
    let credentials = Credentials::read(dir.path().join("admin.credentials")).unwrap();
    let client = Client::builder()
        .namenodes([namenode.local_addr()])
        .credentials(credentials)
        .connect()
        .await
        .unwrap();
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while client.security_status().await.unwrap().block_key_created_ms != now_ms {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the block key from the future stays in use"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tasks.stop();
}
