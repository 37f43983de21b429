//! Tests that transfers which wait for their clients neither block other transfers nor corrupt data.

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use tokio::io::AsyncWriteExt;

use super::{Answer, MIB, Server};

#[tokio::test(flavor = "multi_thread")]
async fn one_client_writes_more_files_in_turn_than_have_large_buffers() {
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    let (content, mut uploads) = (bytes(1, MIB + 300_000), Vec::new());
    for number in 0..20 {
        let line = format!("PUT /files/{number}?block_size=1MiB&replication=1");
        uploads.push(server.begin(&line, "", content.len(), b"").await);
    }
    for piece in content.chunks(200_001) {
        for upload in &mut uploads {
            upload.write_all(piece).await.unwrap();
        }
    }
    for (number, upload) in uploads.into_iter().enumerate() {
        assert_eq!(Answer::read(upload).await.status, 201);
        assert!(client.read(format!("/{number}")).await.unwrap() == content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_transfers_close_their_block_streams_and_then_continue() {
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    let content = bytes(2, 40 * MIB);
    client.write("/old", &content).await.unwrap();
    let (first, rest) = content[..3 * MIB].split_at(MIB + 12_345);
    let mut upload = server.begin("PUT /files/new", "", 3 * MIB, first).await;
    let download = server.begin("GET /files/old", "", 0, b"").await;
    for is_streaming in [true, false] {
        let has_state = || async {
            ((cluster.report().await?.datanodes[0].active_streams > 0) == is_streaming)
                .then_some(())
        };
        cluster.until("the block streams open, and then close", has_state).await;
    }
    upload.write_all(rest).await.unwrap();
    assert_eq!(Answer::read(upload).await.status, 201);
    assert!(client.read("/new").await.unwrap() == content[..3 * MIB]);
    assert!(Answer::read(download).await.body == content);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_that_released_its_memory_survives_the_loss_of_a_datanode() {
    let mut cluster = Cluster::start(3).await;
    let (client, content) = (cluster.client().await, bytes(3, 3 * MIB));
    let mut writer =
        client.create("/f").replication(3).block_bytes(2 * MIB as u64).open().await.unwrap();
    let ends = [0, 1, 65_536, 100_000, MIB + 7, 2 * MIB, 2 * MIB + 70_000, 3 * MIB];
    for (start, end) in ends.into_iter().zip(&ends[1..]) {
        writer.write_chunk(&content[start..*end]).await.unwrap();
        writer.release_memory().await.unwrap();
        assert!(client.try_stat("/f").await.unwrap().is_none(), "it became visible");
        if *end == MIB + 7 {
            cluster.datanodes[0].server.kill();
        }
    }
    writer.close().await.unwrap();
    assert!(client.read("/f").await.unwrap() == content);
}
