//! Tests the HTTP file API against a real cluster, with faults injected during transfers.

mod digests;
mod held;
mod keep_alive;
mod listeners;
mod namespace;
mod s3;
mod views;
mod waiting;

use std::collections::BTreeSet;
use std::sync::Arc;

use doldam_client::ClientConfig;
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{ReplicaFile, flip_bit, replica_file};
use doldam_runtime::descriptors::Budget;
use doldam_runtime::http::{Endpoints, Health, Pages};
use doldam_runtime::net::{Net, RealNet};
use doldam_runtime::tasks::BackgroundTasks;
use doldam_web::Web;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const MIB: usize = 1 << 20;

/// An HTTP gateway for a cluster, running in the test process.
struct Server {
    address: String,
    tasks: BackgroundTasks,
}

/// An HTTP response, read until the connection closed.
struct Answer {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl Server {
    async fn start(cluster: &Cluster) -> Self {
        Self::start_with(cluster, ClientConfig::default()).await
    }

    async fn start_with(cluster: &Cluster, config: ClientConfig) -> Self {
        let tasks = BackgroundTasks::default();
        let listener = RealNet.bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let web = Web::new(Vec::new(), config);
        web.serve(vec![cluster.address().to_owned()]);
        let health = Box::new(|| Health::new(true));
        let pages = Pages { title: String::new(), registry: Arc::default(), health, page: None };
        Endpoints::new(pages, None, None, &tasks).serve(listener.into(), Some(web.router()));
        Self { address, tasks }
    }

