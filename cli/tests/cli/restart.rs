//! Tests that a `local` cluster keeps its files and addresses across restarts.

use tokio::net::TcpSocket;

use crate::support::{Cluster, noise};

/// Reserves the port of a stopped server until the returned socket is dropped. The server can still bind the port
/// again, because both sockets set `SO_REUSEADDR` and only the server listens.
pub(crate) fn hold(address: &str) -> TcpSocket {
    let held = TcpSocket::new_v4().unwrap();
    held.set_reuseaddr(true).unwrap();
    held.bind(address.parse().unwrap()).unwrap();
    held
}

#[test]
fn a_restart_keeps_files_and_addresses() {
    let cluster = Cluster::start();
    let content = noise(1, 2 << 20);
    cluster.store("/a", &content);
    let nodes = |cluster: &Cluster| -> Vec<String> {
        let report = &cluster.run(&["--json", "admin", "report"]).ok().json()[0];
        let nodes = report["datanodes"].as_array().unwrap().iter();
        nodes.map(|node| node["address"].as_str().unwrap().to_owned()).collect()
    };
    let (address, datanodes) = (cluster.address.clone(), nodes(&cluster));
    let home = cluster.stop();
    let addresses = [&address].into_iter().chain(&datanodes);
    let _held: Vec<TcpSocket> = addresses.map(|address| hold(address)).collect();
    // The datanodes reuse their previous addresses without being configured to.
    let again = Cluster::in_home(home, &["--listen", &address]);
    assert_eq!((&again.address, nodes(&again)), (&address, datanodes.clone()));
    assert!(again.content("/a") == content);
    again.store("/b", "b");

    let killed = Cluster::in_home(again.kill(), &["--listen", &address]);
    assert!(killed.content("/a") == content);
    assert_eq!(killed.content("/b"), b"b");
    assert_eq!(nodes(&killed), datanodes);
}
