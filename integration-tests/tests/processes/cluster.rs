//! Tests normal operation with real processes: datanodes joining and leaving, racks, re-replication, removal of excess
//! replicas, and files and directories of various sizes.

use std::collections::BTreeSet;

use doldam_client::{
    Client, ConcatOptions, Durability, FsckFile, GetOptions, PutOptions, WriteOptions,
};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::{b3sum, bytes, write_file};
use doldam_integration_tests::cluster::disk_fault::{ReplicaFile, replica_file, stored_bytes};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::test_size;
use futures::{StreamExt, TryStreamExt};
use tokio::io::AsyncWriteExt;

const MIB: u64 = 1 << 20;

async fn put(client: &Client, path: &str, replication: u32, content: &[u8]) -> u32 {
    let create = client.create(path).parents(true).replication(replication).block_bytes(MIB);
    let mut file = create.open().await.unwrap();
    file.write_all(content).await.unwrap();
    file.close().await.unwrap().under_replicated_blocks
}

async fn get(client: &Client, path: &str) -> Vec<u8> {
    let reader = client.open(path).await.unwrap();
    reader.read_at(0, reader.status().length as usize + 1).await.unwrap().to_vec()
}

fn addresses(file: &FsckFile) -> Vec<BTreeSet<String>> {
    let of = |block: &doldam_client::FsckBlock| {
        block.replicas.iter().map(|node| node.address.clone()).collect()
    };
    file.blocks.iter().map(of).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn digests_equal_b3sum_whatever_the_size_and_the_blocks() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let (source, target) = (cluster.folder().join("source"), cluster.folder().join("target"));
    let sizes =
        [0, 1, 1024, 65_535, 65_536, 65_537, MIB - 1, MIB, MIB + 1, 5 * MIB + 4321, 48 * MIB];
    for (index, size) in sizes.into_iter().enumerate() {
        let path = format!("/sizes/{size}");
        let digest = write_file(&source, index as u64, size as usize);
        let create =
            WriteOptions { block_bytes: Some(MIB), parents: true, ..WriteOptions::default() };
        let options = PutOptions { create, ..PutOptions::default() };
        let report = client.put_file(&source, &path, options).await.unwrap();
        assert_eq!(report.status.digest.unwrap().to_string(), digest, "{size}");
        cluster.wait_until_healed(&path).await;
        let options = GetOptions { overwrite: true, ..GetOptions::default() };
        client.get_file(&path, &target, options).await.unwrap();
        assert_eq!(b3sum(&target), digest, "{size}");
        let printed = cluster.doldam_ok(&["checksum", &path]);
        assert_eq!(printed, format!("{digest}  {path}\n"), "as b3sum prints it");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_on_distinct_nodes_and_on_two_racks() {
    let cluster = Cluster::start_in_racks(&["/r1", "/r1", "/r2", "/r2"]).await;
    let client = cluster.client().await;
    put(&client, "/file", 3, &bytes(1, 12 << 20)).await;
    let file = cluster.wait_until_healed("/file").await.remove(0);
    assert_eq!(file.blocks.len(), 12);
    for block in &file.blocks {
        let nodes: BTreeSet<_> = block.replicas.iter().map(|node| node.id).collect();
        let racks: BTreeSet<_> = block.replicas.iter().map(|node| node.rack.as_str()).collect();
        assert_eq!((nodes.len(), racks.len()), (3, 2), "{block:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_with_too_few_nodes_succeeds_and_is_healed_when_nodes_join() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let content = bytes(2, 3 << 20);
    assert_eq!(put(&client, "/file", 3, &content).await, 3, "each of its blocks lacks replicas");
    assert_eq!(cluster.doldam(&["fsck", "/"]).status.code(), Some(1));
    cluster.add_datanode("/r1");
    cluster.add_datanode("/r2");
    let file = cluster.wait_until_healed("/file").await.remove(0);
    assert!(addresses(&file).iter().all(|holders| holders.len() == 3));
    cluster.wait_until_fsck("/", 0).await;

    // Check that the new replicas are intact: the file must be readable without the first datanode.
    cluster.datanodes[0].server.kill();
    assert!(get(&client, "/file").await == content);
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_came_back_and_are_too_many_are_trimmed() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client().await;
    let content = bytes(3, 8 << 20);
    put(&client, "/file", 3, &content).await;
    cluster.wait_until_healed("/file").await;
    cluster.datanodes[0].server.kill();
    cluster.wait_until_live(3).await;
    cluster.wait_until_healed("/file").await;
    cluster.datanodes[0].server.restart();
    cluster.wait_until_live(4).await;
    cluster
        .until("surplus replicas are dropped from disk", || async {
            let stored: u64 = cluster.datanodes.iter().map(|node| stored_bytes(&node.dir)).sum();
            (stored == 3 * content.len() as u64).then_some(())
        })
        .await;
    cluster.wait_until_healed("/file").await;
    assert!(get(&client, "/file").await == content);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_replication_is_followed_both_ways() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    put(&client, "/file", 1, &bytes(4, 2 << 20)).await;
    let held = || cluster.datanodes.iter().map(|node| stored_bytes(&node.dir)).sum::<u64>();
    for replication in [3_u32, 2] {
        client.set_replication("/file", replication).await.unwrap();
        let file = cluster.wait_until_healed("/file").await.remove(0);
        assert_eq!(file.replication, replication);
        cluster
            .until("the disks hold just that", || async {
                (held() == u64::from(replication) * (2 << 20)).then_some(())
            })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_and_replaced_files_free_the_disks() {
    let cluster = Cluster::start(2).await;
    let client = cluster.client().await;
    let held = || cluster.datanodes.iter().map(|node| stored_bytes(&node.dir)).sum::<u64>();
    let until_held = async |bytes: u64| {
        let is_held = || async { (held() == bytes).then_some(()) };
        cluster.until(&format!("the disks hold {bytes} bytes"), is_held).await;
    };
    for index in 0..20 {
        put(&client, &format!("/d/{index}"), 2, &bytes(index, 1 << 20)).await;
    }
    until_held(40 * MIB).await;
    let mut file = client.create("/d/0").replication(2).overwrite(true).open().await.unwrap();
    file.write_all(b"short").await.unwrap();
    file.close().await.unwrap();
    until_held(38 * MIB + 10).await;
    client.delete("/d", true).await.unwrap();
    until_held(0).await;
    assert_eq!(client.list("/").count().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_is_locked_by_one_server() {
    let cluster = Cluster::start(1).await;
    let command = |kind: &str, dir: &std::path::Path, more: &[&str]| {
        let binary = doldam_integration_tests::cluster::process::binary();
        let mut command = std::process::Command::new(binary);
        command.arg(kind).arg("--dir").arg(dir).args(["--listen", "127.0.0.1:0"]).args(more);
        command.output().unwrap()
    };
    let namenode = command("namenode", &cluster.folder().join("namenode"), &[]);
    let datanode =
        command("datanode", &cluster.datanodes[0].dir, &["--namenode", cluster.address()]);
    for second in [namenode, datanode] {
        let errors = String::from_utf8_lossy(&second.stderr);
        assert!(!second.status.success(), "{errors}");
        assert!(!errors.contains("panicked"), "{errors}");
    }
    let client = cluster.client().await;
    put(&client, "/file", 1, b"still fine").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_several_pages_is_listed_whole_and_in_order() {
    let entries: usize = test_size(2_500, 20_000);
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.mkdir("/many", false).await.unwrap();
    let made = futures::stream::iter(0..entries)
        .map(|index| {
            let client = client.clone();
            async move { client.mkdir(format!("/many/{index:05}"), false).await.unwrap() }
        })
        .buffer_unordered(64)
        .filter(|created| std::future::ready(*created))
        .count()
        .await;
    assert_eq!(made, entries);
    for _before_and_after_a_restart in 0..2 {
        let names: Vec<String> =
            client.list("/many").map_ok(|entry| entry.path).try_collect().await.unwrap();
        let expected: Vec<String> = (0..entries).map(|index| format!("{index:05}")).collect();
        assert!(names == expected, "{} names", names.len());
        cluster.namenode.kill();
        cluster.namenode.restart();
        cluster.wait_until_live(1).await;
    }
    client.delete("/many", true).await.unwrap();
    assert!(client.try_stat("/many").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn without_datanodes_a_write_says_so_and_leaves_nothing() {
    let cluster = Cluster::start(0).await;
    let source = cluster.folder().join("source");
    write_file(&source, 6, 1000);
    let put = cluster.doldam(&["put", source.to_str().unwrap(), "/file"]);
    let errors = String::from_utf8_lossy(&put.stderr);
    assert_eq!(put.status.code(), Some(3), "{errors}");
    assert!(errors.contains("datanode"), "{errors}");
    let client = cluster.client().await;
    assert_eq!(client.list("/").count().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joined_block_is_on_stable_storage_wherever_it_is_made() {
    // Each datanode builds its own replica of the concatenated block, and any of them may be the only one to finish in
    // time. So every datanode must sync its replica, whatever the durability level. Disable the delayed background
    // sync, which would hide a missing sync.
    let nobody_syncs_late = "late_sync_after = \"1h\"";
    let cluster = Cluster::start_as(Layout::new(3).datanode_settings(nobody_syncs_late)).await;
    let client = cluster.client().await;
    for (path, seed) in [("/f", 1), ("/more", 2)] {
        let create = client.create(path).block_bytes(8 * MIB).durability(Durability::One);
        let mut file = create.open().await.unwrap();
        file.write_all(&bytes(seed, 3 << 20)).await.unwrap();
        file.close().await.unwrap();
    }
    client.concat("/f", &["/more"], ConcatOptions::default()).await.unwrap();
    let files = cluster.fsck("/f").await.unwrap();
    let id = files[0].blocks[0].id;
    for node in &cluster.datanodes {
        // A replica's checksum file (sidecar) gets its final name only once the replica is synced.
        let sidecar = replica_file(&node.dir, id, ReplicaFile::Sidecar);
        assert!(sidecar.is_some(), "not synced in {}", node.dir.display());
    }
}
