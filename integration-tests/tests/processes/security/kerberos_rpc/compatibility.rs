//! Tests the stored form of feature level 13, and that earlier credentials survive the upgrade to it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use data_encoding::BASE64URL_NOPAD;
use doldam_client::Credentials;
use doldam_hadoop::delegation::{self, FILE_HEADER};
use doldam_hadoop::exception::class;
use doldam_hadoop::wire::Token;
use doldam_integration_tests::cluster::DEADLINE;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{Server, binary, clean_environment};
use doldam_integration_tests::hadoop_client::login::Kerberos;
use doldam_integration_tests::hadoop_client::realm;
use doldam_kerberos::testing::Ticket;
use doldam_namenode::NamenodeConfig;
use doldam_proto::security::{AccessKey, Secret};
use doldam_proto::wire::KerberosSignInRequest;
use doldam_proto::wire::security_service_client::SecurityServiceClient;
use doldam_runtime::clock::{Clock, Uptime};
use doldam_runtime::config::ByteSize;
use doldam_runtime::random::{Random, SystemRandom};
use doldam_runtime::tasks::BackgroundTasks;
use doldam_runtime::{Seams, grpc};
use serde_json::Value;
use tokio::time::{Duration, sleep, timeout};

use super::super::{curl, identity_in, launch, net_with, wait_for_log};
use super::{Site, assert_refused, owner_of_new};

const YEAR_MS: u64 = 365 * 24 * 3_600_000;
/// The fixture has each kind of record in both places.
const PLACES: [&str; 2] = ["checkpoint", "journal"];

