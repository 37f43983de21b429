//! Runs a whole cluster in this process, with real sockets and disks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use doldam_client::{Client, NodeState};
use doldam_datanode::DatanodeConfig;
use doldam_runtime::Seams;
use doldam_runtime::config::{ByteSize, HumanDuration};
use doldam_runtime::tasks::BackgroundTasks;
use futures::TryStreamExt;
use tokio::time::{sleep, timeout};

use crate::NamenodeConfig;

const TIMEOUT: Duration = Duration::from_secs(90);
const BLOCK_BYTES: usize = 256 << 10;
const PATH: &str = "/file";

async fn start_namenode(dir: &Path, tasks: &BackgroundTasks) -> String {
    let config = NamenodeConfig {
        dir: dir.join("namenode"),
        listen: "127.0.0.1:0".to_owned(),
        journal_segment_bytes: ByteSize(5 << 20),
        default_block_bytes: ByteSize(BLOCK_BYTES as u64),
        heartbeat: HumanDuration(Duration::from_millis(250)),
        suspect_after: HumanDuration(Duration::from_secs(2)),
        dead_after: Some(HumanDuration(Duration::from_secs(4))),
        ..NamenodeConfig::default()
    };
    crate::run(config, Seams::system(), tasks, None).await.unwrap().local_addr().to_owned()
}

/// Returns the address of a new datanode, and the tasks that it runs in.
async fn start_datanode(dir: &Path, number: usize, namenode: &str) -> (String, BackgroundTasks) {
    let config = DatanodeConfig {
        dirs: vec![dir.join(format!("datanode-{number}"))],
        listen: "127.0.0.1:0".to_owned(),
        namenodes: vec![namenode.to_owned()],
        data_threads: 1,
        ..DatanodeConfig::default()
    };
    let tasks = BackgroundTasks::default();
    let datanode = doldam_datanode::run(config, Seams::system(), &tasks).await.unwrap();
    (datanode.advertised_addr().to_owned(), tasks)
}

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let polling = async {
        while !holds().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, polling).await.expect(what);
}

async fn count_datanodes(client: &Client, state: NodeState) -> usize {
    client.report().await.unwrap().datanodes.iter().filter(|it| it.node.state == state).count()
}

/// Returns the addresses of each block's replicas.
async fn locations(client: &Client) -> Vec<BTreeSet<String>> {
    let files: Vec<_> = client.fsck(PATH, false).try_collect().await.unwrap();
    let blocks = files.into_iter().flat_map(|file| file.blocks);
    blocks.map(|block| block.replicas.into_iter().map(|it| it.address).collect()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_re_replicated_after_a_datanode_dies_and_is_read_from_the_new_replicas() {
    let (dir, tasks) = (tempfile::tempdir().unwrap(), BackgroundTasks::default());
    let namenode = start_namenode(dir.path(), &tasks).await;
    let mut first = BTreeMap::new();
    for number in 0..3 {
        first.extend([start_datanode(dir.path(), number, &namenode).await]);
    }
    let client = Client::connect(&namenode).await.unwrap();
    until("the datanodes are live", async || count_datanodes(&client, NodeState::Live).await == 3)
        .await;
    let mut content = vec![0; 3 * BLOCK_BYTES + 1000];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    client.write(PATH, &content).await.unwrap();
    assert_eq!(locations(&client).await, vec![first.keys().cloned().collect::<BTreeSet<_>>(); 4]);

    let (spare, spare_tasks) = start_datanode(dir.path(), 3, &namenode).await;
    let (dead, dead_tasks) = first.pop_first().unwrap();
    dead_tasks.shutdown(TIMEOUT).await.unwrap();
    until("a datanode is dead", async || count_datanodes(&client, NodeState::Dead).await == 1)
        .await;
    let survivors: BTreeSet<String> = first.keys().cloned().chain([spare]).collect();
    let is_repaired = |mut replicas: BTreeSet<String>| {
        replicas.remove(&dead);
        replicas == survivors
    };
    until("every block is repaired", async || {
        locations(&client).await.into_iter().all(is_repaired)
    })
    .await;

    for tasks in first.into_values() {
        tasks.shutdown(TIMEOUT).await.unwrap();
    }
    assert!(client.read(PATH).await.unwrap() == content);
    spare_tasks.shutdown(TIMEOUT).await.unwrap();
    tasks.shutdown(TIMEOUT).await.unwrap();
}

/// Writes files that contain their paths, until one has used a spare block and left another.
async fn write_series(client: &Client, paths: &mut Vec<String>) {
    let mut last_inode = 0;
    for _ in 0..1000 {
        let path = format!("/f{}", paths.len());
        let inode = client.create(&path).replication(1).write(&path).await.unwrap().status.inode.0;
        paths.push(path);
        // A new spare block would have taken an inode id.
        if inode == last_inode + 1 && reserved_bytes(client).await > 0 {
            return;
        }
        last_inode = inode;
    }
    panic!("no spare block was used");
}

async fn reserved_bytes(client: &Client) -> u64 {
    client.cluster_status().await.unwrap().open_files.reserved
}

#[tokio::test(flavor = "multi_thread")]
async fn small_files_use_spare_blocks_give_them_back_and_survive_their_failure() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = BackgroundTasks::default();
    let namenode = start_namenode(dir.path(), &tasks).await;
    let (_, first) = start_datanode(dir.path(), 0, &namenode).await;
    let client = Client::connect(&namenode).await.unwrap();
    let mut paths = Vec::new();
    write_series(&client, &mut paths).await;
    until("the idle block is given back", async || reserved_bytes(&client).await == 0).await;
    for path in &paths {
        assert_eq!(client.read(path).await.unwrap(), *path);
    }

    write_series(&client, &mut paths).await;
    first.shutdown(TIMEOUT).await.unwrap();
    let create = client.create(PATH).replication(1);
    let (written, (_, second)) =
        tokio::join!(create.write(PATH), start_datanode(dir.path(), 1, &namenode));
    written.unwrap();
    assert_eq!(client.read(PATH).await.unwrap(), PATH);

    write_series(&client, &mut paths).await;
    assert!(client.wait_for_cleanup(TIMEOUT).await);
    assert_eq!(reserved_bytes(&client).await, 0);
    second.shutdown(TIMEOUT).await.unwrap();
    tasks.shutdown(TIMEOUT).await.unwrap();
}
