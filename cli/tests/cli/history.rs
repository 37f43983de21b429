//! Tests that deleted and overwritten data comes back with the default settings, and the snapshots' rules.

use crate::support::{Cluster, Home, noise, tree, until};

/// Returns the present time as the namenode names it.
fn now(cluster: &Cluster) -> String {
    let changes = || cluster.line("--json history ls /marker").ok().json();
    let mark = || {
        cluster.line("mkdir /marker").ok();
        cluster.line("rmdir /marker").ok();
        changes().pop().unwrap()
    };
    // `--at` counts milliseconds, so the millisecond must hold no other change.
    let first = mark();
    let marker = until(|| Some(mark()).filter(|later| later["time_ms"] != first["time_ms"]));
    until(|| (mark()["time_ms"] != marker["time_ms"]).then_some(()));
    marker["version"].as_str().unwrap().split('/').nth(2).unwrap().to_owned()
}

fn download(cluster: &Cluster, path: &str) -> Vec<(String, Vec<u8>)> {
    let target = tempfile::tempdir().unwrap();
    let copy = target.path().join("copy");
    cluster.run(&["get", "-r", path, copy.to_str().unwrap()]).ok();
    tree(&copy)
}

fn digest(cluster: &Cluster, arguments: &str) -> String {
    cluster.line(&format!("checksum {arguments}")).ok().text()[..64].to_owned()
}

fn fill(cluster: &Cluster) {
    for (seed, name) in (1..).zip(["replaced", "cut", "appended", "moved", "tree/a", "tree/b/c"]) {
        cluster.store(&format!("/d/{name}"), noise(seed, 100_000));
    }
}

fn damage(cluster: &Cluster) {
    cluster.store("/d/replaced", "other");
    cluster.line("truncate 10 /d/cut").ok();
    cluster.run_with(&["append", "-", "/d/appended"], b"more").ok();
    cluster.line("mv /d/moved /d/tree/moved").ok();
    cluster.line("rm -r --skip-trash /d/tree").ok();
    cluster.store("/d/new", "new");
}

#[test]
fn a_restore_returns_every_byte_after_a_restart_and_can_be_undone() {
    let cluster = Cluster::start();
    fill(&cluster);
    let (before, time) = (download(&cluster, "/d"), now(&cluster));
    let whole = digest(&cluster, "--tree /d");
    damage(&cluster);
    let (damaged, later) = (download(&cluster, "/d"), now(&cluster));
    let cluster = Cluster::in_home(cluster.kill(), &[]);

    assert!(download(&cluster, &format!("/d/.snapshot/{time}")) == before, "the view");
    assert_eq!(digest(&cluster, &format!("--tree /d/.snapshot/{time}")), whole);
    cluster.line(&format!("history restore /d --at {time} --dry-run")).ok();
    assert!(download(&cluster, "/d") == damaged, "a dry run changes nothing");
    cluster.line(&format!("history restore /d --at {time}")).ok();
    assert!(download(&cluster, "/d") == before, "the restored tree");
    cluster.line(&format!("history restore /d --at {later}")).ok();
    assert!(download(&cluster, "/d") == damaged, "the undone restore");
}

#[test]
fn each_change_is_listed_with_a_version_that_can_be_read() {
    let cluster = Cluster::start();
    fill(&cluster);
    damage(&cluster);
    let changes = cluster.line("--json history ls /d").ok().json();
    let text = |change: &serde_json::Value, key: &str| change[key].as_str().unwrap().to_owned();
    let listed: Vec<_> =
        changes.iter().map(|it| format!("{} {}", text(it, "change"), text(it, "path"))).collect();
    let expected = [
        "replaced /d/replaced",
        "rewritten /d/cut",
        "rewritten /d/appended",
        "renamed /d/moved",
        "deleted /d/tree",
    ];
    assert_eq!(listed, expected);
    for (seed, change) in (1..5).zip(&changes) {
        assert!(cluster.content(&text(change, "version")) == noise(seed, 100_000), "{change}");
    }
}

#[test]
fn an_undo_keeps_the_work_of_other_users() {
    let cluster = Cluster::start();
    let run_as = |user: &str, line: &str| {
        let mut command = cluster.command();
        command.env("DOLDAM_USER", user).args(line.split(' '));
        crate::support::finish(&mut command, user.as_bytes()).ok();
    };
    cluster.line("mkdir /d").ok();
    cluster.line("chmod 777 /d").ok();
    for name in ["deleted", "contested"] {
        run_as("ann", &format!("put - /d/{name}"));
    }
    let time = now(&cluster);
    run_as("etl", "rm --skip-trash /d/deleted /d/contested");
    run_as("etl", "put - /d/junk");
    run_as("bob", "put - /d/contested");
    run_as("bob", "put - /d/own");

    let undone = cluster.line(&format!("history undo /d --by etl --since {time}"));
    undone.expect(4).says(&["/d/contested"]);
    let expected = [("contested", "bob"), ("deleted", "ann"), ("own", "bob")];
    assert_eq!(download(&cluster, "/d"), expected.map(|(name, by)| (name.into(), by.into())));
}

