//! Tests `AsyncWrite::poll_flush`, which makes logs visible but never replaces data.

use std::io;

use doldam_client::{Client, FileWriter};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};

use crate::fakes::FakeCluster;

async fn content(client: &Client) -> String {
    let mut text = String::new();
    client.open("/f").await.unwrap().read_to_string(&mut text).await.unwrap();
    text
}

/// Writes `text` with `tokio::io::copy`, which flushes.
async fn copy(text: &str, file: &mut FileWriter) -> io::Result<u64> {
    tokio::io::copy(&mut text.as_bytes(), file).await
}

async fn replacement(client: &Client) -> FileWriter {
    client.create("/f").overwrite(true).open().await.unwrap()
}

#[tokio::test]
async fn an_unfinished_copy_leaves_the_old_file() {
    let cluster = FakeCluster::start(3).await;
    let client = cluster.client().await;
    client.create("/f").write("old").await.unwrap();
    let mut file = replacement(&client).await;
    copy("fragment", &mut file).await.unwrap();
    file.abandon().await.unwrap();
    assert_eq!(content(&client).await, "old");

    let mut file = client.append("/f").truncate_to(1).open().await.unwrap();
    copy("fragment", &mut file).await.unwrap();
    assert_eq!(content(&client).await, "old");
    file.close().await.unwrap();
    assert_eq!(content(&client).await, "ofragment");
}

#[tokio::test]
async fn a_wrapper_replaces_the_file_only_when_it_is_shut_down() {
    let cluster = FakeCluster::start(3).await;
    let client = cluster.client().await;
    client.create("/f").write("old").await.unwrap();
    let mut file = BufWriter::new(replacement(&client).await);
    file.write_all(b"new").await.unwrap();
    file.flush().await.unwrap();
    assert_eq!(content(&client).await, "old");
    file.shutdown().await.unwrap();
    assert_eq!(content(&client).await, "new");
}

#[tokio::test]
async fn after_an_explicit_flush_the_replacement_is_a_log() {
    let cluster = FakeCluster::start(3).await;
    let client = cluster.client().await;
    client.create("/f").write("old").await.unwrap();
    let mut file = replacement(&client).await;
    copy("one", &mut file).await.unwrap();
    file.flush().await.unwrap();
    assert_eq!(content(&client).await, "one");
    copy(" two", &mut file).await.unwrap();
    assert_eq!(content(&client).await, "one two");
}

#[tokio::test]
async fn a_new_or_appended_log_is_visible() {
    for overwrite in [false, true] {
        let cluster = FakeCluster::start(3).await;
        let client = cluster.client().await;
        let mut file = client.create("/f").overwrite(overwrite).open().await.unwrap();
        copy("one", &mut file).await.unwrap();
        assert_eq!(content(&client).await, "one");
        file.close().await.unwrap();
        let mut file = client.append("/f").open().await.unwrap();
        copy(" two", &mut file).await.unwrap();
        assert_eq!(content(&client).await, "one two");
    }
}

#[tokio::test]
async fn a_file_that_appears_before_the_flush_stays_until_the_close() {
    let cluster = FakeCluster::start(3).await;
    let client = cluster.client().await;
    let mut file = replacement(&client).await;
    cluster.client().await.create("/f").shared(true).write("other").await.unwrap();
    copy("new", &mut file).await.unwrap();
    assert_eq!(content(&client).await, "other");
    file.close().await.unwrap();
    assert_eq!(content(&client).await, "new");
}
