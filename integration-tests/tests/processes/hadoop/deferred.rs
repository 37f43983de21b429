//! Tests flushes that datanodes acknowledge before the namenode knows of them.

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::files_below;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::hadoop_client::{Client, CreateOptions, Writer};

use super::{OPTIONS, assert_stored, hadoop_client};

const RECORD_BYTES: usize = 700;

/// A file that grows by one flushed record at a time.
struct Log<'a> {
    writer: Writer<'a>,
    records: usize,
}

fn content(records: usize) -> Vec<u8> {
    (0..records as u64).flat_map(|number| bytes(number, RECORD_BYTES)).collect()
}

impl<'a> Log<'a> {
    /// Creates the file, and makes the flush that the namenode must record.
    async fn create(client: &'a Client, path: &str) -> Self {
        let writer =
            client.create(path, CreateOptions { replication: 3, ..OPTIONS }).await.unwrap();
        let mut log = Self { writer, records: 0 };
        log.flush().await;
        log
    }

    /// Returns the file's new length.
    async fn flush(&mut self) -> u64 {
        self.writer.write(&bytes(self.records as u64, RECORD_BYTES)).await.unwrap();
        self.writer.flush(false).await.unwrap();
        self.records += 1;
        (self.records * RECORD_BYTES) as u64
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_reader_sees_the_last_flush() {
    let cluster = Cluster::start(3).await;
    let (hadoop, native) = (hadoop_client(&cluster), cluster.client().await);
    let mut log = Log::create(&hadoop, "/d/log").await;
    // Enough records to cross a checksum group and a block.
    while log.records < 200 {
        assert_eq!(log.flush().await, native.stat("/d/log").await.unwrap().length);
        assert_eq!(log.flush().await, hadoop.status("/d/log").await.unwrap().unwrap().length);
        log.flush().await;
        assert!(native.read("/d/log").await.unwrap() == content(log.records));
        log.flush().await;
        assert!(
            hadoop.open("/d/log").await.unwrap().unwrap().read_all().await.unwrap()
                == content(log.records)
        );
    }
    let length = log.flush().await;
    assert!(cluster.doldam_ok(&["ls", "--json", "/d"]).contains(&format!("\"bytes\":{length}")));
    log.flush().await;
    cluster.doldam_ok(&["snapshot", "create", "/d", "s"]);
    cluster.doldam_ok(&["admin", "safe-mode", "enter"]);
    log.flush().await;
    assert_stored(&cluster, "/d/log", &content(log.records)).await;
    assert_stored(&cluster, "/d/.snapshot/s/log", &content(log.records - 1)).await;

    let length = log.flush().await;
    let is_counted =
        || async { (native.stat("/d").await.ok()?.below?.bytes == length).then_some(()) };
    cluster.until("the content summary has the flush, without a reader", is_counted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_stops_the_writer_and_keeps_its_acknowledged_flushes() {
    let cluster = Cluster::start(3).await;
    let hadoop = hadoop_client(&cluster);
    let mut log = Log::create(&hadoop, "/d/log").await;
    cluster.doldam_ok(&["quota", "set", "/d", "--space", &(3 * RECORD_BYTES).to_string()]);
    let mut flushed = content(1);
    let refusal = loop {
        let flushing = async {
            log.writer.write(b"x").await?;
            log.writer.flush(false).await
        };
        match flushing.await {
            Ok(()) => flushed.push(b'x'),
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.to_string().contains("quota"), "{refusal}");
    hadoop.recover_lease("/d/log").await.unwrap();
    assert!(cluster.client().await.read("/d/log").await.unwrap().starts_with(&flushed));
}

/// Leaves the files `/read` and `/recovered` with ten records, of which the namenode knows two, and kills all servers.
async fn flush_and_crash(cluster: &mut Cluster) {
    let (hadoop, mut logs) = (hadoop_client(cluster), Vec::new());
    for path in ["/read", "/recovered"] {
        let mut log = Log::create(&hadoop, path).await;
        assert_eq!(log.flush().await, hadoop.status(path).await.unwrap().unwrap().length);
        logs.push(log);
    }
    cluster.namenode.kill();
    for log in &mut logs {
        while log.records < 10 {
            log.flush().await;
        }
    }
    cluster.datanodes.iter_mut().for_each(|node| node.server.kill());
}

async fn assert_whole(cluster: &Cluster) {
    assert_stored(cluster, "/read", &content(10)).await;
    hadoop_client(cluster).recover_lease("/recovered").await.unwrap();
    assert_stored(cluster, "/recovered", &content(10)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn flushes_need_no_namenode_and_survive_the_death_of_all_processes() {
    let mut cluster = Cluster::start(3).await;
    flush_and_crash(&mut cluster).await;
    cluster.namenode.restart();
    let short = cluster.doldam(&["--timeout", "8s", "cat", "/read"]);
    assert!(!short.status.success() && short.stdout.is_empty(), "{short:?}");
    assert!(
        String::from_utf8_lossy(&short.stderr).contains("cannot obtain the flushed length"),
        "{short:?}"
    );
    cluster.doldam_ok(&["ls", "/"]);
    // The other two stay dead.
    cluster.datanodes[1].server.restart();
    cluster.wait_until_live(1).await;
    assert_whole(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn flushes_that_only_a_forgotten_datanode_has_are_logged_as_lost_when_it_returns() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.report().await.unwrap().datanodes;
    flush_and_crash(&mut cluster).await;
    // The first datanode loses power, and with it all but the recorded bytes.
    for path in files_below(&cluster.folder().join("datanode-0/writing")) {
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        if file.metadata().unwrap().len() == content(10).len() as u64 {
            file.set_len(content(2).len() as u64).unwrap();
        }
    }
    cluster.namenode.restart();
    cluster.datanodes[0].server.restart();
    cluster.wait_until_live(1).await;
    let is_waiting = || async {
        let output = cluster.doldam(&["--timeout", "1s", "admin", "recover-lease", "/recovered"]);
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("may have more flushed data").then_some(())
    };
    cluster.until("recovery waits for the dead datanodes", is_waiting).await;
    for node in nodes.iter().filter(|node| cluster.index_of(&node.node.address) != 0) {
        cluster.doldam_ok(&["admin", "forget", "--force", &node.node.id.to_string()]);
    }
    cluster.doldam_ok(&["admin", "recover-lease", "/recovered"]);
    assert_stored(&cluster, "/recovered", &content(2)).await;

    cluster.namenode.kill();
    cluster.namenode.restart();
    cluster.datanodes[1].server.restart();
    let lost = format!("lost_bytes={}", 8 * RECORD_BYTES);
    let is_logged = || async { cluster.namenode.log().contains(&lost).then_some(()) };
    cluster.until("the loss is logged", is_logged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_flushes_of_all_releases_are_found() {
    for fixture in Fixture::sample("deferred") {
        let directory = tempfile::tempdir().unwrap();
        assert_whole(&Cluster::start_as(fixture.unpack(directory.path())).await).await;
    }
}

/// Writes `fixtures/$FIXTURE/deferred.tar.gz`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_deferred_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "deferred");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let layout = Layout::in_racks(&["/r1", "/r1", "/r2"]).with_default_settings();
    let mut cluster = Cluster::start_as(layout.settings("journal_segment_bytes = \"5MiB\"")).await;
    flush_and_crash(&mut cluster).await;
    fixture.pack(cluster.folder());
}