/// Makes a secured namenode in `dir` issue each kind of credential, and stops it. Returns an S3 key and a join token.
async fn issue_credentials(program: &Path, dir: &Path) -> (Value, String) {
    let command = |line: &str| {
        let mut command = Command::new(program);
        clean_environment(&mut command).current_dir(dir).args(line.split(' '));
        command
    };
    let port = ReservedPort::take();
    let serve = format!("namenode --secure --dir namenode --listen 127.0.0.1:{}", port.number());
    assert!(command(&serve).arg("--format").output().unwrap().status.success());
    let serve = command(&serve);
    let mut namenode = Server::start("namenode", serve, &dir.join("log"));
    let ready = async {
        while !namenode.log_since_start().contains("namenode ready at") {
            sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(DEADLINE, ready).await.is_ok(), "{}", namenode.log_since_start());
    let run = |credentials: &str, line: &str| {
        let output = command(line).args(["--credentials", credentials]).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let admin = |line| run("namenode/admin.credentials", line);
    admin("admin security allow hadoop-tokens");
    admin("admin key create ann --output ann");
    admin("admin key create bob --output bob");
    admin("mkdir /ann");
    admin("chown ann /ann");
    admin("chmod 700 /ann");
    run("ann", "admin hadoop-conf --with-token --output ann-conf");
    run("bob", "admin hadoop-conf --with-token --output bob-conf");
    run("ann", "admin hadoop-token --output web-token 127.0.0.1:1");
    admin("admin key revoke bob --all");
    let s3 = serde_json::from_str(&run("ann", "admin key s3 --json")).unwrap();
    let join_token = admin("admin join-token --role gateway");
    assert!(namenode.stop());
    (s3, join_token)
}

/// Returns the first token in a token file, which follows their number and a short name.
fn first_token(file: PathBuf) -> Token {
    let bytes = fs::read(file).unwrap();
    let rest = &bytes[FILE_HEADER.len() + 1..];
    delegation::decode(&rest[1 + usize::from(rest[0])..]).unwrap()
}

/// `.ci/full released` names the binary of a8eef2e7 in `DOLDAM_EARLIER_BIN`. By default, the current one stands in.
#[tokio::test(flavor = "multi_thread")]
async fn earlier_keys_and_tokens_work_after_an_upgrade_and_beside_kerberos() {
    let earlier =
        std::env::var_os("DOLDAM_EARLIER_BIN").map_or_else(|| binary().to_owned(), PathBuf::from);
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let (s3, join_token) = issue_credentials(&earlier, dir).await;
    let site = Site::open(Layout::new(1).namenodes(1).namenode_dir(dir.join("namenode"))).await;
    let cluster = &site.cluster;
    let arguments =
        ["s3", "--listen", "127.0.0.1:0", "--namenode", cluster.address(), "--dir", "s3"];
    let [id, secret] =
        ["access_key_id", "secret_access_key"].map(|name| s3[name].as_str().unwrap());
    let [token, revoked, web] =
        ["ann-conf/token", "bob-conf/token", "web-token"].map(|name| first_token(dir.join(name)));
    let web = BASE64URL_NOPAD.encode(&delegation::encode(&web));
    let http = cluster.namenodes[0].http.as_ref().unwrap();

    let check = async || {
        let task = site.task(&token);
        assert_eq!(owner_of_new(&task, "/ann/file").await, "ann");
        assert_eq!(
            task.get_token("yarn").await.unwrap_err().to_string(),
            "the namenode issues no token"
        );
        assert_refused(site.task(&revoked).status("/").await, class::INVALID_TOKEN, "was revoked");
        cluster.doldam_ok(&["--credentials", dir.join("ann").to_str().unwrap(), "ls", "/ann"]);
        assert_eq!(
            curl(
                cluster,
                &[&format!("https://{http}/webhdfs/v1/ann?op=LISTSTATUS&delegation={web}")]
            )
            .0,
            200
        );

        // A new process has no cached sign-in.
        let mut gateway = launch(cluster, "s3", &arguments, Some(&join_token));
        let log = wait_for_log(cluster, &gateway, "s3 ready at ").await;
        let address = log.split_once("s3 ready at ").unwrap().1.split([',', '\n']).next().unwrap();
        let request = format!(
            "--aws-sigv4 aws:amz:us-east-1:s3 -u{id}:{secret} -Hx-amz-content-sha256:UNSIGNED-PAYLOAD \
             https://{address}/ann/file"
        );
        assert_eq!(curl(cluster, &request.split(' ').collect::<Vec<_>>()).0, 200);
        gateway.kill();
    };
    check().await;
    site.run("admin security allow kerberos --realm EXAMPLE.TEST");
    site.user("ann").status("/ann/file").await.unwrap();
    check().await;
    site.run("admin security deny kerberos");
    check().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_tokens_proxy_rules_and_principals_of_all_releases_work() {
    for fixture in Fixture::all("kerberized") {
        let directory = tempfile::tempdir().unwrap();
        let site = Site::open(fixture.unpack(directory.path())).await;
        let status = site.cluster.client().await.kerberos_status().await.unwrap();
        assert_eq!(status.settings.unwrap().token_max_lifetime_ms, YEAR_MS);
        for place in PLACES {
            let [kept, cancelled] = ["kept", "cancelled"].map(|name| {
                let file = directory.path().join(format!("namenode/{place}-{name}.token"));
                delegation::decode(&fs::read(file).unwrap()).unwrap()
            });
            assert_eq!(owner_of_new(&site.task(&kept), &format!("/{place}")).await, "ann");
            assert_refused(
                site.task(&cancelled).status("/").await,
                class::INVALID_TOKEN,
                "cancelled",
            );
            site.user("yarn").renew_token(&kept).await.unwrap();
            site.user("yarn").cancel_token(&kept).await.unwrap();
            let login =
                Credentials::read(directory.path().join(format!("namenode/{place}.credentials")));
            let bob = site.cluster.client_with(login.unwrap()).await.unwrap();
            bob.mkdir(format!("/bob-{place}"), false).await.unwrap();
            site.user(&format!("admin/{place}")).status("/").await.unwrap();
            site.proxy(place, "ann").status("/").await.unwrap();
            assert_refused(
                site.proxy(place, "bob").status("/").await,
                class::AUTHORIZATION,
                "impersonate",
            );
        }
        assert_refused(
            site.proxy("former", "ann").status("/").await,
            class::AUTHORIZATION,
            "impersonate",
        );
    }
}

/// A clock that is a century ahead, so that the fixture's tokens do not expire.
struct Ahead(Arc<dyn Clock>);

impl Clock for Ahead {
    fn now(&self) -> Uptime {
        self.0.now()
    }

    fn wall_ms(&self) -> u64 {
        self.0.wall_ms() + 100 * YEAR_MS
    }
}

/// Stores an HTTP login of Bob, as a gateway would, and returns its credentials.
async fn sign_in(site: &Site, now_ms: u64) -> Credentials {
    let cluster = &site.cluster;
    let net = net_with(cluster, &identity_in(&cluster.namenodes[0].dir));
    let mut service =
        SecurityServiceClient::new(grpc::channel(net, cluster.address(), DEADLINE).unwrap());
    let request = KerberosSignInRequest {
        token: Ticket::new("bob@EXAMPLE.TEST", "HTTP/localhost@EXAMPLE.TEST", now_ms)
            .spnego()
            .into(),
        attempt: SystemRandom.next_id().to_vec().into(),
        is_session: true,
        ..KerberosSignInRequest::default()
    };
    let login = service.kerberos_sign_in(request).await.unwrap().into_inner();
    let key =
        AccessKey { user: login.user, secret: Secret(login.login_secret[..].try_into().unwrap()) };
    Credentials { key, ..cluster.own_credentials().unwrap() }
}

/// Makes each kind of change, and stores the credentials in the namenode's directory.
async fn make_changes(site: &Site, place: &str, now_ms: u64) {
    let admin = site.cluster.client().await;
    let [ann, yarn] = ["ann", "yarn"].map(|name| site.with(realm::login(name, now_ms)));
    site.run("admin security deny kerberos");
    realm::allow(&admin, 1, 1).await.unwrap();
    let stored = admin.kerberos_status().await.unwrap().tokens;
    ann.get_token("").await.unwrap();
    let is_deleted =
        || async { (admin.kerberos_status().await.ok()?.tokens == stored).then_some(()) };
    site.cluster.until("the expired token is deleted", is_deleted).await;

    realm::allow(&admin, 0, YEAR_MS).await.unwrap();
    site.run(&format!("admin user add-principal admin admin/{place}@EXAMPLE.TEST"));
    site.run(&format!("admin proxy set {place} --hosts 127.0.0.0/8 --groups team --users ann"));
    site.run("admin proxy set former --hosts * --users *");
    site.run("admin proxy delete former");
    let proxy =
        site.with(Kerberos { do_as: Some("ann".to_owned()), ..realm::login(place, now_ms) });
    let kept = proxy.get_token("yarn").await.unwrap();
    yarn.renew_token(&kept).await.unwrap();
    let cancelled = ann.get_token("yarn").await.unwrap();
    ann.cancel_token(&cancelled).await.unwrap();
    for (name, bytes) in [
        ("-kept.token", delegation::encode(&kept)),
        ("-cancelled.token", delegation::encode(&cancelled)),
        (".credentials", sign_in(site, now_ms).await.expose().into_bytes()),
    ] {
        fs::write(site.cluster.namenodes[0].dir.join(format!("{place}{name}")), bytes).unwrap();
    }
}

/// Run it with `FIXTURE=RELEASE cargo test --workspace write_the_kerberized_fixture -- --ignored`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_kerberized_fixture() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixture = Fixture::new(&release, "kerberized");
    assert!(!fixture.archive.exists(), "a fixture must never change");
    let mut site = Site::start(Layout::new(1).settings("certificate_lifetime = \"10s\"")).await;
    assert!(site.cluster.datanodes[0].server.stop() && site.cluster.namenode.stop());
    let store = site.cluster.namenodes[0].dir.join("store");
    for place in PLACES {
        let config = NamenodeConfig {
            dir: site.cluster.namenodes[0].dir.clone(),
            listen: site.cluster.address().to_owned(),
            journal_segment_bytes: ByteSize(5 << 20),
            kerberos_keytab: Some(site.files.path().join("keytab")),
            ..NamenodeConfig::default()
        };
        let seams = Seams { clock: Arc::new(Ahead(Seams::system().clock)), ..Seams::system() };
        let tasks = BackgroundTasks::default();
        let _namenode = doldam_namenode::run(config, seams.clone(), &tasks, None).await.unwrap();
        make_changes(&site, place, seams.clock.wall_ms()).await;
        tasks.shutdown(DEADLINE).await.unwrap();
        let copied = Command::new("cp")
            .arg("-a")
            .arg(&store)
            .arg(site.cluster.folder().join(place))
            .status();
        assert!(copied.unwrap().success());
    }
    // This is what a crash before the second checkpoint leaves.
    fs::remove_dir_all(&store).unwrap();
    fs::rename(site.cluster.folder().join("checkpoint"), store).unwrap();
    fixture.pack(site.cluster.folder());
}
