//! Tests the data transfer protocol with invalid operations, tokens and packets, stalled readers and corrupt replicas.

use doldam_client::BlockId;
use doldam_hadoop::convert;
use doldam_hadoop::transfer::{PacketHead, READ_BLOCK, WRITE_BLOCK, decode_message};
use doldam_hadoop::wire::{self, Status, write_block::Stage};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{ReplicaFile, flip_bit, replica_file};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::hadoop_client::connection::Connection;
use doldam_integration_tests::hadoop_client::{Client, CreateOptions, address_of, encode};
use doldam_proto::wire::BlockToken;
use futures::future::join_all;

use super::{BLOCK_BYTES, OPTIONS, assert_stored, assert_working, connect, hadoop_client, put};

/// A test case: its name, and a function that makes a valid message invalid.
type Case<T> = (&'static str, fn(&mut T));

/// Creates a file with one block. Returns the address of its first datanode, and the request to write it.
async fn new_block(client: &Client, path: &str) -> (String, wire::WriteBlock) {
    let file_id = client.create(path, OPTIONS).await.unwrap().status().file_id;
    let (path, name) = (path.to_owned(), client.name().to_owned());
    let request = wire::AddBlockRequest { path, client: name, file_id, ..Default::default() };
    let wire::BlockResponse { block } = client.call("addBlock", &request).await.unwrap();
    let write = wire::WriteBlock {
        header: client.header(&block.block, &block.token),
        downstream: block.locations[1..].to_vec(),
        stage: Stage::Create.into(),
        pipeline_size: block.locations.len() as u32,
        checksum: encode::CHECKSUM,
        ..wire::WriteBlock::default()
    };
    (address_of(&block.locations[0]), write)
}

async fn start_write(address: &str, write: &wire::WriteBlock) -> Option<Connection> {
    let mut connection = connect(address).await;
    connection.send(&encode::operation(WRITE_BLOCK, write)).await.unwrap();
    let response: wire::OperationResponse = connection.message().await.unwrap();
    (response.status() == Status::Success).then_some(connection)
}

async fn is_acknowledged(connection: &mut Connection, packet: &[u8]) -> bool {
    // The datanode may close the connection before it has read an invalid packet.
    let _ = connection.send(packet).await;
    let ack = connection.message::<wire::PipelineAck>().await;
    ack.is_ok_and(|ack| ack.replies().all(|status| status == Status::Success))
}

fn head(offset: u64, sequence: i64) -> PacketHead {
    PacketHead { offset, sequence, ..PacketHead::default() }
}

fn change_token(header: &mut wire::BlockHeader, change: fn(&mut BlockToken)) {
    let mut token = convert::token_of(header).unwrap();
    change(&mut token);
    header.token = Some(convert::token(&token));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_operations_are_refused_and_store_nothing() {
    const REQUESTS: [Case<wire::WriteBlock>; 9] = [
        ("no token", |write| write.header.base.token = None),
        ("another block", |write| write.header.base.block.id += 1),
        ("empty chunks", |write| write.checksum.chunk_bytes = 0),
        ("an unknown checksum", |write| write.checksum.kind = 9),
        ("an unknown stage", |write| write.stage = 99),
        ("a foreign datanode", |write| write.downstream[0].id.uuid = "foreign".into()),
        ("a datanode twice", |write| write.downstream.push(write.downstream[0].clone())),
        ("resuming beyond the block", |write| {
            (write.stage, write.acknowledged) = (Stage::StreamingRecovery.into(), u64::MAX);
        }),
        ("closing bytes that were never sent", |write| {
            (write.stage, write.acknowledged) = (Stage::CloseRecovery.into(), 1000);
        }),
    ];
    const TOKENS: [Case<BlockToken>; 9] = [
        ("no block size", |token| token.block_bytes = 0),
        ("an odd block size", |token| token.block_bytes += 1),
        ("a huge block size", |token| token.block_bytes = 1 << 63),
        ("an odd offset", |token| token.file_offset = 1),
        ("another offset", |token| token.file_offset = token.block_bytes),
        ("a huge offset", |token| token.file_offset = token.block_bytes.wrapping_neg()),
        ("a huge generation", |token| token.generation = u64::MAX),
        ("another file", |token| token.inode_id = u64::MAX),
        ("no lease holder", |token| token.lease_holder.clear()),
    ];
    let mut cluster = Cluster::start(2).await;
    let client = hadoop_client(&cluster);
    let refuse = async |what: &str, change: &dyn Fn(&mut wire::WriteBlock)| {
        let path = format!("/{what}");
        let (address, mut write) = new_block(&client, &path).await;
        change(&mut write);
        // The datanode may accept an invalid request at first, because only the namenode can detect some of these
        // errors, when the block is flushed. The packet must then not be acknowledged.
        if let Some(mut connection) = start_write(&address, &write).await {
            let packet = encode::packet(PacketHead { sync: true, ..head(0, 0) }, b"never");
            assert!(!is_acknowledged(&mut connection, &packet).await, "{what}");
        }
        client.recover_lease(&path).await.unwrap();
        assert_stored(&cluster, &path, b"").await;
    };
    let refuse = &refuse;
    let tokens = TOKENS.map(async |(what, change)| {
        refuse(what, &|write| change_token(&mut write.header.base, change)).await;
    });
    let requests = REQUESTS.map(async |(what, change)| refuse(what, &change).await);
    tokio::join!(join_all(tokens), join_all(requests));

    let (address, write) = new_block(&client, "/truncated").await;
    for input in [
        &b"\0\x1b\x51"[..],
        b"\xde\xad\xbe\xef",
        b"\0\x1c\x63",
        b"\0\x1c\x51\xff\xff\x7f",
        b"\0\x1c\x50\x02\xff\xff",
    ] {
        let mut connection = connect(&address).await;
        connection.send(input).await.unwrap();
        let output = connection.until_closed().await.unwrap();
        let response = decode_message::<wire::OperationResponse>(&output).unwrap();
        assert!(response.is_none_or(|(it, _)| it.status() != Status::Success), "{input:?}");
    }
    let whole = encode::operation(WRITE_BLOCK, &write);
    for length in [1, 3, whole.len() - 1] {
        let mut connection = connect(&address).await;
        connection.send(&whole[..length]).await.unwrap();
        assert!(connection.finish().await.is_ok(), "truncated to {length} bytes");
    }
    assert_working(&mut cluster).await;
}

/// Returns packets that are invalid after the first 1,000 bytes of a block. `tail` is the last, partial chunk of those
/// bytes.
fn invalid_packets(tail: &[u8]) -> Vec<(&'static str, Vec<u8>)> {
    let longer = |bytes: usize| [tail, &vec![0xee; bytes]].concat();
    let valid = encode::packet(head(512, 1), &longer(100));
    let changed = |position: usize, byte: u8| {
        let mut packet = valid.clone();
        packet[position] = byte;
        packet
    };
    let mut bare = bytes::BytesMut::new();
    PacketHead { data_bytes: 588, ..head(512, 1) }.put(&mut bare);
    vec![
        ("a wrong CRC", changed(valid.len() - 1, 0)),
        ("a huge length", changed(0, 0x7f)),
        ("a negative offset", changed(14, 0x80)),
        ("no CRCs", [&bare[..], &longer(100)].concat()),
        ("a gap", encode::packet(head(1024, 1), b"never")),
        ("a huge offset", encode::packet(head((1 << 63) - 512, 1), &[0xee; 1024])),
        ("other bytes again", encode::packet(head(512, 1), &[0xee; 600])),
        ("more than a block", encode::packet(head(512, 1), &longer(BLOCK_BYTES as usize))),
        ("a late end", encode::packet(PacketHead { last: true, ..head(1024, 1) }, &[])),
        ("an early end", encode::packet(PacketHead { last: true, ..head(512, 1) }, &[])),
        ("truncated", valid[..valid.len() - 1].to_vec()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_packet_ends_the_write_and_the_flushed_bytes_are_kept() {
    let mut cluster = Cluster::start(2).await;
    let (client, content) = (hadoop_client(&cluster), bytes(1, 1000));
    let refuse = async |(what, packet): (&str, Vec<u8>)| {
        let path = format!("/{what}");
        let (address, write) = new_block(&client, &path).await;
        let mut connection = start_write(&address, &write).await.unwrap();
        assert!(is_acknowledged(&mut connection, &encode::packet(head(0, 0), &content)).await);
        if what == "truncated" {
            connection.send(&packet).await.unwrap();
        } else {
            assert!(!is_acknowledged(&mut connection, &packet).await, "{what}");
        }
        connection.finish().await.unwrap();
        client.recover_lease(&path).await.unwrap();
        assert_stored(&cluster, &path, &content).await;
    };
    join_all(invalid_packets(&content[512..]).into_iter().map(refuse)).await;
    assert_working(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_read_gets_no_bytes_and_does_not_condemn_the_replica() {
    const TOKENS: [Case<BlockToken>; 6] = [
        ("another hash", |token| token.chaining_value = vec![1; 32].into()),
        ("a short hash", |token| token.chaining_value.truncate(31)),
        ("fewer bytes", |token| token.length -= 1),
        ("more bytes", |token| token.length += 1),
        ("a huge length", |token| token.length = u64::MAX),
        ("no length", |token| token.length = 0),
    ];
    let mut cluster = Cluster::start(1).await;
    let (client, content) = (hadoop_client(&cluster), bytes(1, 100_000));
    put(&client, "/f", CreateOptions { replication: 1, ..OPTIONS }, &content).await;
    let reader = client.open("/f").await.unwrap().unwrap();
    let block = &reader.located().blocks[0];
    let refuse = async |what: &str, block: &wire::LocatedBlock, range| {
        let mut received = Vec::new();
        let read = reader.read_replica(block, &block.locations[0], range, &mut received).await;
        assert!(read.is_err() && received.is_empty(), "{what}: {read:?}");
    };
    for range in [100_000..100_001, 1..100_001, 1..(1 << 63), u64::MAX - 1..u64::MAX] {
        refuse(&format!("{range:?}"), block, range).await;
    }
    for (what, change) in TOKENS {
        let mut header = client.header(&block.block, &block.token).base;
        change_token(&mut header, change);
        refuse(
            what,
            &wire::LocatedBlock { token: header.token.unwrap(), ..block.clone() },
            0..1000,
        )
        .await;
    }
    assert_working(&mut cluster).await;
    cluster.wait_until_healed("/f").await;
    assert!(reader.read_all().await.unwrap() == content);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_replaces_its_first_datanode_after_a_flush_at_any_boundary() {
    let cluster = Cluster::start(4).await;
    let (client, content) = (hadoop_client(&cluster), bytes(1, 200_000));
    let survive = async |flushed: usize, end: usize| {
        let path = format!("/{flushed}-{end}");
        let options = CreateOptions { replication: 3, ..OPTIONS };
        let mut writer = client.create(&path, options).await.unwrap();
        writer.write(&content[..flushed]).await.unwrap();
        writer.flush(false).await.unwrap();
        writer.interrupt_at(0);
        let finish = async {
            writer.write(&content[flushed..end]).await?;
            writer.close().await
        };
        assert_eq!(finish.await, Ok(()), "{path}");
        assert_stored(&cluster, &path, &content[..end]).await;
    };
    // Flush inside a 512-byte checksum chunk, and at the end of such a chunk, a packet, a 64 KiB Doldam checksum chunk
    // and a block. If no data follows the flush, `close` has to recover the pipeline.
    let cases = [1, 512, 64_512, 65_536, 131_072, 196_608].map(|at| [(at, at), (at, 200_000)]);
    join_all(cases.into_iter().flatten().map(|(flushed, end)| survive(flushed, end))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_release_their_streams_and_continue_later() {
    // The file must be larger than a connection's socket buffers, so that the datanode blocks on a stalled reader.
    const LENGTH: u64 = 16 << 20;
    let mut cluster = Cluster::start_as(Layout::new(1).datanode_settings("streams_max = 2")).await;
    let (native, content) = (cluster.client().await, bytes(1, LENGTH as usize));
    let mut writer = native.create("/f").replication(1).open().await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut writer, &content).await.unwrap();
    writer.close().await.unwrap();

    let client = hadoop_client(&cluster);
    let block = client.open("/f").await.unwrap().unwrap().located().blocks[0].clone();
    let header = client.header(&block.block, &block.token);
    let mut read = wire::ReadBlock { header, offset: 0, length: LENGTH, with_checksums: None };
    // After these reads, one that requests checksums explicitly is sent from the page cache.
    for _ in 0..2 {
        client.open("/f").await.unwrap().unwrap().read_all().await.unwrap();
    }
    let mut stalled = Vec::new();
    for with_checksums in [Some(true), None].repeat(12) {
        read.with_checksums = with_checksums;
        let mut connection = connect(&address_of(&block.locations[0])).await;
        connection.send(&encode::operation(READ_BLOCK, &read)).await.unwrap();
        let response: wire::OperationResponse = connection.message().await.unwrap();
        assert_eq!(response.status(), Status::Success);
        let (_, _, first) = connection.packet().await.unwrap();
        stalled.push((connection, first.to_vec()));
    }
    assert_working(&mut cluster).await;
    // Wait until the datanode reports no active streams. Its report must include the bytes of the last write, which
    // proves that the report is newer than the stalled reads.
    let is_idle = || async {
        let node = cluster.report().await?.datanodes.pop()?;
        (node.received_bytes > LENGTH && node.active_streams == 0).then_some(())
    };
    cluster.until("the stalled reads hold no streams", is_idle).await;
    assert_stored(&cluster, "/f", &content).await;

    for (mut oldest, mut received) in stalled.drain(..2) {
        while received.len() < content.len() {
            let (head, _, data) = oldest.packet().await.unwrap();
            assert!(!head.last, "the read ends after {} bytes", received.len());
            received.extend_from_slice(&data);
        }
        assert!(received == content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_is_never_served_and_its_replica_is_replaced() {
    const FLIPPED: usize = 700_000;
    let cluster = Cluster::start(3).await;
    let (client, content) = (hadoop_client(&cluster), bytes(1, 1 << 20));
    put(&client, "/f", CreateOptions { block_bytes: 1 << 20, ..OPTIONS }, &content).await;
    let reader = client.open("/f").await.unwrap().unwrap();
    let block = &reader.located().blocks[0];
    let dir = &cluster.datanodes[cluster.index_of(&address_of(&block.locations[0]))].dir;
    let find = || replica_file(dir, BlockId(block.block.id), ReplicaFile::Data);
    let file = cluster.until("the replica has its own file", || async { find() }).await;
    flip_bit(&file, FLIPPED as u64);

    let mut received = Vec::new();
    let read = reader.read_replica(block, &block.locations[0], 0..1 << 20, &mut received).await;
    assert!(read.is_err() && received.len() <= FLIPPED && content.starts_with(&received));
    assert!(reader.read_all().await.unwrap() == content);
    let is_replaced = || async {
        let is_gone = find().is_none_or(|file| std::fs::read(file).is_ok_and(|it| it == content));
        is_gone.then_some(())
    };
    cluster.until("the corrupt replica is gone", is_replaced).await;
    cluster.wait_until_healed("/f").await;
}
