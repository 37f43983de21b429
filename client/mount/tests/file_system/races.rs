//! Operations that overlap with each other, with those of other clients, or with an outage.

use std::time::Duration;

use doldam_client::{ClientConfig, Permissions};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_mount::{Errno, ROOT, SetAttr, Time};
use futures::future::{join, join_all};

use super::{Mount, Open, READ_WRITE};

const ROUNDS: u8 = 8;
const REGION: usize = 40_000;

async fn committed(mount: &Mount, name: &str, data: &[u8]) -> Open {
    let file = mount.open(ROOT, name, false).await;
    mount.write(file, 0, data).await.unwrap();
    mount.fs.fsync(file.handle).await.unwrap();
    file
}

async fn overwrite_region(mount: &Mount, ino: u64, region: u8) {
    let offset = u64::from(region) * REGION as u64;
    for round in 1..=ROUNDS {
        let file = Open { ino, handle: mount.fs.open(ino, READ_WRITE).await.unwrap().handle };
        let data = vec![region * ROUNDS + round; REGION];
        mount.write(file, offset, &data).await.unwrap();
        mount.fs.getattr_for(file.handle).await.unwrap();
        let found = mount.fs.read(file.handle, offset, REGION as u32).await.unwrap();
        assert!(found == data, "region {region} in round {round}");
        mount.close(file).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_lose_nothing_while_their_file_is_renamed_and_listed() {
    let mount = Mount::start(1).await;
    let file = mount.open(ROOT, "f", false).await;
    let writers = join_all((0..4).map(|region| overwrite_region(&mount, file.ino, region)));
    let renamer = async {
        for (from, to) in [("f", "g"), ("g", "f")].repeat(ROUNDS.into()) {
            mount.fs.rename(ROOT, from, ROOT, to, 0).await.unwrap();
            assert_eq!(mount.fs.lookup(ROOT, to).await.unwrap().ino, file.ino);
            assert_eq!(mount.list(ROOT).await, [to]);
        }
    };
    join(writers, Box::pin(renamer)).await;
    let expected = [1, 2, 3, 4].map(|count: u8| vec![count * ROUNDS; REGION]).concat();
    assert!(mount.other.read("/m/f").await.unwrap() == expected, "the content differs");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_clients_rewrite_is_noticed_after_a_commit_and_guards_the_kernels_pages() {
    let mount = Mount::start(1).await;
    for (kept, expected) in [(4, Ok(())), (0, Err(Errno::STALE))] {
        let name = format!("f{kept}");
        let file = committed(&mount, &name, b"ours").await;
        mount.write(file, 0, b"O").await.unwrap();
        mount.fs.fsync(file.handle).await.unwrap();
        let append = mount.other.append(format!("/m/{name}")).truncate_to(kept);
        let mut writer = append.open().await.unwrap();
        writer.write_chunk(b"ab").await.unwrap();
        writer.close().await.unwrap();
        assert_eq!(mount.fs.lookup(ROOT, &name).await.unwrap().ttl, Duration::ZERO);
        assert_eq!(mount.fs.read(file.handle, 3, 9).await.map(drop), expected);
        assert_eq!(mount.fs.getattr_for(file.handle).await.map(drop), expected);
        let later = mount.open(ROOT, &name, false).await;
        assert_eq!(mount.fs.read(later.handle, kept, 9).await.unwrap(), "ab");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_the_former_name_of_an_open_file_drops_no_write() {
    let mount = Mount::start(1).await;
    let file = committed(&mount, "f", b"a").await;
    mount.write(file, 1, b"b").await.unwrap();
    mount.other.rename("/m/f", "/m/moved", false).await.unwrap();
    mount.fs.mknod(ROOT, "g", 0o644, 0).await.unwrap();
    mount.fs.rename(ROOT, "g", ROOT, "f", 0).await.unwrap();
    mount.write(file, 2, b"c").await.unwrap();
    mount.close(file).await.unwrap();
    assert_eq!(mount.other.read("/m/moved").await.unwrap(), "abc");

    let directory = mount.fs.mkdir(ROOT, "d", 0o777, 0).await.unwrap().ino;
    let new = mount.open(directory, "new", false).await;
    assert_eq!(mount.fs.rmdir(ROOT, "d").await, Err(Errno::NOTEMPTY));
    mount.close(new).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_fails_no_write_after_a_truncation() {
    let mount = Mount::start(1).await;
    let file = committed(&mount, "f", b"abcdef").await;
    for (kept, expected) in [(4, "abcdX"), (2, "abX"), (0, "X")] {
        mount.resize(file, kept).await.unwrap();
        mount.write(file, kept, b"X").await.unwrap();
        mount.other.create_snapshot("/m", expected).await.unwrap();
        mount.fs.fsync(file.handle).await.unwrap();
        assert_eq!(mount.other.read("/m/f").await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_of_a_failed_write_expires_while_another_file_is_written() {
    let cluster = Box::pin(Cluster::start_as(Layout::new(1).settings("lease_soft = \"1s\""))).await;
    let config =
        ClientConfig { operation_timeout: Duration::from_secs(3), ..ClientConfig::default() };
    let mut mount = Box::pin(Mount::on(cluster, config)).await;
    mount.open(ROOT, "log", false).await;
    let file = committed(&mount, "f", b"old").await;
    mount.write(file, 3, b"new").await.unwrap();
    mount.cluster.namenode.kill();
    assert_eq!(mount.close(file).await, Err(Errno::IO));
    mount.cluster.namenode.restart();
    let append = || async { mount.other.append("/m/f").open().await.ok() };
    assert_eq!(mount.cluster.until("the file can be written", append).await.length(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_not_confused_with_another_that_takes_its_path() {
    let mount = Mount::start(1).await;
    let directory = mount.fs.mkdir(ROOT, "current", 0o777, 0).await.unwrap().ino;
    let file = mount.fs.mknod(directory, "f", 0o644, 0).await.unwrap().ino;
    mount.other.rename("/m/current", "/m/previous", false).await.unwrap();
    mount.other.create_dir("/m/current", Permissions::new(0o777).unwrap()).await.unwrap();
    mount.other.write("/m/current/f", b"").await.unwrap();
    mount.fs.mknod(ROOT, "g", 0o644, 0).await.unwrap();
    assert_eq!(mount.fs.unlink(directory, "f").await, Err(Errno::STALE));
    assert_eq!(mount.fs.rename(directory, "f", ROOT, "h", 0).await, Err(Errno::STALE));
    assert_eq!(mount.fs.rename(ROOT, "g", directory, "f", 0).await, Err(Errno::STALE));
    assert_eq!(mount.fs.lookup(directory, "f").await.err(), Some(Errno::STALE));
    mount.fs.lookup(ROOT, "previous").await.unwrap();
    assert_eq!(mount.fs.lookup(directory, "f").await.unwrap().ino, file);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_by_path_whose_commit_fails_gives_an_error_that_the_kernel_does_not_retry() {
    let mount = Mount::start(1).await;
    let truncate = SetAttr { size: Some(1), ..SetAttr::default() };
    let utime = SetAttr { modified: Some(Time::Now), ..SetAttr::default() };
    for (name, change) in [("rename", None), ("truncate", Some(truncate)), ("utime", Some(utime))] {
        let file = committed(&mount, name, b"ab").await;
        mount.write(file, 0, b"A").await.unwrap();
        let path = format!("/m/{name}");
        let mut writer = mount.other.append(&path).open().await.unwrap();
        writer.write_chunk(b"c").await.unwrap();
        writer.close().await.unwrap();
        let outcome = match change {
            Some(change) => mount.fs.setattr(file.ino, change).await.map(drop),
            None => mount.fs.rename(ROOT, name, ROOT, "f", 0).await,
        };
        assert_eq!(outcome, Err(Errno::IO), "{name}");
        assert_eq!(mount.other.read(&path).await.unwrap(), "abc");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlink_that_fails_in_a_moved_directory_leaves_the_file_writable() {
    let mount = Mount::start(1).await;
    let directory = mount.fs.mkdir(ROOT, "d", 0o777, 0).await.unwrap().ino;
    let file = mount.open(directory, "f", false).await;
    mount.write(file, 0, b"a").await.unwrap();
    mount.other.rename("/m/d", "/m/e", false).await.unwrap();
    assert_eq!(mount.fs.unlink(directory, "f").await, Err(Errno::STALE));
    mount.fs.lookup(ROOT, "e").await.unwrap();
    mount.write(file, 1, b"b").await.unwrap();
    mount.close(file).await.unwrap();
    assert_eq!(mount.other.read("/m/e/f").await.unwrap(), "ab");
}
