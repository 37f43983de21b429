//! `admin hadoop-conf`: its output, its files, and the clients that read them.

use std::fs;

use crate::support::{Cluster, Home, STABLE_LEADER, Server};

#[test]
fn a_lone_namenode_is_the_default_file_system_and_other_files_are_not_overwritten() {
    let home = Home::of_servers("default_replication = 2\ndefault_block_bytes = '1MiB'\n");
    let start = ["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"];
    let namenode = Server::start(&home, &start);
    let conf = |options: &[&str]| {
        home.run(&[&["--namenode", &namenode.address, "admin", "hadoop-conf"], options].concat())
    };
    let expected = serde_json::json!({
        "fs.defaultFS": format!("hdfs://{}", namenode.address),
        "dfs.replication": "2",
        "dfs.blocksize": "1048576",
        "dfs.client.block.write.replace-datanode-on-failure.best-effort": "true",
        "dfs.checksum.combine.mode": "COMPOSITE_CRC",
        "dfs.namenode.http-address": "127.0.0.1:8021",
    });
    assert_eq!(conf(&["--json"]).ok().json()[0]["properties"], expected);
    conf(&["--nameservice", "a.b"]).expect(2).says(&["expected ASCII letters"]);

    let site = home.write("conf/hdfs-site.xml", "mine");
    conf(&["--output", "conf"]).expect(2).says(&["hdfs-site.xml exists", "--force"]);
    assert_eq!(fs::read_to_string(&site).unwrap(), "mine");
    assert!(!home.path("conf/core-site.xml").exists());
    conf(&["--output", "conf", "--force"]).ok();
    assert!(fs::read_to_string(&site).unwrap().contains("<value>1048576</value>"));
    conf(&["--output", "conf"]).ok();
}

#[test]
fn a_group_is_a_nameservice_that_dfs_and_hdfs_native_follow() {
    let cluster = Cluster::in_home(
        Home::of_servers(STABLE_LEADER),
        &["--namenodes", "3", "--datanodes", "1"],
    );
    let home = cluster.home();
    let record = cluster.run(&["--json", "admin", "hadoop-conf"]).ok().json();
    assert_eq!(record[0]["default_fs"], "hdfs://doldam");
    assert_eq!(record[0]["properties"]["dfs.ha.namenodes.doldam"], "nn1,nn2,nn3");

    home.write("all.xml", cluster.run(&["admin", "hadoop-conf"]).ok().stdout);
    cluster.run(&["admin", "hadoop-conf", "--nameservice", "lake", "--output", "conf"]).ok();
    let dfs = |line: &str| {
        let words = ["--namenode", "127.0.0.1:1", "dfs"].into_iter().chain(line.split(' '));
        home.run(&words.collect::<Vec<_>>()).ok()
    };
    dfs("-conf all.xml -mkdir /a");
    dfs("-conf conf/core-site.xml -conf conf/hdfs-site.xml -mkdir hdfs://lake/a/b /a/c");

    // Move the leadership to the third namenode, so that the client first reaches a follower and has to fail over.
    cluster.run(&["admin", "handover", record[0]["namenodes"][2].as_str().unwrap()]).ok();
    let listed = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let builder = hdfs_native::ClientBuilder::new();
        let client = builder.with_config_dir(home.path("conf").to_str().unwrap()).build().unwrap();
        client.list_status("/a", false).await.unwrap()
    });
    assert_eq!(listed.iter().map(|status| &status.path).collect::<Vec<_>>(), ["/a/b", "/a/c"]);
}
