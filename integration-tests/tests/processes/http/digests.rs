//! Tests uploads that declare their digest in a header.

use doldam_integration_tests::cluster::Cluster;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::{Answer, Server};

/// The example body from RFC 9530, followed by its digests.
const BODY: &[u8] = b"{\"hello\": \"world\"}\n";
const SHA_256: &str = "RK/0qy18MlBSVnWgjwz6lZEWjP/lF5HF9bvEF8FabDg=";
const SHA_512: &str =
    "YMAam51Jz/jOATT6/zvHrLVgOYTGFy1d6GJiOHTohq4yP+pgk4vf2aCsyRZOtw8MjkM7iw7yZ/WkppmM44T3qg==";
const MD5: &str = "UFIauregE76D7gDe0/n0JA==";
const BLAKE3: &str = "NVMGlnAkaIo5HT1bqtLof9Wgnbz4z4C8kJEsvA4uXp4=";

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_becomes_visible_only_if_its_digests_match() {
    let cluster = Cluster::start(1).await;
    let server = Server::start(&cluster).await;
    let put = async |headers: &str, body: &[u8]| {
        server.ask("PUT /files/f?overwrite=true", &format!("{headers}\r\n"), body).await
    };
    for (headers, verified) in [
        (format!("Repr-Digest: sha-256=:{SHA_256}:"), json!(["sha-256"])),
        (format!("Repr-Digest: crc32c=:AAAAAA==:, blake3=:{BLAKE3}:;x=1"), json!(["blake3"])),
        (
            format!("Content-Digest: sha-512=:{}:", SHA_512.trim_end_matches('=')),
            json!(["sha-512"]),
        ),
        (format!("Content-MD5: {MD5}"), json!(["md5"])),
        (format!("Digest: SHA-256={SHA_256}, MD5={MD5}"), json!(["md5", "sha-256"])),
    ] {
        let stored = put(&headers, BODY).await;
        assert_eq!((stored.status, &stored.json()["verified_digests"]), (201, &verified));
        let damaged = put(&headers, b"damaged").await;
        assert_eq!(damaged.status, 400, "{headers}");
        assert!(damaged.json()["error"].as_str().unwrap().contains("checksum mismatch"));
        assert_eq!(server.get("/files/f").await.body, BODY);
    }

    assert_eq!(server.ask("DELETE /files/f", "", b"").await.status, 200);
    for (headers, cause) in [
        (format!("Repr-Digest: sha-256=:{SHA_256}:, sha-256=:{BLAKE3}:"), "mismatch"),
        (format!("Content-MD5: {MD5}\r\nContent-Digest: blake3=:{SHA_256}:"), "mismatch"),
        (format!("Repr-Digest: sha-256={SHA_256}"), "malformed"),
        (format!("Repr-Digest: md5=:{MD5}:, sha-256 =:{BLAKE3}:"), "malformed"),
        (format!("Repr-Digest: sha-512=:{SHA_256}:"), "malformed"),
        ("Content-MD5: 50521abab7a013be83ee00ded3f9f424".to_owned(), "malformed"),
        ("Content-Digest:".to_owned(), "malformed"),
        ("Repr-Digest: crc32c=:AAAAAA==:".to_owned(), "no supported algorithm"),
    ] {
        let refused = put(&headers, BODY).await;
        assert_eq!(refused.status, 400, "{headers}");
        assert!(refused.json()["error"].as_str().unwrap().contains(cause), "{}", refused.json());
    }

    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    let request = format!(
        "PUT /files/f HTTP/1.1\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n\
         1\r\nx\r\n0\r\nContent-Digest: sha-256=:{SHA_256}:\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let refused = Answer::read(stream).await;
    assert!(refused.json()["error"].as_str().unwrap().contains("trailer"), "{}", refused.json());
    assert_eq!(server.get("/files/f").await.status, 404);
}
