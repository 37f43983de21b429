//! Tests of the entries that `ls` lists, and of its output formats.

use std::io::Read;
use std::process::Stdio;

use crate::support::terminal::Terminal;
use crate::support::{Cluster, finish, signal};

#[test]
fn names_come_in_byte_order_and_directories_with_a_slash() {
    let cluster = Cluster::start();
    assert_eq!(cluster.run(&["ls"]).ok().text(), "");
    for path in ["/d/b", "/d/a", "/d/sub/x", "/d/Z", "/d/ü"] {
        cluster.store(path, path);
    }
    assert_eq!(cluster.run(&["ls", "/"]).ok().text(), "d/\n");
    assert_eq!(cluster.run(&["ls", "/d"]).ok().text(), "Z\na\nb\nsub/\nü\n");
    assert_eq!(cluster.run(&["ls", "/d/a"]).ok().text(), "/d/a\n");
    assert_eq!(cluster.run(&["ls", "-d", "/d"]).ok().text(), "/d/\n");
    assert_eq!(cluster.run(&["ls", "/d/?"]).ok().text(), "/d/Z\n/d/a\n/d/b\n/d/ü\n");
    assert_eq!(
        cluster.run(&["ls", "/d/a", "/d/sub", "/d"]).ok().text(),
        "/d/a\n\n/d/sub:\nx\n\n/d:\nZ\na\nb\nsub/\nü\n"
    );
    assert_eq!(
        cluster.run(&["ls", "-R", "/"]).ok().text(),
        "/d/\n/d/Z\n/d/a\n/d/b\n/d/sub/\n/d/sub/x\n/d/ü\n"
    );
}

#[test]
fn long_listings_show_permissions_replication_owner_size_and_time() {
    let cluster = Cluster::start();
    cluster.store("/d/file", vec![0; 1536]);
    cluster.run(&["mkdir", "/d/sub"]).ok();
    let long = cluster.run(&["ls", "-l", "/d"]).ok();
    let lines: Vec<Vec<&str>> =
        long.text().lines().map(|line| line.split_whitespace().collect()).collect();
    let owner = &cluster.run(&["--json", "stat", "/d/file"]).ok().json()[0]["owner"];
    assert_eq!(lines[0][..2], ["-rw-r--r--", "3"], "{lines:?}");
    assert_eq!(lines[0][2], owner, "{lines:?}");
    assert_eq!(lines[0][3..5], ["supergroup", "1536"], "{lines:?}");
    assert!(lines[0][5].starts_with("20") && lines[0][6].ends_with('Z'), "{lines:?}");
    assert_eq!(lines[0][7], "file", "{lines:?}");
    assert_eq!((lines[1][0], lines[1][7]), ("drwxr-xr-x", "sub/"), "{lines:?}");
    assert!(cluster.run(&["ls", "-lh", "/d"]).ok().text().contains(" 1.5 KiB "));
}

#[test]
fn json_has_whole_paths_and_numbers() {
    let cluster = Cluster::start();
    cluster.store("/d/file", "1234");
    cluster.run(&["mkdir", "/d/sub"]).ok();
    let entries = cluster.run(&["ls", "/d", "--json"]).ok().json();
    assert_eq!(entries.len(), 2);
    assert_eq!(entries[0]["path"], "/d/file");
    assert_eq!(entries[0]["kind"], "file");
    assert_eq!(entries[0]["bytes"], 4);
    assert_eq!(entries[0]["replication"], 3);
    assert_eq!(entries[0]["block_bytes"], 128 << 20);
    assert_eq!(entries[0]["durability"], "all");
    assert_eq!(entries[0]["digest"], blake3::hash(b"1234").to_string());
    assert!(entries[0]["modified_ms"].as_u64().unwrap() > 1_700_000_000_000);
    assert!(entries[0]["inode"].as_u64().unwrap() > 1);
    assert_eq!(entries[1]["kind"], "directory");
    assert!(entries[1].get("digest").is_none());
}

#[test]
fn missing_paths_are_reported_and_the_others_are_listed() {
    let cluster = Cluster::start();
    cluster.store("/a", "");
    cluster.run(&["ls", "/missing"]).expect(2).says(&["doldam: ls: cannot list /missing", "help:"]);
    let listed = cluster.run(&["ls", "/missing", "/a"]).expect(4);
    assert_eq!(listed.text(), "/a\n");
    cluster.run(&["ls", "/*.none"]).expect(2).says(&["nothing in the cluster matches"]);
    let failed = cluster.run(&["--json", "ls", "/missing"]).expect(2);
    let error: serde_json::Value = serde_json::from_str(&failed.stderr).unwrap();
    assert_eq!(error["error"], "cannot list /missing");
    assert_eq!(error["causes"], serde_json::json!(["no such file or directory"]));
}

#[test]
fn directories_are_coloured_on_a_terminal_unless_no_color_is_set() {
    let cluster = Cluster::start();
    cluster.run(&["mkdir", "/d"]).ok();
    let shown = |variable: &str| {
        let mut command = cluster.command();
        command.args(["ls", "/"]).env(variable, "1");
        Terminal::start(command).finish().ok().text().to_owned()
    };
    assert_eq!(shown("ANY_OTHER"), "\x1b[1;34md\x1b[0m/\r\n");
    assert_eq!(shown("NO_COLOR"), "d/\r\n");
}

/// Creates files whose paths together exceed a pipe's buffer. Returns a pattern that matches them, and the sorted
/// paths.
fn many_long_paths(cluster: &Cluster) -> (String, Vec<String>) {
    let directory = format!("/{}", "d".repeat(250)).repeat(15);
    cluster.run(&["mkdir", "-p", &directory]).ok();
    let paths: Vec<_> = (0..100).map(|index| format!("{directory}/{index:04}")).collect();
    finish(cluster.command().arg("touch").args(&paths), &[]).ok();
    (format!("{directory}/*"), paths)
}

#[test]
fn a_large_listing_is_sorted_in_a_temporary_file_or_fails_without_output() {
    let cluster = Cluster::start();
    let (pattern, paths) = many_long_paths(&cluster);
    // Repeating the pattern 27 times yields about 10 MB of paths to sort.
    let long = [&["ls", "-r"][..], &[pattern.as_str(); 27]].concat();
    let expected = paths.iter().rev().cycle().take(27 * paths.len());
    assert!(cluster.run(&long).ok().text().lines().eq(expected));

    let without_room = |arguments: &[&str]| {
        finish(cluster.command().env("TMPDIR", "/nowhere").args(arguments), &[])
    };
    without_room(&["ls", "-r", &pattern]).ok();
    let refused = without_room(&long).says(&["cannot sort", "TMPDIR", "/nowhere"]);
    assert_ne!(refused.code, Some(0));
    assert_eq!(refused.text(), "");
}

#[test]
fn an_interrupt_ends_a_command_whose_only_thread_waits_for_a_reader() {
    let cluster = Cluster::start();
    let (pattern, _) = many_long_paths(&cluster);
    let mut command = cluster.command();
    // After sorting, `ls` prints without yielding to the async runtime. Ctrl-C must still stop it, even with a single
    // thread.
    command.args(["--threads", "1", "ls", "-r", &pattern]).stdout(Stdio::piped());
    let mut process = command.spawn().unwrap();
    process.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    signal(&process, "INT");
    assert_eq!(process.wait().unwrap().code(), Some(130));
}
