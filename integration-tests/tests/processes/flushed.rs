//! Tests that flushed data survives the death of its writer together with any one datanode.

use std::path::Path;

use doldam_client::Client;
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::{Layout, SHORT_LEASES};
use doldam_integration_tests::workload::scripted_client::{Answer, Order, ScriptedClient};
use tokio::sync::Notify;

/// The length to flush: two full blocks and part of a third.
const FLUSHED_BYTES: usize = 150_000;

async fn read(client: &Client, path: &str) -> Vec<u8> {
    let reader = client.open(path).await.unwrap();
    reader.read_at(0, FLUSHED_BYTES + 1).await.unwrap().to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn flushed_bytes_outlive_their_client_and_any_one_datanode() {
    let mut cluster = Cluster::start_as(Layout::new(3).settings(SHORT_LEASES)).await;
    let client = cluster.client().await;
    let (binary, never) = (Path::new(env!("CARGO_BIN_EXE_doldam-writer")), Notify::new());
    for victim in 0..3 {
        let (path, seed) = (format!("/{victim}"), victim as u64);
        let content = bytes(seed, FLUSHED_BYTES);
        let mut writer = ScriptedClient::start(binary, cluster.address(), &never).await.unwrap();
        for order in [Order::Create(path.clone()), Order::Write(seed, FLUSHED_BYTES), Order::Flush]
        {
            assert_eq!(writer.ask(&order, &never).await, Answer::Done(0), "{order}");
        }
        // Kill the writer and one datanode at the same time, both with SIGKILL.
        drop(writer);
        cluster.datanodes[victim].server.kill();
        assert!(read(&client, &path).await == content, "{path} as it was left");

        // The next append triggers lease recovery, which the surviving datanodes carry out.
        let take_over = || async { client.append(&path).open().await.ok() };
        let next = cluster.until("another may write on", take_over).await;
        assert_eq!(next.length(), FLUSHED_BYTES as u64);
        next.close().await.unwrap();
        assert!(read(&client, &path).await == content, "{path} as it was closed");
        cluster.datanodes[victim].server.restart();
        cluster.wait_until_live(3).await;
    }
    cluster.wait_until_healed("/").await;
}
