//! Tests that a write below the minimum replication fails and leaves no file, and that other writes report how many
//! replicas they reached.

use std::process::Command;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::{bytes, write_file};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::process::{binary, clean_environment};
use doldam_integration_tests::hadoop_client::{self, CreateOptions};
use tokio::io::AsyncWriteExt;

use crate::hadoop::hadoop_client;

const MISSING: &str = "1 datanode is missing";
const HADOOP: CreateOptions =
    CreateOptions { overwrite: false, replication: 2, block_bytes: 1 << 20 };

#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, words: &str) {
    let output = cluster.doldam(&line.split(' ').collect::<Vec<_>>());
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(code) && printed.contains(words), "{line}: {printed}");
}

#[tokio::test]
async fn every_writing_command_reports_its_replicas_and_obeys_the_option() {
    let cluster = Cluster::start(2).await;
    let dir = cluster.folder().join("local");
    std::fs::create_dir(&dir).unwrap();
    write_file(&dir.join("file"), 1, 100_000);
    let dir = dir.display();
    expect(&cluster, &format!("put {dir}/file /file"), 0, "replication 3 (2 reached)");
    expect(
        &cluster,
        &format!("--json --min-replication 2 put {dir}/file /two"),
        0,
        "\"replicas\":2",
    );
    for (line, unchanged) in [
        (format!("put {dir}/file /put"), "test -e /put"),
        (format!("sync {dir} :/synced"), "test -e /synced/file"),
        ("cp /file /copy".to_owned(), "test -e /copy"),
    ] {
        expect(&cluster, &format!("--min-replication 3 {line}"), 3, "minimum replication is 3");
        expect(&cluster, unchanged, 1, "");
        expect(&cluster, &line, 0, "fewer replicas than requested (2 of 3)");
    }
    let append = format!("append {dir}/file /file");
    expect(&cluster, &format!("--min-replication 3 {append}"), 3, "minimum replication is 3");
    expect(&cluster, &format!("--json {append}"), 0, "\"bytes\":200000");
}

#[tokio::test]
async fn the_namenode_enforces_its_minimum_on_any_client_also_when_a_pipeline_shrinks() {
    let mut cluster = Cluster::start_as(Layout::new(2).settings("min_replication = 2")).await;
    let client = cluster.client().await;
    let refused = client.create("/one").replication(1).open().await.unwrap_err();
    assert!(refused.to_string().contains("min_replication, 2"), "{refused}");
    let mut file = client.create("/log").open().await.unwrap();
    file.write_all(b"flushed").await.unwrap();
    file.flush().await.unwrap();
    expect(&cluster, "setrep 1 /log", 2, "min_replication, 2");

    cluster.datanodes[0].server.kill();
    file.write_all(b", and more").await.unwrap();
    let failed = file.flush().await.unwrap_err();
    assert!(failed.to_string().contains("min_replication is 2"), "{failed}");
    assert!(client.write("/new", "bytes").await.is_err());
    expect(&cluster, "test -e /new", 1, "");
}

