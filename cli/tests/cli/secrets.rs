//! Neither printing a secret nor turning a protection off and on again leaves a cluster more open than before.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::support::{Cluster, Finished, Home, finish};

fn secured() -> Cluster {
    Cluster::in_home(Home::of_servers(""), &["--secure", "--datanodes", "1"])
}

fn as_admin(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.command();
    command.env("DOLDAM_CREDENTIALS", "cluster/namenode/admin.credentials").args(line.split(' '));
    command
}

fn run(cluster: &Cluster, line: &str) -> Finished {
    finish(&mut as_admin(cluster, line), b"")
}

#[test]
fn a_file_that_receives_a_secret_becomes_private() {
    let cluster = secured();
    for (line, expected) in [
        ("admin key create ann", 0o600),
        ("--json admin key create ann", 0o600),
        ("admin key s3", 0o600),
        ("admin join-token --role namenode", 0o600),
        ("admin user create bob --output bob.credentials", 0o600),
        ("namenode recover-admin --dir cluster/namenode", 0o600),
        ("admin key create ann --output ann.credentials", 0o644),
        ("admin key ls", 0o644),
    ] {
        let file = File::create(cluster.home().path("output")).unwrap();
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
        let status = as_admin(&cluster, line).stdout(file.try_clone().unwrap()).status().unwrap();
        let written = file.metadata().unwrap();
        assert!(status.success() && written.len() > 0, "{line}");
        assert_eq!(written.permissions().mode() & 0o777, expected, "{line}");
    }
}

#[test]
fn a_secret_in_the_wrong_option_is_not_repeated() {
    let cluster = secured();
    let token = run(&cluster, "admin join-token --role datanode").ok().text().trim().to_owned();
    cluster.home().write("token", &token);
    for line in [
        "admin security allow kerberos --realm A.TEST --rules-file token".to_owned(),
        format!("--credentials {token} ls /"),
        format!("--user={token} ls /"),
        format!("admin security revoke {token}"),
    ] {
        let refused = run(&cluster, &line).expect(2);
        assert!(!refused.stderr.contains(&token), "{}", refused.stderr);
    }
}

#[test]
fn denying_and_allowing_kerberos_keeps_its_rules() {
    let cluster = secured();
    let allow = "admin security allow kerberos --realm A.TEST";
    run(&cluster, "admin security allow hadoop-tokens").ok();
    run(&cluster, &format!("{allow} --rule RULE:[1:$1](ann) --token-max-lifetime 2d")).ok();
    let settings = || {
        run(&cluster, "--json admin security status").ok().json()[0]["kerberos"]["token_max_lifetime_ms"].clone()
    };
    let before = settings();
    assert!(before.is_u64());

    run(&cluster, "admin security deny kerberos").ok();
    run(&cluster, "admin security map ann@A.TEST").expect(1);
    let allowed = run(&cluster, allow).ok();
    assert!(!allowed.stderr.contains("DEFAULT"), "{}", allowed.stderr);
    run(&cluster, "admin security map ann@A.TEST").ok();
    run(&cluster, "admin security map eve@A.TEST").expect(1);
    assert_eq!(settings(), before);
}

#[test]
fn doctor_lists_readable_buckets_and_public_reads_leave_the_mode_alone() {
    let cluster = secured();
    run(&cluster, "admin user create ann --bucket private").ok();
    run(&cluster, "mkdir /shared /user /Not_A_Bucket").ok();
    run(&cluster, "public allow /private").ok().says(&["chmod o+rx"]);
    run(&cluster, "public deny /private").ok();
    run(&cluster, "chmod 711 /shared").ok();
    run(&cluster, "public deny /shared").ok().says(&["chmod o="]);
    let report = run(&cluster, "doctor");
    assert!(report.text().contains("every user can read 1 bucket: /shared\n"), "{}", report.text());
    run(&cluster, "chmod go= /shared").ok();
    assert!(!run(&cluster, "doctor").text().contains("every user can read"));
}
