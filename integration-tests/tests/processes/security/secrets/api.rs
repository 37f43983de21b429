//! A mock of the Kubernetes API server, which gets and patches four Secrets over HTTPS on the loopback address.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use data_encoding::BASE64;
use doldam_runtime::net::{BoxStream, Net, RealNet};
use doldam_runtime::security::HttpsCertificate;
use doldam_runtime::tasks::spawn_detached;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

pub(super) const ACCOUNT_TOKEN: &str = "current-account-token";

pub(super) type Change = fn(&mut CertificateParams);

/// What happens to each patch.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Patches {
    #[default]
    Applied,
    /// The error repeats the patch, as real ones can.
    Refused,
    /// Only dry runs succeed.
    Lost,
    AppliedButReportedAsFailed,
    OvertakenByAnotherCluster,
}

#[derive(Default)]
pub(super) struct State {
    secrets: BTreeMap<String, Value>,
    pub(super) patches: Patches,
    pub(super) requests: usize,
    pub(super) applied: usize,
}

pub(super) struct MockApi {
    pub(super) address: String,
    pub(super) state: Arc<Mutex<State>>,
}

fn pem(kind: &str, der: &[u8]) -> Vec<u8> {
    format!("-----BEGIN {kind}-----\n{}\n-----END {kind}-----\n", BASE64.encode(der)).into_bytes()
}

impl MockApi {
    /// Starts the server, and writes a service account to `account`. If `is_own_ca`, it presents the CA's certificate.
    pub(super) async fn start(account: &Path, is_own_ca: bool) -> Self {
        Self::start_with(account, is_own_ca, |_| {}).await
    }

    /// Like [`start`](Self::start), with a `change` to the certificates.
    pub(super) async fn start_with(account: &Path, is_own_ca: bool, change: Change) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        change(&mut server);
        let mut ca = server.clone();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "mock CA");
        let root = pem("CERTIFICATE", ca.self_signed(&key).unwrap().der());
        let issued =
            pem("CERTIFICATE", server.signed_by(&key, &Issuer::new(ca, &key)).unwrap().der());
        let own = if is_own_ca { &root } else { &issued };
        let certificate =
            HttpsCertificate::from_pem(own, &pem("PRIVATE KEY", &key.serialize_der())).unwrap();
        fs::create_dir_all(account).unwrap();
        fs::write(account.join("ca.crt"), root).unwrap();
        fs::write(account.join("namespace"), "lake").unwrap();
        fs::write(account.join("token"), ACCOUNT_TOKEN).unwrap();

        let empty = json!({ "metadata": { "resourceVersion": "0" } });
        let secrets = ["admin", "namenode-token", "datanode-token", "gateway-token"]
            .map(|name| (name.to_owned(), empty.clone()));
        let state = Arc::new(Mutex::new(State { secrets: secrets.into(), ..State::default() }));
        let listener = RealNet.bind("127.0.0.1:0").await.unwrap();
        let api = Self { address: listener.local_addr().unwrap(), state: Arc::clone(&state) };
        drop(spawn_detached("mock API server", async move {
            while let Ok(incoming) = listener.accept().await {
                let Ok(stream) = incoming.register() else { continue };
                if let Ok(stream) = certificate.accept(stream).await {
                    _ = serve(stream, &state).await;
                }
            }
        }));
        api
    }

    /// Returns an entry of the Secret `test-NAME`.
    pub(super) fn bytes(&self, name: &str, key: &str) -> Vec<u8> {
        BASE64
            .decode(self.state.lock().secrets[name]["data"][key].as_str().unwrap().as_bytes())
            .unwrap()
    }

    pub(super) fn text(&self, name: &str, key: &str) -> String {
        String::from_utf8(self.bytes(name, key)).unwrap()
    }
}

async fn serve(stream: BoxStream, state: &Mutex<State>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
    stream.read_exact(&mut body).await?;
    let (status, object) = state.lock().respond(&head, &body);
    let text = object.to_string();
    let response = format!(
        "HTTP/1.1 {status} Mock\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{text}\r\n0\r\n\r\n",
        text.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

impl State {
    fn respond(&mut self, head: &str, body: &[u8]) -> (u16, Value) {
        self.requests += 1;
        if !head.contains(&format!("authorization: Bearer {ACCOUNT_TOKEN}\r\n")) {
            return (401, Value::Null);
        }
        let target = head.split(' ').nth(1).unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let name = path.strip_prefix("/api/v1/namespaces/lake/secrets/test-");
        let Some(secret) = name.and_then(|name| self.secrets.get_mut(name)) else {
            return (404, Value::Null);
        };
        if head.starts_with("GET ") {
            return (200, secret.clone());
        }
        if !head.starts_with("PATCH ") || !head.contains("application/merge-patch+json") {
            return (415, Value::Null);
        }
        let change: Value = serde_json::from_slice(body).unwrap();
        if self.patches == Patches::Refused {
            return (422, json!({ "message": change.to_string() }));
        }
        if query == "dryRun=All" {
            return (200, secret.clone());
        }
        if self.patches == Patches::Lost {
            return (503, json!({ "message": change.to_string() }));
        }
        if self.patches == Patches::OvertakenByAnotherCluster {
            secret["data"]["cluster-id"] = BASE64.encode(&b"ab".repeat(16)).into();
            secret["metadata"]["resourceVersion"] = "other".into();
        }
        let expected = &change["metadata"]["resourceVersion"];
        if !expected.is_null() && *expected != secret["metadata"]["resourceVersion"] {
            return (409, Value::Null);
        }
        for (key, value) in change["data"].as_object().unwrap() {
            secret["data"][key] = value.clone();
        }
        self.applied += 1;
        secret["metadata"]["resourceVersion"] = self.applied.to_string().into();
        (if self.patches == Patches::Applied { 200 } else { 504 }, secret.clone())
    }
}
