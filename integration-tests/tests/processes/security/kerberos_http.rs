//! Tests Kerberos logins over HTTPS, with tickets that the test issues itself.

mod commands;
mod webhdfs;

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use data_encoding::{BASE64, BASE64URL_NOPAD};
use doldam_client::Credentials;
use doldam_hadoop::delegation;
use doldam_integration_tests::cluster::Cluster;
use doldam_kerberos::testing::{Ticket, keytab};
use serde_json::Value;
use tempfile::NamedTempFile;

use super::{assert_contains, bearer, curl, start, start_gateway};

const SERVICE: &str = "HTTP/localhost@A.TEST";
const RPC_SERVICE: &str = "nn/localhost@A.TEST";
const BROWSER: &str = "Sec-Fetch-Site: same-origin";

/// Starts a cluster in which `admin@A.TEST` is a superuser, and `hive` may act for all others. Also returns its keytab.
pub(super) async fn start_kerberized(datanodes: usize, settings: &str) -> (Cluster, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, keytab(&[(RPC_SERVICE, 1), (SERVICE, 1)])).unwrap();
    let settings = format!("kerberos_keytab = '{}'\n{settings}", file.path().display());
    let cluster = start(datanodes, &settings).await;
    run(&cluster, "admin security allow hadoop-tokens");
    run(&cluster, "admin security allow kerberos --realm A.TEST");
    run(&cluster, "admin user add-principal admin admin@A.TEST");
    run(&cluster, "admin proxy set hive --hosts 127.0.0.0/8 --users *");
    (cluster, file)
}

fn run(cluster: &Cluster, line: &str) -> String {
    cluster.doldam_ok(&line.split(' ').collect::<Vec<_>>())
}

fn parse(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|why| panic!("{why}: {json}"))
}

fn ticket(name: &str) -> Ticket {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let ticket = Ticket::new(&format!("{name}@A.TEST"), SERVICE, now_ms);
    Ticket { nonce: NEXT.fetch_add(1, Ordering::Relaxed), ..ticket }
}

fn header_of(ticket: &Ticket) -> String {
    format!("Authorization: Negotiate {}", BASE64.encode(&ticket.spnego()))
}

/// Returns a header with a new ticket of `name`.
pub(super) fn negotiate(name: &str) -> String {
    header_of(&ticket(name))
}

#[derive(Debug)]
struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Response {
    /// Checks the status, and that the body contains `text`.
    #[track_caller]
    fn is(&self, status: u16, text: &str) -> &Self {
        assert!(self.status == status && self.body.contains(text), "not {status} {text}: {self:?}");
        self
    }

    /// Returns all values of a header, one per line.
    fn header(&self, name: &str) -> String {
        let lines = self.head.lines().filter_map(|line| line.split_once(": "));
        let named = lines.filter(|(found, _)| found.eq_ignore_ascii_case(name));
        named.map(|(_, value)| value).collect::<Vec<_>>().join("\n")
    }

    /// Returns the header that sends this response's cookie back.
    fn cookie(&self) -> String {
        format!("Cookie: {}", self.header("set-cookie").split_once(';').unwrap().0)
    }
}

/// Sends the request `line`: a method, and a URL or a path on the namenode.
fn send(cluster: &Cluster, line: &str, headers: &[&str]) -> Response {
    let (method, target) = line.split_once(' ').unwrap();
    let mut url = target.to_owned();
    if target.starts_with('/') {
        url = format!("https://{}{target}", cluster.namenodes[0].http.as_ref().unwrap());
    }
    let mut arguments = vec!["--include", "--request", method, &url];
    arguments.extend(headers.iter().flat_map(|header| ["--header", header]));
    let (status, printed) = curl(cluster, &arguments);
    let (head, body) = printed.split_once("\r\n\r\n").unwrap_or(("", &printed));
    Response { status, head: head.to_owned(), body: body.to_owned() }
}

/// Returns a delegation token that `name` requests, in its form for URLs.
fn get_token(cluster: &Cluster, name: &str, query: &str) -> String {
    let line = format!("GET /webhdfs/v1?op=GETDELEGATIONTOKEN&{query}");
    let response = send(cluster, &line, &[&negotiate(name)]);
    parse(&response.is(200, "urlString").body)["Token"]["urlString"].as_str().unwrap().to_owned()
}

/// A way to obtain a key from Kerberos.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Login {
    Ticket,
    DelegationToken,
    /// A delegation token that `hive` has requested for the user.
    Proxy,
}

