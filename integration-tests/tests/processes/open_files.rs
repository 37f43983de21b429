//! Tests what administrators see of open files: the space that they reserve, and the replicas that they lack.

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::hadoop_client::CreateOptions;

use crate::hadoop::hadoop_client;

#[tokio::test(flavor = "multi_thread")]
async fn an_open_file_is_reported_until_it_is_deleted_or_replaced() {
    let cluster = Cluster::start(2).await;
    let (java, native) = (hadoop_client(&cluster), cluster.client().await);
    let options = CreateOptions { overwrite: true, replication: 3, block_bytes: 64 << 20 };
    for is_replaced in [false, true] {
        let mut writer = java.create("/log", options).await.unwrap();
        writer.write(b"entry").await.unwrap();
        writer.flush(false).await.unwrap();

        let open = native.cluster_status().await.unwrap().open_files;
        assert_eq!((open.reserved, open.under_replicated), (2 * (options.block_bytes - 5), 1));
        let report = cluster.doldam_ok(&["admin", "report"]);
        assert!(report.contains("MiB for open files"), "{report}");
        assert!(report.contains("1 under-replicated (1 open file)"), "{report}");
        let doctor = cluster.doldam(&["doctor"]);
        let text = String::from_utf8(doctor.stdout).unwrap();
        assert!(
            text.lines().any(|line| line.starts_with("ann ") && line.ends_with("/log")),
            "{text}"
        );
        assert!(text.contains("fewer datanodes than the replication factor: /log"), "{text}");
        assert_eq!(doctor.status.code(), Some(1));

        if is_replaced {
            java.create("/log", options).await.unwrap().close().await.unwrap();
        } else {
            native.delete("/log", false).await.unwrap();
        }
        assert_eq!(
            native.cluster_status().await.unwrap().open_files,
            doldam_client::OpenFiles::default()
        );
    }
}
