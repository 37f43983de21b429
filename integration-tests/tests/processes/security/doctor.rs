//! Tests the security findings of `doldam doctor`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use doldam_hadoop::delegation::{self, Scheme};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::network::Network;
use doldam_integration_tests::cluster::{Cluster, DEADLINE, sandbox};

use super::{add_user, assert_contains, bearer, curl, start};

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

#[tokio::test(flavor = "multi_thread")]
async fn an_access_key_in_an_old_token_works_and_gets_a_warning_until_it_is_revoked() {
    const EXPOSED: &str = "old token files send permanent access keys";
    let cluster = start(1, "").await;
    let (credentials, ann) = add_user(&cluster, "ann").await;
    let url = format!(
        "https://{}/webhdfs/v1/ann?op=LISTSTATUS",
        cluster.namenodes[0].http.as_ref().unwrap()
    );
    let list = |key| {
        let token = URL_SAFE_NO_PAD.encode(delegation::token(key, Scheme::Swebhdfs, "", 0));
        curl(&cluster, &[&format!("{url}&delegation={token}")]).0
    };
    let derived = ann.derive_key(DEADLINE).await.unwrap().key;
    assert_eq!(list(&derived), 200);
    assert_eq!(curl(&cluster, &["--header", &bearer(&credentials.key.expose()), &url]).0, 200);
    assert!(!doctor(&cluster).contains(EXPOSED));

    assert_eq!(list(&credentials.key), 200);
    assert_contains(
        &doctor(&cluster),
        &format!("{EXPOSED} in URLs: {} of ann", credentials.key.id()),
    );
    cluster.doldam_ok(&["admin", "key", "revoke", "ann", "--all"]);
    assert_eq!([list(&credentials.key), list(&derived)], [403, 403]);
    assert!(!doctor(&cluster).contains(EXPOSED));
}
