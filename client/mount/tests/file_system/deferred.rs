//! The mode and the times that a program gives a new file before it closes it.

use doldam_mount::{ROOT, SetAttr, Time};

use super::Mount;

fn change(mode: u32) -> SetAttr {
    let (accessed, modified) = (Some(Time::At(1000)), Some(Time::At(2000)));
    SetAttr { mode: Some(mode), accessed, modified, ..SetAttr::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_file_appears_with_its_mode_and_times() {
    let mount = Mount::start(1).await;
    let file = mount.open(ROOT, "f", false).await;
    mount.write(file, 0, b"text").await.unwrap();
    let shown = mount.fs.setattr(file.ino, change(0o555)).await.unwrap();
    assert_eq!((shown.mode, shown.accessed_ms, shown.modified_ms), (0o555, 1000, 2000));
    assert_eq!(mount.names_in_cluster().await, [""; 0]);
    mount.close(file).await.unwrap();
    let it = mount.other.stat("/m/f").await.unwrap();
    assert_eq!((it.permissions.bits(), it.accessed_ms, it.modified_ms), (0o555, 1000, 2000));
}

#[tokio::test(flavor = "multi_thread")]
async fn later_changes_take_precedence() {
    let mount = Mount::start(1).await;
    for (name, offset) in [("appended", 4), ("overwritten", 0), ("sparse", 8 << 20)] {
        let file = mount.open(ROOT, name, false).await;
        mount.write(file, 0, b"text").await.unwrap();
        mount.fs.setattr(file.ino, change(0o666)).await.unwrap();
        mount.write(file, offset, b"!").await.unwrap();
        mount
            .fs
            .setattr(file.ino, SetAttr { mode: Some(0o600), ..SetAttr::default() })
            .await
            .unwrap();
        mount.close(file).await.unwrap();
        let stored = mount.other.stat(format!("/m/{name}")).await.unwrap();
        assert_eq!((stored.permissions.bits(), stored.accessed_ms), (0o600, 1000), "{name}");
        assert!(stored.modified_ms > 2000, "{name}");
    }
}