/// Kills the datanodes, and waits until the namenode has noticed.
async fn kill(cluster: &mut Cluster, datanodes: &[usize]) {
    for index in datanodes {
        cluster.datanodes[*index].server.kill();
    }
    let left = cluster.datanodes.len() - datanodes.len();
    cluster.wait_until_live(left).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_datanodes_acknowledges_no_write_and_its_loss_destroys_nothing() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    for path in ["/old", "/part", "/appending"] {
        client.write(path, "old").await.unwrap();
    }
    let mut appending = client.append("/appending").open().await.unwrap();
    kill(&mut cluster, &[1, 2]).await;
    appending.write_all(b", and more").await.unwrap();
    let failed = appending.close().await.unwrap_err();
    assert!(failed.to_string().contains(MISSING), "{failed}");

    // The offline datanodes still count after a restart, although they have not registered with this process.
    cluster.namenode.kill();
    cluster.namenode.restart();
    cluster.wait_until_live(1).await;
    let local = cluster.folder().join("local");
    write_file(&local, 1, 100);
    let local = local.display();
    std::thread::scope(|scope| {
        for line in [
            format!("put -f {local} /old"),
            format!("append {local} /old"),
            "truncate 1 /old".to_owned(),
            "cp /old /copy".to_owned(),
            "concat /appending /part".to_owned(),
        ] {
            let mut command = Command::new(binary());
            clean_environment(&mut command)
                .args(["--namenode", cluster.address()])
                .args(line.split(' '));
            scope.spawn(move || {
                let output = command.output().unwrap();
                let errors = String::from_utf8_lossy(&output.stderr);
                assert!(
                    output.status.code() == Some(3) && errors.contains(MISSING),
                    "{line}: {errors}"
                );
            });
        }
    });
    let hadoop = hadoop_client(&cluster);
    let mut writer = hadoop.create("/hadoop", HADOOP).await.unwrap();
    writer.write(b"new").await.unwrap();
    let failed = writer.flush(false).await.unwrap_err().to_string();
    assert!(failed.contains("1 of the 2 minReplication") && failed.contains(MISSING), "{failed}");
    client.create("/single").replication(1).write("one replica").await.unwrap();

    cluster.datanodes[0].server.kill();
    cluster.datanodes[1].server.restart();
    for path in ["/old", "/part", "/appending"] {
        let read = || async { client.read(path).await.ok() };
        assert_eq!(cluster.until("the file is readable", read).await, "old");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_recovery_closes_a_file_with_one_survivor_that_no_writer_may_continue() {
    let mut cluster = Cluster::start(2).await;
    let client = cluster.client().await;
    let mut native = client.create("/native").open().await.unwrap();
    native.write_all(b"flushed").await.unwrap();
    native.sync().await.unwrap();
    let hadoop = hadoop_client(&cluster);
    let mut writer = hadoop.create("/hadoop", HADOOP).await.unwrap();
    writer.write(b"flushed").await.unwrap();
    writer.flush(true).await.unwrap();

    kill(&mut cluster, &[0]).await;
    writer.write(b", and more").await.unwrap();
    assert!(writer.flush(false).await.is_err());
    native.write_all(b", and more").await.unwrap();
    let failed = native.flush().await.unwrap_err();
    assert!(failed.to_string().contains(MISSING), "{failed}");
    for path in ["/native", "/hadoop"] {
        cluster.doldam_ok(&["admin", "recover-lease", path]);
        assert!(!client.stat(path).await.unwrap().being_written, "{path}");
        assert!(client.read(path).await.unwrap().starts_with(b"flushed"), "{path}");
    }
}

/// Kills a datanode under a Hadoop writer, which replaces none in a pipeline of two, and later the other one.
pub(crate) async fn assert_dropped_datanode_is_replaced(
    cluster: &mut Cluster,
    hadoop: &hadoop_client::Client,
    path: &str,
) {
    let content = bytes(1, 300_000);
    let mut writer = hadoop.create(path, HADOOP).await.unwrap();
    writer.write(&content[..100_000]).await.unwrap();
    writer.flush(true).await.unwrap();
    let file = cluster.fsck(path).await.unwrap().remove(0);
    let [dropped, survivor] =
        [0, 1].map(|at| cluster.index_of(&file.blocks[0].replicas[at].address));
    kill(cluster, &[dropped]).await;
    writer.write(&content[100_000..200_000]).await.unwrap();
    writer.flush(false).await.unwrap();
    writer.write(&content[200_000..]).await.unwrap();
    writer.flush(true).await.unwrap();

    cluster.datanodes[survivor].server.kill();
    assert!(cluster.client().await.read(path).await.unwrap() == content);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_namenode_replaces_the_datanode_that_a_hadoop_writer_drops() {
    let mut cluster = Cluster::start(3).await;
    let hadoop = hadoop_client(&cluster);
    assert_dropped_datanode_is_replaced(&mut cluster, &hadoop, "/log").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_registered_datanodes_count_and_the_setting_allows_one_replica() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let mut early = client.create("/early").open().await.unwrap();
    early.write_all(b"begun alone").await.unwrap();
    early.flush().await.unwrap();
    let added = cluster.add_datanode("/r1");
    cluster.wait_until_live(2).await;
    early.close().await.unwrap();

    let nodes = cluster.report().await.unwrap().datanodes;
    let address = &nodes
        .iter()
        .find(|node| cluster.index_of(&node.node.address) == added)
        .unwrap()
        .node
        .address;
    kill(&mut cluster, &[added]).await;
    let failed = client.write("/file", "refused").await.unwrap_err().to_string();
    assert!(failed.contains(MISSING) && failed.contains(address), "{failed}");
    cluster.doldam_ok(&["admin", "forget", "--force", address]);
    client.write("/file", "accepted").await.unwrap();

    let mut cluster = Cluster::start_as(Layout::new(2).settings("min_replication = 1")).await;
    kill(&mut cluster, &[0]).await;
    cluster.client().await.write("/file", "accepted").await.unwrap();
}
