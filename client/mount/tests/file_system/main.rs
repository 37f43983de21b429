//! Drives the file system as the kernel would, without FUSE, as a user who is no superuser.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

mod cases;
mod copies;
mod deferred;
mod locks;
mod model;
mod races;
mod reading;

use std::sync::Arc;

use doldam_client::{Client, ClientConfig};
use doldam_integration_tests::cluster::Cluster;
use doldam_mount::{Attr, Errno, FileSystem, OpenMode, SetAttr, Settings};
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{ObjectName, VersioningCommand, versioning_command};

const READ_WRITE: OpenMode =
    OpenMode { read: true, write: true, truncate: false, exclusive: false };
const STAGING_LIMIT: u64 = 1 << 20;

#[derive(Debug, Clone, Copy)]
struct Open {
    ino: u64,
    handle: u64,
}

/// A mount of `/m`, and a superuser's client.
struct Mount {
    fs: Arc<FileSystem>,
    other: Client,
    cluster: Cluster,
}

impl Mount {
    async fn start(datanodes: u32) -> Self {
        let cluster = Box::pin(Cluster::start(datanodes as usize)).await;
        Box::pin(Self::on(cluster, ClientConfig::default())).await
    }

    async fn on(cluster: Cluster, config: ClientConfig) -> Self {
        let config = ClientConfig { user: Some("mounter".to_owned()), ..config };
        let client = Client::builder()
            .namenodes([cluster.address()])
            .config(config)
            .connect()
            .await
            .unwrap();
        client.mkdir("/m", false).await.unwrap();
        let settings = Settings {
            root: "/m".to_owned(),
            staging_dir: cluster.folder().to_owned(),
            staging_limit: STAGING_LIMIT,
            replication: Some(cluster.datanodes.len() as u32),
            block_bytes: Some(128 << 10),
            ..Settings::default()
        };
        let fs = FileSystem::new(client, settings).await.unwrap();
        Self { fs, other: cluster.client().await, cluster }
    }

    /// Opens or creates a file. Only the handle then refers to its inode.
    async fn open(&self, parent: u64, name: &str, truncate: bool) -> Open {
        let how = OpenMode { truncate, ..READ_WRITE };
        let (attr, opened) = self.fs.create(parent, name, 0o666, 0o022, how).await.unwrap();
        self.fs.forget(attr.ino, 1);
        Open { ino: attr.ino, handle: opened.handle }
    }

    async fn write(&self, file: Open, offset: u64, data: &[u8]) -> Result<(), Errno> {
        self.fs.write(file.handle, offset, data, false).await
    }

    async fn resize(&self, file: Open, size: u64) -> Result<Attr, Errno> {
        let change = SetAttr { size: Some(size), handle: Some(file.handle), ..SetAttr::default() };
        self.fs.setattr(file.ino, change).await
    }

    async fn close(&self, file: Open) -> Result<(), Errno> {
        let flushed = self.fs.flush(file.handle).await;
        self.fs.release(file.handle).await.unwrap();
        flushed
    }

    /// Lists a directory with space for one entry per call, and returns the names after `.` and `..`.
    async fn list(&self, ino: u64) -> Vec<String> {
        let handle = self.fs.opendir(ino).await.unwrap();
        let mut names = Vec::new();
        let mut next = Some(0);
        while let Some(offset) = next.take() {
            let mut add = |name: &str, _: &Attr, after: u64| {
                if next.is_some() {
                    return true;
                }
                next = Some(after);
                names.push(name.to_owned());
                false
            };
            self.fs.readdir(handle, offset, false, &mut add).await.unwrap();
        }
        self.fs.releasedir(handle);
        assert_eq!(names[..2], [".", ".."]);
        names.split_off(2)
    }

    /// Returns the name of the mounted directory as a bucket.
    async fn enable_versioning(&self) -> ObjectName {
        let bucket = ObjectName { bucket: "/m".to_owned(), key: String::new() };
        let enable =
            VersioningCommand { change: Some(versioning_command::Change::IsEnabled(true)) };
        self.other.change_object(bucket.clone(), Change::Versioning(enable)).await.unwrap();
        bucket
    }

    async fn names_in_cluster(&self) -> Vec<String> {
        let page = self.other.list_page("/m", "", 0).await.unwrap();
        page.entries.into_iter().map(|entry| entry.path).collect()
    }
}
