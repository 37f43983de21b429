//! Tests that a write below the minimum replication fails and leaves no file, and that other writes report how many
//! replicas they reached.

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::write_file;
use doldam_integration_tests::cluster::layout::Layout;
use tokio::io::AsyncWriteExt;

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
