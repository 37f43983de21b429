//! What readers and caches see while another client changes the files.

use doldam_mount::{OpenMode, ROOT};

use super::{Mount, READ_WRITE};

const READ_ONLY: OpenMode = OpenMode { write: false, ..READ_WRITE };

#[tokio::test(flavor = "multi_thread")]
async fn a_read_continues_after_another_client_renames_the_file() {
    let mount = Mount::start(1).await;
    let file = mount.open(ROOT, "f", false).await;
    // A reader starts with the locations of only 256 blocks.
    let far = 256 * (128 << 10);
    mount.write(file, 0, b"first").await.unwrap();
    mount.write(file, far, b"last").await.unwrap();
    mount.fs.fsync(file.handle).await.unwrap();
    assert_eq!(mount.fs.read(file.handle, 0, 5).await.unwrap(), "first");
    mount.other.rename("/m/f", "/m/g", false).await.unwrap();
    mount.other.write("/m/f", b"").await.unwrap();
    assert_eq!(mount.fs.read(file.handle, far, 9).await.unwrap(), "last");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_and_new_contents_are_not_confused() {
    let mount = Mount::start(1).await;
    let fs = &mount.fs;
    let ino = fs.mknod(ROOT, "f", 0o644, 0).await.unwrap().ino;
    let mut writer = mount.other.append("/m/f").open().await.unwrap();
    writer.write_chunk(b"new").await.unwrap();
    let inode = writer.close().await.unwrap().status.inode;

    assert!(!fs.open(ino, READ_ONLY).await.unwrap().keep_cache);
    assert!(fs.open(ino, READ_ONLY).await.unwrap().keep_cache);

    assert!(mount.other.open_tracked("/m/.snapshot/deleted/f", Some(inode)).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_rules_out_only_attributes_that_do_not_exist() {
    let mount = Mount::start(1).await;
    let fs = &mount.fs;
    let directory = fs.mkdir(ROOT, "d", 0o755, 0).await.unwrap().ino;
    let inner = fs.mknod(directory, "f", 0o644, 0).await.unwrap().ino;
    let outer = fs.mknod(ROOT, "a", 0o644, 0).await.unwrap().ino;
    for (ino, is_plain) in [(inner, true), (outer, false)] {
        fs.setxattr(ino, "user.k", b"v", 0).await.unwrap();
        assert_eq!(fs.listxattr(ino).await.unwrap(), b"user.k\0");
        assert_eq!(mount.other.list_page("/m", "", 0).await.unwrap().has_no_user_xattrs, is_plain);
        mount.list(ROOT).await;
        assert_eq!(fs.listxattr(outer).await.unwrap().is_empty(), is_plain);
    }
}
