//! Tests of `getmerge`, `text` and other commands familiar from HDFS.

use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::process::Stdio;

use crate::support::stalled::Stalled;
use crate::support::{Cluster, interrupt, runs_until};

#[test]
fn several_files_become_one() {
    let cluster = Cluster::start();
    let home = cluster.home();
    for (path, content) in
        [("/d/b", "2"), ("/d/a", "1"), ("/d/c", ""), ("/d/sub/x", "no"), ("/e", "3")]
    {
        cluster.store(path, content);
    }
    cluster.store("/d/.z.doldam-part", "what a `put` has left unfinished");
    let merged = cluster.run(&["getmerge", "/d", "/e", "all"]).ok();
    assert_eq!(merged.text(), "merged 4 files into all: 3 B\n");
    assert_eq!(std::fs::read(home.path("all")).unwrap(), b"123");
    cluster.run(&["get", "/e", "one"]).ok();
    let permissions = |name: &str| home.path(name).metadata().unwrap().permissions();
    assert_eq!(permissions("all"), permissions("one"), "as the umask says");
    let lines = |arguments: &[&str]| cluster.run(arguments).ok().text().to_owned();
    assert_eq!(lines(&["getmerge", "-nl", "/d", "-"]), "1\n2\n\n");
    assert_eq!(lines(&["getmerge", "-nl", "-skip-empty-file", "/d", "-"]), "1\n2\n");
    cluster.run(&["getmerge", "/e", "all"]).expect(2).says(&["all", "exists"]);
    cluster.run(&["getmerge", "/missing", "/e", "new"]).expect(2).says(&["/missing"]);
    assert!(!home.path("new").exists());
    cluster.run(&["getmerge", "-f", "/e", "all"]).ok();
    assert_eq!(std::fs::read(home.path("all")).unwrap(), b"3");
}

#[test]
fn only_a_regular_file_is_replaced_and_links_to_it_stay() {
    let cluster = Cluster::start();
    let home = cluster.home();
    cluster.store("/a", "new");
    home.write("directory/file", "old");
    symlink("directory/file", home.path("link")).unwrap();
    let _socket = UnixListener::bind(home.path("socket")).unwrap();
    cluster.run(&["getmerge", "-f", "/a", "link"]).ok();
    assert!(home.path("link").is_symlink());
    assert_eq!(std::fs::read(home.path("directory/file")).unwrap(), b"new");
    for target in ["socket", "directory"] {
        let refused = cluster.run(&["getmerge", "-f", "/a", target]).expect(2);
        refused.says(&[target, "not a regular file"]);
    }
    assert!(!home.path("socket").is_file());
}

#[test]
fn an_interrupted_getmerge_leaves_no_file_and_prints_a_warning() {
    let stalled = Stalled::start();
    let arguments = ["getmerge", "--nl", "/empty", "/a", "into/all"];
    let mut process = stalled.begin(&arguments);
    // The datanode is paused, so the only output is the newline that follows the empty file.
    runs_until(&mut process, || stalled.begun()[0].metadata().unwrap().len() > 0);
    let said = interrupt(process);
    assert!(said.starts_with("doldam: getmerge: warning: interrupted: "), "{said}");
    assert_eq!(stalled.begun(), [] as [std::path::PathBuf; 0]);
}

#[test]
fn text_decompresses_files_and_refuses_unsupported_formats() {
    let cluster = Cluster::start();
    let mut gzip = std::process::Command::new("gzip");
    let mut gzip = gzip.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    std::io::Write::write_all(&mut gzip.stdin.take().unwrap(), b"packed\n").unwrap();
    cluster.store("/a", gzip.wait_with_output().unwrap().stdout);
    cluster.store("/b", "plain\n");
    assert_eq!(cluster.run(&["text", "/a", "/b"]).ok().text(), "packed\nplain\n");
    cluster.store("/c", b"\x1f\x8bnot gzip at all");
    cluster.run(&["text", "/c"]).expect(2).says(&["cannot decompress /c", "doldam cat"]);
    cluster.store("/d", b"BZh91AY&SY and so on");
    let refused = cluster.run(&["text", "/d"]).expect(2);
    assert_eq!(refused.text(), "");
    refused
        .says(&["cannot decompress /d: it is compressed with bzip2", "doldam cat FILE | bzip2 -d"]);
}

#[test]
fn only_empty_directories_are_deleted_by_rmdir() {
    let cluster = Cluster::start();
    cluster.run(&["mkdir", "-p", "/empty", "/full/x"]).ok();
    cluster.store("/file", "");
    cluster.run(&["rmdir", "/full"]).expect(2).says(&["/full", "directory not empty"]);
    cluster.run(&["rmdir", "/file"]).expect(2).says(&["it is a file"]);
    cluster.run(&["rmdir", "--ignore-fail-on-non-empty", "/empty", "/full"]).ok();
    cluster.run(&["mkdir", "-p", "/full/y/z"]).ok();
    cluster.run(&["rmdir", "/full/*"]).expect(4).says(&["/full/y", "directory not empty"]);
    cluster.run(&["rmdir", "/full/y/z", "/full/y"]).ok();
    assert_eq!(cluster.run(&["ls", "/"]).ok().text(), "file\nfull/\n");
}

#[test]
fn listings_are_sorted_as_asked_for_and_show_live_replicas() {
    let cluster = Cluster::start();
    for (path, content, time) in
        [("/d/a", "22", "2026-01-02"), ("/d/b", "1", "2026-01-03"), ("/d/c", "333", "2026-01-01")]
    {
        cluster.store(path, content);
        cluster.run(&["touch", "-t", time, path]).ok();
    }
    let names = |options: &str| cluster.run(&["ls", options, "/d"]).ok().text().replace('\n', "");
    assert_eq!([names("-t"), names("-S"), names("-r"), names("-rt")], ["bac", "cab", "cba", "cab"]);
    cluster.store("/e/largest", "4444");
    let below = cluster.run(&["ls", "-RS", "/"]).ok();
    assert_eq!(below.text(), "/d/\n/d/c\n/d/a\n/d/b\n/e/\n/e/largest\n", "each by itself");
    let long = cluster.run(&["ls", "--live", "/d/a"]).ok();
    assert!(long.text().contains(" 3/3 "), "{}", long.text());
    let stated = cluster.run(&["stat", "--format", "%b %n %y", "/d/a"]).ok();
    assert_eq!(stated.text(), "2 a 2026-01-02 00:00:00Z\n");
}

#[test]
fn files_that_are_fetched_ahead_keep_their_order() {
    let cluster = Cluster::start();
    let tree = cluster.home().path("tree");
    std::fs::create_dir(&tree).unwrap();
    let content =
        |number: usize| format!("{number:03}").repeat([1, 0, 30_000, 100_000][number % 4]);
    for number in 0..80 {
        std::fs::write(tree.join(format!("{number:03}")), content(number)).unwrap();
    }
    cluster.run(&["put", "tree", "/d"]).ok();
    let all: String = (0..80).map(content).collect();
    for command in [&["getmerge", "/d", "-"][..], &["cat", "/d/*"]] {
        assert!(cluster.run(command).ok().text() == all, "{command:?}");
    }
}
