//! Tests the options that make `sync` safe to schedule.

use crate::support::{Cluster, noise, tree};

fn with_files(names: &str) -> Cluster {
    let cluster = Cluster::with_datanodes(1);
    names.split(' ').for_each(|name| drop(cluster.home().write(name, name)));
    cluster
}

fn found(cluster: &Cluster) -> String {
    cluster.line("find /t -mindepth 1 -print0").ok().text().replace("/t/", "").replace('\0', " ")
}

#[test]
fn patterns_from_other_systems_still_protect_files() {
    let cluster = with_files("t/a.env t/d/b.key t/d/old.key t/extra");
    cluster.store("/s/new", "");
    cluster.home().write("rules", "\u{feff}# keys\r\n+ old.*\r\n- *.key \r\n");
    cluster.line("sync --delete --exclude-from absent :/s t").expect(2);
    cluster.line("sync --delete --exclude a\nb :/s t").expect(2).says(&["several lines"]);
    cluster.line("sync --delete --exclude *.env\r --exclude-from rules :/s t").ok();
    let left = ["a.env", "d/b.key", "d/old.key", "extra"]
        .map(|name| cluster.home().path("t").join(name).exists());
    assert_eq!(left, [true, true, false, false]);
    cluster.line("sync --include *.gz :/s t").ok().says(&["--include has no effect"]);
}

#[test]
fn a_list_limits_both_copying_and_deletion() {
    let cluster = with_files("s/a/listed s/a/other s/b/deep/f s/c/f s/c/deep/f");
    for path in ["/t/a/extra", "/t/b/extra", "/t/missing"] {
        cluster.store(path, "x");
    }
    cluster.home().write("list", "./a/listed\n/b\nc/\nmissing\n");
    cluster
        .line("sync --delete --files-from list s :/t")
        .expect(4)
        .says(&["\"missing\" was not found"]);
    assert_eq!(found(&cluster), "a a/extra a/listed b b/extra c c/deep c/f missing ");
    cluster.run_with(&["sync", "-r", "--delete", "--files-from=-", "s", ":/t"], b"./b\0").ok();
    assert_eq!(found(&cluster), "a a/extra a/listed b b/deep b/deep/f c c/deep c/f missing ");
}

#[test]
fn the_limit_on_deletions_counts_every_entry() {
    let cluster = with_files("s/a/1 s/a/2 s/b/1 s/b/2 other/z");
    cluster.line("sync s :/t").ok();
    cluster.line("sync --delete --max-delete 0 other :/t").expect(4).says(&["kept 6 entries"]);
    cluster.line("sync --delete --max-delete 4 other :/t").expect(4).says(&["kept 2 entries"]);
    assert_eq!(found(&cluster), "b b/2 z ");
    cluster.line("sync --delete --max-delete 2 other :/t").ok();
    cluster.line("trash restore /t/a").ok();
    assert_eq!(found(&cluster), "a a/1 a/2 z ");
}

#[test]
fn files_arrive_whole_under_a_bandwidth_limit() {
    let cluster = with_files("s/small");
    cluster.home().write("s/large", noise(1, 700_001));
    cluster.line("sync --bwlimit 1 s :/t").expect(2).says(&["lowest limit"]);
    cluster.line("sync --bwlimit 3.5m --block-size 256KiB s :/t").ok();
    cluster.line("sync --bwlimit 4000 :/t back").ok();
    assert_eq!(tree(&cluster.home().path("s")), tree(&cluster.home().path("back")));
}

#[test]
fn a_broken_link_in_place_of_a_directory_stops_deletion() {
    let cluster = with_files("s/kept.gz");
    for link in ["s/a-stray", "s/disk"] {
        std::os::unix::fs::symlink("unmounted", cluster.home().path(link)).unwrap();
    }
    cluster.home().write("rules", "+ */\n+ *.gz\n- *\n");
    cluster.store("/t/extra.gz", "x");
    cluster.line("sync --delete --exclude-from rules s :/t").ok();
    assert_eq!(found(&cluster), "kept.gz ", "the links hide nothing that the target has");
    cluster.store("/t/disk/deep/old.gz", "x");
    for filter in ["--exclude-from rules", "--exclude * --include *.gz"] {
        cluster.line(&format!("sync --delete {filter} s :/t")).expect(4).says(&["s/disk"]);
        assert_eq!(found(&cluster), "disk disk/deep disk/deep/old.gz kept.gz ");
    }
}

#[test]
fn a_skipped_line_that_may_be_an_entry_is_reported() {
    let cluster = with_files("s/#a s/#b s/;c");
    cluster.home().write("list", "./#a\n#b\n\n;c\n");
    cluster.line("sync --files-from list s :/t").ok().says(&[
        "line 2: skipped \"#b\"",
        "1 more",
        "`./`",
    ]);
    assert_eq!(found(&cluster), "#a ");
    cluster.home().write("rules", "# editors\n;*\n- #*\n");
    cluster
        .line("sync --exclude-from rules s :/t")
        .ok()
        .says(&["line 2: skipped \";*\" as a comment;"]);
    assert_eq!(found(&cluster), "#a ;c ");
}

#[test]
fn a_directory_that_cannot_be_created_is_one_failure_and_hides_only_its_subtree() {
    let cluster = with_files("s/a/.snapshot/deep/x s/a/.snapshot/y s/a/.snapshots/kept s/b/z");
    for options in ["", "--delete "] {
        let synced = cluster.line(&format!("sync {options}s :/t")).expect(4);
        let synced = synced.says(&["cannot create the directory /t/a/.snapshot:"]);
        assert!(synced.text().contains(", 1 file failed;"), "{}", synced.text());
        assert_eq!(found(&cluster), "a a/.snapshots a/.snapshots/kept b b/z ");
        cluster.line("rm -r --skip-trash /t").ok();
    }
}
