//! Tests that a download which has begun outlives its file, in all three protocols.

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_runtime::tasks::BackgroundTasks;

use super::s3::gateway;
use super::{Answer, Server};

const BLOCK_BYTES: usize = 64 << 10;
/// More than one page of block locations.
const BLOCKS: usize = 300;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn downloads_survive_the_loss_of_their_files_and_of_a_datanode() {
    let port = ReservedPort::take();
    let address = format!("127.0.0.1:{}", port.number());
    let settings = format!("http = '{address}'\ndefault_replication = 2");
    let mut cluster = Cluster::start_as(Layout::new(2).settings(&settings)).await;
    let namenode = Server { address, tasks: BackgroundTasks::default() };
    let s3 = gateway(&cluster).await;
    let client = cluster.client().await;
    let content = bytes(1, BLOCKS * BLOCK_BYTES);
    let mut downloads = Vec::new();
    for (server, path, line) in [
        (&s3, "/bucket/a", "GET /bucket/a"),
        (&namenode, "/bucket/b", "GET /files/bucket/b"),
        (&namenode, "/bucket/c", "GET /webhdfs/v1/bucket/c?op=OPEN&data=true"),
    ] {
        let create = client.create(path).parents(true).block_bytes(BLOCK_BYTES as u64);
        let mut writer = create.open().await.unwrap();
        writer.write_chunk(&content[..]).await.unwrap();
        writer.close().await.unwrap();
        let download = server.begin(line, "", 0, b"").await;
        assert_eq!(download.peek(&mut [0]).await.unwrap(), 1);
        downloads.push(download);
    }
    client.write("/bucket/unread", "collected last").await.unwrap();
    client.create("/bucket/a").overwrite(true).open().await.unwrap().close().await.unwrap();
    client.delete("/bucket", true).await.unwrap();
    let is_collected =
        || async { (cluster.report().await?.blocks <= 3 * BLOCKS as u64).then_some(()) };
    cluster.until("the file without a download is collected", is_collected).await;
    cluster.datanodes[0].server.kill();
    for download in downloads {
        let answer = Answer::read(download).await;
        assert!(answer.body == content, "{} bytes after {}", answer.body.len(), answer.head);
    }
}
