//! Tests late arrivals: datanodes that return after a long absence, and duplicates of old requests. They must neither
//! lose data nor bring deleted data back.

use doldam_client::{BlockId, Client, FsckBlock};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{
    ReplicaFile, packed_replicas, replica_file, stored_bytes,
};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::{Cluster, Datanode};
use doldam_proto::wire::client_service_client::ClientServiceClient;
use doldam_proto::wire::{DeleteRequest, MkdirRequest, RenameRequest, RequestId};
use futures::TryStreamExt;
use tokio::io::AsyncWriteExt;
use tonic::Code;
use tonic::transport::Channel;

const MIB: usize = 1 << 20;

async fn put(client: &Client, path: &str, content: &[u8]) {
    let create = client.create(path).parents(true).replication(3).block_bytes(MIB as u64);
    let mut file = create.overwrite(true).open().await.unwrap();
    file.write_all(content).await.unwrap();
    file.close().await.unwrap();
}

async fn get(client: &Client, path: &str) -> Vec<u8> {
    let reader = client.open(path).await.unwrap();
    reader.read_at(0, reader.status().length as usize + 1).await.unwrap().to_vec()
}

async fn names(client: &Client, path: &str) -> Vec<String> {
    let listed: Vec<_> = client.list(path).try_collect().await.unwrap();
    listed.into_iter().map(|entry| entry.path).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_back_from_a_long_absence_loses_nothing_and_revives_nothing() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client().await;
    for index in 0..8 {
        put(&client, &format!("/d/{index}"), &bytes(index, 2 * MIB + 17)).await;
    }
    cluster.wait_until_healed("/").await;
    let before = stored_bytes(&cluster.datanodes[0].dir);
    assert!(before > 0, "the node that leaves holds something");

    cluster.datanodes[0].server.kill();
    cluster.wait_until_live(3).await;
    cluster.wait_until_healed("/").await;
    // While the datanode is offline, delete, replace, rename and create files. Also restart the namenode, so that it
    // loses its in-memory state.
    client.delete("/d/0", false).await.unwrap();
    client.delete("/d/1", false).await.unwrap();
    put(&client, "/d/2", &bytes(102, MIB + 1)).await;
    client.rename("/d/3", "/d/moved", false).await.unwrap();
    put(&client, "/d/new", &bytes(103, 3 * MIB)).await;
    cluster.namenode.kill();
    cluster.namenode.restart();
    cluster.wait_until_live(3).await;

    cluster.datanodes[0].server.restart();
    cluster.wait_until_live(4).await;
    let expected: Vec<(String, Vec<u8>)> = (4..8)
        .map(|index| (index.to_string(), bytes(index, 2 * MIB + 17)))
        .chain([
            ("2".to_owned(), bytes(102, MIB + 1)),
            ("moved".to_owned(), bytes(3, 2 * MIB + 17)),
            ("new".to_owned(), bytes(103, 3 * MIB)),
        ])
        .collect();
    let wanted = 3 * expected.iter().map(|(_, content)| content.len() as u64).sum::<u64>();
    cluster
        .until("what is nobody's is dropped, and nothing else", || async {
            let stored: u64 = cluster.datanodes.iter().map(|node| stored_bytes(&node.dir)).sum();
            (stored == wanted).then_some(())
        })
        .await;
    cluster.wait_until_healed("/").await;
    assert_eq!(names(&client, "/d").await, ["2", "4", "5", "6", "7", "moved", "new"]);
    for (name, content) in expected {
        assert!(get(&client, &format!("/d/{name}")).await == content, "{name}");
    }
}

