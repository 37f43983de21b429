//! A copy is never more open than its source.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::{Cluster, noise};

/// A tree with private and public entries. Directories end with a slash.
const TREE: [(&str, u32); 7] = [
    ("", 0o750),
    ("key", 0o600),
    ("open/", 0o755),
    ("open/script", 0o755),
    ("private/", 0o700),
    ("private/inner/", 0o755),
    ("private/inner/text", 0o644),
];

fn chmod(cluster: &Cluster, name: &str, mode: u32) {
    fs::set_permissions(cluster.home().path(name), fs::Permissions::from_mode(mode)).unwrap();
}

fn write(cluster: &Cluster, name: &str, mode: u32) {
    cluster.home().write(name, name);
    chmod(cluster, name, mode);
}

fn local_mode(cluster: &Cluster, name: &str) -> u32 {
    fs::metadata(cluster.home().path(name)).unwrap().permissions().mode() & 0o777
}

fn stat(cluster: &Cluster, format: &str, paths: &str) -> String {
    cluster.line(&format!("stat -c {format} {paths}")).ok().text().trim().replace('\n', " ")
}

/// Starts a cluster, and creates [`TREE`] as the local directory `tree`.
fn with_tree() -> Cluster {
    let cluster = Cluster::with_datanodes(1);
    for (name, mode) in TREE {
        let path = format!("tree/{name}");
        if path.ends_with('/') {
            fs::create_dir(cluster.home().path(&path)).unwrap();
            chmod(&cluster, &path, mode);
        } else {
            write(&cluster, &path, mode);
        }
    }
    cluster
}

#[test]
fn every_copy_of_a_tree_has_the_modes_of_its_source() {
    let cluster = with_tree();
    for (line, root) in [
        ("put tree /put", "/put"),
        ("sync tree :/sync", "/sync"),
        ("sync --exclude * --include key --include script --include text tree :/some", "/some"),
        ("cp -r /put /cp", "/cp"),
    ] {
        cluster.line(line).ok();
        for (name, mode) in TREE {
            assert_eq!(
                stat(&cluster, "%a", &format!("{root}/{name}")),
                format!("{mode:o}"),
                "{line}: {name}"
            );
        }
    }
    fs::create_dir(cluster.home().path("model")).unwrap();
    let allowed_by_umask = local_mode(&cluster, "model");
    for (line, root) in [
        ("get /put got", "got"),
        ("sync :/put down", "down"),
        ("sync --exclude * --include key --include script --include text :/put some", "some"),
    ] {
        cluster.line(line).ok();
        for (name, mode) in TREE {
            assert_eq!(
                local_mode(&cluster, &format!("{root}/{name}")),
                mode & allowed_by_umask,
                "{line}: {name}"
            );
        }
    }
}

#[test]
fn the_copy_of_a_sticky_directory_is_sticky() {
    let cluster = Cluster::with_datanodes(1);
    for line in
        ["mkdir -p /tree/shared", "chmod 1777 /tree/shared", "--umask 000 cp -r /tree /copy"]
    {
        cluster.line(line).ok();
    }
    assert_eq!(stat(&cluster, "%a", "/copy/shared"), "1777");
}

#[test]
fn directories_that_are_created_concurrently_get_their_own_modes() {
    let cluster = Cluster::with_datanodes(1);
    for index in 0..150 {
        fs::create_dir_all(cluster.home().path(&format!("tree/{index}/open"))).unwrap();
        chmod(&cluster, &format!("tree/{index}"), 0o700);
        chmod(&cluster, &format!("tree/{index}/open"), 0o755);
    }
    cluster.line("put tree /tree").ok();
    cluster.line("cp -r /tree /copy").ok();
    cluster.line("sync tree :/synced").ok();
    cluster.line("mirror /tree /mirrored").ok();
    for tree in ["/tree", "/copy", "/synced", "/mirrored"] {
        assert_eq!(stat(&cluster, "%a", &format!("{tree}/*")), ["700"; 150].join(" "));
        assert_eq!(stat(&cluster, "%a", &format!("{tree}/*/open")), ["755"; 150].join(" "));
    }
}

#[test]
fn missing_parents_follow_the_umask_and_not_the_source() {
    let cluster = with_tree();
    cluster.line("--umask 077 put -p tree/open/script /a/b/script").ok();
    assert_eq!(stat(&cluster, "%a", "/a /a/b /a/b/script"), "700 700 700");
    cluster.line("put -p tree/key /c/key").ok();
    cluster.line("put -p tree/private /d/private").ok();
    cluster.line("sync tree/private :/e/private").ok();
    assert_eq!(stat(&cluster, "%a", "/c /d /e /d/private /e/private"), "755 755 755 700 700");
}

