//! Locks between two mounts.

use std::future::{Pending, pending, ready};
use std::sync::Arc;

use doldam_client::{ClientConfig, XattrMode};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_mount::{Errno, FileSystem, Lock, LockRange, ROOT, SetAttr, Settings};

use super::{Mount, READ_WRITE};

const AT_ONCE: Option<Pending<()>> = None;

fn lock(handle: u64, first: u64, last: u64, exclusive: bool) -> Lock {
    Lock { owner: handle, handle, pid: 1, range: LockRange { first, last, exclusive } }
}

async fn second(mount: &Mount) -> Arc<FileSystem> {
    let staging_dir = mount.cluster.folder().to_owned();
    let settings = Settings { root: "/m".to_owned(), staging_dir, ..Settings::default() };
    FileSystem::new(mount.cluster.client().await, settings).await.unwrap()
}

async fn open(fs: &FileSystem) -> u64 {
    fs.create(ROOT, "f", 0o666, 0, READ_WRITE).await.unwrap().1.handle
}

#[tokio::test(flavor = "multi_thread")]
async fn two_mounts_count_under_a_lock_through_a_restart_of_the_namenode() {
    count_and_restart(Mount::start(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_holds_through_the_versions_of_a_file() {
    let mount = Mount::start(1).await;
    mount.enable_versioning().await;
    count_and_restart(mount).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_is_emptied_and_rewritten_keeps_its_lock_and_its_settings() {
    let mount = Mount::start(1).await;
    mount.enable_versioning().await;
    let other = second(&mount).await;
    let file = mount.open(ROOT, "f", false).await;
    mount.write(file, 0, b"old").await.unwrap();
    mount.fs.lock(lock(file.handle, 0, 0, true), AT_ONCE).await.unwrap();
    mount.fs.fsync(file.handle).await.unwrap();
    mount.other.set_xattr("/m/f", "user.note", "kept", XattrMode::Any).await.unwrap();
    mount.other.set_replication("/m/f", 2).await.unwrap();
    mount.resize(file, 0).await.unwrap();
    mount.write(file, 0, b"new").await.unwrap();
    mount.fs.fsync(file.handle).await.unwrap();
    assert_eq!(other.lock(lock(open(&other).await, 0, 0, true), AT_ONCE).await, Err(Errno::AGAIN));
    assert_eq!(mount.other.read("/m/f").await.unwrap()[..], *b"new");
    assert_eq!(mount.other.stat("/m/f").await.unwrap().replication, 2);
    assert_eq!(mount.other.xattrs("/m/f").await.unwrap().len(), 1);
}

async fn count_and_restart(mut mount: Mount) {
    let (one, other) = (Arc::clone(&mount.fs), second(&mount).await);
    let first = open(&one).await;
    one.write(first, 0, &[0], false).await.unwrap();
    one.fsync(first).await.unwrap();
    let count = async |fs: &FileSystem, at| {
        let wanted = lock(open(fs).await, at, at, true);
        for _ in 0..10 {
            fs.lock(wanted, Some(pending())).await.unwrap();
            let seen = fs.read(wanted.handle, 0, 1).await.unwrap()[0];
            fs.write(wanted.handle, 0, &[seen + 1], false).await.unwrap();
            fs.unlock(wanted).await.unwrap();
        }
    };
    for at in [0, LockRange::FLOCK] {
        tokio::join!(count(&one, at), count(&other, at), count(&other, at));
    }
    assert_eq!(mount.other.read("/m/f").await.unwrap()[..], [60]);

    let (held, wanted) = (lock(first, 0, 9, true), lock(open(&other).await, 9, 20, false));
    one.lock(held, AT_ONCE).await.unwrap();
    mount.cluster.namenode.kill();
    mount.cluster.namenode.restart();
    assert_eq!(other.lock(wanted, AT_ONCE).await, Err(Errno::AGAIN));
    assert_eq!(other.lock(wanted, Some(ready(()))).await, Err(Errno::INTR));
    assert_eq!(other.test_lock(wanted).await.unwrap().map(|it| it.range), Some(held.range));
    one.unlock(lock(first, 9, 9, true)).await.unwrap();
    other.lock(wanted, AT_ONCE).await.unwrap();
    other.shutdown().await.unwrap();
    one.lock(lock(first, 0, 99, true), AT_ONCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_within_a_mount_is_refused_and_closing_releases() {
    let mount = Mount::start(1).await;
    let (fs, one, other) = (&mount.fs, open(&mount.fs).await, open(&mount.fs).await);
    fs.lock(lock(one, 0, 0, true), AT_ONCE).await.unwrap();
    fs.lock(lock(other, 1, 1, true), AT_ONCE).await.unwrap();
    let refused_then_closed = async {
        assert_eq!(fs.lock(lock(other, 0, 0, true), Some(pending())).await, Err(Errno::DEADLK));
        fs.unlock_closed(other, other).await.unwrap();
    };
    let waiting = fs.lock(lock(one, 1, 1, true), Some(pending()));
    assert_eq!(futures::join!(waiting, refused_then_closed).0, Ok(()));
    fs.release(one).await.unwrap();
    fs.lock(lock(other, 0, 1, true), AT_ONCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lock_of_a_mount_that_has_died_expires() {
    let cluster = Box::pin(Cluster::start_as(Layout::new(1).settings("lease_soft = \"1s\""))).await;
    let mount = Box::pin(Mount::on(cluster, ClientConfig::default())).await;
    let dead = second(&mount).await;
    dead.lock(lock(open(&dead).await, 0, 0, true), AT_ONCE).await.unwrap();
    drop(dead);
    mount.fs.lock(lock(open(&mount.fs).await, 0, 0, true), Some(pending())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_current_version_decides_who_may_lock_a_file() {
    let mount = Mount::start(1).await;
    mount.enable_versioning().await;
    let owner = second(&mount).await;
    let (attr, file) = owner.create(ROOT, "f", 0o600, 0, READ_WRITE).await.unwrap();
    let edit = async |offset| {
        owner.write(file.handle, offset, b"xy", false).await.unwrap();
        owner.fsync(file.handle).await.unwrap();
    };
    let mode = |mode| SetAttr { mode: Some(mode), ..SetAttr::default() };
    edit(0).await;
    edit(1).await;
    owner.setattr(attr.ino, mode(0o666)).await.unwrap();
    let own = mount.open(ROOT, "f", false).await;
    mount.fs.lock(lock(own.handle, 0, 0, true), AT_ONCE).await.unwrap();
    mount.write(own, 0, b"z").await.unwrap();
    mount.fs.unlock(lock(own.handle, 0, 0, true)).await.unwrap();
    owner.setattr(attr.ino, mode(0o600)).await.unwrap();
    assert_eq!(mount.fs.lock(lock(own.handle, 0, 0, true), AT_ONCE).await, Err(Errno::NOLCK));
}