    /// Sends a request that declares `length` body bytes, followed by `body`. The server must accept all of `body`.
    async fn begin(&self, line: &str, headers: &str, length: usize, body: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let host = &self.address;
        let head = format!(
            "{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.write_all(body).await.unwrap();
        stream
    }

    async fn ask(&self, line: &str, headers: &str, body: &[u8]) -> Answer {
        Answer::read(self.begin(line, headers, body.len(), body).await).await
    }

    async fn get(&self, path: &str) -> Answer {
        self.ask(&format!("GET {path}"), "", b"").await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

impl Answer {
    async fn read(mut stream: TcpStream) -> Self {
        let mut answer = Vec::new();
        // An interrupted response may end with an error. Keep the bytes received before it.
        let _ = stream.read_to_end(&mut answer).await;
        let end = answer.windows(4).position(|part| part == b"\r\n\r\n").unwrap_or(answer.len());
        let body = answer.split_off((end + 4).min(answer.len()));
        let head = String::from_utf8(answer).unwrap().to_lowercase();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
        Self { status, head, body }
    }

    fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("{}", self.head))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_goes_in_and_out_whole_and_in_parts() {
    let cluster = Cluster::start(3).await;
    let server = Server::start(&cluster).await;
    let content = bytes(1, 3 * MIB + 12_345);
    let digest = blake3::hash(&content).to_string();

    let refused = server.ask("PUT /files/a%20b/c?block_size=1MiB", "", &content).await;
    assert_eq!(refused.status, 409, "its directory is missing");
    assert!(refused.json()["next_step"].as_str().unwrap().contains("parents=true"));
    let stored = server.ask("PUT /files/a%20b/c?block_size=1MiB&parents=true", "", &content).await;
    assert_eq!((stored.status, &stored.json()["digest"]), (201, &Value::from(digest.clone())));
    assert_eq!(server.ask("PUT /files/a%20b/c", "", b"x").await.status, 409, "it is there already");
    let known = format!("If-Match: \"{}\"\r\n", blake3::hash(b"another"));
    assert_eq!(server.ask("PUT /files/a%20b/c", &known, b"x").await.status, 412);
    let misspelled = server.ask("PUT /files/a%20b/c?overwite=true", "", b"x").await;
    assert_eq!(misspelled.status, 400);

    let whole = server.get("/files/a%20b/c").await;
    assert_eq!((whole.status, whole.body == content), (200, true));
    assert_eq!(whole.header("etag"), Some(&*format!("\"{digest}\"")));
    assert_eq!(whole.header("content-length"), Some(&*content.len().to_string()));
    for (range, expected) in [
        ("0-0", 0..1),
        ("1048570-1048585", MIB - 6..MIB + 10),
        ("2000000-", 2_000_000..content.len()),
        ("-100", content.len() - 100..content.len()),
    ] {
        let part =
            server.ask("GET /files/a%20b/c", &format!("Range: bytes={range}\r\n"), b"").await;
        assert_eq!((part.status, part.body == content[expected.clone()]), (206, true), "{range}");
        let said = format!("bytes {}-{}/{}", expected.start, expected.end - 1, content.len());
        assert_eq!(part.header("content-range"), Some(&*said));
    }
    let beyond = server.ask("GET /files/a%20b/c", "Range: bytes=9999999-\r\n", b"").await;
    assert_eq!(beyond.status, 416);
    let other = "Range: bytes=0-0\r\nIf-Range: \"other\"\r\n";
    assert_eq!(server.ask("GET /files/a%20b/c", other, b"").await.status, 200);
    let stale = "Range: bytes=0-0\r\nIf-Match: \"other\"\r\n";
    assert_eq!(server.ask("GET /files/a%20b/c", stale, b"").await.status, 412);
    let known = format!("If-None-Match: \"{digest}\"\r\n");
    let unchanged = server.ask("GET /files/a%20b/c", &known, b"").await;
    assert_eq!((unchanged.status, unchanged.body.len()), (304, 0));
    let head = server.ask("HEAD /files/a%20b/c", "", b"").await;
    assert_eq!(head.header("content-length"), whole.header("content-length"));
    assert_eq!((head.status, head.body.len()), (200, 0));

    let blocks = server.get("/files/a%20b/c?show=blocks").await.json();
    assert_eq!(blocks["blocks"].as_array().unwrap().len(), 4);
    let status = server.get("/files/a%20b/c?show=status").await.json();
    assert_eq!(status["bytes"], content.len());
    let known = format!("If-Match: \"{digest}\"\r\n");
    assert_eq!(server.ask("PUT /files/a%20b/c", &known, b"new").await.status, 201);
    assert_eq!(server.get("/files/a%20b/c").await.body, b"new");
    let replaced = server.ask("PUT /files/a%20b/c?overwrite=true", "", b"").await;
    assert_eq!(replaced.status, 201);
    assert_eq!(server.get("/files/a%20b/c").await.body, b"");

    assert_eq!(server.ask("MKCOL /files/d", "", b"").await.status, 201);
    assert_eq!(server.ask("MKCOL /files/d", "", b"").await.status, 409);
    assert_eq!(server.ask("DELETE /files/a%20b", "", b"").await.status, 409, "it is not empty");
    let deleted = server.ask("DELETE /files/a%20b?recursive=true", "", b"").await.json();
    let in_trash = deleted["trash_path"].as_str().unwrap().replace(' ', "%20");
    assert_eq!(server.get(&format!("/files{in_trash}/c")).await.status, 200);
    let for_good = format!("DELETE /files{in_trash}?recursive=true");
    assert_eq!(server.ask(&for_good, "", b"").await.status, 204);
    assert_eq!(server.get("/files/a%20b/c").await.status, 404);
    assert_eq!(server.ask("PATCH /files/d", "", b"").await.status, 405);

    let state = server.get("/api/cluster").await.json();
    assert_eq!(state["report"]["datanodes"].as_array().unwrap().len(), 3);
    let other_site = "Origin: http://evil.example\r\n";
    assert_eq!(server.ask("DELETE /files/d", other_site, b"").await.status, 403);
    assert_eq!(server.get("/files/d").await.status, 200, "it is there still");
    let page = server.get("/").await;
    assert!(page.header("content-security-policy").unwrap().contains("default-src 'none'"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conditional_delete_does_not_remove_a_replaced_file() {
    let cluster = Cluster::start(1).await;
    let server = Server::start(&cluster).await;
    assert_eq!(server.ask("PUT /files/f", "", b"new").await.status, 201);
    let old = format!("If-Match: \"{}\"\r\n", blake3::hash(b"old"));
    for delete in ["DELETE /files/f", "DELETE /files/f?skip_trash=true"] {
        assert_eq!(server.ask(delete, &old, b"").await.status, 412);
    }
    assert_eq!(server.get("/files/f").await.body, b"new");
    let new = format!("If-Match: \"{}\"\r\n", blake3::hash(b"new"));
    assert_eq!(server.ask("DELETE /files/f", &new, b"").await.status, 200);
    assert_eq!(server.get("/files/f").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn monitoring_requests_are_served_however_many_clients_request_files() {
    let cluster = Cluster::start(1).await;
    let server = Server::start(&cluster).await;
    let mut uploads = Vec::new();
    for at in 0..Budget::of_server().gateway_connections() * 3 / 4 {
        // Never send the body, so that the upload keeps its connection.
        uploads.push(server.begin(&format!("PUT /files/{at}?block_size=64KiB"), "", 10, b"").await);
    }
    let refused = cluster
        .until("no more are taken", || async {
            Some(server.get("/files/").await).filter(|answer| answer.status == 503)
        })
        .await;
    assert!(refused.header("retry-after").is_some(), "{}", refused.head);
    assert_eq!(server.get("/health").await.status, 200);
    assert_eq!(server.get("/api/cluster").await.status, 200);
    drop(uploads);
    cluster
        .until("there is room again", || async {
            (server.get("/files/").await.status == 200).then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_long_directory_comes_in_pages_each_name_once() {
    const NAMES: usize = 2500;
    let cluster = Cluster::start(1).await;
    let (server, client) = (Server::start(&cluster).await, cluster.client().await);
    client.mkdir("/d", false).await.unwrap();
    let make = |at: usize| {
        let client = client.clone();
        async move { client.create(format!("/d/{at}")).open().await?.close().await }
    };
    let made = stream::iter(0..NAMES).map(make).buffer_unordered(64).try_collect::<Vec<_>>().await;
    assert_eq!(made.unwrap().len(), NAMES);

    let mut names = BTreeSet::new();
    let mut pages = 0;
    let mut after = String::new();
    loop {
        let page = server.get(&format!("/files/d?limit=400&after={after}")).await.json();
        let entries = page["entries"].as_array().unwrap();
        assert!(entries.len() <= 400);
        pages += 1;
        for entry in entries {
            assert!(names.insert(entry["path"].as_str().unwrap().to_owned()));
        }
        let Some(next) = page["next"].as_str() else { break };
        after = next.to_owned();
    }
    assert_eq!((names.len(), pages), (NAMES, NAMES.div_ceil(400)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_killed_in_mid_download_is_not_noticed() {
    let mut cluster = Cluster::start(3).await;
    let server = Server::start(&cluster).await;
    let content = bytes(2, 48 * MIB);
    let put = server.ask("PUT /files/f?block_size=1MiB&replication=2", "", &content).await;
    assert_eq!(put.status, 201);
    let mut stream = server.begin("GET /files/f", "", 0, b"").await;
    let mut start = vec![0; 4 * MIB];
    stream.read_exact(&mut start).await.unwrap();
    // The rest of the file exceeds the socket buffers, so the gateway still has to read it from the datanodes.
    cluster.datanodes[1].server.kill();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap();
    start.extend(rest);
    let head = start.windows(4).position(|part| part == b"\r\n\r\n").unwrap() + 4;
    assert!(start[head..] == content, "{} bytes of {}", start.len() - head, content.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_breaks_the_download_where_it_is_and_is_never_sent() {
    let cluster = Cluster::start(1).await;
    let (server, content) = (Server::start(&cluster).await, bytes(3, 3 * MIB));
    let put = server.ask("PUT /files/f?block_size=1MiB&replication=1", "", &content).await;
    assert_eq!(put.status, 201);
    let block = cluster.fsck("/f").await.unwrap()[0].blocks[1].id;
    flip_bit(&replica_file(&cluster.datanodes[0].dir, block, ReplicaFile::Data).unwrap(), 70_000);

    let broken = server.get("/files/f").await;
    assert_eq!(broken.header("content-length"), Some("3145728"), "{}", broken.head);
    assert!(broken.body.len() < content.len(), "nobody takes it for whole");
    assert!(content.starts_with(&broken.body) && broken.body.len() >= MIB);
    let bad = server.ask("GET /files/f", "Range: bytes=1118000-1119000\r\n", b"").await;
    assert!(bad.status >= 500, "an error, as nothing was sent yet: {}", bad.head);
    assert!(bad.json()["error"].as_str().unwrap().contains("/f"));
    let good = server.ask("GET /files/f", "Range: bytes=2097152-\r\n", b"").await;
    assert_eq!((good.status, good.body == content[2 * MIB..]), (206, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_upload_leaves_no_file_and_no_blocks() {
    let cluster = Cluster::start(1).await;
    let server = Server::start(&cluster).await;
    let options = "?block_size=1MiB&replication=1";
    let half = bytes(4, 5 * MIB);
    let stream = server.begin(&format!("PUT /files/f{options}"), "", 10 * MIB, &half).await;
    drop(stream);
    // The path must become writable as soon as the upload is aborted, without waiting for its lease to expire.
    cluster
        .until("another may write there", || async {
            assert_eq!(server.get("/files/f").await.status, 404);
            let stored = server.ask(&format!("PUT /files/f{options}"), "", b"new").await;
            (stored.status == 201).then_some(())
        })
        .await;
    assert_eq!(server.get("/files/f").await.body, b"new");
    cluster
        .until("nothing of it is left", || async {
            let report = cluster.report().await?;
            (report.blocks == 1 && report.datanodes[0].replicas == 1).then_some(())
        })
        .await;
}