#[test]
fn a_restore_warns_if_a_copy_gets_another_owner() {
    let cluster = Cluster::start();
    cluster.store("/in/f", "f");
    for line in ["mkdir /out", "chmod 777 /in /out", "chmod 644 /in/f", "chown ann /in/f"] {
        cluster.line(line).ok();
    }
    let time = now(&cluster);
    cluster.line("mv /in/f /out/f").ok();
    let mut as_bob = cluster.command();
    as_bob.env("DOLDAM_USER", "bob").args(["history", "restore", "/in", "--at", &time]);
    crate::support::finish(&mut as_bob, b"").ok().says(&["owner, group or quotas of 1 entry"]);
    assert_eq!(cluster.line("--json stat /in/f").ok().json()[0]["owner"], "bob");
}

#[test]
fn a_restore_by_copy_opens_nothing_that_is_closed_now_or_was_then() {
    let cluster = Cluster::start();
    let names = ["closed", "opened", "revoked", "denied", "given", "moved/f", "left/f"];
    for name in names {
        cluster.store(&format!("/d/{name}"), "old");
    }
    let run_all = |lines: &[&str]| lines.iter().for_each(|line| drop(cluster.line(line).ok()));
    run_all(&["chmod 644 /d/closed", "chmod 600 /d/opened /d/revoked", "chmod 755 /d/moved"]);
    run_all(&["setfacl -m user:eve:r--,user:bob:r-- /d/revoked", "chown eve /d/given"]);
    run_all(&["chmod 600 /d/given", "chmod 644 /d/denied", "chmod 755 /d/left"]);
    let time = now(&cluster);
    run_all(&["truncate 1 /d/closed", "truncate 1 /d/opened", "truncate 1 /d/revoked"]);
    run_all(&["chmod 600 /d/closed", "chmod 644 /d/opened", "setfacl -x user:eve /d/revoked"]);
    run_all(&["truncate 1 /d/denied", "truncate 1 /d/given", "chown ann /d/given"]);
    run_all(&["mv /d/moved /moved", "chmod 700 /moved", "mv /d/left /left"]);
    run_all(&["setfacl -m user:eve:--- /d/denied /left"]);

    cluster.line(&format!("history restore /d --at {time}")).ok();
    let read_as = |user, path: &str| {
        crate::support::finish(cluster.command().env("DOLDAM_USER", user).args(["cat", path]), b"")
    };
    for name in names {
        let path = format!("/d/{name}");
        assert_eq!(cluster.content(&path), b"old");
        read_as("eve", &path).expect(5);
    }
    read_as("bob", "/d/revoked").ok();
}

#[test]
fn a_wrong_time_is_explained_and_changes_nothing() {
    let cluster = Cluster::start();
    cluster.store("/d/f", "f");
    for (time, cause) in [
        ("2027-01-04T09:00:00", "time zone"),
        ("2999-01-01T00:00:00Z", "future"),
        ("2001-01-01T00:00:00Z", "too early"),
        ("30d", "too early"),
        ("5", "unit"),
        ("yesterday", "a duration such as 2h"),
    ] {
        cluster.run(&["history", "restore", "/d", "--at", time]).expect(2).says(&[cause]);
    }
    cluster.line("cat /d/.snapshot/@2001-01-01T000000Z/f").expect(2).says(&["too early"]);
    assert_eq!(cluster.content("/d/f"), b"f");
}

#[test]
fn only_a_purge_frees_the_blocks_and_it_names_what_remains() {
    let cluster = Cluster::start();
    let blocks = || cluster.line("--json admin report").ok().json()[0]["blocks"].as_u64().unwrap();
    cluster.store("/d/in-snapshot", "kept");
    cluster.line("snapshot create /d monday").ok();
    cluster.store("/d/secret", "secret");
    let time = now(&cluster);
    cluster.line("rm --skip-trash /d/secret /d/in-snapshot").ok();
    let version = format!("/d/.snapshot/{time}/secret");
    assert_eq!(cluster.content(&version), b"secret");
    assert_eq!(cluster.line("--json df").ok().json()[0]["history"], 30);

    let mut as_ann = cluster.command();
    as_ann.env("DOLDAM_USER", "ann").args(["history", "purge", "/d"]);
    crate::support::finish(&mut as_ann, b"").expect(5).says(&["superuser"]);
    cluster.line("history purge /d").ok().says(&["/d/.snapshot/monday still exists"]);
    cluster.run(&["cat", &version]).expect(2);
    assert_eq!(cluster.line("history ls -R /d").ok().text(), "");
    until(|| (blocks() == 1).then_some(()));
}

