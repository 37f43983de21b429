//! Tests secured clusters. The modules `calls`, `blocks`, `routes` and `permissions` enumerate every entry point, and
//! fail if one has no access rule in the test.

mod acls;
mod blocks;
mod calls;
mod conversion;
mod doctor;
mod encryption;
mod gateways;
mod hadoop_tokens;
mod history;
mod indirect;
mod kerberos_http;
mod kerberos_rpc;
mod operators;
mod ownership;
mod permissions;
mod recovery;
mod restrictions;
mod routes;
mod secrets;
mod servers;
mod shares;
mod users;
mod web;
mod wiped;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::security::UserChange;
use doldam_client::{Client, Credentials, Permissions};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::process::{Server, binary, clean_environment};
use doldam_integration_tests::cluster::security::client_net;
use doldam_proto::wire::IdentityRecord;
use doldam_runtime::Seams;
use doldam_runtime::net::{BoxStream, Net, RealNet};
use doldam_runtime::security::{Tls, secret_file};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Starts a secured cluster whose namenode serves HTTP.
async fn start(datanodes: usize, settings: &str) -> Cluster {
    let settings = format!("default_replication = {}\n{settings}", datanodes.max(1));
    Cluster::start_as(Layout::new(datanodes).namenodes(1).secure().settings(&settings)).await
}

/// Reads a file of this repository.
fn source(path: impl AsRef<Path>) -> String {
    fs::read_to_string(project().join(path)).unwrap()
}

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Creates a user with a key and the private directory `/NAME`.
pub(crate) async fn add_user(cluster: &Cluster, name: &str) -> (Credentials, Client) {
    let (admin, home) = (cluster.client().await, format!("/{name}"));
    let credentials = admin.create_access_key(name, None).await.unwrap();
    admin.mkdir(&home, true).await.unwrap();
    admin.set_permissions(&home, Permissions::new(0o700).unwrap()).await.unwrap();
    cluster.doldam_ok(&["chown", name, &home]);
    (credentials.clone(), cluster.client_with(credentials).await.unwrap())
}

/// Returns access keys that `cluster` must refuse, each with the reason why it is invalid.
async fn invalid_keys(cluster: &Cluster, foreign: &Cluster) -> Vec<(&'static str, String)> {
    let admin = cluster.client().await;
    let expired = admin.create_access_key("admin", Some(Duration::from_millis(1))).await.unwrap();
    let revoked = admin.create_access_key("admin", None).await.unwrap();
    admin.revoke_access_key("admin", Some(&revoked.key.id())).await.unwrap();
    let disabled = admin.create_access_key("gone", None).await.unwrap();
    let change =
        UserChange { superuser: Some(true), disabled: Some(true), ..UserChange::default() };
    admin.set_user("gone", change).await.unwrap();
    let has_expired = || async { cluster.client_with(expired.clone()).await.err() };
    assert_contains(
        &cluster.until("the key expires", has_expired).await.to_string(),
        "has expired",
    );
    vec![
        ("malformed key", "doldam-key-1.AAAA".to_owned()),
        ("expired key", expired.key.expose()),
        ("revoked key", revoked.key.expose()),
        ("disabled user", disabled.key.expose()),
        ("foreign key", foreign.own_credentials().unwrap().key.expose()),
    ]
}

/// Reads the private key and certificate of the server whose data directory is `dir`.
fn identity_in(dir: &Path) -> IdentityRecord {
    secret_file::read(Seams::system().disk.as_ref(), &dir.join("security/identity"))
        .unwrap()
        .unwrap()
}

/// Returns a TLS configuration that trusts `cluster` and presents the certificate of `identity`.
fn tls_with(cluster: &Cluster, identity: &IdentityRecord) -> Tls {
    let (own, tls) = (cluster.own_credentials().unwrap(), Tls::default());
    let chain = &identity.certificate.as_ref().unwrap().chain;
    tls.install(own.cluster, &own.roots, chain, &identity.private_key).unwrap();
    tls
}

fn net_with(cluster: &Cluster, identity: &IdentityRecord) -> Arc<dyn Net> {
    tls_with(cluster, identity).secure(Arc::new(RealNet))
}

/// Starts `doldam` with `arguments` and a join token. Its log is named after `name`.
fn launch(cluster: &Cluster, name: &str, arguments: &[&str], token: Option<&str>) -> Server {
    let mut command = Command::new(binary());
    clean_environment(&mut command).current_dir(cluster.folder()).args(arguments);
    command.envs(token.map(|token| ("DOLDAM_JOIN_TOKEN", token)));
    Server::start(name, command, &cluster.folder().join(format!("{name}.log")))
}

async fn wait_for_log(cluster: &Cluster, server: &Server, text: &str) -> String {
    let find = || async { Some(server.log_since_start()).filter(|log| log.contains(text)) };
    cluster.until(&format!("the log says {text:?}"), find).await
}

/// Starts `doldam web` with the directory `name`. Returns its process and its address.
async fn start_gateway(cluster: &Cluster, name: &str, options: &[&str]) -> (Server, String) {
    let arguments =
        ["web", "--listen", "127.0.0.1:0", "--namenode", cluster.address(), "--dir", name];
    let token = cluster.join_token("gateway");
    let server = launch(cluster, name, &[&arguments, options].concat(), Some(&token));
    let log = wait_for_log(cluster, &server, "web ready at ").await;
    let address = log.split_once("web ready at ").unwrap().1.split_whitespace().next().unwrap();
    (server, address.to_owned())
}

/// Runs `curl` so that it trusts the CA of `cluster`. Returns the HTTP status and the output.
fn curl(cluster: &Cluster, arguments: &[&str]) -> (u16, String) {
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--noproxy", "*", "--write-out", "%{http_code}"]);
    let output =
        command.arg("--cacert").args(&cluster.credentials).args(arguments).output().unwrap();
    let (body, status) = output.stdout.split_at(output.stdout.len() - 3);
    let printed = String::from_utf8_lossy(&[body, &output.stderr].concat()).into_owned();
    (str::from_utf8(status).unwrap().parse().unwrap(), printed)
}

/// Sends the head of an HTTPS request to the first namenode, and returns the connection.
async fn begin_https(
    cluster: &Cluster,
    credentials: &Credentials,
    line: &str,
    length: usize,
) -> BoxStream {
    let address = cluster.namenodes[0].http.as_ref().unwrap();
    let mut stream = client_net(credentials).connect(address).await.unwrap();
    let key = bearer(&credentials.key.expose());
    let head = format!(
        "{line} HTTP/1.1\r\nHost: {address}\r\n{key}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    stream
}

/// Makes an HTTPS request without a body. Returns the status and the whole response.
async fn https(cluster: &Cluster, credentials: &Credentials, line: &str) -> (u16, String) {
    let mut response = String::new();
    begin_https(cluster, credentials, line, 0).await.read_to_string(&mut response).await.unwrap();
    (response.split(' ').nth(1).unwrap().parse().unwrap(), response)
}

fn bearer(key: &str) -> String {
    format!("Authorization: Bearer {key}")
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}
