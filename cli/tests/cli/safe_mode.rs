//! Tests of `admin safe-mode`.

use crate::support::Cluster;

#[test]
fn safe_mode_refuses_changes_and_survives_a_crash() {
    let cluster = Cluster::start();
    cluster.store("/d/f", "kept");
    cluster.run(&["--user", "bob", "admin", "safe-mode", "enter"]).expect(5);
    assert_eq!(cluster.run(&["admin", "safe-mode", "enter"]).ok().text(), "safe mode is on\n");

    let cluster = Cluster::in_home(cluster.kill(), &[]);
    assert_eq!(cluster.run(&["--json", "admin", "safe-mode"]).ok().json()[0]["safe_mode"], true);
    for line in [
        "mkdir /e",
        "rm /d/f",
        "mv /d /e",
        "put - /e",
        "append - /d/f",
        "cp /d/f /e",
        "chmod 700 /d",
        "setfacl -m u:bob:r /d",
        "setrep 2 /d/f",
        "snapshot create /d s",
    ] {
        let refused = cluster.run_with(&line.split(' ').collect::<Vec<_>>(), b"new");
        assert_ne!(refused.says(&["safe mode"]).code, Some(0), "{line}");
    }
    assert_eq!(cluster.content("/d/f"), b"kept");
    cluster.run(&["admin", "safe-mode", "leave"]).ok();
    cluster.store("/e", "new");
}
