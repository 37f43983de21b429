//! Tests that a snapshot keeps returning the old files after they are changed or deleted.

use crate::support::{Cluster, noise};

#[test]
fn a_snapshot_is_read_by_every_command_and_freed_when_deleted() {
    let cluster = Cluster::start();
    let old = noise(1, 200_000);
    cluster.store("/d/f", &old);
    cluster.store("/d/sub/g", "g");
    cluster.store("/d/h", "h");
    let made = cluster.run(&["snapshot", "create", "/d", "before"]).ok();
    assert_eq!(made.text(), "/d/.snapshot/before\n");
    cluster.run_with(&["append", "-", "/d/f"], b"more").ok();
    cluster.run(&["truncate", "100000", "/d/f"]).ok();
    cluster.run_with(&["append", "-", "/d/f"], b"other").ok();
    cluster.run(&["rm", "-r", "/d/sub"]).ok();
    cluster.store("/d/h", "changed");
    cluster.store("/d/new", "new");

    let now = [&old[..100_000], b"other"].concat();
    assert_eq!(cluster.content("/d/f"), now);
    assert_eq!(cluster.content("/d/.snapshot/before/f"), old);
    assert_eq!(cluster.content("/d/.snapshot/before/sub/g"), b"g");
    assert_eq!(cluster.run(&["ls", "/d"]).ok().text(), "f\nh\nnew\n");
    assert_eq!(cluster.run(&["ls", "/d/.snapshot/before"]).ok().text(), "f\nh\nsub/\n");
    let digest = cluster.run(&["checksum", "/d/.snapshot/before/f"]).ok();
    assert!(digest.text().starts_with(&blake3::hash(&old).to_string()));
    let diff = cluster.run(&["snapshot", "diff", "/d", "before"]).ok();
    assert_eq!(diff.text(), "M f\nM h\n+ new\n- sub/\n");
    let listed = &cluster.run(&["--json", "snapshot", "list", "/d"]).ok().json()[0];
    assert_eq!((&listed["name"], &listed["files"]), (&"before".into(), &3.into()));
    let all = cluster.run(&["snapshot", "ls", "-R", "/"]).ok();
    assert!(all.text().ends_with("  /d/.snapshot/before\n"), "{}", all.text());
    assert_eq!(all.text().lines().count(), 1);
    assert_eq!(
        cluster.run(&["du", "-s", "/d/.snapshot/before"]).ok().text().trim().split(' ').next(),
        Some("200002")
    );

    cluster.run(&["rm", "/d/.snapshot/before/h"]).expect(2).says(&["are read-only"]);
    cluster.run(&["cp", "/d/.snapshot/before/h", "/d/h2"]).ok();
    assert_eq!(cluster.content("/d/h2"), b"h");
    cluster.run(&["snapshot", "delete", "/d", "before"]).ok();
    cluster.run(&["cat", "/d/.snapshot/before/h"]).expect(2);
}

#[test]
fn a_snapshot_diff_visits_only_changed_directories() {
    let cluster = Cluster::start();
    let directories: Vec<String> = (0..200).map(|number| format!("/d/{number}/e")).collect();
    let mut mkdir = vec!["mkdir", "-p"];
    mkdir.extend(directories.iter().map(String::as_str));
    cluster.run(&mkdir).ok();
    cluster.run(&["snapshot", "create", "/d", "first"]).ok();
    cluster.store("/d/123/e/new", "new");
    cluster.run(&["snapshot", "create", "/d", "second"]).ok();
    cluster.run(&["mv", "/d/77/e", "/d/77/f"]).ok();
    let calls = || {
        let report = cluster.run(&["--json", "admin", "report"]).ok().json().remove(0);
        report["calls"].as_u64().unwrap()
    };
    for (snapshots, expected) in [
        (&["first", "second"][..], "+ 123/e/new\n"),
        (&["second"], "- 77/e/\n+ 77/f/\n"),
        (&["first"], "+ 123/e/new\n- 77/e/\n+ 77/f/\n"),
    ] {
        let before = calls();
        let diff = cluster.run(&[&["snapshot", "diff", "/d"], snapshots].concat()).ok();
        assert_eq!(diff.text(), expected);
        let needed = calls() - before;
        assert!(needed < 40, "{needed} calls to look into a few of 400 directories");
    }
}

#[test]
fn a_pattern_creates_a_snapshot_of_each_matching_directory() {
    let cluster = Cluster::start();
    for path in ["/d/a/x", "/d/b/x", "/d/file"] {
        cluster.store(path, path);
    }
    let made = cluster.run(&["snapshot", "create", "/d/*", "monday"]).expect(4);
    assert_eq!(made.text(), "/d/a/.snapshot/monday\n/d/b/.snapshot/monday\n");
    made.says(&["cannot create a snapshot of /d/file: "]);
    let listed = || {
        let listed = cluster.run(&["snapshot", "ls", "/d/?"]).ok();
        let paths = listed.text().lines().map(|line| line.rsplit(' ').next().unwrap().to_owned());
        paths.collect::<Vec<_>>()
    };
    assert_eq!(listed(), ["/d/a/.snapshot/monday", "/d/b/.snapshot/monday"]);
    cluster.run(&["snapshot", "delete", "/d/{a,b}", "monday"]).ok();
    assert_eq!(listed(), [""; 0]);
    cluster
        .run(&["snapshot", "create", "/d/x*"])
        .expect(2)
        .says(&["nothing in the cluster matches"]);
}
