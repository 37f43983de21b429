//! Tests of a namenode group (high availability): `--join`, `local --namenodes`, the member commands and `namenode
//! recover`.

use std::net::TcpListener;
use std::process::Stdio;

use crate::restart::hold;
use crate::support::{
    Cluster, Finished, Home, STABLE_LEADER, Server, interrupt, read_all, runs_until, signal, until,
};

/// Returns the addresses of the listed members that have `role`.
fn with_role(listed: &Finished, role: &str) -> Vec<String> {
    let members = listed.json().into_iter().filter(|member| member["role"] == role);
    members.map(|member| member["address"].as_str().unwrap().to_owned()).collect()
}

fn members(cluster: &Cluster) -> Finished {
    cluster.run(&["--json", "admin", "members"]).ok()
}

#[test]
fn a_local_cluster_grows_to_three_namenodes_and_restarts_with_them() {
    let lone = Cluster::with_datanodes(1);
    lone.store("/a", "a");
    assert_eq!(with_role(&members(&lone), "leader"), std::slice::from_ref(&lone.address));

    let grown = Cluster::in_home(lone.stop(), &["--namenodes", "3"]);
    let listed = members(&grown);
    let mut addresses = [with_role(&listed, "leader"), with_role(&listed, "follower")].concat();
    assert_eq!(addresses.len(), 3, "{}", listed.text());
    grown.store("/b", "b");

    let home = grown.stop();
    let _held: Vec<_> = addresses.iter().map(|address| hold(address)).collect();
    home.run(&["local", "--dir", "cluster", "--listen", "127.0.0.1:0", "--namenodes", "1"])
        .expect(2)
        .says(&["cluster has 3 namenodes", "omit --namenodes"]);
    // A member whose directory was deleted is replaced by a new member. Even the first namenode must rejoin the group
    // instead of formatting a new cluster.
    std::fs::remove_dir_all(home.path("cluster/namenode")).unwrap();
    let again = Cluster::in_home(home, &["--listen", &addresses[0]]);
    assert_eq!((again.content("/a"), again.content("/b")), (b"a".to_vec(), b"b".to_vec()));
    let listed = members(&again);
    let mut restarted = [with_role(&listed, "leader"), with_role(&listed, "follower")].concat();
    addresses.sort();
    restarted.sort();
    assert_eq!(restarted, addresses);
}

#[test]
fn the_leadership_is_handed_over_and_a_member_is_removed() {
    let cluster = Cluster::in_home(
        Home::of_servers(STABLE_LEADER),
        &["--namenodes", "3", "--datanodes", "1"],
    );
    let followers = with_role(&members(&cluster), "follower");
    let moved = cluster.run(&["--json", "admin", "handover", &followers[0]]).ok().json();
    assert_eq!(moved[0]["to"], followers[0]);
    assert_eq!(with_role(&members(&cluster), "leader"), followers[..1]);

    for command in ["handover", "remove-member"] {
        cluster.run(&["admin", command, "127.0.0.1:1"]).expect(2).says(&["127.0.0.1:1", "help: "]);
    }
    let removed = cluster.run(&["admin", "remove-member", &followers[1]]).ok();
    assert_eq!(removed.text(), format!("removed {}; 2 voters remain\n", followers[1]));
    removed.says(&["tolerates no failure"]);
    // The process keeps running without that member.
    let log = || std::fs::read_to_string(cluster.home().path("cluster.log")).unwrap();
    until(|| log().contains("was removed from the group and has stopped").then_some(()));
    cluster.store("/a", "a");
    cluster.stop();
}

#[test]
fn a_survivor_without_a_quorum_is_listed_and_recovered() {
    let home = Home::of_servers("");
    let start = |dir: &str, join: &[&str]| {
        let arguments = ["namenode", "--dir", dir, "--listen", "127.0.0.1:0"];
        Server::start(&home, &[&arguments, join].concat())
    };
    home.run(&["namenode", "--dir", "nn1", "--format"]).ok();
    let first = start("nn1", &[]);
    let uri = format!("hdfs://{}/", first.address);
    let others = [start("nn2", &["--join", &uri]), start("nn3", &["--join", &first.address])];
    let run = |server: &Server, arguments: &[&str]| {
        home.run(&[&["--namenode", &server.address], arguments].concat())
    };
    let list = ["--json", "admin", "members"];
    until(|| (with_role(&run(&first, &list), "follower").len() == 2).then_some(()));
    run(&first, &["admin", "handover", &first.address]).ok();
    run(&others[0], &["mkdir", "/kept"]).ok();
    home.run(&["namenode", "recover", "--dir", "nn1"]).expect(2).says(&["stop the namenode"]);

    drop(others);
    let listed = until(|| Some(run(&first, &list)).filter(|listed| listed.code != Some(0)));
    assert_eq!(listed.expect(3).says(&["has no leader"]).json().len(), 3);
    let address = first.address.clone();
    first.stop();

    let verified = home.run(&["--json", "admin", "verify", "nn1"]).ok().json();
    assert_eq!(verified[0]["member"]["address"], address);
    let recover = ["namenode", "recover", "--dir", "nn1"];
    home.run(&recover).ok().says(&["acknowledged changes", "emptied their directories"]);
    home.run(&recover).expect(2).says(&["needs no recovery"]);
    run(&start("nn1", &[]), &["test", "-d", "/kept"]).ok();
}

#[test]
fn a_signal_stops_a_namenode_that_is_still_joining() {
    let home = Home::of_servers("");
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = home.command();
    command.args(["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"]);
    command.env("DOLDAM_NAMENODE_JOIN", format!("{},", unresponsive.local_addr().unwrap()));
    let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let _joining = unresponsive.accept().unwrap();
    signal(&process, "TERM");
    let log = read_all(process.stderr.take().unwrap());
    assert_eq!(process.wait().unwrap().code(), Some(0), "{log}");
    assert_eq!(read_all(process.stdout.take().unwrap()), "", "it was never ready");
}

#[test]
fn waiting_for_a_balance_starts_it_again_after_a_failover() {
    let timeouts = "suspect_after = '1h'\ndead_after = '2h'\nrejoin_wait = '1h'";
    let home = Home::of_servers(&format!("{timeouts}\n{STABLE_LEADER}"));
    let first = Cluster::in_home(home, &["--datanodes", "2"]);
    // Store a file, and then restart without the second datanode. The balancer waits for that datanode because it has
    // replicas, and so keeps running.
    first.store("/a", "a");
    let cluster = Cluster::in_home(first.stop(), &["--namenodes", "3", "--datanodes", "1"]);
    let mut command = cluster.command();
    command.args(["admin", "balance", "--wait"]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut waiting = command.spawn().unwrap();
    let is_running = || {
        cluster.run(&["--json", "admin", "balance", "--status"]).ok().json()[0]["running"] == true
    };
    runs_until(&mut waiting, is_running);
    cluster.run(&["admin", "handover"]).ok();
    runs_until(&mut waiting, is_running);
    assert!(interrupt(waiting).contains("a failover ended the balancing; starting it again"));
}
