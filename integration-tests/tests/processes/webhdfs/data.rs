//! Tests WebHDFS uploads, downloads and checksums.

use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{ReplicaFile, flip_bit, replica_file};
use futures::future::join_all;
use tokio::io::AsyncWriteExt;

use super::{Response, Server};

const MIB: usize = 1 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn files_round_trip_under_any_name_with_the_checksums_of_hdfs() {
    let server = Server::start("").await;
    let (client, path) = (server.cluster.client().await, "/d/a%20b+%2541;%3F%23&=ü");
    let content = vec![b'a'; 3_000_000];
    let (start, rest) = content.split_at(1_500_001);
    let create = format!("PUT {path}?op=CREATE&blocksize=1000000");
    assert_eq!(server.call(&create, start).await.status, 201);
    assert_eq!(server.call(&format!("POST {path}?op=APPEND"), rest).await.status, 200);
    assert!(client.read("/d/a b+%41;?#&=ü").await.unwrap() == content);
    assert_eq!(server.failure(&create).await, "403 FileAlreadyExistsException");
    assert_eq!(server.failure("PUT /d?op=CREATE").await, "403 FileAlreadyExistsException");

    server.ok("PUT /empty?op=CREATE").await;
    server.call("PUT /small?op=CREATE", b"hello").await;
    // HDFS 2.7.3 returns these checksums for the same contents, with a block size of 1 MiB for the first file.
    for (path, algorithm, expected) in [
        (path, "2048MD5-of-512CRC32C", "000002000000000000000800a0f13278541f1c8a45ab8065e9ec6a5e"),
        ("/small", "0MD5-of-512CRC32C", "0000020000000000000000002ebac5fafc444475c9720587791d7412"),
        ("/empty", "0MD5-of-0CRC32", "00000000000000000000000070bc8f4b72a86921468bf8e8441dce51"),
    ] {
        let checksum = &server.ok(&format!("GET {path}?op=GETFILECHECKSUM")).await["FileChecksum"];
        assert_eq!(checksum["algorithm"], format!("MD5-of-{algorithm}"));
        assert_eq!(checksum["bytes"], format!("{expected}00000000"));
    }

    let part = server.call("GET /small?op=OPEN&offset=1&length=3", b"").await;
    assert_eq!(part.body, b"ell");
    assert!(part.header("content-security-policy").unwrap().contains("sandbox"));
    assert_eq!(server.failure("GET /small?op=OPEN&offset=6").await, "403 IOException");
    let location = format!("http://{}/webhdfs/v1/small?op=OPEN&data=true", server.address);
    assert_eq!(server.ok("GET /small?op=OPEN&noredirect=true").await["Location"], location);

    client.write("/tail", " world").await.unwrap();
    server.ok("POST /small?op=CONCAT&sources=/empty,/tail").await;
    assert_eq!(server.ok("POST /small?op=TRUNCATE&newlength=9").await["boolean"], true);
    assert_eq!(client.read("/small").await.unwrap(), "hello wor");
    assert_eq!(client.try_stat("/tail").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn concat_with_an_open_source_reports_when_its_lease_expires() {
    let server = Server::start("").await;
    let client = server.cluster.client().await;
    client.write("/target", "a").await.unwrap();
    client.write("/source", "b").await.unwrap();
    let writer = client.append("/source").open().await.unwrap();
    let refused = server.call("POST /target?op=CONCAT&sources=/source", b"").await.json();
    let message = refused["RemoteException"]["message"].as_str().unwrap();
    let (_, rest) = message.split_once("lease expires in ").unwrap();
    assert!(!rest.starts_with("0 s"), "{message}");
    drop(writer);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_transfer_never_looks_complete() {
    let server = Server::start("").await;
    let (client, content) = (server.cluster.client().await, bytes(1, 3 * MIB));
    server.call("PUT /f?op=CREATE&blocksize=1048576", &content).await;
    for request in ["PUT /f?op=CREATE&overwrite=true", "POST /f?op=APPEND", "PUT /new?op=CREATE"] {
        for sent in [10, 2 * MIB] {
            let mut stream = server.begin(&format!("{request}&data=true"), "", sent + 1).await;
            stream.write_all(&content[..sent]).await.unwrap();
            stream.shutdown().await.unwrap();
            assert_eq!(Response::read(stream).await.failure(), "400 IOException", "{request}");
        }
    }
    assert!(client.read("/f").await.unwrap() == content);
    assert_eq!(client.try_stat("/new").await.unwrap(), None);

    let block = server.cluster.fsck("/f").await.unwrap()[0].blocks[1].id;
    let replica = replica_file(&server.cluster.datanodes[0].dir, block, ReplicaFile::Data);
    flip_bit(&replica.unwrap(), 70_000);
    let broken = server.call("GET /f?op=OPEN", b"").await;
    assert_eq!(broken.header("content-length"), Some("3145728"));
    assert!(broken.body.len() < content.len() && content.starts_with(&broken.body));
    assert_eq!(server.failure("GET /f?op=GETFILECHECKSUM").await, "403 IOException");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_upload_to_a_path_is_refused_and_leaves_the_first_intact() {
    let server = Server::start("").await;
    let (client, content) = (server.cluster.client().await, bytes(2, 2 * MIB));
    let mut first = server.begin("PUT /d/f?op=CREATE&data=true", "", content.len()).await;
    first.write_all(&content[..content.len() - 1]).await.unwrap();
    // The upload creates the parent before it reserves the path. The parent then counts the unfinished write.
    let is_reserved = || async { client.stat("/d").await.ok()?.below.filter(|it| it.writes == 1) };
    server.cluster.until("the first upload has reserved the path", is_reserved).await;
    let second = server.failure("PUT /d/f?op=CREATE&overwrite=true").await;
    assert_eq!(second, "403 AlreadyBeingCreatedException");
    first.write_all(&content[content.len() - 1..]).await.unwrap();
    assert_eq!(Response::read(first).await.status, 201);
    assert!(client.read("/d/f").await.unwrap() == content);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_uploads_delay_no_others_and_uploads_beyond_the_limit_queue() {
    let server = Server::start("").await;
    let mut uploads = Vec::new();
    for index in 0..56 {
        uploads.push(server.begin(&format!("PUT /{index}?op=CREATE&data=true"), "", 1).await);
        if index == 20 {
            assert_eq!(server.call("PUT /large?op=CREATE", &bytes(3, 2 * MIB)).await.status, 201);
        }
    }
    let finished = uploads.into_iter().map(|mut upload| async move {
        upload.write_all(b"x").await.unwrap();
        Response::read(upload).await.status
    });
    assert_eq!(join_all(finished).await, [201; 56]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_listed_as_a_file_and_refused_before_the_redirect() {
    let server = Server::start("").await;
    server.cluster.client().await.symlink("elsewhere", "/link").await.unwrap();
    assert_eq!(server.ok("GET /link?op=GETFILESTATUS").await["FileStatus"]["type"], "FILE");
    assert_eq!(server.ok("GET /link?op=GETLINKTARGET").await["Path"], "elsewhere");
    for refused in [
        server.send("GET /link?op=OPEN", b"").await,
        server.send("GET /link?op=GETFILECHECKSUM", b"").await,
        server.call("POST /link?op=APPEND", b"").await,
    ] {
        assert_eq!(refused.status, 403);
        assert!(refused.json().to_string().contains("elsewhere"), "{}", refused.json());
    }
}
