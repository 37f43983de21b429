//! Random writes next to snapshots, repair, erasure coding and restarts.

use doldam_client::Client;
use doldam_client::locks::{FileLocks, LockRange};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::fixture::Fixture;

const BLOCK: usize = 512 << 10;
const FILE: &str = "/d/f";
const LOCKED: LockRange = LockRange { first: 0, last: 9, exclusive: true };
/// The length before each write, and its offset.
const EDITS: [(usize, usize); 4] =
    [(2 * BLOCK, 7), (2 * BLOCK, BLOCK - 2), (2 * BLOCK - 70_000, 200_000), (5 * BLOCK, 4 * BLOCK)];

/// Returns the file after its first `edits`. The bytes compress well, for the fixture.
fn expected(edits: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..=250).cycle().take(2 * BLOCK).collect();
    for &(length, offset) in &EDITS[..edits] {
        bytes.resize(length, 0);
        bytes[offset..][..7].copy_from_slice(b"changed");
    }
    bytes
}

async fn edit(client: &Client, index: usize) {
    let (mut file, (length, offset)) = (client.edit(FILE).open().await.unwrap(), EDITS[index]);
    file.set_length(length as u64).unwrap();
    file.write_at(offset as u64, "changed").await.unwrap();
    let digest = file.commit().await.unwrap().digest.unwrap();
    assert_eq!(digest.0, *blake3::hash(&expected(index + 1)).as_bytes());
}

async fn fill(client: &Client, replication: u32) {
    let file = client.create(FILE).parents(true).block_bytes(BLOCK as u64);
    file.replication(replication).write(expected(0)).await.unwrap();
    for index in 0..EDITS.len() {
        client.create_snapshot("/d", &format!("s{index}")).await.unwrap();
        edit(client, index).await;
    }
}

async fn verify(client: &Client) {
    for index in 0..EDITS.len() {
        let old = client.read(format!("/d/.snapshot/s{index}/f")).await.unwrap();
        assert!(old == expected(index), "snapshot {index}");
    }
    assert!(client.read(FILE).await.unwrap() == expected(EDITS.len()));
}

#[tokio::test(flavor = "multi_thread")]
async fn patched_blocks_are_repaired_and_appended_to() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    fill(&client, 1).await;
    let copy = "/copy";
    client.copy("/d/.snapshot/s3/f", copy, doldam_client::CopyOptions::default()).await.unwrap();
    let mut writer = client.append(copy).open().await.unwrap();
    writer.write_chunk(b"more").await.unwrap();
    writer.close().await.unwrap();
    verify(&client).await;
    cluster.add_datanode("/r1");
    cluster.wait_until_live(2).await;
    cluster.doldam_ok(&["setrep", "--wait", "2", FILE, copy]);
    cluster.datanodes[0].server.kill();
    assert!(client.read(FILE).await.unwrap() == expected(EDITS.len()));
    assert!(client.read(copy).await.unwrap() == [&expected(3)[..], b"more"].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_digest_of_a_file_with_many_blocks_follows_each_commit() {
    const SMALL: usize = 64 << 10;
    let cluster = Cluster::start(1).await;
    let (client, mut bytes) = (cluster.client().await, vec![7; 70 * SMALL]);
    client.create("/f").replication(1).block_bytes(SMALL as u64).write(&bytes).await.unwrap();
    let mut file = client.edit("/f").open().await.unwrap();
    let blocks = [(70, 3), (70, 40), (71, 69), (70, 0), (68, 9), (67, 9), (64, 1), (66, 2)];
    for (step, (count, index)) in (0..).zip(blocks) {
        bytes.resize(count * SMALL - usize::from(step % 3 == 2), 0);
        bytes[index * SMALL] = step;
        file.set_length(bytes.len() as u64).unwrap();
        file.write_at((index * SMALL) as u64, vec![step]).await.unwrap();
        let digest = file.commit().await.unwrap().digest.unwrap();
        assert_eq!(digest.0, *blake3::hash(&bytes).as_bytes(), "step {step}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_coded_file_is_patched_and_converted_again() {
    let mut cluster = Cluster::start_in_racks(&["/r1", "/r2", "/r3", "/r4"]).await;
    let client = cluster.client().await;
    let file = client.create(FILE).parents(true).block_bytes(BLOCK as u64);
    file.write(expected(0)).await.unwrap();
    for index in 0..=EDITS.len() {
        cluster.doldam_ok(&[
            "ec",
            "set",
            "rs-2-2",
            "/d",
            "--after",
            "0s",
            "--ignore-topology",
            "--wait",
        ]);
        assert!(client.read(FILE).await.unwrap() == expected(index), "{index}");
        if index < EDITS.len() {
            edit(&client, index).await;
        }
    }
    cluster.datanodes[0].server.kill();
    assert!(client.read(FILE).await.unwrap() == expected(EDITS.len()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_layered_replicas_and_locks_of_all_fixtures_remain() {
    for fixture in Fixture::all("layered") {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
        let client = cluster.client().await;
        let locks = FileLocks::new(client.clone(), client.stat(FILE).await.unwrap().inode);
        assert_eq!(locks.test(LOCKED, false).await.unwrap(), Some(LOCKED));
        cluster.wait_until_fsck("/", 0).await;
        verify(&client).await;
    }
}

/// Writes `fixtures/$FIXTURE/layered.tar.gz`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_layered_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "layered");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    fill(&client, 1).await;
    let mut locks = FileLocks::new(client.with_own_lease(), client.stat(FILE).await.unwrap().inode);
    assert_eq!(locks.set(vec![LOCKED]).await.unwrap(), None);
    cluster.namenode.kill();
    cluster.datanodes[0].server.kill();
    fixture.pack(cluster.folder());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hadoop_client_reads_patched_blocks() {
    let cluster = Cluster::start(1).await;
    fill(&cluster.client().await, 1).await;
    let client = crate::hadoop::hadoop_client(&cluster);
    let file = client.open(FILE).await.unwrap().unwrap();
    assert!(file.read_all().await.unwrap() == expected(EDITS.len()));
}
