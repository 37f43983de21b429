//! Tests of permissions (`chmod`, `chown`, `chgrp`, `--user`) and extended attributes (`setfattr`, `getfattr`).

use crate::support::Cluster;

#[test]
fn permissions_are_enforced_and_a_denial_gives_the_reason() {
    let cluster = Cluster::start();
    let ann = |arguments: &[&str]| cluster.run(&[&["--user", "ann"], arguments].concat());
    let bob = |arguments: &[&str]| cluster.run(&[&["--user", "bob"], arguments].concat());
    ann(&["mkdir", "/ann"]).ok();
    cluster.run_with(&["--user", "ann", "put", "-", "/ann/f"], b"hers").ok();
    assert_eq!(bob(&["cat", "/ann/f"]).ok().text(), "hers");
    for (question, of_bob) in [("-r", 0), ("-w", 1)] {
        ann(&["test", question, "/ann/f"]).ok();
        bob(&["test", question, "/ann/f"]).expect(of_bob);
        bob(&["test", question, "/ann"]).expect(of_bob);
        ann(&["test", question, "/ann/none"]).expect(1);
    }
    bob(&["rm", "/ann/f"]).expect(5).says(&[
        "cannot move to the trash /ann/f: /ann: bob may not write to it",
        "owner ann, group supergroup, permissions rwxr-xr-x",
        "help: ask ann or a superuser",
    ]);
    bob(&["chmod", "777", "/ann"]).expect(5).says(&["bob may not change its permissions"]);
    bob(&["chown", "bob", "/ann"]).expect(5);
    ann(&["chown", "bob", "/ann"]).expect(5).says(&["ann may not give it to another owner"]);
    bob(&["rm", "-r", "/ann"]).expect(5).says(&["remove it from a sticky directory"]);

    let changed = ann(&["--json", "chmod", "-R", "go-rwx", "/ann"]).ok().json();
    let changed: Vec<String> =
        changed.iter().map(|it| format!("{} {}", it["path"], it["permissions"])).collect();
    assert_eq!(changed, [r#""/ann" "0700""#, r#""/ann/f" "0600""#]);
    bob(&["ls", "/ann"]).expect(5).says(&["bob may not"]);
    bob(&["stat", "/ann/f"]).expect(5).says(&["bob may not enter it"]);

    // Without `--user`, commands run as the user who started the namenode, who is a superuser.
    cluster.run(&["chown", "-R", "bob:staff", "/ann"]).ok();
    cluster.run(&["chgrp", "devs", "/ann/f"]).ok();
    assert_eq!(bob(&["cat", "/ann/f"]).ok().text(), "hers");
    let found = cluster.run(&["find", "/", "-user", "bob", "-group", "staff", "-perm", "700"]).ok();
    assert_eq!(found.text(), "/ann/\n");
    cluster.run(&["--user", "bob", "admin", "balance"]).expect(5).says(&["bob is not a superuser"]);
}

#[test]
fn a_forbidden_directory_does_not_hide_its_siblings() {
    let cluster = Cluster::start();
    let bob = |arguments: &[&str]| cluster.run(&[&["--user", "bob"], arguments].concat());
    for path in ["/w/a/f", "/w/b/f", "/w/c/f"] {
        cluster.store(path, path);
    }
    cluster.run(&["chmod", "700", "/w/b"]).ok();
    cluster.run(&["chown", "bob", "/w/c/f"]).ok();
    cluster.run(&["snapshot", "create", "/w", "before"]).ok();
    cluster.store("/w/b/f", "changed");
    cluster.store("/w/c/g", "/w/c/g");
    for (arguments, expected) in [
        (&["find", "/w", "-type", "f"][..], "/w/a/f\n/w/c/f\n/w/c/g\n"),
        (&["ls", "-R", "/w"], "/w/a/\n/w/a/f\n/w/b/\n/w/c/\n/w/c/f\n/w/c/g\n"),
        (&["ls", "-Rr", "/w"], "/w/c/\n/w/c/g\n/w/c/f\n/w/b/\n/w/a/\n/w/a/f\n"),
        (&["cat", "/w/*/*"], "/w/a/f/w/c/f/w/c/g"),
        (&["cat", "/w/*/f"], "/w/a/f/w/c/f"),
        (&["snapshot", "diff", "/w", "before"], "+ c/g\n"),
        (&["-v", "setrep", "-R", "2", "/w"], "/w/c/f: replication 2 (was 3)\n"),
    ] {
        let found = bob(arguments).expect(4).says(&["bob may not"]);
        assert_eq!(found.text(), expected, "{arguments:?}");
    }
    let lines = |arguments: &[&str]| bob(arguments).expect(4).text().lines().count();
    assert_eq!(lines(&["checksum", "-r", "/w"]), 3);
    assert_eq!(lines(&["du", "-d", "2", "/w"]), 4);
    bob(&["ls", "-R", "/w/b"]).expect(5);
    cluster.run(&["chown", "bob", "/w/a", "/w/c"]).ok();
    bob(&["rm", "/w/*/f"]).expect(4).says(&["bob may not"]);
    let left = cluster.run(&["ls", "-R", "/w"]).ok();
    assert_eq!(left.text(), "/w/a/\n/w/b/\n/w/b/f\n/w/c/\n/w/c/g\n");
}

#[test]
fn new_files_get_permissions_from_the_umask_or_preserve_those_of_the_source() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::start();
    let permissions = |path: &str| {
        cluster.run(&["--json", "stat", path]).ok().json()[0]["permissions"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    cluster.run(&["touch", "/plain"]).ok();
    assert!(!cluster.run(&["stat", "/plain"]).ok().text().contains("accessed"));
    cluster.run(&["touch", "-a", "/plain"]).ok();
    assert!(cluster.run(&["stat", "/plain"]).ok().text().contains("accessed     20"));
    cluster.run(&["--umask", "027", "mkdir", "/d"]).ok();
    cluster.run_with(&["--umask", "077", "put", "-", "/d/f"], b"x").ok();
    let local = cluster.home().write("script", "#!/bin/sh");
    std::fs::set_permissions(&local, std::fs::Permissions::from_mode(0o750)).unwrap();
    cluster.run(&["put", "--preserve", local.to_str().unwrap(), "/script"]).ok();
    let found = ["/", "/plain", "/d", "/d/f", "/script"].map(permissions);
    assert_eq!(found, ["1777", "0644", "0750", "0600", "0750"]);
}

#[test]
fn extended_attributes_are_set_listed_removed_and_survive_a_rename() {
    let cluster = Cluster::start();
    cluster.store("/a", "x");
    cluster.run(&["setfattr", "-n", "user.source", "-v", "sensor 7", "/a"]).ok();
    cluster.run(&["setfattr", "-n", "user.raw", "-v", "0x00ff", "/a"]).ok();
    cluster.run(&["mv", "/a", "/b"]).ok();
    assert_eq!(
        cluster.run(&["getfattr", "/b"]).ok().text(),
        "# file: /b\nuser.raw\nuser.source\n\n"
    );
    let dumped = cluster.run(&["getfattr", "-d", "/b"]).ok();
    assert_eq!(dumped.text(), "# file: /b\nuser.raw=0x00ff\nuser.source=\"sensor 7\"\n\n");
    cluster.run(&["setfattr", "-x", "user.raw", "/b"]).ok();
    cluster.run(&["getfattr", "-n", "user.raw", "/b"]).expect(2).says(&["no attribute user.raw"]);
    cluster.run(&["setfattr", "-n", "mine", "/b"]).expect(2).says(&["user."]);
    let json = &cluster.run(&["--json", "getfattr", "-d", "/b"]).ok().json()[0];
    assert_eq!(json["attributes"], serde_json::json!({"user.source": "sensor 7"}));
}

#[test]
fn attributes_take_the_names_and_encodings_of_hdfs() {
    let cluster = Cluster::with_datanodes(1);
    cluster.line("mkdir /d").ok();
    for set in ["setfattr --decode", "dfs -setfattr"] {
        cluster.line("setfattr -n user.A -v 0sYWI /d").ok().says(&["--decode"]);
        cluster.line(&format!("{set} -n USER.A -v 0sYWI /d")).ok();
        for (encoding, value) in [("text", "\"ab\""), ("hex", "0x6162"), ("base64", "0sYWI=")] {
            for get in ["getfattr", "dfs -getfattr"] {
                let shown = cluster.line(&format!("{get} -n User.A -e {encoding} /d")).ok();
                assert_eq!(shown.text().trim_end(), format!("# file: /d\nuser.A={value}"));
            }
        }
    }
}

#[test]
fn stat_marks_an_acl() {
    let cluster = Cluster::with_datanodes(1);
    cluster.line("mkdir /d").ok();
    assert!(!cluster.line("stat /d").ok().text().contains("+ ("));
    cluster.line("setfacl -m user:ann:rw- /d").ok();
    assert!(cluster.line("stat /d").ok().text().contains("+ ("));
}

#[test]
fn a_recursive_delete_needs_the_permissions_for_the_whole_tree() {
    let cluster = Cluster::start();
    cluster.store("/shared/tree/deep/bob/thesis", "");
    for line in ["chmod -R 777 /shared", "chown -R bob /shared/tree/deep/bob"] {
        cluster.line(line).ok();
    }
    for mode in ["700", "755", "1777"] {
        cluster.line(&format!("chmod {mode} /shared/tree/deep/bob")).ok();
        for command in ["rm -r", "rm -r --skip-trash", "dfs -rm -r", "dfs -rm -r -skipTrash"] {
            let refused = cluster.line(&format!("--user ann {command} /shared/tree"));
            assert_ne!(refused.code, Some(0), "{mode}: {command}");
            cluster.line("test -e /shared/tree/deep/bob/thesis").ok();
        }
    }
    // As in HDFS, an empty directory needs no permissions of its own.
    cluster.line("--user bob rm --skip-trash /shared/tree/deep/bob/thesis").ok();
    cluster.line("chmod 700 /shared/tree/deep/bob").ok();
    cluster.line("--user ann rm -r /shared/tree").ok();
}

#[test]
fn a_default_acl_does_not_inherit_the_open_mode_of_a_sticky_directory() {
    let cluster = Cluster::start();
    cluster.line("setfacl -m d:g:team:rx /").expect(2).says(&["default:other::---"]);
    cluster.line("setfacl -m d:g:team:rx,d:o:- /").ok();
    cluster.line("setfacl -m d:g:web:rx /").ok();
}
