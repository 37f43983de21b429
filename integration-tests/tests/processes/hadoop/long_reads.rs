//! Tests repeated long reads, which the Java client gets from the page cache with remembered CRCs.

use std::ops::Range;
use std::path::PathBuf;

use doldam_client::BlockId;
use doldam_hadoop::checksum::PacketChecksum;
use doldam_hadoop::transfer::READ_BLOCK;
use doldam_hadoop::wire;
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{ReplicaFile, flip_bit, replica_file};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::hadoop_client::{Client, CreateOptions, address_of, encode};
use futures::future::join_all;

use super::{OPTIONS, assert_stored, connect, hadoop_client, put};

const JAVA: &str = "DFSClient_NONMAPREDUCE_-7_1";
const LENGTH: usize = 1_500_001;
const DAMAGED: usize = 700_000;

/// What a reader got from one datanode, up to the first error.
#[derive(Default)]
struct Received {
    data: Vec<u8>,
    packet_kib: Vec<usize>,
    has_wrong_crc: bool,
}

/// The first replica of a file with one block.
struct Replica {
    block: wire::LocatedBlock,
    file: PathBuf,
}

impl Replica {
    /// Writes the file, and reads the replica into the page cache.
    async fn create(cluster: &Cluster, client: &Client, path: &str, content: &[u8]) -> Self {
        put(client, path, CreateOptions { block_bytes: 2 << 20, ..OPTIONS }, content).await;
        let mut block = client.open(path).await.unwrap().unwrap().located().blocks[0].clone();
        block.locations.truncate(1);
        let dir = &cluster.datanodes[cluster.index_of(&address_of(&block.locations[0]))].dir;
        let find = || async { replica_file(dir, BlockId(block.block.id), ReplicaFile::Data) };
        let file = cluster.until("the replica has its own file", find).await;
        assert!(std::fs::read(&file).unwrap() == content);
        Self { block, file }
    }

    /// Reads `range`, widened to whole chunks, as the client `name`.
    async fn read(&self, name: &str, with_checksums: bool, range: Range<usize>) -> Received {
        let wire::LocatedBlock { block, token, locations, .. } = self.block.clone();
        let base = wire::BlockHeader { block, token: Some(token) };
        let request = wire::ReadBlock {
            header: wire::ClientHeader { base, client: name.to_owned() },
            offset: range.start as u64,
            length: range.len() as u64,
            with_checksums: Some(with_checksums),
        };
        let mut connection = connect(&address_of(&locations[0])).await;
        connection.send(&encode::operation(READ_BLOCK, &request)).await.unwrap();
        let response: wire::OperationResponse = connection.message().await.unwrap();
        let mut received = Received::default();
        let Some(start) = response.read else { return received };
        let checksum = PacketChecksum::try_from(start.checksum).unwrap();
        while let Ok((head, crcs, data)) = connection.packet().await {
            assert_eq!(head.offset, start.offset + received.data.len() as u64);
            received.has_wrong_crc = !checksum.matches(&crcs, &data);
            if head.last || received.has_wrong_crc {
                break;
            }
            received.packet_kib.push(data.len() >> 10);
            received.data.extend_from_slice(&data);
        }
        received
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_read_mixes_remembered_and_new_groups_in_growing_packets() {
    let cluster = Cluster::start(2).await;
    let content = bytes(1, LENGTH);
    let replica = Replica::create(&cluster, &hadoop_client(&cluster), "/f", &content).await;
    let middle = replica.read(JAVA, true, 70_000..1_200_000).await;
    assert!(middle.data == content[1 << 16..19 << 16]);
    for _ in 0..2 {
        let all = replica.read(JAVA, true, 0..LENGTH).await;
        assert!(all.data == content);
        assert_eq!(all.packet_kib, [64, 64, 128, 256, 256, 256, 256, 184]);
    }
    assert!(replica.read(JAVA, true, 600..700).await.data == content[512..1024]);
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_after_a_first_read_is_never_accepted_and_its_replica_is_replaced() {
    let layout = Layout::new(3).datanode_settings("scrub_bytes_per_sec = \"1B\"");
    let cluster = Cluster::start_as(layout).await;
    let client = hadoop_client(&cluster);
    let content = bytes(1, LENGTH);
    let check = async |path: &str, name: &str, with_checksums: bool| {
        let replica = Replica::create(&cluster, &client, path, &content).await;
        assert!(replica.read(JAVA, true, 0..LENGTH).await.data == content);
        if path == "/truncated" {
            let file = std::fs::File::options().write(true).open(&replica.file).unwrap();
            file.set_len(DAMAGED as u64).unwrap();
        } else {
            flip_bit(&replica.file, DAMAGED as u64);
        }

        let received = replica.read(name, with_checksums, 0..LENGTH).await;
        assert!(received.data.len() <= DAMAGED && content.starts_with(&received.data), "{path}");
        // Only the Java client is trusted to find the damage, and to report it.
        if received.has_wrong_crc {
            assert_eq!(path, "/java");
            let report = wire::BadBlocksRequest { blocks: vec![replica.block.clone()] };
            client.call::<wire::Empty>("reportBadBlocks", &report).await.unwrap();
        }
        let is_gone = || async {
            std::fs::read(&replica.file).ok().is_none_or(|it| it == content).then_some(())
        };
        cluster.until("the corrupt replica is gone", is_gone).await;
        cluster.wait_until_healed(path).await;
        assert!(client.open(path).await.unwrap().unwrap().read_all().await.unwrap() == content);
        assert_stored(&cluster, path, &content).await;
    };
    join_all([
        Box::pin(check("/java", JAVA, true)),
        Box::pin(check("/truncated", JAVA, true)),
        Box::pin(check("/unchecked", JAVA, false)),
        Box::pin(check("/go", "go-hdfs-7", true)),
    ])
    .await;
}
