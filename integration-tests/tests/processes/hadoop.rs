//! Tests Hadoop's protocols on real servers: a round trip with hdfs-native, and messages that no ordinary client sends.
//!
//! - [`deferred`]: flushes that the namenode learns of later.
//! - [`fan_out`]: the writer of HBase's log.
//! - [`long_reads`]: reads with remembered CRCs.
//! - [`rpc`]: the namenode's RPC protocol.
//! - [`transfer`]: the datanode's data transfer protocol.

mod deferred;
mod fan_out;
mod long_reads;
mod rpc;
mod transfer;

use std::rc::Rc;
use std::sync::Arc;

use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_integration_tests::hadoop_client::connection::Connection;
use doldam_integration_tests::hadoop_client::{Client, Config, CreateOptions, Event};
use doldam_runtime::net::RealNet;
use doldam_runtime::random::SystemRandom;
use hdfs_native::{ClientBuilder, WriteOptions};
use tokio::io::AsyncWriteExt;

pub(crate) const USER: &str = "ann";
const BLOCK_BYTES: u64 = 128 << 10;
const OPTIONS: CreateOptions =
    CreateOptions { overwrite: false, replication: 2, block_bytes: BLOCK_BYTES };

/// Creates a Hadoop client that fails the test if a server violates the protocol.
pub(crate) fn hadoop_client(cluster: &Cluster) -> Client {
    let namenodes = cluster.address().split(',').map(str::to_owned).collect();
    let observer = Rc::new(|event, details: &str| assert_ne!(event, Event::Violation, "{details}"));
    Client::new(Arc::new(RealNet), Arc::new(SystemRandom), Config::new(namenodes, USER), observer)
}

async fn connect(address: &str) -> Connection {
    Connection::open(&RealNet, address, DEADLINE).await.unwrap()
}

async fn put(client: &Client, path: &str, options: CreateOptions, content: &[u8]) {
    let mut writer = client.create(path, options).await.unwrap();
    writer.write(content).await.unwrap();
    writer.close().await.unwrap();
}

/// Checks that the native client finds `expected` at `path`, with its `b3sum` digest.
async fn assert_stored(cluster: &Cluster, path: &str, expected: &[u8]) {
    let reader = cluster.client().await.open(path).await.unwrap();
    assert_eq!(reader.status().length, expected.len() as u64, "{path}");
    let digest = reader.status().digest.unwrap().to_string();
    assert_eq!(digest, blake3::hash(expected).to_string(), "{path}");
    assert!(reader.read_at(0, expected.len()).await.unwrap() == expected, "{path}");
}

/// Checks that the servers still run, and store and serve a Hadoop client's file.
async fn assert_working(cluster: &mut Cluster) {
    let (client, content) = (hadoop_client(cluster), bytes(99, 200_000));
    put(&client, "/working", OPTIONS, &content).await;
    assert!(client.open("/working").await.unwrap().unwrap().read_all().await.unwrap() == content);
    let datanodes = cluster.datanodes.iter_mut().map(|node| &mut node.server);
    for server in datanodes.chain([&mut cluster.namenode]) {
        assert_eq!(server.ended(), None);
        assert!(!server.log().contains("panicked"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hdfs_native_writes_appends_reads_and_manages_ordinary_files() {
    let cluster = Cluster::start(3).await;
    let builder = ClientBuilder::new().with_url(format!("hdfs://{}", cluster.address()));
    let no_settings = cluster.folder().to_str().unwrap();
    let hdfs = builder.with_config_dir(no_settings).with_user(USER).build().unwrap();
    let read = async |path| {
        let reader = hdfs.read(path).await.unwrap();
        reader.read_range(0, reader.file_length()).await.unwrap()
    };
    let content = bytes(1, 700_000);
    let (closed, synced) = (300_001, 400_003);

    let options = WriteOptions::default().block_size(BLOCK_BYTES);
    let mut writer = hdfs.create("/d/f", options).await.unwrap();
    Box::pin(writer.write_bytes(content[..closed].to_vec().into())).await.unwrap();
    Box::pin(writer.close()).await.unwrap();
    assert_stored(&cluster, "/d/f", &content[..closed]).await;
    assert!(read("/d/f").await == content[..closed]);

    let mut writer = hdfs.append("/d/f").await.unwrap();
    Box::pin(writer.write_bytes(content[closed..synced].to_vec().into())).await.unwrap();
    writer.hsync().await.unwrap();
    assert_stored(&cluster, "/d/f", &content[..synced]).await;
    assert!(read("/d/f").await == content[..synced]);
    Box::pin(writer.write_bytes(content[synced..].to_vec().into())).await.unwrap();
    Box::pin(writer.close()).await.unwrap();
    assert_stored(&cluster, "/d/f", &content).await;
    assert_eq!(cluster.wait_until_healed("/d/f").await[0].blocks.len(), 6);

    hdfs.rename("/d/f", "/d/g", false).await.unwrap();
    let listed = hdfs.list_status("/d", false).await.unwrap();
    let listed: Vec<_> =
        listed.iter().map(|file| (&*file.path, file.length, &*file.owner)).collect();
    assert_eq!(listed, [("/d/g", content.len(), USER)]);
    assert!(hdfs.delete("/d", true).await.unwrap());
    assert!(!hdfs.delete("/d", true).await.unwrap());

    let native = cluster.client().await;
    assert!(native.try_stat("/d").await.unwrap().is_none());
    let mut writer = native.create("/native").block_bytes(BLOCK_BYTES).open().await.unwrap();
    writer.write_all(&content).await.unwrap();
    writer.close().await.unwrap();
    assert!(read("/native").await == content);
    let range = hdfs.read("/native").await.unwrap().read_range(131_001, 70_000).await.unwrap();
    assert!(range == content[131_001..201_001]);
}
