//! Tests the security findings of `doldam doctor`.

use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::network::Network;
use doldam_integration_tests::cluster::{Cluster, sandbox};

use super::{assert_contains, start};

const OPEN: &str = "the cluster is open";
const EXPIRING: &str = "certificates expire soon";

fn doctor(cluster: &Cluster) -> String {
    String::from_utf8(cluster.doldam(&["doctor"]).stdout).unwrap()
}

#[test]
fn only_an_open_cluster_beyond_loopback_gets_a_warning() {
    sandbox::run(sandbox::NETWORK, || async {
        let mut exposed = Cluster::start_as(Layout::new(1).network(Network::build(1))).await;
        assert_contains(&doctor(&exposed), OPEN);
        let network = exposed.network.take().unwrap();
        drop(exposed);
        for layout in [Layout::new(1), Layout::new(1).network(network).secure()] {
            let printed = doctor(&Cluster::start_as(layout).await);
            assert!(printed.contains("live") && !printed.contains(OPEN), "{printed}");
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_is_not_renewed_gets_a_warning() {
    let mut cluster = start(1, "certificate_lifetime = \"10s\"").await;
    cluster.datanodes[0].server.kill();
    let warning = || async {
        let printed = doctor(&cluster);
        printed
            .lines()
            .find(|line| line.contains(EXPIRING) && line.contains(&cluster.datanodes[0].address))
            .map(drop)
    };
    cluster.until("doctor names the datanode", warning).await;
    cluster.datanodes[0].server.restart();
    cluster
        .until("it has renewed", || async { (!doctor(&cluster).contains(EXPIRING)).then_some(()) })
        .await;
}
