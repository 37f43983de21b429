//! Tests that `rm` moves entries to the trash, and that `trash` lists, restores and permanently deletes them.

use crate::support::Cluster;

#[test]
fn restore_returns_the_most_recent_deletion_first() {
    let cluster = Cluster::start();
    for content in ["old", "new"] {
        cluster.store("/d/a", content);
        cluster.run(&["rm", "/d/a"]).ok();
    }
    cluster.run(&["rm", "-r", "/d"]).ok();
    assert_eq!(cluster.run(&["ls", "/"]).ok().text(), "");
    assert_eq!(cluster.run(&["ls", "-a", "/"]).ok().text(), ".trash/\n");
    let listed = cluster.run(&["--json", "trash", "ls"]).ok().json();
    let paths: Vec<&str> = listed.iter().map(|entry| entry["path"].as_str().unwrap()).collect();
    assert_eq!(paths, ["/d/a", "/d/a", "/d"]);
    assert_eq!(listed[0]["bytes"], 3);

    cluster.run(&["trash", "restore", "/d/a"]).ok();
    assert_eq!(cluster.content("/d/a"), b"new");
    let older = listed[0]["trash_path"].as_str().unwrap();
    cluster.run(&["trash", "restore", older]).expect(2).says(&["/d/a", "already exists", "-f"]);
    cluster.run(&["trash", "restore", "-f", older]).ok();
    assert_eq!(cluster.content("/d/a"), b"old");
    cluster.run(&["trash", "restore", "/d/a"]).expect(2).says(&["/d/a is not in your trash"]);
}

#[test]
fn part_of_a_deleted_directory_can_be_restored() {
    let cluster = Cluster::start();
    cluster.store("/d/e/a", "a");
    cluster.store("/d/b", "b");
    cluster.run(&["rm", "-r", "/d"]).ok();
    assert_eq!(cluster.run(&["--json", "trash", "ls"]).ok().json()[0]["bytes"], 2);
    cluster.run(&["trash", "restore", "/d/e"]).ok();
    assert_eq!(cluster.run(&["ls", "-R", "/"]).ok().text(), "/d/\n/d/e/\n/d/e/a\n");
}

#[test]
fn a_pattern_restores_the_latest_deletion_of_each_match() {
    let cluster = Cluster::start();
    for (path, content) in [("/a.gz", "old"), ("/a.gz", "a"), ("/b.gz", "b"), ("/c.txt", "c")] {
        cluster.store(path, content);
        cluster.run(&["rm", path]).ok();
    }
    cluster.run(&["trash", "restore", "/*.gz"]).ok();
    assert_eq!(cluster.run(&["ls", "/"]).ok().text(), "a.gz\nb.gz\n");
    assert_eq!(cluster.content("/a.gz"), b"a", "the last deletion counts");
    cluster.run(&["trash", "restore", "/*.zip"]).expect(2).says(&["/*.zip is not in your trash"]);
}

#[test]
fn a_directory_is_restored_before_files_deleted_from_it() {
    let cluster = Cluster::start();
    cluster.store("/d/a", "a");
    cluster.run(&["rm", "/d/a"]).ok();
    cluster.store("/d/b", "b");
    cluster.run(&["rm", "-r", "/d"]).ok();
    cluster.run(&["trash", "restore", "/**"]).ok();
    assert_eq!(cluster.run(&["ls", "-R", "/"]).ok().text(), "/d/\n/d/a\n/d/b\n");
}

#[test]
fn restoring_a_directory_reports_what_was_deleted_from_it_before() {
    let cluster = Cluster::start();
    for name in ["/d/a", "/d/b", "/d-e"] {
        cluster.store(name, "content");
    }
    cluster.run(&["rm", "/d/a", "/d-e"]).ok();
    cluster.run(&["rm", "-r", "/d"]).ok();
    cluster.run(&["trash", "restore", "/d"]).ok().says(&["still has 1 entry", "trash ls"]);
    assert_eq!(cluster.run(&["ls", "-R", "/"]).ok().text(), "/d/\n/d/b\n");
}

#[test]
fn the_trash_is_left_out_unless_it_is_named() {
    let cluster = Cluster::start();
    cluster.store("/a", "a");
    cluster.store("/b", "b");
    cluster.run(&["rm", "/a"]).ok();
    assert_eq!(cluster.run(&["find", "/", "-type", "f"]).ok().text(), "/b\n");
    assert_eq!(cluster.run(&["--json", "du", "-s", "/"]).ok().json()[0]["bytes"], 1);
    let counted = &cluster.run(&["--json", "count", "/"]).ok().json()[0];
    assert_eq!((&counted["directories"], &counted["files"]), (&1.into(), &1.into()));
    cluster.run(&["rm", "-r", "/*"]).ok();
    let found = cluster.run(&["find", "/.trash", "-type", "f"]).ok();
    assert_eq!(found.text().lines().count(), 2);
}

#[test]
fn rm_deletes_permanently_if_the_trash_is_skipped_disabled_or_holds_the_path() {
    let cluster = Cluster::start();
    let is_empty = || cluster.run(&["trash", "ls"]).ok().text().is_empty();
    cluster.store("/a", "a");
    cluster.run(&["rm", "--skip-trash", "/a"]).ok();
    assert!(is_empty());
    let config = cluster.home().write("no-trash.toml", "[client]\ntrash = false\n");
    cluster.store("/a", "a");
    cluster.run(&["--config", config.to_str().unwrap(), "rm", "/a"]).ok();
    assert!(is_empty());
    for _ in 0..2 {
        cluster.store("/a", "a");
        let moved = cluster.run(&["--json", "rm", "/a"]).ok().json();
        assert!(!is_empty());
        cluster.run(&["rm", moved[0]["trash_path"].as_str().unwrap()]).ok();
        assert!(is_empty(), "what is deleted in the trash is gone");
    }
}

#[test]
fn each_user_has_a_trash_and_empties_it() {
    let cluster = Cluster::start();
    for user in ["ann", "ben"] {
        cluster.run_with(&["--user", user, "put", "-", "/a"], user.as_bytes()).ok();
        cluster.run(&["--user", user, "rm", "/a"]).ok();
    }
    cluster.run(&["--user", "ann", "trash", "empty", "--older-than", "1h"]).ok();
    assert_eq!(cluster.run(&["--user", "ann", "trash", "ls"]).ok().text().lines().count(), 1);
    cluster.run(&["--user", "ann", "trash", "empty"]).ok();
    assert_eq!(cluster.run(&["--user", "ann", "trash", "ls"]).ok().text(), "");
    cluster.run(&["--user", "ben", "trash", "restore", "/a"]).ok();
    assert_eq!(cluster.content("/a"), b"ben");
    cluster.run(&["--user", "eve", "trash", "empty"]).ok();
}
