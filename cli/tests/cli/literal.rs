//! Names that look like patterns: brackets, `--glob` and `--literal`.

use crate::support::{Cluster, finish};

#[test]
fn with_literal_a_name_never_matches_another_file() {
    let cluster = Cluster::start();
    cluster.store("/x1.txt", "other");
    cluster.run(&["--literal", "touch", "/x[1].txt", "/a[b", "/*"]).ok();
    for _ in 0..2 {
        let mut command = cluster.command();
        command.env("DOLDAM_LITERAL", "True").args(["rm", "-f", "/x[1].txt", "/a[b", "/*"]);
        assert_eq!(finish(&mut command, b"").ok().stderr, "");
    }
    assert_eq!(cluster.run(&["ls", "/"]).ok().text(), "x1.txt\n");
    cluster.run(&["test", "--literal", "-e", "/x?.txt"]).expect(1);
    cluster.home().write("local/y1", "");
    cluster.run(&["put", "--literal", "local/y[1]", "/"]).expect(2);

    // Options that take a pattern are not affected.
    let found = cluster.run(&["find", "--literal", "/", "-name", "x*"]).ok();
    assert_eq!(found.text(), "/x1.txt\n");
    cluster.run(&["sync", "--literal", "--delete", "--exclude", "x*", "local", ":/"]).ok();
    assert_eq!(cluster.content("/x1.txt"), b"other");
}

#[test]
fn a_missing_name_with_brackets_never_stands_for_another_entry() {
    let cluster = Cluster::with_datanodes(1);
    for path in ["/all", "/x1", "/gone1", "/run1/f"] {
        cluster.store(path, "x");
    }
    cluster.home().write("l1", "");
    for line in ["mkdir /d1 /to", "snapshot create /d1 s", "rm /gone1"] {
        cluster.line(line).ok();
    }
    let state = || cluster.line("--json ls -R /").ok().json();
    let before = state();
    for line in [
        "rm /x[1]",
        "rm /x{1}",
        "rm /run[1]/*",
        "cat /x[1]",
        "ls /x[1]",
        "trash restore -f /gone[1]",
        "mv /x[1] /to",
        "cp -f /x[1] /to",
        "get -f /x[1]",
        "getmerge /x[1] -",
        "put -f l[1] /to",
        "concat /all /x[1]",
        "truncate 0 /x[1]",
        "setrep 2 /x[1]",
        "chmod 600 /x[1]",
        "chown ann /x[1]",
        "setfattr -n user.a -v 1 /x[1]",
        "quota set /d[1] --names 9",
        "defaults set /d[1] --replication 1",
        "snapshot delete /d[1] s",
        "rmdir /d[1]",
    ] {
        let finished = cluster.line(line);
        assert!(
            finished.code == Some(2) && finished.stderr.contains("--glob"),
            "{line}: {}",
            finished.stderr
        );
    }
    cluster.line("rm -f /x[1]").ok();
    cluster.line("test -e /x[1]").expect(1);
    assert_eq!(state(), before);
}

#[test]
fn brackets_match_beside_a_wildcard_and_on_request() {
    let cluster = Cluster::with_datanodes(1);
    for path in ["/x1", "/y[1]", "/run[1]/f", "/run1/f"] {
        cluster.store(path, path);
    }
    for (line, expected) in [
        ("cat /y[1]", "/y[1]"),
        (r"cat /y\[1\]", "/y[1]"),
        ("cat /run[1]/*", "/run[1]/f"),
        ("cat /x[1]*", "/x1"),
        ("cat /x{1,2}", "/x1"),
        ("cat --glob /x[0-9]", "/x1"),
        ("cat --glob /y[1]", "/y[1]"),
        ("dfs -cat /x[0-9]", "/x1"),
    ] {
        assert_eq!(cluster.line(line).ok().text(), expected, "{line}");
    }
}

#[test]
fn touch_creates_a_name_whose_brackets_are_escaped() {
    let cluster = Cluster::start();
    cluster.run(&["touch", "/done?"]).expect(2).says(&["--literal"]);
    for _ in 0..2 {
        cluster.run(&["touch", r"/done \[1\]", r"/a\b"]).ok();
    }
    let listed = cluster.run(&["--json", "ls", "/"]).ok().json();
    assert_eq!(
        listed.iter().map(|entry| &entry["path"]).collect::<Vec<_>>(),
        [r"/a\b", "/done [1]"]
    );
}
