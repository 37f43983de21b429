//! Tests writers that send a block to each datanode separately, as HBase writes its log.

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::hadoop_client::{CreateOptions, address_of};

use super::{BLOCK_BYTES, OPTIONS, assert_stored, hadoop_client};

const THREE: CreateOptions = CreateOptions { replication: 3, ..OPTIONS };

#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_any_length_becomes_an_ordinary_file() {
    let cluster = Cluster::start(3).await;
    let client = hadoop_client(&cluster);
    for length in [0, 1000, BLOCK_BYTES as usize, 13 << 20] {
        let (path, content) = (format!("/{length}"), bytes(1, length));
        let mut writer = client.create_fan_out(&path, THREE).await.unwrap();
        writer.heartbeat().await.unwrap();
        let (first, rest) = content.split_at(length.min(700));
        for packet in [first, rest].into_iter().filter(|packet| !packet.is_empty()) {
            writer.send(packet, false).await.unwrap();
        }
        writer.heartbeat().await.unwrap();
        assert_stored(&cluster, &path, &content).await;
        writer.close().await.unwrap();
        assert_stored(&cluster, &path, &content).await;
        let file = cluster.fsck(&path).await.unwrap().remove(0);
        assert!(file.blocks.iter().all(|block| block.live == 3), "{file:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_every_acknowledged_byte_of_unequal_replicas() {
    let mut cluster = Cluster::start(4).await;
    let (client, content) = (hadoop_client(&cluster), bytes(2, 300_000));
    let mut writer = client.create_fan_out("/log", THREE).await.unwrap();
    writer.send(&content[..200_000], false).await.unwrap();
    writer.acknowledged().await.unwrap();
    let first = cluster.index_of(&address_of(&writer.block.locations[0]));
    cluster.datanodes[first].server.kill();
    writer.connections.drain(..2);
    writer.send(&content[200_000..], false).await.unwrap();
    drop(writer);

    client.recover_lease("/log").await.unwrap();
    let length = cluster.client().await.stat("/log").await.unwrap().length as usize;
    assert!(length >= 200_000, "{length}");
    assert_stored(&cluster, "/log", &content[..length]).await;
    cluster.wait_until_healed("/log").await;
}
