//! Tests of the `[namenode]` section of the configuration file: superusers and groups, the audit log, access times and
//! trash retention.

use crate::support::{Cluster, Home, until};

const SETTINGS: &str = r#"
[namenode]
superusers = ["sue"]
superuser_group = "wheel"
audit_log = "audit.log"
access_time_precision = "1h"
trash_keep = "1s"

[namenode.groups]
wheel = ["eve"]
staff = ["ann", "bob"]
"#;

#[test]
fn groups_superusers_audit_log_access_times_and_trash_are_as_configured() {
    let home = Home::new();
    home.write("settings.toml", SETTINGS);
    let cluster = Cluster::in_home(home, &["--config", "settings.toml", "--datanodes", "1"]);
    cluster.store("/read", "x");
    cluster.store("/deleted", "x");
    cluster.run(&["cat", "/read"]).ok();
    let deleted = cluster.run(&["--json", "rm", "/deleted"]).ok().json().remove(0);
    let in_trash = deleted["trash_path"].as_str().unwrap();

    let by = |user: &str, arguments: &[&str]| {
        let user = ["--user", user];
        cluster.run(&[&user, arguments].concat())
    };
    by("ann", &["mkdir", "/ann"]).ok();
    by("ann", &["chgrp", "devs", "/ann"]).expect(5);
    by("ann", &["chgrp", "staff", "/ann"]).ok();
    by("ann", &["chmod", "770", "/ann"]).ok();
    for (user, adds, limits) in [("bob", 0, 5), ("dan", 5, 5), ("sue", 0, 0), ("eve", 0, 0)] {
        by(user, &["mkdir", &format!("/ann/{user}")]).expect(adds);
        by(user, &["quota", "set", "/ann", "--names", "9"]).expect(limits);
    }

    // Within seconds, the namenode empties the expired trash and records the access time in the background.
    until(|| cluster.run(&["test", "-e", in_trash]).code.filter(|code| *code != 0));
    assert_eq!(cluster.run(&["trash", "ls"]).ok().text(), "");
    until(|| cluster.run(&["--json", "stat", "/read"]).ok().json()[0]["accessed_ms"].as_u64());

    let log = std::fs::read_to_string(cluster.stop().path("audit.log")).unwrap();
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let told = |user: &str| {
        let found = lines.iter().find(|line| line["user"] == user && line["call"] == "Mkdir");
        let line = found.unwrap();
        (line["paths"][0].as_str().unwrap(), line["result"].as_str().unwrap())
    };
    assert_eq!(told("bob"), ("/ann/bob", "ok"));
    assert_eq!(told("dan"), ("/ann/dan", "ACCESS_DENIED"));
    // A successful change waits for the journal to sync, so its logged duration is above zero.
    let mut made = lines.iter().filter(|line| line["call"] == "Mkdir" && line["result"] == "ok");
    assert!(made.all(|line| line["took_us"].as_u64() > Some(0)), "{log}");
}

#[test]
fn without_auto_format_only_the_flag_creates_a_cluster_and_only_once() {
    let home = Home::of_servers("auto_format = false");
    let namenode = ["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"];
    home.run(&namenode).expect(3).says(&["formatting is disabled", "admin restore"]);
    let format = [&namenode[..], &["--format"]].concat();
    assert!(home.run(&format).ok().text().starts_with("formatted nn as the new cluster "));
    let version = std::fs::read(home.path("nn/VERSION")).unwrap();
    home.run(&format).expect(2).says(&["already formatted"]);
    assert_eq!(std::fs::read(home.path("nn/VERSION")).unwrap(), version);
    home.run(&["admin", "verify", "nn"]).ok();
}
