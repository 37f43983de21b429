//! What particular programs do, and failures that they must see.

use doldam_client::PolicyChange;
use doldam_mount::{Errno, ROOT, SetAttr, Time};

use super::{Mount, Open, READ_WRITE, STAGING_LIMIT};

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_file_stays_writable_for_its_creator_and_keeps_its_attributes() {
    let mount = Mount::start(1).await;
    let (attr, opened) = mount.fs.create(ROOT, "f", 0o444, 0o022, READ_WRITE).await.unwrap();
    let file = Open { ino: attr.ino, handle: opened.handle };
    mount.write(file, 0, b"ab").await.unwrap();
    assert_eq!(mount.names_in_cluster().await, [] as [String; 0]);
    assert_eq!(mount.fs.read(file.handle, 0, 9).await.unwrap(), "ab");
    mount.fs.write(file.handle, 0, b"cd", true).await.unwrap();
    let change = SetAttr {
        modified: Some(Time::At(5000)),
        uid: Some(attr.uid),
        gid: Some(attr.gid),
        ..SetAttr::default()
    };
    mount.fs.setattr(file.ino, change).await.unwrap();
    mount.close(file).await.unwrap();
    let status = mount.other.stat("/m/f").await.unwrap();
    assert_eq!((status.permissions.bits(), status.modified_ms), (0o444, 5000));
    assert_eq!(mount.other.read("/m/f").await.unwrap(), "abcd");
    assert_eq!(mount.fs.open(file.ino, READ_WRITE).await, Err(Errno::ACCESS));
    let change = SetAttr { uid: Some(attr.uid + 1), ..SetAttr::default() };
    assert_eq!(mount.fs.setattr(file.ino, change).await, Err(Errno::PERM));
}

