//! Tests of ACLs, alone and together with snapshots, copies and the trash.

use crate::support::{Cluster, Finished};

fn run_as(cluster: &Cluster, user: &str, line: &str) -> Finished {
    cluster.run(&["--user", user].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

fn entries(cluster: &Cluster, path: &str) -> String {
    let acl = cluster.run(&["--json", "getfacl", path]).ok().json().remove(0);
    acl["entries"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it.as_str().unwrap())
        .collect::<Vec<_>>()
        .join(",")
}

/// Starts a cluster in which Ann shares `/w/f`, and all future files of `/w`, only with Bob.
fn shared() -> Cluster {
    let cluster = Cluster::start();
    for line in ["mkdir /w", "chmod 700 /w", "setfacl -m u:bob:rx,d:u:bob:rwx /w"] {
        run_as(&cluster, "ann", line).ok();
    }
    cluster.run_with(&["--user", "ann", "put", "-", "/w/f"], b"shared").ok();
    cluster
}

#[test]
fn new_files_inherit_the_default_acl_and_the_mask_limits_it() {
    let cluster = shared();
    assert_eq!(entries(&cluster, "/w/f"), "user::rw-,user:bob:rwx,group::---,mask::rw-,other::---");
    assert!(cluster.run(&["ls", "-l", "/w"]).ok().text().starts_with("-rw-rw----+"));
    run_as(&cluster, "bob", "test -w /w/f").ok();
    run_as(&cluster, "eve", "cat /w/f").expect(5);
    run_as(&cluster, "bob", "setfacl -m u:eve:r /w/f").expect(5);

    run_as(&cluster, "ann", "chmod g-w /w/f").ok();
    assert!(cluster.run(&["getfacl", "/w/f"]).ok().text().contains("user:bob:rwx\t#effective:r--"));
    run_as(&cluster, "bob", "test -w /w/f").expect(1);
    run_as(&cluster, "ann", "setfacl -b /w/f").ok();
    assert_eq!(entries(&cluster, "/w/f"), "user::rw-,group::---,other::---");
}

#[test]
fn an_invalid_acl_changes_nothing() {
    let cluster = shared();
    let before = entries(&cluster, "/w/f");
    let many: Vec<String> = (0..40).map(|number| format!("u:u{number}:r")).collect();
    for change in [
        "-m d:u:eve:r",
        "--set u:eve:r",
        "-x mask:",
        "-m u:eve:rq",
        &format!("-m {}", many.join(",")),
    ] {
        assert_ne!(
            run_as(&cluster, "ann", &format!("setfacl {change} /w/f")).code,
            Some(0),
            "{change}"
        );
    }
    assert_eq!(entries(&cluster, "/w/f"), before);
}

#[test]
fn snapshots_copies_the_trash_and_restarts_keep_acls() {
    let cluster = shared();
    let (of_file, of_directory) = (entries(&cluster, "/w/f"), entries(&cluster, "/w"));
    for line in [
        "cp -r -p /w /kept",
        "cp /w/f /plain",
        "snapshot create /w s",
        "setfacl -x u:bob /w/f",
        "rm -r /kept",
        "trash restore /kept",
    ] {
        run_as(&cluster, "ann", line).ok();
    }
    let cluster = Cluster::in_home(cluster.kill(), &[]);
    assert_eq!(entries(&cluster, "/kept"), of_directory);
    assert_eq!(
        [entries(&cluster, "/kept/f"), entries(&cluster, "/w/.snapshot/s/f")],
        [&*of_file; 2]
    );
    assert_eq!(run_as(&cluster, "bob", "cat /w/.snapshot/s/f").ok().text(), "shared");
    run_as(&cluster, "bob", "cat /w/f").expect(5);
    // The mask must not become the rights of the copy's group.
    run_as(&cluster, "bob", "cat /plain").expect(5);
    assert!(!entries(&cluster, "/plain").contains("bob"));
}
