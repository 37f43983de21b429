//! Tests the S3 gateway with plain HTTP requests. The tests with real clients are in `integration-tests/s3`.

mod buckets;

use std::sync::Arc;

use doldam_client::ClientConfig;
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{ReplicaFile, flip_bit, replica_file};
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_runtime::Seams;
use doldam_runtime::http::{Endpoints, Health, Listeners, Pages};
use doldam_runtime::net::{Net, RealNet};
use doldam_runtime::tasks::BackgroundTasks;
use doldam_s3::{IDLE_TIMEOUT, Options, S3};
use futures::future::join_all;
use tokio::io::AsyncWriteExt;

use super::{Answer, MIB, Server};
use crate::erasure::{convert, holder, whole_stripes};

/// Starts a gateway whose requests need no credentials.
pub(super) async fn gateway(cluster: &Cluster) -> Server {
    let tasks = BackgroundTasks::default();
    let listener = RealNet.bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let config = ClientConfig { user: Some("admin".to_owned()), ..ClientConfig::default() };
    let s3 =
        S3::new(vec![cluster.address().to_owned()], config, Options::default(), Seams::system());
    let health = Box::new(|| Health::new(true));
    let pages = Pages { title: String::new(), registry: Arc::default(), health, page: None };
    let listeners = Listeners { http: Some(listener), metrics: None, https: None };
    Endpoints::new(pages, None, None, &tasks).serve_gateway(listeners, s3.router(), IDLE_TIMEOUT);
    Server { address, tasks }
}

impl Server {
    /// Makes a request that must succeed.
    async fn ok(&self, line: &str, headers: &str, body: &[u8]) -> Answer {
        let answer = self.ask(line, headers, body).await;
        let text = String::from_utf8_lossy(&answer.body);
        assert!(answer.status < 300 && !text.contains("<Error>"), "{line}: {text}");
        answer
    }

    async fn keys(&self) -> Vec<String> {
        self.ok("GET /bucket?list-type=2", "", b"").await.elements("Key")
    }

    async fn begin_upload(&self, key: &str) -> String {
        self.ok(&format!("POST /bucket/{key}?uploads"), "", b"")
            .await
            .elements("UploadId")
            .remove(0)
    }

    /// Uploads one part, and returns its entry for the completion.
    async fn part(&self, upload: (&str, &str), number: u32, data: &[u8]) -> String {
        let (key, id) = upload;
        let line = format!("PUT /bucket/{key}?partNumber={number}&uploadId={id}");
        let stored = self.ok(&line, "", data).await;
        let etag = stored.header("etag").unwrap();
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
    }

    async fn complete(&self, upload: (&str, &str), headers: &str, parts: &str) -> Answer {
        let (key, id) = upload;
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        self.ask(&format!("POST /bucket/{key}?uploadId={id}"), headers, body.as_bytes()).await
    }
}

impl Answer {
    /// Returns the text of every XML element with this `name`.
    fn elements(&self, name: &str) -> Vec<String> {
        let (text, start) = (String::from_utf8_lossy(&self.body), format!("<{name}>"));
        text.split(&start).skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect()
    }

