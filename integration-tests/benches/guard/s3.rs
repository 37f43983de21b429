//! The workload that uses the S3 gateway.

use std::sync::Arc;

use doldam_client::ClientConfig;
use doldam_runtime::Seams;
use doldam_runtime::http::{Endpoints, Health, Listeners, Pages};
use doldam_runtime::net::{Net, RealNet};
use doldam_runtime::tasks::BackgroundTasks;
use doldam_s3::{Options, S3};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{LONG, Outcome, client_config, one_mib};

/// The default part size of rclone.
const PART_MIB: usize = 5;

/// Starts a gateway that needs no credentials, creates a bucket, and returns the gateway's address.
pub(super) async fn start(tasks: &BackgroundTasks, namenode: &str) -> Outcome<String> {
    let listener = RealNet.bind("127.0.0.1:0").await?;
    let gateway = listener.local_addr()?;
    let config = ClientConfig { user: Some("guard".to_owned()), ..client_config() };
    let s3 = S3::new(vec![namenode.to_owned()], config, Options::default(), Seams::system());
    let health = Box::new(|| Health::new(true));
    let pages = Pages { title: String::new(), registry: Arc::default(), health, page: None };
    let listeners = Listeners { http: Some(listener), metrics: None, https: None };
    Endpoints::new(pages, None, None, tasks).serve_gateway(listeners, s3.router(), LONG);
    request(&gateway, "PUT /bucket", b"").await?;
    Ok(gateway)
}

/// Sends the parts in order, because a part that overtakes the first one waits for a timer.
pub(super) async fn upload(gateway: &str, mib: usize) -> Outcome<()> {
    let part = one_mib().repeat(PART_MIB);
    let created = request(gateway, "POST /bucket/key?uploads", b"").await?;
    let target = format!("/bucket/key?uploadId={}", between(&created, "<UploadId>", '<')?);
    let mut parts = String::new();
    for number in 1..=mib / PART_MIB {
        let stored = request(gateway, &format!("PUT {target}&partNumber={number}"), &part).await?;
        let etag = between(&stored.to_lowercase(), "\netag: ", '\r')?;
        parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    request(gateway, &format!("POST {target}"), body.as_bytes()).await?;
    Ok(())
}

/// Returns the head and the body of a successful response.
async fn request(gateway: &str, line: &str, body: &[u8]) -> Outcome<String> {
    let length = body.len();
    let head = format!(
        "{line} HTTP/1.1\r\nHost: {gateway}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
    );
    let mut stream = TcpStream::connect(gateway).await?;
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    // A slow completion reports its failure after the status 200.
    if !response.starts_with("HTTP/1.1 200") || response.contains("<Error>") {
        return Err(format!("{line} failed: {response}").into());
    }
    Ok(response)
}

fn between(response: &str, start: &str, end: char) -> Outcome<String> {
    let found = response.split_once(start).and_then(|(_, rest)| rest.split(end).next());
    Ok(found.ok_or_else(|| format!("no {start:?} in {response}"))?.to_owned())
}
