//! Tests that restoring from a snapshot or the trash does not change who has access.

use crate::support::Cluster;

fn project() -> Cluster {
    let cluster = Cluster::with_datanodes(1);
    cluster.store("/p/a/b/f", "old");
    cluster.store("/p/a/g", "g");
    for line in [
        "chown -R ann:staff /p/a",
        "chmod 750 /p/a",
        "chmod 460 /p/a/b/f",
        "setfacl -m user:bob:r-x,default:user:eve:rwx /p/a/b",
        "setfattr -n user.k -v 1 /p/a /p/a/b/f",
        "quota set /p/a --names 9",
    ] {
        cluster.line(line).ok();
    }
    cluster
}

fn attributes(cluster: &Cluster) -> [String; 3] {
    ["stat -c %u:%g:%a:%Y", "getfacl", "getfattr -d"]
        .map(|it| cluster.line(&format!("{it} /p/a /p/a/b /p/a/b/f")).ok().text().to_owned())
}

#[test]
fn a_snapshot_restores_what_is_missing_and_replaces_only_on_request() {
    let cluster = project();
    let before = attributes(&cluster);
    for line in
        ["snapshot create /p one", "snapshot rename /p one two", "dfs -renameSnapshot /p two s"]
    {
        cluster.line(line).ok();
    }
    for paths in [" a/b/*", " /p/a a/b", ""] {
        cluster.line("rm -r --skip-trash /p/a").ok();
        cluster.line(&format!("snapshot restore /p s{paths}")).ok();
        assert_eq!(attributes(&cluster), before, "{paths}");
        assert_eq!(cluster.line("--json quota ls /p/a").ok().json()[0]["names_quota"], 9);
    }
    cluster.store("/p/a/b/f", "new");
    cluster.store("/p/later", "kept");
    cluster.line("chmod 777 /p/a/b").ok();
    cluster
        .line("snapshot restore /p s")
        .expect(4)
        .says(&["b/f exists with other content", "b exists with other attributes"]);
    assert_eq!(cluster.content("/p/a/b/f"), b"new");
    cluster.line("snapshot restore -f /p s").ok();
    assert_eq!(
        (cluster.line("cat /p/a/b/f /p/later").ok().text(), attributes(&cluster)),
        ("oldkept", before)
    );
    cluster.line("snapshot restore /p s ../q").expect(2).says(&["is not in /p"]);
    assert!(cluster.line("snapshot diff /p .snapshot/s .").ok().text().contains("+ later"));
    assert!(
        cluster
            .line("fsck /p -files -blocks -includeSnapshots")
            .ok()
            .text()
            .contains("/p/.snapshot/s/a/g")
    );
}

#[test]
fn the_trash_recreates_parents_as_they_were_or_private() {
    let cluster = project();
    let before = attributes(&cluster);
    assert_eq!(cluster.line("rm -r --dry-run /p/*").ok().text(), "would move /p/a to the trash\n");
    cluster.line("rm -r /p/a").ok();
    cluster.line("trash restore /p/a/b/f").ok();
    assert_eq!(attributes(&cluster), before);
    cluster.line("rm -r --skip-trash /p").ok();
    cluster.line("trash restore /p/a/g").ok();
    assert_eq!(cluster.line("stat -c %u:%a /p /p/a").ok().text(), "ann:700\nann:750\n");
}

#[test]
fn a_dry_run_refuses_directories_with_snapshots() {
    let cluster = Cluster::with_datanodes(1);
    cluster.line("mkdir -p /d/e/f").ok();
    cluster.line("snapshot create /d/e s").ok();
    for line in ["rm -rn /d", "rm -rn /d/e", "rm -rn /*", "rm -r /d"] {
        cluster.line(line).expect(2).says(&["has snapshots"]);
    }
    cluster.line("rm -rn /d/e/f").ok();
}
