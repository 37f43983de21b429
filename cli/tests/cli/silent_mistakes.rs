//! Tests of unusual arguments and files that are easy to misinterpret. Each must be honoured or rejected, never
//! silently ignored.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::{Duration, UNIX_EPOCH};

use crate::support::{Cluster, noise};

#[test]
fn every_spelling_of_an_exclude_protects_its_directory_or_is_refused() {
    let cluster = Cluster::start();
    cluster.store("/remote/a", "a");
    let notes = cluster.home().write("here/private/notes", "mine");
    let absolute = cluster.home().path("here/private").canonicalize().unwrap();
    let absolute = absolute.to_str().unwrap();
    for (pattern, code) in [
        ("./private", 0),
        ("./private/.", 0),
        ("../here/private", 2),
        (absolute, 2),
        ("/remote/private", 2),
        (".", 2),
    ] {
        cluster.run(&["sync", "--delete", "--exclude", pattern, ":/remote", "here"]).expect(code);
        assert!(notes.exists(), "{pattern}");
    }
}

#[test]
fn a_uri_never_becomes_a_local_directory() {
    let cluster = Cluster::start();
    cluster.store("/remote/a", "a");
    for command in ["sync", "get", "getmerge"] {
        let target = cluster.home().path(command);
        cluster
            .run(&[command, ":/remote", "s3a://bucket/copy"])
            .expect(2)
            .says(&["a URI is not a local path"]);
        cluster.run(&[command, ":/remote", &format!("file://{}", target.display())]).ok();
        assert!(target.exists());
    }
    for uri in ["hdfs://127.0.0.1:1/copy", "hdfs:/copy"] {
        cluster.run(&["get", "/remote", uri]).expect(2).says(&["a URI is not a local path"]);
        cluster.run(&["sync", ":/remote", uri]).expect(2).says(&["both cluster paths"]);
    }
    assert!(!cluster.home().path("hdfs:").exists() && !cluster.home().path("file:").exists());
}

#[test]
fn a_file_with_content_but_no_size_is_not_stored_as_empty() {
    let cluster = Cluster::start();
    cluster.run(&["put", "/proc/version", "/version"]).expect(2).says(&["size of 0", "put -"]);
    cluster.run(&["test", "-e", "/version"]).expect(1);
}

#[test]
fn a_time_before_1970_does_not_make_a_changed_file_up_to_date() {
    let cluster = Cluster::start();
    for (content, seconds) in [("old", 20), ("new", 10)] {
        let file = File::open(cluster.home().write("tree/file", content)).unwrap();
        file.set_modified(UNIX_EPOCH - Duration::from_secs(seconds)).unwrap();
        cluster.run(&["sync", "tree", ":/tree"]).ok();
        assert_eq!(cluster.content("/tree/file"), content.as_bytes());
    }
}

#[test]
fn sync_says_when_it_skips_deletions() {
    let cluster = Cluster::start();
    cluster.store("/tree/old", "old");
    cluster.home().write("tree/new", "new");
    symlink("nowhere", cluster.home().path("tree/.lock")).unwrap();
    cluster
        .run(&["sync", "--delete", "tree", ":/tree"])
        .says(&["--delete stopped", "kept 1 entry"]);
    assert_eq!(cluster.content("/tree/old"), b"old");
}

#[test]
fn a_replaced_local_file_keeps_its_permissions() {
    let cluster = Cluster::start();
    cluster.store("/tree/key", "new secret");
    for (line, mode) in [
        ("get -f /tree/key tree/key", 0o600),
        ("getmerge -f /tree tree/key", 0o640),
        ("sync :/tree tree", 0o700),
    ] {
        let file = cluster.home().write("tree/key", "old");
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        cluster.run(&line.split(' ').collect::<Vec<_>>()).ok();
        assert_eq!(fs::read(&file).unwrap(), b"new secret");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, mode, "{line}");
    }
}

#[test]
fn a_replaced_cluster_file_keeps_its_group_and_gains_no_readers() {
    let cluster = Cluster::start();
    let content = noise(1, 200_000);
    cluster.home().write("tree/key", &content);
    cluster.store("/public", &content);
    let resumable = "put -f --resume --block-size 64KiB tree/key /tree/key";
    for line in
        ["put -f tree/key /tree/key", resumable, "sync tree :/tree", "cp -f /public /tree/key"]
    {
        cluster.store("/tree/key", "old");
        cluster.run(&["chmod", "640", "/tree/key"]).ok();
        cluster.run(&["chgrp", "auditors", "/tree/key"]).ok();
        cluster.run(&line.split(' ').collect::<Vec<_>>()).ok();
        assert!(cluster.content("/tree/key") == content, "{line}");
        assert_eq!(
            cluster.run(&["--json", "stat", "/tree/key"]).json()[0]["group"],
            "auditors",
            "{line}"
        );
        cluster.run(&["--user", "stranger", "cat", "/tree/key"]).expect(5);
    }
}