#[test]
fn the_status_shows_that_a_long_guarantee_keeps_everything_longer() {
    let cluster = Cluster::start();
    cluster.line("history guarantee 30d").ok();
    assert!(cluster.line("history status").ok().text().contains("kept for 30d"));
}

#[test]
fn without_history_a_deletion_is_permanent() {
    let cluster = Cluster::in_home(Home::of_servers("history = false"), &[]);
    cluster.store("/f", "f");
    cluster.line("rm --skip-trash /f").ok();
    cluster.line("history restore /f --at 1s").expect(2).says(&["history"]);
    until(|| (cluster.line("--json admin report").ok().json()[0]["blocks"] == 0).then_some(()));
}

#[test]
fn a_tree_has_the_digest_of_its_local_copy_and_each_difference_changes_it() {
    let cluster = Cluster::start();
    for name in ["a/b", "a.b", "a-b/c", "é", "z"] {
        cluster.home().write(&format!("t/{name}"), name);
    }
    cluster.line("put -r t /t").ok();
    let mut seen = vec![digest(&cluster, "--tree /t")];
    assert_eq!(digest(&cluster, "--local-tree t"), seen[0]);
    for change in ["mv /t/z /t/y", "truncate 0 /t/y", "rm /t/y"] {
        cluster.line(change).ok();
        let changed = digest(&cluster, "--tree /t");
        assert!(!seen.contains(&changed), "{change}");
        seen.push(changed);
    }
}

#[test]
fn a_schedule_takes_snapshots_and_a_lock_stops_a_superuser() {
    let cluster = Cluster::start();
    cluster.store("/d/f", noise(1, 1000));
    cluster.line("snapshot schedule /d --hourly 2d --daily 30d").ok();
    let snapshots = || cluster.line("--json snapshot ls /d").ok().json();
    let taken = until(|| Some(snapshots()).filter(|taken| taken.len() >= 2));
    assert!(cluster.line("snapshot schedules").ok().text().contains("hourly for 2d"));
    cluster.line("snapshot schedule /d --clear").ok();
    assert_eq!(cluster.line("snapshot schedules").ok().text(), "");

    let [locked, free] = [0, 1].map(|index| taken[index]["name"].as_str().unwrap().to_owned());
    cluster.line(&format!("snapshot lock /d {locked} --until 2d")).ok();
    cluster.line(&format!("snapshot lock /d {locked} --until 1d")).expect(2);
    cluster.line(&format!("snapshot delete /d {locked}")).expect(2).says(&["locked"]);
    cluster.line(&format!("snapshot delete /d {free}")).ok();
}

#[test]
fn a_purge_follows_the_trash_and_renamed_parents() {
    let cluster = Cluster::start();
    let files = || {
        let changes = cluster.line("--json history ls -R /").ok().json();
        changes.iter().filter(|change| change["is_directory"] == false).count()
    };
    cluster.store("/sales/c17/secret", "secret");
    cluster.line("rm -r /sales/c17").ok();
    cluster.line("history purge /sales/c17").ok().says(&["/.trash/", "still exists"]);
    cluster.line("trash empty").ok();
    assert_eq!(files(), 1);
    cluster.line("history purge /sales/c17").ok();
    assert_eq!(files(), 0);

    cluster.store("/old/c20/secret", "first");
    cluster.store("/old/c20/secret", "second");
    cluster.line("mv /old /new").ok();
    cluster.line("rm -r --skip-trash /new/c20").ok();
    cluster.line("history purge /new/c20").ok();
    assert_eq!(files(), 0);

    cluster.store("/c21/secret", "secret");
    cluster.line("mv /c21 /elsewhere").ok();
    cluster.line("rm -r --skip-trash /elsewhere").ok();
    cluster.line("history purge /c21").ok().says(&["/elsewhere/.snapshot/@"]);
}

#[test]
fn a_file_can_be_truncated_at_its_quotas() {
    let cluster = Cluster::start();
    cluster.store("/q/f", noise(1, 100_000));
    cluster.line("chown ann /q/f").ok();
    cluster.line("quota set /q --space 300000").ok();
    cluster.line("quota set --owner ann --space 300000").ok();
    cluster.line("truncate 90000 /q/f").ok();
    assert!(cluster.content("/q/f") == noise(1, 100_000)[..90_000], "the content");
}

#[test]
fn an_undo_keeps_what_was_moved_in_from_outside() {
    let cluster = Cluster::start();
    cluster.store("/in/f", "f");
    cluster.line("mkdir /out").ok();
    let time = now(&cluster);
    cluster.line("mv /in/f /out/f").ok();
    let user = cluster.line("--json history ls /in").ok().json()[0]["user"].clone();
    let undo = |top: &str| {
        cluster.run(&["history", "undo", top, "--by", user.as_str().unwrap(), "--since", &time])
    };
    undo("/out").expect(2).says(&["from outside"]);
    assert_eq!(cluster.content("/out/f"), b"f");
    undo("/").ok();
    assert_eq!(cluster.content("/in/f"), b"f");
}
