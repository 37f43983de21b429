//! Tests that `--preserve` keeps the permissions and times of files and directories in uploads and downloads.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::support::{Cluster, Home};

/// The test tree: relative path, permissions and modification time in milliseconds. Each directory follows its
/// contents.
const TREE: [(&str, u32, u64); 4] = [
    ("closed/read-only", 0o444, 1_500_000_000_001),
    ("closed", 0o550, 1_500_000_000_002),
    ("script", 0o750, 1_500_000_000_003),
    (".", 0o711, 1_500_000_000_004),
];

fn make_tree(home: &Home, root: &str) {
    for name in ["closed/read-only", "script"] {
        home.write(&format!("{root}/{name}"), name);
    }
    for (name, permissions, modified_ms) in TREE {
        let path = home.path(root).join(name);
        let modified = UNIX_EPOCH + Duration::from_millis(modified_ms);
        File::open(&path).unwrap().set_modified(modified).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(permissions)).unwrap();
    }
}

/// Returns the permissions and modification times of a local tree, in the order of [`TREE`].
fn local_attributes(root: &Path) -> Vec<(u32, u64)> {
    let kept = |name: &str| {
        let found = fs::metadata(root.join(name)).unwrap();
        let modified = found.modified().unwrap().duration_since(UNIX_EPOCH).unwrap();
        (found.permissions().mode() & 0o7777, u64::try_from(modified.as_millis()).unwrap())
    };
    TREE.map(|(name, ..)| kept(name)).to_vec()
}

/// Returns the permissions and modification times of a tree in the cluster.
fn cluster_attributes(cluster: &Cluster, root: &str) -> Vec<(u32, u64)> {
    let kept = |name: &str| {
        let path = format!("{root}/{name}");
        let path = path.trim_end_matches("/.");
        let line = cluster.run(&["stat", "--format", "%a %Y", path]).ok();
        let (permissions, modified_ms) = line.text().trim().split_once(' ').unwrap();
        (u32::from_str_radix(permissions, 8).unwrap(), modified_ms.parse().unwrap())
    };
    TREE.map(|(name, ..)| kept(name)).to_vec()
}

#[test]
fn a_tree_keeps_its_permissions_and_times_there_and_back() {
    let cluster = Cluster::start();
    let home = cluster.home();
    make_tree(home, "t");
    let expected = TREE.map(|(_, permissions, modified_ms)| (permissions, modified_ms));
    // `ann` is not a superuser, so she cannot write to a read-only directory. In the second run, everything already
    // exists.
    for _ in 0..2 {
        cluster.run(&["--user", "ann", "put", "--preserve", "--resume", "t", "/t"]).ok();
        assert_eq!(cluster_attributes(&cluster, "/t"), expected);
    }
    for _ in 0..2 {
        cluster.run(&["get", "--preserve", "--resume", "/t", "back"]).ok();
        assert_eq!(local_attributes(&home.path("back")), expected);
    }

    // A missing file is restored even though its directory is read-only.
    cluster.run(&["rm", "/t/closed/read-only"]).ok();
    cluster.run(&["--user", "ann", "put", "--preserve", "--resume", "t", "/t"]).ok();
    assert_eq!(cluster_attributes(&cluster, "/t"), expected);
    let closed = home.path("back/closed");
    fs::set_permissions(&closed, Permissions::from_mode(0o700)).unwrap();
    fs::remove_file(closed.join("read-only")).unwrap();
    fs::set_permissions(&closed, Permissions::from_mode(0o550)).unwrap();
    cluster.run(&["get", "--preserve", "--resume", "/t", "back"]).ok();
    assert_eq!(local_attributes(&home.path("back")), expected);

    // With `t/.`, only the contents are copied, so the target directory keeps its own permissions.
    cluster.run(&["mkdir", "/flat"]).ok();
    cluster.run(&["put", "--preserve", "t/.", "/flat"]).ok();
    let flat = cluster_attributes(&cluster, "/flat");
    assert_eq!(flat[..3], expected[..3]);
    assert_eq!(flat[3].0, 0o755);

    // Make the read-only directories writable, so that the temporary directory can be deleted.
    for root in ["t", "back"] {
        let closed = home.path(root).join("closed");
        fs::set_permissions(closed, Permissions::from_mode(0o700)).unwrap();
    }
}

#[test]
fn sync_preserves_a_tree_there_and_back_and_follows_changes() {
    let cluster = Cluster::start();
    let home = cluster.home();
    make_tree(home, "t");
    let mut expected = TREE.map(|(_, permissions, modified_ms)| (permissions, modified_ms));
    // `ann` is not a superuser, so the permissions of read-only files and directories are enforced.
    let sync = |options: &[&str], from: &str, to: &str| {
        let arguments = [&["--user", "ann", "--json", "sync"], options, &[from, to]].concat();
        let records = cluster.run(&arguments).ok().json();
        let line = |record: &serde_json::Value| {
            format!("{} {}", record["action"].as_str().unwrap(), record["path"].as_str().unwrap())
        };
        let mut lines: Vec<String> = records.iter().map(line).collect();
        lines.sort();
        lines
    };
    let there_and_back = |changes: &[&str], expected: &[(u32, u64)]| {
        for (from, to) in [("t", ":/t"), (":/t", "back")] {
            assert_eq!(sync(&["--preserve", "--dry-run"], from, to), changes);
            assert_eq!(sync(&["--preserve"], from, to), changes);
        }
        assert_eq!(cluster_attributes(&cluster, "/t"), expected);
        assert_eq!(local_attributes(&home.path("back")), expected);
    };
    there_and_back(&["copy closed/read-only", "copy script"], &expected);
    there_and_back(&[], &expected);

    let chmod = |name: &str, mode| {
        fs::set_permissions(home.path(name), Permissions::from_mode(mode)).unwrap();
    };
    chmod("t/script", 0o600);
    chmod("t/closed", 0o500);
    (expected[2].0, expected[1].0) = (0o600, 0o500);
    assert_eq!(sync(&[], "t", ":/t"), [""; 0], "without --preserve, permissions do not count");
    there_and_back(&["mode closed", "mode script"], &expected);

    chmod("t/closed/read-only", 0o644);
    home.write("t/closed/read-only", "new content");
    chmod("t/closed/read-only", 0o444);
    expected[0] = local_attributes(&home.path("t"))[0];
    there_and_back(&["copy closed/read-only"], &expected);
    assert_eq!(fs::read(home.path("back/closed/read-only")).unwrap(), b"new content");

    // An excluded directory is still created for an included file, and must stay private.
    sync(&["--preserve", "--exclude", "*", "--include", "read-only"], "t", ":/some");
    assert_eq!(cluster.run(&["stat", "--format", "%a", "/some/closed"]).ok().text().trim(), "500");

    chmod("t/closed", 0o700);
    chmod("back/closed", 0o700);
}
