//! Tests of `append` and `truncate`, which extend and shorten files in place.

use std::io::Write;
use std::process::Stdio;

use crate::support::terminal::Terminal;
use crate::support::{Cluster, interrupt, noise, runs_until};

#[test]
fn files_and_standard_input_are_added_in_order_and_the_digest_is_that_of_the_whole() {
    let cluster = Cluster::start();
    let content = noise(1, 300_000);
    cluster.run_with(&["put", "--block-size", "64KiB", "-", "/a"], &content[..100_000]).ok();
    let home = crate::support::Home::new();
    let first = home.write("first", &content[100_000..150_000]);
    let last = home.write("last", &content[250_000..]);
    let arguments = ["append", first.to_str().unwrap(), "-", last.to_str().unwrap(), "/a"];
    let appended = cluster.run_with(&arguments, &content[150_000..250_000]).ok();
    let digest = blake3::hash(&content).to_string();
    assert!(appended.text().starts_with("appended to /a: "), "{}", appended.text());
    assert!(appended.text().contains(&digest), "{}", appended.text());
    assert!(cluster.run(&["cat", "/a"]).ok().stdout == content);

    let record = &cluster.run_with(&["--json", "append", "-", "/a"], b"more").ok().json()[0];
    assert_eq!((&record["appended_bytes"], &record["bytes"]), (&4.into(), &300_004.into()));
    let stat = &cluster.run(&["--json", "stat", "/a"]).ok().json()[0];
    assert_eq!(stat["digest"], record["digest"]);
    assert_eq!(stat.get("being_written"), None);
    assert_eq!(cluster.run_with(&["-q", "append", "-", "/a"], b"x").ok().text(), "");
}

#[test]
fn an_invalid_append_changes_nothing_and_is_explained() {
    let cluster = Cluster::start();
    cluster.store("/a", "hello");
    let home = crate::support::Home::new();
    let good = home.write("good", "more");
    std::fs::create_dir(home.path("directory")).unwrap();
    let good = good.to_str().unwrap();
    let directory = home.path("directory");
    let missing = home.path("missing");
    for (arguments, said) in [
        (["append", good, directory.to_str().unwrap(), "/a"], "is a directory"),
        (["append", good, missing.to_str().unwrap(), "/a"], "cannot read"),
        (["append", "-", "-", "/a"], "only once"),
        (["append", good, good, "/none"], "doldam put"),
        (["append", good, good, "/"], "cannot append to /"),
    ] {
        cluster.run(&arguments).expect(2).says(&[said]);
    }
    assert_eq!(cluster.run(&["cat", "/a"]).ok().text(), "hello");
}

#[test]
fn truncate_shortens_files_and_refuses_to_extend_them() {
    let cluster = Cluster::start();
    let content = noise(2, 200_000);
    for path in ["/a", "/b"] {
        cluster.run_with(&["put", "--block-size", "64KiB", "-", path], &content).ok();
    }
    cluster.run(&["truncate", "100KiB", "/a", "/b"]).ok();
    assert!(cluster.run(&["cat", "/b"]).ok().stdout == content[..102_400]);
    let record = &cluster.run(&["--json", "truncate", "65536", "/a"]).ok().json()[0];
    assert_eq!((&record["previous_bytes"], &record["bytes"]), (&102_400.into(), &65_536.into()));
    assert_eq!(record["digest"], blake3::hash(&content[..65_536]).to_string());
    cluster
        .run(&["truncate", "65537", "/a"])
        .expect(2)
        .says(&["cannot truncate /a", "doldam stat"]);
    cluster.run(&["truncate", "0", "/"]).expect(2).says(&["is a directory"]);
    cluster.run(&["truncate", "0", "/a", "/none"]).expect(4).says(&["/none"]);
    assert_eq!(cluster.run(&["cat", "/a"]).ok().text(), "");
    assert!(cluster.run(&["cat", "/b"]).ok().stdout == content[..102_400]);
}

#[test]
fn a_file_open_for_append_is_marked_and_refuses_other_writers() {
    let cluster = Cluster::start();
    cluster.store("/a", "hello");
    let mut command = cluster.command();
    command.args(["append", "-", "/a"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut writer = command.spawn().unwrap();
    // `ls` shows the writer's lease as soon as `append` has opened the file.
    let written = |line: &str| line.contains("(being written)");
    runs_until(&mut writer, || written(cluster.run(&["ls", "-l", "/"]).ok().text()));
    let stat = cluster.run(&["stat", "/a"]).ok();
    assert!(stat.text().contains("state        being written"), "{}", stat.text());
    let other = cluster.run_with(&["append", "-", "/a"], b"other");
    other.expect(2).says(&["cannot append to /a", "wait for the other writer"]);
    drop(writer.stdin.take());
    assert!(writer.wait().unwrap().success());
    assert!(!written(cluster.run(&["ls", "-l", "/"]).ok().text()));
}

#[test]
fn an_interrupted_append_leaves_the_file_unchanged_and_releases_the_lease() {
    let cluster = Cluster::start();
    cluster.store("/a", "old");
    let mut command = cluster.command();
    let piped = command.args(["append", "-", "/a"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut process = piped.spawn().unwrap();
    let mut stdin = process.stdin.take().unwrap();
    // This exceeds the pipe's buffer, so once the write returns, the command has started up and is reading its input.
    stdin.write_all(&noise(3, 4 << 20)).unwrap();
    let said = interrupt(process);
    assert!(said.contains("interrupted: 0 of 1 file done"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    assert_eq!(cluster.content("/a"), b"old");
    cluster.run_with(&["append", "-", "/a"], b" and new").ok();
    assert_eq!(cluster.content("/a"), b"old and new");
}

#[test]
fn a_terminal_shows_how_much_there_is_to_append() {
    let cluster = Cluster::start();
    cluster.store("/a", "a");
    cluster.home().write("more", noise(4, 3 << 20));
    let mut command = cluster.command();
    command.args(["append", "more", "/a"]);
    let shown = Terminal::start(command).finish().ok();
    assert!(shown.text().contains("/3.00 MiB"), "{:?}", shown.text());
}
