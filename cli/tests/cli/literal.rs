//! Names that look like patterns: `--literal`, and the warning without it.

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
fn destructive_commands_warn_when_a_bracketed_name_matches_another_entry() {
    let cluster = Cluster::start();
    cluster.store("/all", "");
    cluster.home().write("l1", "");
    cluster.run(&["mkdir", "/d1", "/to"]).ok();
    cluster.run(&["snapshot", "create", "/d1", "s"]).ok();
    for line in [
        "rm -f /x[1]",
        "trash restore -f /x[1]",
        "rm /x{1}",
        "mv /x[1] /to",
        "cp -f /x[1] /to",
        "get -f /x[1]",
        "put -f l[1] /to",
        "concat /all /x[1]",
        "truncate 0 /x[1]",
        "touch /x[1]",
        "setrep 1 /x[1]",
        "chmod 600 /x[1]",
        "chown ann /x[1]",
        "chgrp staff /x[1]",
        "setfattr -n user.a -v 1 /x[1]",
        "quota set /d[1] --names 9",
        "quota clear /d[1]",
        "defaults set /d[1] --replication 1",
        "defaults clear /d[1]",
        "snapshot delete /d[1] s",
        "rmdir /d[1]",
    ] {
        cluster.store("/x1", "x");
        let finished = cluster.run(&line.split(' ').collect::<Vec<_>>()).ok();
        assert!(finished.stderr.contains("treated as a pattern"), "{line}: {}", finished.stderr);
    }
}

#[test]
fn existing_names_and_deliberate_patterns_get_no_warning() {
    let cluster = Cluster::start();
    for path in ["/x1", "/y[1]"] {
        cluster.store(path, "");
    }
    for path in ["/y[1]", r"/y\[1\]", "/x[1]*", "/x{1,2}", "/x?"] {
        assert_eq!(cluster.run(&["chmod", "600", path]).ok().stderr, "", "{path}");
    }
    assert_eq!(cluster.run(&["cat", "/x[1]"]).ok().stderr, "");
    assert_eq!(cluster.run(&["rm", "-f", "/z[1]"]).ok().stderr, "");
}

#[test]
fn touch_creates_a_name_whose_brackets_are_escaped() {
    let cluster = Cluster::start();
    cluster.run(&["touch", "/done [1]"]).expect(2).says(&["--literal"]);
    for _ in 0..2 {
        cluster.run(&["touch", r"/done \[1\]", r"/a\b"]).ok();
    }
    let listed = cluster.run(&["--json", "ls", "/"]).ok().json();
    assert_eq!(
        listed.iter().map(|entry| &entry["path"]).collect::<Vec<_>>(),
        [r"/a\b", "/done [1]"]
    );
}
