//! Tests that `cp` makes identical, independent copies.

use crate::support::stalled::Stalled;
use crate::support::{Cluster, interrupt, noise};

#[test]
fn a_copy_has_the_content_and_the_layout_of_its_source() {
    let cluster = Cluster::start();
    let content = noise(1, 300_000);
    let options = ["--replication", "2", "--block-size", "64KiB"];
    let put = [&["put"], &options[..], &["-", "/a"]].concat();
    cluster.run_with(&put, &content).ok();
    cluster.run(&["cp", "/a", "/b"]).ok();
    assert!(cluster.content("/b") == content);
    let status = &cluster.run(&["--json", "stat", "/b"]).ok().json()[0];
    assert_eq!((&status["replication"], &status["block_bytes"]), (&2.into(), &65_536.into()));
    cluster.run(&["rm", "/a"]).ok();
    assert!(cluster.content("/b") == content);
    cluster.run(&["cp", "--replication", "1", "/b", "/c"]).ok();
    assert_eq!(cluster.run(&["--json", "stat", "/c"]).ok().json()[0]["replication"], 1);
}

#[test]
fn a_copy_may_have_a_different_block_size_than_its_source() {
    let cluster = Cluster::start();
    let content = noise(2, 500_000);
    cluster.run_with(&["put", "--block-size", "128KiB", "-", "/a"], &content).ok();
    cluster.run_with(&["put", "-", "/empty"], b"").ok();
    for (size, target) in [("64KiB", "/small"), ("1MiB", "/large")] {
        let copied = cluster.run(&["--json", "cp", "--block-size", size, "/a", target]).ok().json();
        assert_eq!(copied[0]["digest"], blake3::hash(&content).to_hex().as_str());
        assert!(cluster.content(target) == content);
    }
    cluster.run(&["cp", "/empty", "/empty too"]).ok();
    assert_eq!(cluster.content("/empty too"), b"");
    cluster.run(&["fsck", "/"]).ok();
}

#[test]
fn a_tree_is_copied_on_request() {
    let cluster = Cluster::start();
    for path in ["/t/a", "/t/sub/b"] {
        cluster.store(path, path);
    }
    cluster.run(&["mkdir", "/t/empty"]).ok();
    cluster.run(&["cp", "/t", "/u"]).expect(2).says(&["it is a directory", "add -r"]);
    let copied = cluster.run(&["cp", "-r", "/t", "/u"]).ok();
    assert!(copied.text().starts_with("copied 2 files, "), "{}", copied.text());
    assert_eq!(
        cluster.run(&["ls", "-R", "/u"]).ok().text(),
        "/u/a\n/u/empty/\n/u/sub/\n/u/sub/b\n"
    );
    assert_eq!(cluster.content("/u/sub/b"), b"/t/sub/b");
    cluster.run(&["cp", "-r", "/t", "/u"]).ok();
    assert_eq!(cluster.content("/u/t/a"), b"/t/a");
    cluster.run(&["cp", "-r", "/t", "/t/sub"]).expect(2).says(&["into itself"]);
}

#[test]
fn a_copied_tree_is_as_private_as_its_source_and_has_only_whole_files() {
    let cluster = Cluster::start();
    cluster.store("/t/private/f", "f");
    cluster.store("/t/private/.g.doldam-part", "what a `put` has left unfinished");
    cluster.store("/t/read-only/h", "h");
    cluster.run(&["chmod", "700", "/t/private"]).ok();
    cluster.run(&["chmod", "550", "/t/read-only"]).ok();
    cluster.run(&["cp", "-r", "/t", "/u"]).ok();
    let copied = cluster.run(&["--json", "ls", "-R", "/u"]).ok().json();
    let copied: Vec<String> =
        copied.iter().map(|it| format!("{} {}", it["path"], it["permissions"])).collect();
    assert_eq!(
        copied,
        [
            r#""/u/private" "0700""#,
            r#""/u/private/f" "0644""#,
            r#""/u/read-only" "0750""#,
            r#""/u/read-only/h" "0644""#,
        ]
    );
}

#[test]
fn cp_overwrites_only_with_force() {
    let cluster = Cluster::start();
    cluster.store("/a", "a");
    cluster.store("/b", "b");
    cluster.run(&["cp", "/a", "/b"]).expect(2).says(&["/b", "already exists"]);
    assert_eq!(cluster.content("/b"), b"b");
    cluster.run(&["cp", "-f", "/a", "/b"]).ok();
    assert_eq!(cluster.content("/b"), b"a");
    cluster.run(&["cp", "-f", "/a", "/a"]).expect(2).says(&["itself"]);
    // With several sources, the target must be a directory, even if only one of the sources can be copied.
    for path in ["/d/c", "/d/sub/e"] {
        cluster.store(path, path);
    }
    let refused = cluster.run(&["cp", "-f", "/d/*", "/b"]).expect(2);
    refused.says(&["/d/sub: it is a directory", "/b is a file, but a directory is required"]);
    assert_eq!(cluster.content("/b"), b"a");
    cluster.run(&["mkdir", "/new"]).ok();
    cluster.run(&["cp", "/a", "/none", "/new/"]).expect(4).says(&["/none"]);
    // A source must not overwrite another source that the same command has just copied.
    cluster.store("/e/a", "other");
    for sources in [&["/a", "/e/a"][..], &["/a", "/e/*"]] {
        let refused = cluster.run(&[&["cp", "-f"], sources, &["/new/"]].concat()).expect(4);
        refused.says(&["cannot copy /e/a to /new/a: /a has the same destination"]);
        assert_eq!(cluster.content("/new/a"), b"a");
    }
}

#[test]
fn an_interrupted_recursive_copy_leaves_no_file_and_reserves_no_path() {
    let stalled = Stalled::start();
    stalled.run(&["mkdir", "/d"]).ok();
    stalled.run(&["mv", "/a", "/d"]).ok();
    let before = stalled.names();
    // The command creates two entries, the directory and the unfinished file, and then waits for the datanode.
    let copy = ["cp", "-r", "/d", "/copy"];
    let has_begun = || stalled.has_client() && stalled.names() == before + 2;
    let said = interrupt(stalled.begin_until(&copy, has_begun));
    assert!(said.contains("interrupted: 0 of 1 file done"), "{said}");
    assert_eq!(stalled.run(&["ls", "-R", "/copy"]).ok().text(), "");
    assert_eq!(stalled.names(), before + 1);
}

#[test]
fn a_copy_has_the_configured_durability_or_else_that_of_its_source() {
    let cluster = Cluster::start();
    cluster.run_with(&["put", "--durability", "memory", "-", "/a"], b"a").ok();
    cluster.home().write("durable.toml", "[client]\ndurability = 'all'\n");
    cluster.run(&["cp", "/a", "/plain"]).ok();
    cluster.run(&["--config", "durable.toml", "cp", "/a", "/configured"]).ok();
    cluster.run(&["--config", "durable.toml", "cp", "--durability", "one", "/a", "/typed"]).ok();
    for (path, durability) in [("/plain", "memory"), ("/configured", "all"), ("/typed", "one")] {
        assert_eq!(cluster.run(&["--json", "stat", path]).ok().json()[0]["durability"], durability);
    }
}