#[test]
fn a_replaced_file_keeps_its_permissions_except_for_new_readers() {
    let cluster = with_tree();
    cluster.home().write("large", noise(1, 200_000));
    chmod(&cluster, "large", 0o640);
    for (line, expected) in [
        ("put -f tree/open/script /f", "ann:666"),
        ("put -f tree/key /f", "ann:600"),
        ("put -f --resume --block-size 64KiB large /f", "ann:660"),
    ] {
        cluster.store("/d/f", "old");
        for change in ["chown ann /d/f", "chmod 666 /d/f", "chmod 777 /d"] {
            cluster.line(change).ok();
        }
        cluster.line(&line.replace(" /f", " /d/f")).ok();
        assert_eq!(stat(&cluster, "%u:%a", "/d/f"), expected, "{line}");
    }
    cluster.store("/d/g", "old");
    cluster.line("chmod 666 /d/g").ok();
    cluster.line("--user bob put -f tree/key /d/g").expect(2).says(&["would lock you out"]);
    assert_eq!(cluster.line("cat /d/g").ok().text(), "old");
    let key = fs::File::open(cluster.home().path("tree/key")).unwrap();
    assert!(
        cluster.command().args(["put", "-", "/redirected"]).stdin(key).status().unwrap().success()
    );
    assert_eq!(stat(&cluster, "%a", "/redirected"), "600");
    for line in ["get -f /d/f old", "getmerge -f /d/f old"] {
        write(&cluster, "old", 0o775);
        cluster.line(line).ok();
        assert_eq!(local_mode(&cluster, "old"), 0o770, "{line}");
    }
}

#[test]
fn a_read_only_source_can_be_copied_again() {
    let cluster = Cluster::with_datanodes(1);
    write(&cluster, "f", 0o400);
    for _ in 0..2 {
        cluster.line("--user ann put -f f /f").ok();
    }
    assert_eq!(stat(&cluster, "%a", "/f"), "600");
}

#[test]
fn acls_do_not_open_a_copy() {
    let cluster = with_tree();
    cluster.line("mkdir /team").ok();
    cluster.line("setfacl -m default:user:eve:rwx,default:other::r-x /team").ok();
    for line in ["put tree /team/put", "sync tree :/team/sync", "cp -r /team/put /team/cp"] {
        cluster.line(line).ok();
    }
    for root in ["/team/put", "/team/sync", "/team/cp"] {
        assert_eq!(
            stat(&cluster, "%a", &format!("{root}/key {root}/private")),
            "600 700",
            "{root}"
        );
        cluster.line(&format!("--user eve cat {root}/key")).expect(5);
        cluster.line(&format!("--user eve cat {root}/open/script")).ok();
    }
    // The group bits of these sources are a mask, and their group has no rights.
    cluster.line("put tree/private /masked").ok();
    cluster.line("chmod -R go= /masked").ok();
    cluster.line("setfacl -R -m user:eve:r-x /masked").ok();
    for (line, root) in [("get /masked got", "got"), ("sync :/masked down", "down")] {
        cluster.line(line).ok();
        for name in ["", "inner", "inner/text"] {
            assert_eq!(
                local_mode(&cluster, &format!("{root}/{name}")) & 0o077,
                0,
                "{line}: {name}"
            );
        }
    }
}

#[test]
fn merged_files_are_as_private_as_their_most_private_part() {
    let cluster = with_tree();
    cluster.line("put tree /t").ok();
    for sources in ["/t/open/script /t/key", "/t/private"] {
        cluster.line(&format!("getmerge {sources} merged")).ok();
        assert_eq!(local_mode(&cluster, "merged"), 0o600, "{sources}");
        fs::remove_file(cluster.home().path("merged")).unwrap();
    }
    cluster.line("touch /t/all").ok();
    cluster.line("concat /t/all /t/open/script").ok();
    assert_eq!(stat(&cluster, "%a", "/t/all"), "644");
    cluster.line("concat /t/all /t/key").ok();
    assert_eq!(stat(&cluster, "%a", "/t/all"), "600");

    cluster.line("touch /shared").ok();
    cluster.line("chmod 666 /shared").ok();
    cluster.line("--user bob put tree/key /key").ok();
    cluster.line("--user bob concat /shared /key").expect(5);
    assert_eq!(cluster.content("/shared"), b"");
}

#[test]
fn dfs_disregards_the_modes_of_sources_as_hadoop_does() {
    let cluster = with_tree();
    cluster.line("dfs -put tree /t").ok();
    assert_eq!(stat(&cluster, "%a", "/t /t/key /t/private /t/open/script"), "755 644 755 644");
    cluster.line("chmod 600 /t/key").ok();
    cluster.line("dfs -get /t/key got").ok();
    cluster.home().write("model", "");
    assert_eq!(local_mode(&cluster, "got"), local_mode(&cluster, "model"));
    cluster.line("dfs -concat /t/open/script /t/key").ok();
    assert_eq!(stat(&cluster, "%a", "/t/open/script"), "644");
}
