//! The workloads that use Hadoop's protocols.

use std::rc::Rc;
use std::sync::Arc;

use doldam_hadoop::wire;
use doldam_integration_tests::hadoop_client::{Client, Config, CreateOptions};
use doldam_runtime::net::RealNet;
use doldam_runtime::random::SystemRandom;

use super::{BLOCK_BYTES, LONG, Outcome};

pub(super) fn connect(namenode: &str) -> Client {
    let config = Config { timeout: LONG, ..Config::new(vec![namenode.to_owned()], "guard") };
    Client::new(Arc::new(RealNet), Arc::new(SystemRandom), config, Rc::new(|_, _| {}))
}

pub(super) async fn flush(client: &Client, count: usize) -> Outcome<()> {
    let options = CreateOptions { overwrite: false, replication: 3, block_bytes: BLOCK_BYTES };
    let mut writer = client.create("/log", options).await?;
    for _ in 0..count {
        writer.write(&[7; 1000]).await?;
        writer.flush(false).await?;
    }
    Ok(writer.close().await?)
}

pub(super) async fn read(client: &Client, mib: usize) -> Outcome<()> {
    for _ in 0..mib / 8 {
        client.open("/file").await?.ok_or("the file is missing")?.read_all().await?;
    }
    Ok(())
}

async fn mkdirs(client: &Client, path: String) -> Outcome<()> {
    let permission = wire::Permission { bits: 0o755 };
    let request = wire::MkdirsRequest { path, parents: true, permission, ..Default::default() };
    client.call::<wire::BoolResponse>("mkdirs", &request).await?;
    Ok(())
}

pub(super) async fn list(client: &Client, count: usize) -> Outcome<()> {
    for index in 0..10 {
        mkdirs(client, format!("/a/b/c/directory-{index}")).await?;
    }
    let request = wire::ListingRequest { path: "/a/b/c".to_owned(), ..Default::default() };
    for _ in 0..count {
        let response: wire::ListingResponse = client.call("getListing", &request).await?;
        response.page.ok_or("the directory is missing")?;
    }
    Ok(())
}

pub(super) async fn names(client: &Client, count: usize) -> Outcome<()> {
    for index in 0..count {
        let path = format!("/a/b/c/directory-{index}");
        mkdirs(client, path.clone()).await?;
        client.status(&path).await?.ok_or("the directory is missing")?;
        client.delete(&path).await?;
    }
    Ok(())
}
