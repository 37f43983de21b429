//! Tests of `quota`, `count` and `defaults`. A directory's quotas and defaults apply to its whole subtree.

use crate::support::Cluster;

#[test]
fn a_quota_error_names_the_directory_and_the_next_step() {
    let cluster = Cluster::start();
    cluster.run(&["mkdir", "-p", "/q/sub"]).ok();
    cluster.run(&["quota", "set", "/q", "--names", "3", "--space", "8KiB"]).ok();
    cluster.store("/q/a", vec![b'x'; 1024]);
    let large = cluster.run_with(&["put", "-", "/q/sub/large"], &[b'x'; 2048]);
    large.expect(2).says(&["/q: space quota of 8192 bytes", "3072 used", "superuser", "quota set"]);
    cluster.store("/q/b", vec![b'x'; 1024]);
    let one_more = cluster.run(&["mkdir", "/q/sub/c"]).expect(2);
    one_more.says(&["/q: name quota of 3 exceeded: 3 used, 1 more requested", "help: "]);
    cluster.store("/q/b", "shorter");

    let counted = &cluster.run(&["--json", "count", "/q"]).ok().json()[0];
    assert_eq!((&counted["directories"], &counted["files"]), (&2.into(), &2.into()));
    assert_eq!((&counted["names_left"], &counted["bytes"]), (&0.into(), &1031.into()));
    assert_eq!(counted["space_left"], 8192 - 3 * 1031);
    let line = cluster.run(&["count", "-Q", "/q", "/"]).ok();
    let lines: Vec<Vec<&str>> =
        line.text().lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["3", "0", "8192", "5099", "2", "2", "1031", "/q"]);
    assert_eq!(lines[1], ["-", "-", "-", "-", "3", "2", "1031", "/"]);

    let shown = cluster.run(&["quota", "ls", "/q/sub"]).ok();
    assert_eq!(
        shown.text(),
        "/q: 3 names of 3, 3.0 KiB of 8.0 KiB\n/q/sub: 0 names, 0 B, no quota\n"
    );
    cluster.run(&["quota", "ls", "/q/a"]).expect(2).says(&["/q/a is not a directory"]);
    cluster.run(&["quota", "clear", "/q", "--names"]).ok();
    cluster.run(&["mkdir", "/q/sub/c"]).ok();
    let left = &cluster.run(&["--json", "quota", "clear", "/q"]).ok().json()[0];
    assert_eq!((left.get("names_quota"), left.get("space_quota")), (None, None));
    cluster.run(&["quota", "set", "/q/a", "--names", "1"]).expect(2).says(&["not a directory"]);
    cluster.run(&["quota", "set", "/q"]).expect(2).says(&["--names"]);
}

#[test]
fn files_inherit_the_defaults_of_the_nearest_directory_unless_overridden() {
    let cluster = Cluster::start();
    cluster.run(&["mkdir", "-p", "/d/e"]).ok();
    cluster.run(&["defaults", "set", "/d", "--replication", "1", "--block-size", "1MiB"]).ok();
    cluster.run(&["defaults", "set", "/d/e", "--replication", "2"]).ok();
    cluster.store("/d/e/f", "x");
    cluster.run_with(&["put", "--replication", "3", "-", "/d/e/g"], b"x").ok();
    let files = cluster.run(&["--json", "stat", "/d/e/f", "/d/e/g"]).ok().json();
    assert_eq!(
        (&files[0]["replication"], &files[0]["block_bytes"]),
        (&2.into(), &1_048_576.into())
    );
    assert_eq!(files[1]["replication"], 3);
    let shown = cluster.run(&["defaults", "ls", "/d/e"]).ok();
    assert_eq!(shown.text(), "/d: replication 1, blocks of 1.0 MiB\n/d/e: replication 2\n");
    cluster.run(&["defaults", "clear", "/d", "/d/e"]).ok();
    assert_eq!(cluster.run(&["defaults", "ls", "/d"]).ok().text(), "/d: no defaults\n");
}

#[test]
fn a_resumable_upload_replaces_a_file_without_a_spare_name() {
    let (cluster, content) = (Cluster::with_datanodes(1), crate::support::noise(1, 300_000));
    cluster.store("/d/f", "old");
    cluster.home().write("new", &content);
    cluster.line("quota set /d --names 1").ok();
    cluster.line("put -f --resume --block-size 64KiB new /d/f").ok();
    assert!(cluster.content("/d/f") == content);
}
