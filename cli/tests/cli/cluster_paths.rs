//! URIs and relative paths: every command accepts them, and none acts on the wrong cluster or directory.

use crate::support::{Cluster, Finished, finish, tree};

/// An address at which no server listens.
const NOBODY: &str = "127.0.0.1:1";

/// One command line for each argument that takes a cluster path. `@` is replaced by the directory to work in.
const LINES: &str = "mkdir -p @d/empty
put local @d/a
append local @d/a
cp @d/a @d/b
mv @d/b @d/c
concat @d/a @d/c
touch @d/t
ln -s a @d/l
rm @d/l
truncate 2 @d/a
ls @d
cat @d/a
head @d/a
tail @d/a
text @d/a
stat @d/a
du @d
count @d
df @d
find @d
test -e @d/a
fsck @d
explain @d/a
checksum @d/a
get -f @d/a @d/t .
getmerge @d/a -
setrep 1 @d/a
chmod 600 @d/a
chown ann @d/a
chgrp staff @d/a
setfattr -n user.a -v 1 @d/a
getfattr -d @d/a
quota set @d --names 100
quota ls @d
quota clear @d
defaults set @d --replication 1
defaults ls @d
defaults clear @d
snapshot create @d s
snapshot ls @d
snapshot diff @d s
snapshot delete @d s
bench small --files 1 --path @d/empty
rm @d/t
trash restore @d/t
rmdir @d/empty";

fn run(cluster: &Cluster, line: &str) -> Finished {
    cluster.run(&line.split(' ').collect::<Vec<_>>())
}

/// Runs the command `line` with `DOLDAM_NAMENODE` set to an address at which no namenode listens.
fn run_elsewhere(cluster: &Cluster, line: &str) -> Finished {
    finish(cluster.command().env("DOLDAM_NAMENODE", NOBODY).args(line.split(' ')), b"")
}

/// Starts a cluster in which the client's user, `ann`, is a superuser and has a home directory.
fn with_home() -> Cluster {
    let home = crate::support::Home::of_servers("superusers = ['ann']\n[client]\nuser = 'ann'");
    let cluster = Cluster::in_home(home, &["--datanodes", "3"]);
    cluster.store("/user/ann/keep", "keep");
    cluster.home().write("local", "abc");
    cluster
}

#[test]
fn every_command_takes_a_uri_and_uses_its_namenode() {
    let cluster = with_home();
    let uri = format!("hdfs://{}/", cluster.address);
    for line in LINES.lines() {
        run_elsewhere(&cluster, &line.replace('@', &uri)).ok();
    }
    assert_eq!(run(&cluster, "ls /d").ok().text(), "a\nt\n");
    run_elsewhere(&cluster, &format!("sync DOLDAM://{}/d copy", cluster.address)).ok();
    run_elsewhere(&cluster, &format!("sync copy {uri}back")).ok();
    assert_eq!(run(&cluster, "cat Hdfs:///back/a hdfs:/d/a").ok().text(), "abab");
}

#[test]
fn every_command_resolves_relative_paths_under_the_home_directory() {
    let cluster = with_home();
    for line in LINES.lines() {
        run(&cluster, &line.replace('@', "")).ok();
    }
    assert_eq!(run(&cluster, "ls /user/ann/d").ok().text(), "a\nt\n");
    for line in ["put local .", "sync :d copy", "sync copy :./back"] {
        run(&cluster, line).ok();
    }
    assert_eq!(run(&cluster, "ls .").ok().text(), "back/\nd/\nkeep\nlocal\n");
    assert_eq!(run(&cluster, "cat ../ann/./back/a /user/x/../ann/k*").ok().text(), "abkeep");
}

#[test]
fn paths_in_two_clusters_are_refused_before_anything_changes() {
    let cluster = with_home();
    let here = format!("hdfs://{}/user/ann/keep", cluster.address);
    let there = format!("hdfs://{NOBODY}/user/ann/keep");
    for line in [
        format!("rm {here} {there}"),
        format!("rm {there} keep"),
        format!("mv /user/ann/keep {there}"),
    ] {
        run(&cluster, &line).expect(2).says(&[NOBODY, "a command works on one cluster"]);
    }
    run_elsewhere(&cluster, &format!("mv {here} /moved")).expect(2).says(&["the default cluster"]);
    run(&cluster, &format!("--namenode {NOBODY} rm {here}")).expect(2).says(&["--namenode is"]);
    for source in
        [":/user".to_owned(), "hdfs:///user".to_owned(), there.replace("hdfs:", "doldam:")]
    {
        run(&cluster, &format!("sync {source} :/copy")).expect(2).says(&["both cluster paths"]);
    }
    // A URI of the configured cluster may be mixed with plain paths.
    let line = format!("--namenode {} cat {here} keep", cluster.address);
    assert_eq!(run(&cluster, &line).ok().text(), "keepkeep");
}

#[test]
fn an_unset_shell_variable_does_not_select_the_home_directory() {
    let cluster = with_home();
    std::fs::create_dir(cluster.home().path("empty")).unwrap();
    let bare_uri = format!("hdfs://{}", cluster.address);
    for (arguments, reason) in [
        (&["rm", "-rf", ""][..], "the path is empty"),
        (&["chmod", "-R", "0", ""], "the path is empty"),
        (&["sync", "--delete", "empty", ":"], "the path is empty"),
        (&["get", "keep", ""], "the path is empty"),
        (&["rm", "-rf", "."], "refusing"),
        (&["rm", "-rf", "keep", "./"], "refusing"),
        (&["rm", "-rf", "/user/ann/x/.."], "refusing"),
        (&["mv", ".", "/moved"], "refusing"),
        (&["sync", "--delete", "empty", ":./"], "refusing"),
        (&["rm", "-rf", &bare_uri], "has no path"),
    ] {
        cluster.run(arguments).expect(2).says(&[reason]);
    }
    assert_eq!(cluster.content("/user/ann/keep"), b"keep");
}

#[test]
fn a_missing_home_directory_is_named_and_not_replaced_by_a_copy() {
    let cluster = Cluster::start();
    cluster.run(&["mkdir", "/user"]).ok();
    cluster.run(&["chmod", "777", "/user"]).ok();
    cluster.home().write("tree/a", "a");
    for line in ["ls .", "cat a", "mkdir a", "put tree .", "put tree/a ."] {
        let failed = run(&cluster, &format!("--user bob {line}")).expect(2);
        failed.says(&["doldam mkdir -p /user/bob"]);
    }
    assert_eq!(run(&cluster, "ls /user").ok().text(), "");
    run(&cluster, "--user bob mkdir -p a").ok();
    let failed = run(&cluster, "--user bob cat b").expect(2);
    assert!(!failed.stderr.contains("home directory"), "{}", failed.stderr);
}

#[test]
fn get_defaults_to_the_current_directory() {
    let cluster = Cluster::start();
    cluster.store("/d/a", "a");
    run(&cluster, "get /d/a").ok();
    run(&cluster, "get /d").ok();
    assert_eq!(std::fs::read(cluster.home().path("a")).unwrap(), b"a");
    assert_eq!(tree(&cluster.home().path("d")), [("a".to_owned(), b"a".to_vec())]);
}