#[tokio::test(flavor = "multi_thread")]
async fn links_extended_attributes_and_snapshots_follow_posix() {
    let mount = Mount::start(1).await;
    let fs = &mount.fs;
    let link = fs.symlink(ROOT, "l", "../x").await.unwrap();
    assert_eq!(fs.readlink(link.ino).unwrap(), "../x");
    let file = mount.open(ROOT, "f", false).await;
    assert_eq!(fs.rename(ROOT, "l", ROOT, "f", 1).await, Err(Errno::EXIST));
    assert_eq!(fs.removexattr(file.ino, "user.k").await, Err(Errno::NODATA));
    fs.setxattr(file.ino, "user.k", b"v", 1).await.unwrap();
    assert_eq!(fs.setxattr(file.ino, "user.k", b"w", 1).await, Err(Errno::EXIST));
    assert_eq!(fs.getxattr(file.ino, "user.k").await.unwrap(), "v");
    assert_eq!(fs.listxattr(file.ino).await.unwrap(), b"user.k\0");

    mount.other.create_snapshot("/m", "s").await.unwrap();
    let mut past = ROOT;
    for name in [".snapshot", "s", "f"] {
        past = fs.lookup(past, name).await.unwrap().ino;
    }
    mount.write(file, 0, b"new").await.unwrap();
    mount.close(file).await.unwrap();
    assert_eq!(fs.getattr(past).await.unwrap().size, 0);
    assert_eq!(fs.open(past, READ_WRITE).await, Err(Errno::ROFS));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_file_streams_and_outlives_its_name_and_its_directory() {
    let mount = Mount::start(1).await;
    let directory = mount.fs.mkdir(ROOT, "d", 0o777, 0o022).await.unwrap().ino;
    let file = mount.open(directory, "f", false).await;
    assert_eq!(mount.resize(file, 1 << 60).await, Err(Errno::FBIG));
    mount.resize(file, STAGING_LIMIT + 9).await.unwrap();
    for (offset, data) in [(0, b"a"), (0, b"b"), (STAGING_LIMIT, b"c")] {
        mount.write(file, offset, data).await.unwrap();
    }
    let second = mount.open(directory, "f", false).await;
    mount.write(second, 1, b"x").await.unwrap();
    mount.close(second).await.unwrap();

    assert_eq!(mount.fs.rename(ROOT, "g", directory, "f", 0).await, Err(Errno::NOENT));
    assert_eq!(mount.list(directory).await, ["f"]);
    mount.fs.mknod(ROOT, "g", 0o644, 0).await.unwrap();
    mount.fs.rename(ROOT, "g", directory, "f", 0).await.unwrap();
    mount.fs.unlink(directory, "f").await.unwrap();
    mount.fs.rmdir(ROOT, "d").await.unwrap();
    assert_eq!(mount.list(ROOT).await, [] as [String; 0]);
    assert_eq!(mount.fs.read(file.handle, 0, 2).await.unwrap(), "bx");
    assert_eq!(mount.fs.read(file.handle, STAGING_LIMIT, 2).await.unwrap(), "c\0");
    mount.close(file).await.unwrap();
    assert_eq!(mount.names_in_cluster().await, [] as [String; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_reach_the_program_and_leave_the_committed_content() {
    let mount = Mount::start(1).await;
    let file = mount.open(ROOT, "f", false).await;
    mount.write(file, 0, b"old").await.unwrap();
    mount.fs.fsync(file.handle).await.unwrap();
    mount.other.set_safe_mode(true).await.unwrap();
    assert_eq!(mount.write(file, 3, b"x").await, Err(Errno::ROFS));
    mount.other.set_safe_mode(false).await.unwrap();
    assert_eq!(mount.write(file, 3, b"x").await, Err(Errno::ROFS));
    assert_eq!(mount.close(file).await, Err(Errno::ROFS));

    let file = mount.open(ROOT, "f", false).await;
    let bystander = mount.open(ROOT, "f", false).await;
    let writer = mount.other.append("/m/f").open().await.unwrap();
    assert_eq!(mount.write(file, 3, b"x").await, Err(Errno::BUSY));
    assert_eq!(mount.close(bystander).await, Err(Errno::BUSY));
    writer.abandon().await.unwrap();

    let file = mount.open(ROOT, "f", false).await;
    mount.fs.interrupted(file.handle);
    assert_eq!(mount.close(file).await, Err(Errno::IO));

    let quota = PolicyChange { space_quota: Some(200_000), ..PolicyChange::default() };
    mount.other.set_policy("/m", quota).await.unwrap();
    let file = mount.open(ROOT, "f", false).await;
    mount.write(file, 0, &vec![1; 600_000]).await.unwrap();
    assert_eq!(mount.fs.release(file.handle).await, Err(Errno::DQUOT));
    assert_eq!(mount.other.read("/m/f").await.unwrap(), "old");
    assert_eq!(mount.fs.shutdown().await, Err(Errno::IO));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_follows_the_appends_of_other_clients_but_not_their_rewrites() {
    let mount = Mount::start(1).await;
    mount.fs.mknod(ROOT, "f", 0o644, 0).await.unwrap();
    let file = mount.open(ROOT, "f", false).await;
    for (kept, expected) in [(0, Ok(2)), (2, Ok(4)), (1, Err(Errno::STALE))] {
        let mut writer = mount.other.append("/m/f").truncate_to(kept).open().await.unwrap();
        writer.write_chunk(b"ab").await.unwrap();
        writer.close().await.unwrap();
        mount.fs.lookup(ROOT, "f").await.unwrap();
        assert_eq!(mount.fs.read(file.handle, 0, 9).await.map(|it| it.len()), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_survives_the_loss_of_a_datanode() {
    let mut mount = Mount::start(3).await;
    let data = b"1234567".repeat(50_000);
    let file = mount.open(ROOT, "f", false).await;
    mount.write(file, 0, &data[..200_000]).await.unwrap();
    mount.cluster.datanodes[0].server.kill();
    mount.write(file, 200_000, &data[200_000..]).await.unwrap();
    mount.close(file).await.unwrap();
    assert!(mount.other.read("/m/f").await.unwrap() == data, "the content differs");
}

#[tokio::test(flavor = "multi_thread")]
async fn syncfs_commits_all_open_files() {
    let mount = Mount::start(1).await;
    for name in ["a", "b"] {
        mount.write(mount.open(ROOT, name, false).await, 0, name.as_bytes()).await.unwrap();
    }
    mount.fs.syncfs().await.unwrap();
    for name in ["a", "b"] {
        assert_eq!(mount.other.read(format!("/m/{name}")).await.unwrap(), name);
    }
}