    /// Returns whether a change succeeded. A slow completion reports its failure after the status 200.
    fn is_success(&self) -> bool {
        self.status == 200 && self.elements("Code").is_empty()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_bucket_is_private_unless_a_default_acl_shares_it() {
    let cluster = Cluster::start(0).await;
    let gateway = gateway(&cluster).await;
    let may_list =
        |user: &str, path: &str| cluster.doldam(&["--user", user, "ls", path]).status.success();
    gateway.ok("PUT /private", "", b"").await;
    assert!(may_list("admin", "/private") && !may_list("ann", "/private"));

    cluster.doldam_ok(&["setfacl", "-m", "default:user:ann:r-x,default:other::---", "/"]);
    gateway.ok("PUT /shared", "", b"").await;
    assert!(may_list("ann", "/shared") && !may_list("bob", "/shared"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_feature_reads_as_unused_and_cannot_be_changed() {
    let cluster = Cluster::start(0).await;
    let gateway = gateway(&cluster).await;
    gateway.ok("PUT /bucket", "", b"").await;
    gateway.ok("PUT /bucket/key/", "", b"").await;
    for (target, status, text) in [
        ("?policy", 404, "NoSuchBucketPolicy"),
        ("?policyStatus", 200, "<IsPublic>false"),
        ("?publicAccessBlock", 404, "NoSuchPublicAccessBlockConfiguration"),
        ("?ownershipControls", 404, "OwnershipControlsNotFoundError"),
        ("?encryption", 404, "ServerSideEncryptionConfigurationNotFoundError"),
        ("?object-lock", 404, "ObjectLockConfigurationNotFoundError"),
        ("?replication", 404, "ReplicationConfigurationNotFoundError"),
        ("?website", 404, "NoSuchWebsiteConfiguration"),
        ("?logging", 200, "BucketLoggingStatus"),
        ("?notification", 200, "NotificationConfiguration"),
        ("?accelerate", 200, "AccelerateConfiguration"),
        ("?requestPayment", 200, "<Payer>BucketOwner"),
        ("?abac", 200, "<Status>Disabled"),
        ("?analytics", 200, "<IsTruncated>false"),
        ("?inventory", 200, "<IsTruncated>false"),
        ("?metrics", 200, "<IsTruncated>false"),
        ("?intelligent-tiering", 200, "<IsTruncated>false"),
        ("?metrics&id=all", 404, "NoSuchConfiguration"),
        ("/key/?retention", 400, "InvalidRequest"),
        ("/key/?legal-hold", 400, "InvalidRequest"),
    ] {
        let answer = gateway.get(&format!("/bucket{target}")).await;
        let body = String::from_utf8_lossy(&answer.body);
        assert!(answer.status == status && body.contains(text), "{target}: {body}");
        assert_eq!(
            gateway.get(&format!("/other{target}")).await.elements("Code"),
            ["NoSuchBucket"]
        );
        // Locks exist, but an empty request does not change them.
        let is_lock =
            ["?object-lock", "?retention", "?legal-hold"].iter().any(|it| target.ends_with(it));
        for (method, of_lock) in [("PUT", 400), ("DELETE", 405)] {
            assert_eq!(
                gateway.ask(&format!("{method} /bucket{target}"), "", b"").await.status,
                if is_lock { of_lock } else { 501 }
            );
        }
    }
    for target in ["/bucket?policy&acl", "/bucket/key/?policy", "/bucket/key/?torrent"] {
        assert_eq!(gateway.get(target).await.status, 501, "{target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn terraform_reads_back_the_lifecycle_rules_that_it_sent() {
    const HEADER: &str = "x-amz-transition-default-minimum-object-size";
    const DEFAULT: &str = "all_storage_classes_128K";
    let cluster = Cluster::start(0).await;
    let gateway = gateway(&cluster).await;
    gateway.ok("PUT /bucket", "", b"").await;
    for filter in [
        "<Filter><Prefix>logs/</Prefix></Filter>",
        "<Filter><Prefix></Prefix></Filter>",
        "<Filter></Filter>",
    ] {
        let rule = format!(
            "<Rule><ID>old</ID>{filter}<Status>Enabled</Status><Expiration><Days>30</Days></Expiration></Rule>"
        );
        let body = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
        let put = async |value: &str| {
            gateway
                .ask("PUT /bucket?lifecycle", &format!("{HEADER}: {value}\r\n"), body.as_bytes())
                .await
        };
        assert_eq!(put("varies_by_storage_class").await.status, 501);
        // The test's client lowers the case of headers. The gateway must at least accept the exact value.
        let lowered = DEFAULT.to_lowercase();
        assert_eq!(put(DEFAULT).await.header(HEADER), Some(&*lowered));
        let stored = gateway.ok("GET /bucket?lifecycle", "", b"").await;
        assert_eq!(stored.header(HEADER), Some(&*lowered));
        assert!(String::from_utf8_lossy(&stored.body).contains(&rule), "{filter}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_conditional_writer_wins_through_two_gateways() {
    let cluster = Cluster::start(3).await;
    let gateways = [gateway(&cluster).await, gateway(&cluster).await];
    gateways[0].ok("PUT /bucket", "", b"").await;
    let mut condition = "If-None-Match: *\r\n".to_owned();
    for round in 0..4 {
        let write = async |writer: usize| {
            let (gateway, data) = (&gateways[writer % 2], format!("{round} {writer}").into_bytes());
            let answer = if writer.is_multiple_of(3) {
                let upload = ("d/lock", &*gateway.begin_upload("d/lock").await);
                gateway.complete(upload, &condition, &gateway.part(upload, 1, &data).await).await
            } else {
                gateway.ask("PUT /bucket/d/lock", &condition, &data).await
            };
            assert!(answer.is_success() || answer.elements("Code") == ["PreconditionFailed"]);
            answer.is_success().then_some(data)
        };
        let winners: Vec<_> = join_all((0..16).map(write)).await.into_iter().flatten().collect();
        let stored = gateways[1].get("/bucket/d/lock").await;
        assert_eq!(winners, std::slice::from_ref(&stored.body));
        condition = format!("If-Match: {}\r\n", stored.header("etag").unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_upload_leaves_the_old_object_and_no_directory() {
    let cluster = Cluster::start(3).await;
    let (gateway, data) = (gateway(&cluster).await, bytes(1, 3 * MIB));
    gateway.ok("PUT /bucket", "", b"").await;
    gateway.ok("PUT /bucket/old", "", b"old").await;
    let wrong_sha256 = format!("x-amz-content-sha256: {}\r\n", "0".repeat(64));
    let chunked = "x-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER\r\nx-amz-decoded-content-length: 3\r\n\
                   x-amz-trailer: x-amz-checksum-crc32\r\n";
    for line in ["PUT /bucket/old", "PUT /bucket/new/directory/key"] {
        for (headers, body, code) in [
            ("Content-MD5: 1B2M2Y8AsgTpgAmY7PhCfg==\r\n", &data[..], "BadDigest"),
            ("x-amz-checksum-crc32c: AAAAAA==\r\n", &data, "BadDigest"),
            (&wrong_sha256, b"new", "XAmzContentSHA256Mismatch"),
            (chunked, b"3\r\nnew\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n", "BadDigest"),
            (chunked, b"3\r\nnew\r\n", "IncompleteBody"),
            ("x-amz-server-side-encryption: AES256\r\n", b"new", "NotImplemented"),
        ] {
            assert_eq!(
                gateway.ask(line, headers, body).await.elements("Code"),
                [code],
                "{headers}"
            );
        }
        let mut broken = gateway.begin(line, "", data.len() + 1, &data).await;
        broken.shutdown().await.unwrap();
        assert_ne!(Answer::read(broken).await.status, 200);
    }
    let is_clean =
        || async { (cluster.doldam_ok(&["find", "/bucket"]).lines().count() == 2).then_some(()) };
    cluster.until("only the old object is left", is_clean).await;
    assert_eq!(gateway.get("/bucket/old").await.body, b"old");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_object_is_never_sent_whole() {
    let cluster = Cluster::start(1).await;
    let (gateway, data) = (gateway(&cluster).await, bytes(1, 6 * MIB));
    gateway.ok("PUT /bucket", "", b"").await;
    gateway.ok("PUT /bucket/key", "", &data).await;
    let block = cluster.fsck("/bucket/key").await.unwrap()[0].blocks.last().unwrap().id;
    flip_bit(&replica_file(&cluster.datanodes[0].dir, block, ReplicaFile::Data).unwrap(), 70_000);
    let answer = gateway.get("/bucket/key").await;
    assert!(
        answer.status == 500 || (answer.body.len() < data.len() && data.starts_with(&answer.body))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_coded_object_keeps_its_etag_and_is_served_with_a_datanode_down() {
    let mut cluster =
        Cluster::start_as(Layout::new(4).settings("default_block_bytes = \"1MiB\"")).await;
    let (gateway, data) = (gateway(&cluster).await, bytes(1, 2 * MIB + 5));
    gateway.ok("PUT /bucket", "", b"").await;
    let stored = gateway.ok("PUT /bucket/cold/key", "", &data).await;
    convert(&cluster, "rs-2-2", "/bucket/cold");
    let down = holder(&cluster, &whole_stripes(&cluster, "/bucket/cold/key").await[0], 1);
    cluster.datanodes[down].server.kill();
    let fetched = gateway.get("/bucket/cold/key").await;
    assert!(fetched.body == data && fetched.header("etag") == stored.header("etag"));
    gateway.ok("PUT /bucket/copy", "x-amz-copy-source: /bucket/cold/key\r\n", b"").await;
    assert!(gateway.get("/bucket/copy").await.body == data);
    gateway.ok("DELETE /bucket/cold/key", "", b"").await;
    assert!(
        cluster.doldam_ok(&["ec", "list"]).contains("/bucket/cold"),
        "the directory keeps its policy"
    );
}

/// A part that is moved into its object. It compresses well, which keeps the fixture small.
fn aligned_part() -> Vec<u8> {
    vec![7; 8 * MIB]
}

#[tokio::test(flavor = "multi_thread")]
async fn the_objects_and_uploads_of_all_fixtures_open() {
    for fixture in Fixture::sample("objects") {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
        let gateway = gateway(&cluster).await;
        assert_eq!(gateway.keys().await, ["implicit/key", "joined", "marker/", "marker/key"]);
        let object =
            gateway.ok("GET /bucket/implicit/key", "x-amz-checksum-mode: ENABLED\r\n", b"").await;
        assert_eq!(object.body, b"hello");
        let headers = ["etag", "x-amz-checksum-crc32", "x-amz-meta-color", "x-amz-tagging-count"];
        let expected = ["\"5d41402abc4b2a76b9719d911017c592\"", "nhcmhg==", "blue", "1"];
        assert_eq!(headers.map(|name| object.header(name)), expected.map(Some));
        assert_eq!(gateway.ok("GET /bucket/joined?partNumber=2", "", b"").await.body, b"end");

        let id = gateway.ok("GET /bucket?uploads", "", b"").await.elements("UploadId").remove(0);
        let stored = gateway.ok(&format!("GET /bucket/open?uploadId={id}"), "", b"").await;
        let etag = &stored.elements("ETag")[0];
        let parts = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>")
            + &gateway.part(("open", &id), 2, b"end").await;
        assert!(gateway.complete(("open", &id), "", &parts).await.is_success());
        let (client, whole) = (cluster.client().await, [&aligned_part()[..], b"end"].concat());
        for path in ["/bucket/joined", "/bucket/open"] {
            assert!(client.read(path).await.unwrap() == whole, "{path}");
        }

        for key in ["implicit/key", "marker/key"] {
            gateway.ok(&format!("DELETE /bucket/{key}"), "", b"").await;
        }
        assert_eq!(gateway.keys().await, ["joined", "marker/", "open"]);
        cluster.wait_until_fsck("/", 0).await;
    }
}

/// Writes `fixtures/$FIXTURE/objects.tar.gz`. Its first changes are in the checkpoint, and the rest only in the
/// journal.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_objects_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "objects");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let layout = Layout::in_racks(&["/r1", "/r1", "/r2"]).with_default_settings();
    let mut cluster = Cluster::start_as(layout.settings("journal_segment_bytes = \"5MiB\"")).await;
    let gateway = gateway(&cluster).await;
    for line in ["PUT /bucket", "PUT /bucket/marker/", "PUT /bucket/marker/key"] {
        gateway.ok(line, "", b"").await;
    }
    let headers =
        "x-amz-checksum-crc32: NhCmhg==\r\nx-amz-meta-color: blue\r\nx-amz-tagging: a=b\r\n";
    gateway.ok("PUT /bucket/implicit/key", headers, b"hello").await;
    gateway.part(("open", &gateway.begin_upload("open").await), 1, &aligned_part()).await;
    assert!(cluster.namenode.stop());
    cluster.namenode.restart();
    cluster.wait_until_live(3).await;

    let upload = ("joined", &*gateway.begin_upload("joined").await);
    let parts =
        gateway.part(upload, 1, &aligned_part()).await + &gateway.part(upload, 2, b"end").await;
    assert!(gateway.complete(upload, "", &parts).await.is_success());
    cluster.namenode.kill();
    for datanode in &mut cluster.datanodes {
        datanode.server.kill();
    }
    fixture.pack(cluster.folder());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_a_key_that_cannot_be_read_or_copied() {
    let cluster = Cluster::start(1).await;
    let server = gateway(&cluster).await;
    server.ok("PUT /bucket", "", b"").await;
    server.ok("PUT /bucket/file", "", b"file").await;
    cluster.client().await.symlink("file", "/bucket/link").await.unwrap();
    assert_eq!(server.ok("HEAD /bucket/link", "", b"").await.header("content-length"), Some("4"));
    let part =
        format!("PUT /bucket/copy?partNumber=1&uploadId={}", server.begin_upload("copy").await);
    let source = "x-amz-copy-source: bucket/link\r\n";
    for (line, headers) in
        [("GET /bucket/link", ""), ("PUT /bucket/copy", source), (part.as_str(), source)]
    {
        let refused = server.ask(line, headers, b"").await;
        assert_eq!(refused.status, 403, "{line}");
        assert_eq!(refused.elements("Code"), ["InvalidObjectState"]);
    }
    assert_eq!(server.keys().await, ["file", "link"]);
    server.ok("PUT /bucket/link", "", b"new").await;
    assert_eq!(server.get("/bucket/link").await.body, b"new");
    assert_eq!(server.get("/bucket/file").await.body, b"file");
}
