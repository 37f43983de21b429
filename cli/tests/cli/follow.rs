//! Tests of `tail -f` on files that are appended to, replaced or deleted.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::{Cluster, read_all, signal};

#[test]
fn what_is_appended_is_printed_and_a_replaced_file_from_its_start() {
    let cluster = Cluster::start();
    cluster.store("/log", "1\n2\n");
    let mut command = cluster.command();
    command.args(["tail", "-f", "-s", "20ms", "-n", "1", "/log"]);
    let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let mut next = || lines.next().unwrap().unwrap();
    assert_eq!(next(), "2");
    cluster.run_with(&["append", "-", "/log"], b"3\n4\n").ok();
    assert_eq!((next(), next()), ("3".to_owned(), "4".to_owned()));
    cluster.store("/log", "another file, and a longer one\n");
    assert_eq!(next(), "another file, and a longer one");
    cluster.run(&["truncate", "8", "/log"]).ok();
    cluster.run_with(&["append", "-", "/log"], b"one\n").ok();
    assert_eq!(next(), "another one");
    signal(&process, "INT");
    assert_eq!(process.wait().unwrap().code(), Some(130));
    let said = read_all(process.stderr.take().unwrap());
    assert!(!said.contains("interrupted"), "nothing was changed: {said}");
}

#[test]
fn a_file_that_cannot_be_read_for_a_while_does_not_stop_the_others() {
    let cluster = Cluster::start();
    cluster.store("/open", "1\n");
    cluster.store("/d/closed", "1\n");
    let mut command = cluster.command();
    command.args(["--user", "bob", "tail", "-f", "-s", "20ms", "/open", "/d/closed"]);
    let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let mut said = BufReader::new(process.stderr.take().unwrap()).lines();
    let mut expect = |expected: &[&str]| {
        for line in expected {
            assert_eq!(lines.next().unwrap().unwrap(), *line);
        }
    };
    expect(&["==> /open <==", "1", "", "==> /d/closed <==", "1"]);
    for (path, closed, open) in [("/d", "700", "755"), ("/d/closed", "600", "644")] {
        cluster.run(&["chmod", closed, path]).ok();
        cluster.run_with(&["append", "-", "/d/closed"], b"2\n").ok();
        let told = said.next().unwrap().unwrap();
        assert!(told.contains("cannot read /d/closed: ") && told.contains("bob may not"), "{told}");
        cluster.run_with(&["append", "-", "/open"], b"2\n").ok();
        expect(&["", "==> /open <==", "2"]);
        cluster.run(&["chmod", open, path]).ok();
        expect(&["", "==> /d/closed <==", "2"]);
    }
    signal(&process, "INT");
    assert_eq!(process.wait().unwrap().code(), Some(130));
}

#[test]
fn tail_waits_for_a_deleted_file_to_reappear() {
    let cluster = Cluster::start();
    cluster.store("/log", "1\n");
    let mut command = cluster.command();
    command.args(["tail", "-f", "-s", "20ms", "/log"]);
    let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let mut said = BufReader::new(process.stderr.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "1");
    cluster.run(&["rm", "/log"]).ok();
    assert!(
        said.next().unwrap().unwrap().contains("/log no longer exists; waiting for it to reappear")
    );
    cluster.store("/log", "back\n");
    assert_eq!(lines.next().unwrap().unwrap(), "back");
    // Once its output is closed, `tail` exits when it tries to print the next line.
    drop(lines);
    cluster.store("/log", "nobody reads this\n");
    assert!(process.wait().unwrap().success());
}
