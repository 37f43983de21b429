//! Changes that the datanodes make by copying: `link`, `copy_file_range`, and commits in a bucket with versioning.

use doldam_client::XattrMode;
use doldam_integration_tests::cluster::content::bytes;
use doldam_mount::{Errno, ROOT};
use doldam_proto::object::VersionPath;
use doldam_proto::wire::ListKeysRequest;

use super::Mount;

#[tokio::test(flavor = "multi_thread")]
async fn of_several_links_to_one_name_only_one_succeeds() {
    let mount = Mount::start(1).await;
    let (one, other) = (mount.open(ROOT, "a", false).await, mount.open(ROOT, "b", false).await);
    mount.write(one, 0, b"a").await.unwrap();
    mount.write(other, 0, b"b").await.unwrap();
    let link = |ino| mount.fs.link(ino, ROOT, "commit");
    let expected = match tokio::join!(link(one.ino), link(other.ino)) {
        (Ok(_), Err(Errno::EXIST)) => "a",
        (Err(Errno::EXIST), Ok(_)) => "b",
        outcomes => panic!("{outcomes:?}"),
    };
    for file in [one, other] {
        mount.write(file, 0, b"x").await.unwrap();
        mount.close(file).await.unwrap();
    }
    assert_eq!(mount.other.read("/m/commit").await.unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_whole_file_is_copied_by_the_datanodes() {
    let (mount, mut data) = (Mount::start(1).await, bytes(1, (1 << 20) + 9));
    let (from, to) = (mount.open(ROOT, "a", false).await, mount.open(ROOT, "b", false).await);
    mount.write(from, 0, &data).await.unwrap();
    let copy = |start, length| mount.fs.copy_range((from.handle, start), (to.handle, 0), length);
    assert_eq!(copy(1, u64::MAX).await, Err(Errno::OPNOTSUPP));
    assert_eq!(copy(0, 1 << 20).await, Err(Errno::OPNOTSUPP));
    assert_eq!(copy(0, u64::MAX).await, Ok(data.len() as u64));
    mount.write(to, 5, b"x").await.unwrap();
    mount.close(to).await.unwrap();
    assert!(mount.other.read("/m/a").await.unwrap() == data);
    data[5] = b'x';
    assert!(mount.other.read("/m/b").await.unwrap() == data);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_commit_in_a_bucket_with_versioning_is_a_version() {
    let mount = Mount::start(1).await;
    let bucket = mount.enable_versioning().await;
    let (file, mut expected) = (mount.open(ROOT, "f", false).await, vec![bytes(1, 300_000)]);
    mount.write(file, 0, &expected[0]).await.unwrap();
    mount.fs.fsync(file.handle).await.unwrap();
    mount.other.set_xattr("/m/f", "user.note", "kept", XattrMode::Any).await.unwrap();
    for (length, offset) in [(300_000, 300_000), (300_003, 7), (200_000, 140_000), (0, 0), (9, 9)] {
        let mut next = expected[0].clone();
        if length != next.len() {
            mount.resize(file, length as u64).await.unwrap();
            next.resize(length, 0);
        }
        next.splice(offset..length.min(offset + 3), *b"new");
        mount.write(file, offset as u64, b"new").await.unwrap();
        mount.fs.fsync(file.handle).await.unwrap();
        assert!(mount.fs.read(file.handle, 0, 1 << 20).await.unwrap() == next, "{length}");
        expected.insert(0, next);
        assert!(length < 10 || !mount.other.xattrs("/m/f").await.unwrap().is_empty());
    }
    assert_eq!(mount.fs.lookup(ROOT, "f").await.unwrap().ino, file.ino);
    let request = ListKeysRequest { name: Some(bucket), with_versions: true, ..Default::default() };
    let versions = mount.other.list_keys(request).await.unwrap().entries;
    assert_eq!(versions.len(), expected.len());
    for (version, expected) in versions.iter().zip(expected) {
        let path = VersionPath { bucket: "/m", id: version.version_id, moment: "", key: "f" };
        assert!(mount.other.read(path.to_string()).await.unwrap() == expected, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_creator_of_a_read_only_version_can_edit_it() {
    let mount = Mount::start(1).await;
    mount.enable_versioning().await;
    let (_, file) = mount.fs.create(ROOT, "f", 0o444, 0, super::READ_WRITE).await.unwrap();
    for bytes in [&b"xy"[..], b"z"] {
        mount.fs.write(file.handle, 0, bytes, false).await.unwrap();
    }
    mount.fs.fsync(file.handle).await.unwrap();
    assert_eq!(mount.other.read("/m/f").await.unwrap()[..], *b"zy");
    assert_eq!(mount.other.stat("/m/f").await.unwrap().permissions.bits(), 0o444);
}
