//! Tests of `find` and `du`, which walk a directory recursively.

use crate::support::Cluster;

fn filled() -> Cluster {
    let cluster = Cluster::start();
    for (path, bytes) in [("/d/a.gz", 10), ("/d/sub/b.gz", 2000), ("/d/sub/c.txt", 0), ("/e", 5)] {
        cluster.store(path, vec![b'x'; bytes]);
    }
    cluster.run(&["mkdir", "/d/empty.gz"]).ok();
    cluster
}

#[test]
fn all_tests_of_find_must_hold() {
    let cluster = filled();
    let find = |arguments: &[&str]| {
        let found = cluster.run(&[&["find"], arguments].concat()).ok();
        found.text().lines().map(ToOwned::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(
        find(&["/d"]),
        ["/d/", "/d/a.gz", "/d/empty.gz/", "/d/sub/", "/d/sub/b.gz", "/d/sub/c.txt"]
    );
    assert_eq!(find(&["/", "-name", "*.gz", "-type", "f"]), ["/d/a.gz", "/d/sub/b.gz"]);
    assert_eq!(find(&["/", "--type", "d", "--name", "*.gz"]), ["/d/empty.gz/"]);
    assert_eq!(find(&["-size", "+1KiB"]), ["/d/sub/b.gz"]);
    assert_eq!(find(&["/", "-size", "-6", "-type", "f"]), ["/d/sub/c.txt", "/e"]);
    assert_eq!(find(&["/", "-mtime", "+1"]), Vec::<String>::new());
    assert_eq!(find(&["/", "-mtime", "-1", "-maxdepth", "1"]), ["/", "/d/", "/e"]);
    assert_eq!(find(&["/e"]), ["/e"]);
    assert_eq!(find(&["/", "-iname", "B.GZ", "-print"]), ["/d/sub/b.gz"]);
    assert_eq!(find(&["/", "-path", "/d/*.gz", "-type", "f"]), ["/d/a.gz", "/d/sub/b.gz"]);
    cluster.run(&["find", "/none"]).expect(2).says(&["cannot search /none"]);
    let entry = &cluster.run(&["--json", "find", "/e"]).ok().json()[0];
    assert_eq!((&entry["path"], &entry["bytes"]), (&"/e".into(), &5.into()));
}

#[test]
fn sums_count_files_and_replicas() {
    let cluster = filled();
    let all = cluster.run(&["--json", "du", "-d", "9", "/"]).ok().json();
    let sums: Vec<_> = all
        .iter()
        .map(|sum| (sum["path"].as_str().unwrap(), sum["bytes"].as_u64().unwrap()))
        .collect();
    assert_eq!(sums, [("/d/empty.gz", 0), ("/d/sub", 2000), ("/d", 2010), ("/", 2015)]);
    assert_eq!(all[3]["replicated_bytes"], 3 * 2015);
    assert_eq!((&all[3]["files"], &all[3]["directories"]), (&4.into(), &4.into()));
    let short = cluster.run(&["du", "-s", "-h", "/d", "/e"]).ok();
    let lines: Vec<Vec<&str>> =
        short.text().lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["2.0", "KiB", "5.9", "KiB", "/d"]);
    assert_eq!(lines[1], ["5", "B", "15", "B", "/e"]);
    assert_eq!(cluster.run(&["du", "/"]).ok().text().lines().count(), 2);
    assert_eq!(cluster.run(&["du", "-a", "/"]).ok().text().lines().count(), 3);
}

#[test]
fn count_and_du_need_the_same_number_of_calls_for_any_tree_size() {
    let cluster = Cluster::start();
    cluster.store("/few/a", "a");
    let directories: Vec<String> = (0..40).map(|index| format!("/many/{index}/below")).collect();
    let directories: Vec<&str> = directories.iter().map(String::as_str).collect();
    cluster.run(&[&["mkdir", "-p"], &directories[..]].concat()).ok();
    let answered =
        || cluster.run(&["--json", "admin", "report"]).ok().json()[0]["calls"].as_u64().unwrap();
    let calls = |arguments: &[&str]| {
        let before = answered();
        cluster.run(arguments).ok();
        answered() - before
    };
    for command in [&["count"][..], &["du", "-s"]] {
        let of = |path: &str| calls(&[command, &[path]].concat());
        assert_eq!(of("/few"), of("/many"), "{command:?}");
    }
    assert!(calls(&["du", "-d", "9", "/many"]) > calls(&["du", "-d", "9", "/few"]));
}

#[test]
fn entries_are_found_by_minutes_and_emptiness_and_an_unknown_test_is_named() {
    let cluster = Cluster::with_datanodes(1);
    cluster.store("/d/full", "x");
    cluster.line("mkdir /d/hollow").ok();
    cluster.run(&["touch", "-t", "2020-01-01 00:00:00", "/d/old"]).ok();
    assert_eq!(cluster.line("find /d -empty").ok().text(), "/d/hollow/\n/d/old\n");
    assert_eq!(cluster.line("find /d -mmin +100000").ok().text(), "/d/old\n");
    assert_eq!(cluster.line("find /d -type f -a -newer /d/old").ok().text(), "/d/full\n");
    assert_eq!(cluster.line("find /d -mtime +1 -mtime -99999").ok().text(), "/d/old\n");
    assert_eq!(cluster.line("find /d -size +0 -size -2").ok().text(), "/d/full\n");
    cluster.line("setrep 1 /d").expect(2).says(&["add -R"]);
    cluster.line("find /d -amin 5").expect(2).says(&["'-amin'"]);
    cluster.line("ls -C /d").expect(2).says(&["doldam dfs -ls -C"]);
}
