//! Tests the security findings of `doldam doctor`.

use data_encoding::{BASE64, BASE64URL_NOPAD};
use doldam_hadoop::delegation::{self, Scheme};
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::network::Network;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::{Cluster, DEADLINE, sandbox};

use super::{add_user, assert_contains, bearer, curl, start, start_gateway};

const OPEN: &str = "the cluster is open";
const EXPIRING: &str = "certificates expire soon";

fn doctor(cluster: &Cluster) -> String {
    String::from_utf8(cluster.doldam(&["doctor"]).stdout).unwrap()
}

fn metrics(cluster: &Cluster, port: &ReservedPort) -> String {
    curl(cluster, &[&format!("http://127.0.0.1:{}/metrics", port.number())]).1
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
    let port = ReservedPort::take();
    let settings =
        format!("certificate_lifetime = '10s'\nmetrics_listen = '127.0.0.1:{}'", port.number());
    let mut cluster = start(1, &settings).await;
    cluster.datanodes[0].server.kill();
    let warning = || async {
        let printed = doctor(&cluster);
        printed
            .lines()
            .find(|line| line.contains(EXPIRING) && line.contains(&cluster.datanodes[0].address))
            .map(drop)
    };
    cluster.until("doctor names the datanode", warning).await;
    let counted = || async {
        metrics(&cluster, &port).contains("_server_certificates_expiring 1\n").then_some(())
    };
    cluster.until("the leader counts it", counted).await;
    assert!(!metrics(&cluster, &port).contains("_ca_expiry_timestamp_seconds 0\n"));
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
        let token = BASE64URL_NOPAD.encode(&delegation::token(key, Scheme::Swebhdfs, "", 0));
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

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_https_certificate_of_a_gateway_gets_a_warning_and_a_metric() {
    let cluster = start(0, "").await;
    let key = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let pem = |kind: &str, der: &[u8]| {
        format!("-----BEGIN {kind}-----\n{}\n-----END {kind}-----\n", BASE64.encode(der))
    };
    // Only the second certificate of the chain has expired.
    let leaf = pem("CERTIFICATE", parameters.self_signed(&key).unwrap().der());
    parameters.not_after = rcgen::date_time_ymd(2000, 1, 1);
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let issuer = pem("CERTIFICATE", parameters.self_signed(&key).unwrap().der());
    std::fs::write(cluster.folder().join("chain.pem"), [leaf, issuer].concat()).unwrap();
    std::fs::write(cluster.folder().join("key.pem"), pem("PRIVATE KEY", &key.serialize_der()))
        .unwrap();
    let port = ReservedPort::take();
    let listen = format!("--metrics-listen=127.0.0.1:{}", port.number());
    let options = ["--https-certificate=chain.pem", "--https-key=key.pem", &listen];
    let _gateway = start_gateway(&cluster, "gateway", &options).await;
    assert_contains(
        &metrics(&cluster, &port),
        "doldam_https_certificate_expiry_timestamp_seconds 946684800\n",
    );
    let warning = || async { doctor(&cluster).contains("HTTPS certificates expire").then_some(()) };
    cluster.until("doctor names the certificate", warning).await;
}
