//! Tests that the namenode takes users' groups from the operating system.

use std::process::Command;

use crate::support::{Cluster, Home};

#[test]
fn a_user_has_the_groups_of_the_system_only_if_configured() {
    let group =
        String::from_utf8(Command::new("id").args(["-gn", "daemon"]).output().unwrap().stdout)
            .unwrap();
    for (setting, code) in [(true, 0), (false, 5)] {
        let home = Home::of_servers(&format!("system_groups = {setting}"));
        let cluster = Cluster::in_home(home, &[]);
        cluster.store("/f", "for the group");
        cluster.run(&["chgrp", group.trim(), "/f"]).ok();
        cluster.run(&["chmod", "640", "/f"]).ok();
        cluster.run(&["--user", "daemon", "cat", "/f"]).expect(code);
        cluster.run(&["--user", "no such user", "cat", "/f"]).expect(5);
    }
}