impl Login {
    pub(super) fn credentials(self, cluster: &Cluster, name: &str) -> Credentials {
        let token = match self {
            Self::Ticket => {
                let response = send(cluster, "POST /api/credentials", &[&negotiate(name)]);
                return response.is(200, "").body.parse().unwrap();
            }
            Self::DelegationToken => get_token(cluster, name, ""),
            Self::Proxy => get_token(cluster, "hive", &format!("doas={name}")),
        };
        let key =
            delegation::access_key(&BASE64URL_NOPAD.decode(token.as_bytes()).unwrap()).unwrap();
        Credentials { key, ..cluster.own_credentials().unwrap() }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ticket_is_requested_while_kerberos_is_allowed_and_works_once() {
    let (cluster, _keytab) = start_kerberized(0, "").await;
    let (_gateway, address) = start_gateway(&cluster, "gateway", &[]).await;
    let paths = ["/api/server", "/files/", "/fsck", "/webhdfs/v1?op=LISTSTATUS"];
    for path in paths {
        let line = format!("GET https://{address}{path}");
        let challenge = send(&cluster, &line, &[]).is(401, "kinit").header("www-authenticate");
        assert_eq!(challenge, "Negotiate");
        // Active Directory's tickets are this large for users in many groups.
        let large = header_of(&Ticket { padding: 63_000, ..ticket("ann") });
        send(&cluster, &format!("GET http://{address}{path}"), &[&large]).is(403, "plain HTTP");
        let reply = send(&cluster, &line, &[&large]).is(200, "").header("www-authenticate");
        assert!(reply.starts_with("Negotiate o"), "{reply}");
        send(&cluster, &format!("GET {path}"), &[&large]).is(401, "already");
    }
    send(&cluster, "GET /files/", &["Authorization: Negotiate ?"]).is(401, "Base64");
    let damaged = send(&cluster, "GET /files/", &[&bearer("doldam-key-1.abc")]);
    assert_eq!(damaged.is(401, "").header("www-authenticate"), "Bearer");
    for line in ["POST /api/credentials?doas=ann", "POST /api/login?doas=ann"] {
        send(&cluster, line, &[&negotiate("hive")]).is(400, "another user");
    }
    send(&cluster, "GET /api/login-methods", &[BROWSER]).is(200, "true");

    run(&cluster, "admin security deny kerberos");
    send(&cluster, "GET /api/login-methods", &[BROWSER]).is(200, "false");
    for line in paths.map(|path| format!("GET {path}")) {
        assert_eq!(send(&cluster, &line, &[]).header("www-authenticate"), "Bearer");
        send(&cluster, &line, &[&negotiate("ann")]).is(401, "Kerberos");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_uses_kerberos_only_to_start_a_session() {
    let (cluster, _keytab) = start_kerberized(0, "").await;
    let hadoop = send(&cluster, "OPTIONS /fsck", &[&negotiate("ann")]).cookie();
    for sign in [BROWSER, "Sec-Fetch-Site: cross-site", "User-Agent: Mozilla/5.0", "Origin: null"] {
        for line in ["GET /files/", "GET /fsck"] {
            assert_eq!(send(&cluster, line, &[sign]).header("www-authenticate"), "Bearer");
            send(&cluster, line, &[sign, &negotiate("ann"), &hadoop]).is(401, "web UI");
        }
    }
    let login = |headers: &[&str]| send(&cluster, "POST /api/login", headers);
    login(&["Origin: https://other.test", &negotiate("ann")]).is(403, "cross-site");
    let [first, second] =
        [(); 2].map(|()| login(&[BROWSER, &negotiate("ann")]).is(204, "").cookie());
    send(&cluster, "GET /api/server", &[BROWSER, &first]).is(200, "\"ann\"");
    // A session can neither renew itself nor obtain anything that outlasts it.
    assert_eq!(login(&[BROWSER, &first]).is(401, "").header("www-authenticate"), "Negotiate");
    send(&cluster, "POST /api/credentials", &[&first]).is(403, "only a Kerberos ticket");
    let token = send(&cluster, "GET /webhdfs/v1?op=GETDELEGATIONTOKEN", &[&first]);
    token.is(403, "Kerberos");

    send(&cluster, "POST /api/logout", &[BROWSER, &first]).is(204, "");
    send(&cluster, "GET /api/server", &[BROWSER, &first]).is(401, "kinit");
    let ended = send(&cluster, "GET /api/server", &[&first]);
    assert_eq!(ended.is(401, "").header("www-authenticate"), "Negotiate");
    for session in [&first, &second] {
        send(&cluster, "GET /api/server", &[session, &negotiate("bob")]).is(200, "\"bob\"");
    }
    send(&cluster, "GET /api/server", &[BROWSER, &second]).is(200, "\"ann\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credentials_file_works_until_its_ticket_ends() {
    let (cluster, _keytab) = start_kerberized(1, "").await;
    run(&cluster, "chmod 777 /");
    let fetch = |ticket: &Ticket| send(&cluster, "POST /api/credentials", &[&header_of(ticket)]);
    let long = ticket("ann");
    let response = fetch(&long);
    assert_eq!(response.is(200, "").header("cache-control"), "no-store");
    let credentials: Credentials = response.body.parse().unwrap();
    let key = bearer(&credentials.key.expose());
    let client = doldam_client::Client::builder().credentials(credentials).connect().await.unwrap();
    client.write("/file", b"data").await.unwrap();
    send(&cluster, "POST /api/login", &[BROWSER, &key]).is(204, "");

    let file = cluster.folder().join("ann.credentials").display().to_string();
    fs::write(&file, &response.body).unwrap();
    let as_ann = |line: &str| run(&cluster, &format!("--json --credentials {file} {line}"));
    assert_eq!(as_ann("cat /file"), "data");
    let user = parse(&as_ann("whoami"));
    assert_eq!(user["principal"], "ann@A.TEST");
    assert!(user["key_expires_ms"].as_u64().unwrap() <= long.expires_ms, "{user}");
    assert_eq!(parse(&as_ann("admin key s3"))["expires_ms"], user["key_expires_ms"]);

    let fetch_short = || async {
        let ticket = ticket("ann");
        Some(fetch(&Ticket { expires_ms: ticket.sent_ms + 2000, ..ticket }))
            .filter(|it| it.status == 200)
    };
    fs::write(&file, cluster.until("a short ticket is accepted", fetch_short).await.body).unwrap();
    let refusal = || async {
        Some(cluster.doldam(&["--credentials", &file, "ls", "/"])).filter(|it| !it.status.success())
    };
    let refusal = cluster.until("the credentials expire", refusal).await;
    assert_contains(&String::from_utf8_lossy(&refusal.stderr), "kinit");
}