/// Returns the generation stamp of the replica of `block` on a datanode's disk, or the oldest if there are several.
fn generation_on(node: &Datanode, block: BlockId) -> Option<u64> {
    // File names have the form `BLOCK_GENERATION_LENGTH.data`.
    let of_file = replica_file(&node.dir, block, ReplicaFile::Data)
        .and_then(|file| file.file_stem()?.to_str()?.split('_').nth(1)?.parse().ok());
    let packed = packed_replicas(&node.dir).into_iter().filter(|(_, it)| it.block == block);
    packed.map(|(_, it)| it.generation.0).chain(of_file).min()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_back_with_older_generations_of_blocks_revives_none_of_their_bytes() {
    // With history, a truncation writes a new block.
    let mut cluster = Cluster::start_as(Layout::new(3).settings("history = false")).await;
    let client = cluster.client().await;
    let content = bytes(1, MIB / 2);
    for path in ["/longer", "/shorter"] {
        put(&client, path, &content).await;
    }
    cluster.wait_until_healed("/").await;
    cluster.datanodes[0].server.kill();
    cluster.wait_until_live(2).await;
    // Appending and truncating give each block a newer generation stamp.
    let mut longer = client.append("/longer").open().await.unwrap();
    longer.write_all(b"more").await.unwrap();
    longer.close().await.unwrap();
    client.truncate("/shorter", 1000).await.unwrap();
    let expected =
        [("/longer", [&content[..], b"more"].concat()), ("/shorter", content[..1000].to_vec())];
    let files = cluster.until("fsck answers", || cluster.fsck("/")).await;
    let blocks: Vec<FsckBlock> = files.into_iter().flat_map(|file| file.blocks).collect();
    assert_eq!(blocks.len(), expected.len());
    for block in &blocks {
        let old = generation_on(&cluster.datanodes[0], block.id).unwrap();
        assert!(old < block.generation.0, "{old}: {block:?}");
    }

    // Make the datanode with the stale replicas the only live one.
    cluster.datanodes[1].server.kill();
    cluster.datanodes[2].server.kill();
    cluster.datanodes[0].server.restart();
    cluster.wait_until_live(1).await;
    for (path, _) in &expected {
        let reader = client.open(path).await.unwrap();
        assert!(reader.read_at(0, MIB).await.is_err(), "{path}: nobody has what it is now");
    }
    cluster.datanodes[1].server.restart();
    cluster.datanodes[2].server.restart();
    cluster.wait_until_live(3).await;
    cluster
        .until("it has the newer ones, and no older", || async {
            let node = &cluster.datanodes[0];
            let is_new =
                |block: &FsckBlock| generation_on(node, block.id) == Some(block.generation.0);
            blocks.iter().all(is_new).then_some(())
        })
        .await;
    cluster.wait_until_healed("/").await;
    cluster.datanodes[1].server.kill();
    cluster.datanodes[2].server.kill();
    for (path, content) in expected {
        assert!(get(&client, path).await == content, "{path} from it alone");
    }
}

/// A gRPC client that chooses its own request ids, to simulate a network that delays and duplicates requests.
struct Raw {
    service: ClientServiceClient<Channel>,
}

impl Raw {
    async fn connect(cluster: &Cluster) -> Self {
        let address = format!("http://{}", cluster.address());
        let service = cluster
            .until("the namenode answers", || async {
                ClientServiceClient::connect(address.clone()).await.ok()
            })
            .await;
        Self { service }
    }

    fn id(sequence: u64, answered_below: u64) -> RequestId {
        let client_id = vec![7; 16].into();
        RequestId { client_id, sequence, answered_below, ignores_quotas: false, fence: None }
    }

    async fn mkdir(
        &mut self,
        path: &str,
        sequence: u64,
        answered_below: u64,
    ) -> Result<bool, Code> {
        let request = Some(Self::id(sequence, answered_below));
        let request = MkdirRequest {
            request,
            path: path.to_owned(),
            parents: false,
            permissions: None,
            masked_bits: 0,
        };
        let answer = self.service.mkdir(request).await.map_err(|status| status.code())?;
        Ok(answer.into_inner().created)
    }

    async fn delete(&mut self, path: &str, sequence: u64) -> Result<(), Code> {
        let request = Some(Self::id(sequence, 1));
        let request = DeleteRequest { request, path: path.to_owned(), recursive: true };
        self.service.delete(request).await.map(|_| ()).map_err(|status| status.code())
    }

    async fn rename(&mut self, from: &str, to: &str, sequence: u64) -> Result<(), Code> {
        let (from, to) = (from.to_owned(), to.to_owned());
        let request = Some(Self::id(sequence, 1));
        let request = RenameRequest { request, from, to, replace: false, access: None };
        self.service.rename(request).await.map(|_| ()).map_err(|status| status.code())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_duplicate_of_a_request_never_takes_effect_again() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let mut raw = Raw::connect(&cluster).await;
    assert_eq!(raw.mkdir("/a", 1, 1).await, Ok(true));
    assert_eq!(raw.rename("/a", "/b", 2).await, Ok(()));
    assert_eq!(raw.delete("/b", 3).await, Ok(()));
    for restarted in [false, true] {
        if restarted {
            cluster.namenode.kill();
            cluster.namenode.restart();
            raw = Raw::connect(&cluster).await;
        }
        // Each duplicate must get its original response again, and change nothing.
        assert_eq!(raw.delete("/b", 3).await, Ok(()));
        assert_eq!(raw.mkdir("/a", 1, 1).await, Ok(true));
        assert_eq!(raw.rename("/a", "/b", 2).await, Ok(()));
        assert_eq!(names(&client, "/").await, Vec::<String>::new(), "restarted: {restarted}");
    }
    // A request that the client abandoned before sending later ones must have no effect when it finally arrives.
    let given_up = 4;
    assert_eq!(raw.mkdir("/newer", 5, 5).await, Ok(true));
    for restarted in [false, true] {
        if restarted {
            cluster.namenode.kill();
            cluster.namenode.restart();
            raw = Raw::connect(&cluster).await;
        }
        assert_eq!(raw.rename("/newer", "/older", given_up).await, Err(Code::InvalidArgument));
        assert_eq!(names(&client, "/").await, ["newer"], "restarted: {restarted}");
    }
}
