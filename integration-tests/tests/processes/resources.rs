//! Tests servers that run short of streams, connections, file descriptors, inodes, disks or space for their log.

use std::fs;
use std::path::Path;
use std::process::Command;

use doldam_client::Client;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{Server, binary, clean_environment};
use doldam_integration_tests::cluster::{Cluster, DEADLINE, POLL_INTERVAL, sandbox};
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Starts `doldam` from a shell script in `dir`. The script refers to the binary as `$0`.
fn start(dir: &Path, name: &str, script: &str) -> Server {
    let mut command = Command::new("sh");
    clean_environment(&mut command).current_dir(dir).args(["-c", script]).arg(binary());
    Server::start(name, command, &dir.join(format!("{name}.log")))
}

fn address(port: &ReservedPort) -> String {
    format!("127.0.0.1:{}", port.number())
}

async fn try_get(address: &str, path: &str) -> std::io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Waits until the response to `GET path` contains `text`, and returns it.
async fn until_page(address: &str, path: &str, text: &str) -> String {
    let poll = async {
        loop {
            match try_get(address, path).await {
                Ok(response) if response.contains(text) => return response,
                Ok(_) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let found = tokio::time::timeout(DEADLINE, poll).await;
    found.unwrap_or_else(|_| panic!("{address}{path} never contained {text:?}"))
}

async fn metric(address: &str, name: &str) -> u64 {
    let page = until_page(address, "/metrics", &format!("\n{name} ")).await;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse().unwrap()
}

/// Writes `count` files of `length` bytes concurrently, and checks that each has three replicas.
async fn write_concurrently(client: &Client, count: u64, length: usize) {
    let write = |seed: u64| async move {
        let path = format!("/{seed}");
        let mut file = client.create(&path).replication(3).open().await.unwrap();
        file.write_all(&bytes(seed, length)).await.unwrap();
        assert_eq!(file.close().await.unwrap().under_replicated_blocks, 0, "{path}");
        let read = client.open(&path).await.unwrap().read_at(0, length).await.unwrap();
        assert!(read == bytes(seed, length), "{path}");
    };
    join_all((0..count).map(write)).await;
}

/// Returns a layout of three datanodes, with timeouts long enough that a loaded machine does not make them appear dead.
fn three_datanodes(settings: &str) -> Layout {
    let settings = format!("small_log_bytes = \"2MiB\"\n{settings}");
    Layout::new(3)
        .with_default_settings()
        .datanode_settings(&settings)
        .settings("suspect_after = \"20s\"")
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_slow_writers_all_get_three_replicas() {
    let cluster = Cluster::start_as(three_datanodes("")).await;
    let client = &cluster.client().await;
    let begin = |index| async move {
        // Use small blocks, because each open block reserves up to one block size of disk space.
        let create = client.create(format!("/{index}")).replication(3).block_bytes(1 << 20);
        let mut file = create.open().await.unwrap();
        file.write_all(b"first line\n").await.unwrap();
        file.flush().await.unwrap();
        file
    };
    let files = join_all((0..200).map(begin)).await;
    let finish = files.into_iter().map(|mut file| async move {
        file.write_all(b"second line\n").await.unwrap();
        file.close().await.unwrap()
    });
    let reports = join_all(finish).await;
    assert_eq!(reports.iter().filter(|report| report.under_replicated_blocks > 0).count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_wait_for_datanodes_that_are_at_their_limits() {
    let cluster = Cluster::start_as(three_datanodes("streams_max = 1\nconnections_max = 8")).await;
    write_concurrently(&cluster.client().await, 24, 1 << 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_cluster_with_few_descriptors_survives_idle_connections() {
    doldam_runtime::descriptors::raise_limit().unwrap();
    let (dir, ports) = (tempfile::tempdir().unwrap(), [(); 2].map(|()| ReservedPort::take()));
    let [namenode, http] = ports.each_ref().map(address);
    let script = format!(
        "ulimit -Sn 64; ulimit -Hn 1024; exec \"$0\" local --dir data --listen {namenode} --http {http} >ready"
    );
    let mut local = start(dir.path(), "local", &script);
    until_page(&http, "/health", "\"nodes_live\":3").await;
    assert_eq!(metric(&http, "process_max_fds").await, 1024);

    let client = Client::connect(&namenode).await.unwrap();
    let datanodes = client.report().await.unwrap().datanodes;
    let addresses = datanodes.iter().map(|node| &node.node.address).chain([&namenode]);
    let mut idle = Vec::new();
    for address in addresses {
        for _ in 0..300 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
    }
    assert!(metric(&http, "process_open_fds").await < 512);
    write_concurrently(&Client::connect(&namenode).await.unwrap(), 100, 1000).await;
    assert_eq!(local.ended(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_with_an_unwritable_log_serve_and_probes_outlast_the_namenode() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| ReservedPort::take()));
    let [rpc, namenode_http, datanode_http] = ports.each_ref().map(address);
    let serve = |name, options: String| {
        let script = format!("exec \"$0\" {name} --dir {name} {options} >/dev/full 2>&1");
        start(dir.path(), name, &script)
    };
    let probe = |flag| {
        let mut command = Command::new(binary());
        clean_environment(&mut command).args(["admin", "health", &datanode_http]).args(flag);
        command.output().unwrap().status.code().unwrap()
    };
    let probes = || [Some("--live"), Some("--ready"), Some("--synced"), None].map(probe);

    let options = format!("--listen 127.0.0.1:0 --namenode {rpc} --http {datanode_http}");
    let _datanode = serve("datanode", options);
    until_page(&datanode_http, "/readyz", "\"registered\":false").await;
    assert_eq!(probes(), [0, 1, 1, 1]);

    let mut namenode = serve("namenode", format!("--listen {rpc} --http {namenode_http}"));
    until_page(&datanode_http, "/health", "200 OK").await;
    until_page(&namenode_http, "/readyz", "200 OK").await;
    Client::connect(&rpc).await.unwrap().mkdir("/d", false).await.unwrap();
    for http in [&namenode_http, &datanode_http] {
        until_page(http, "/readyz?synced", "200 OK").await;
        assert!(metric(http, "doldam_log_dropped_lines_total").await > 0);
    }

    namenode.kill();
    until_page(&datanode_http, "/health", "503 Service").await;
    assert_eq!(probes(), [0, 0, 0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_starts_without_an_unmounted_disk_and_accepts_its_replacement() {
    let parent = tempfile::tempdir().unwrap();
    let dirs = ["one", "two"].map(|name| parent.path().join(name));
    let mut cluster = Cluster::start_as(Layout::new(1).datanode_dirs(vec![dirs.to_vec()])).await;
    let file_system = rustix::fs::statvfs(parent.path()).unwrap();
    let until_failed = async |cluster: &Cluster, count: usize| {
        let check = || async {
            let node = cluster.report().await?.datanodes.pop()?;
            (node.failed_volumes.len() == count && node.volumes.len() == 2 - count).then_some(node)
        };
        let node = cluster.until("the directories are reported", check).await;
        assert_eq!(node.capacity, file_system.f_blocks * file_system.f_frsize);
        node.failed_volumes
    };
    until_failed(&cluster, 0).await;

    assert!(cluster.datanodes[0].server.stop());
    fs::remove_dir_all(&dirs[1]).unwrap();
    fs::create_dir(&dirs[1]).unwrap();
    cluster.datanodes[0].server.restart();
    let failed = until_failed(&cluster, 1).await;
    assert!(failed[0].contains("mount its disk"), "{failed:?}");
    assert!(cluster.datanodes[0].server.stop());
    assert_eq!(fs::read_dir(&dirs[1]).unwrap().count(), 0);

    cluster.doldam_ok(&["datanode", "--prepare-dir", dirs[1].to_str().unwrap()]);
    cluster.datanodes[0].server.restart();
    until_failed(&cluster, 0).await;
}

#[test]
fn a_disk_without_free_inodes_is_reported_as_full() {
    sandbox::run(sandbox::DISKS, || async {
        let disk = tempfile::tempdir().unwrap();
        let options = ["-t", "tmpfs", "-o", "size=256m,nr_inodes=500", "tmpfs"];
        assert!(Command::new("mount").args(options).arg(disk.path()).status().unwrap().success());
        let layout = Layout::new(1).datanode_dirs(vec![vec![disk.path().join("data")]]);
        let cluster = Cluster::start_as(layout).await;
        let is_full = async |expected: bool| {
            let report = cluster.report().await?;
            (report.capacity > 0 && (report.available == 0) == expected).then_some(())
        };
        cluster.until("the disk has free space", || is_full(false)).await;

        let filling = disk.path().join("filling");
        fs::create_dir(&filling).unwrap();
        let files = (0..).take_while(|it| fs::write(filling.join(format!("{it}")), b"").is_ok());
        assert!(files.count() > 0);
        cluster.until("the disk is full", || is_full(true)).await;
        fs::remove_dir_all(&filling).unwrap();
        cluster.until("the disk has free space again", || is_full(false)).await;
    });
}
