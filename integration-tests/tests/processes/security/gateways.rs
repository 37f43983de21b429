//! Tests the forgetting of gateways that watch their token file.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_client::security::ServerRole;
use doldam_client::{Client, Credentials};
use doldam_integration_tests::cluster::{DEADLINE, POLL_INTERVAL};
use doldam_namenode::{ADMIN_CREDENTIALS, NamenodeConfig, SecureMode};
use doldam_runtime::Seams;
use doldam_runtime::clock::{Clock, SystemClock, Uptime};
use doldam_runtime::security::{Enrollment, Identity, ServerDescription, TokenSource};
use doldam_runtime::tasks::BackgroundTasks;

/// The real clock, except that the test can advance its monotonic time.
#[derive(Default)]
struct SkippingClock {
    real: SystemClock,
    skipped_minutes: AtomicU64,
}

impl Clock for SkippingClock {
    fn now(&self) -> Uptime {
        self.real.now() + Duration::from_mins(self.skipped_minutes.load(Ordering::Relaxed))
    }

    fn wall_ms(&self) -> u64 {
        self.real.wall_ms()
    }
}

async fn gateway_keys(admin: &Client) -> Vec<String> {
    let servers = admin.security_status().await.unwrap().servers;
    servers.into_iter().filter(|it| it.role == "gateway").map(|it| it.key_id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_gateway_enrolls_its_key_again() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(SkippingClock::default());
    let seams = Seams { clock: clock.clone(), ..Seams::system() };
    let config = NamenodeConfig {
        dir: dir.path().join("namenode"),
        listen: "127.0.0.1:0".to_owned(),
        secure: Some(SecureMode::Required),
        ..NamenodeConfig::default()
    };
    let credentials = config.dir.join(ADMIN_CREDENTIALS);
    let tasks = BackgroundTasks::default();
    let namenode = doldam_namenode::run(config, seams.clone(), &tasks, None).await.unwrap();
    let builder = Client::builder().namenodes([namenode.local_addr()]);
    let admin =
        builder.credentials(Credentials::read(credentials).unwrap()).connect().await.unwrap();

    let token =
        admin.create_join_token(ServerRole::Gateway, Duration::from_hours(1), 2).await.unwrap();
    let file = dir.path().join("token");
    fs::write(&file, token.expose()).unwrap();
    let tokens = TokenSource::new(&seams.disk, None, Some(&file));
    let identity = Arc::new(Identity::open(seams.disk, &[dir.path().to_owned()]).unwrap());
    let server = ServerDescription {
        role: ServerRole::Gateway,
        address: "gateway:1".to_owned(),
        ..ServerDescription::default()
    };
    let mut gateway =
        Enrollment::new(identity, seams.net, server, &[namenode.local_addr().to_owned()]);
    // The first call enrolls, and the second reports that the file is watched.
    gateway.refresh_from(&tokens, None).await.unwrap();
    gateway.refresh_from(&tokens, None).await.unwrap();
    let keys = gateway_keys(&admin).await;
    assert_eq!(keys.len(), 1);

    let forgotten = async {
        while !gateway_keys(&admin).await.is_empty() {
            clock.skipped_minutes.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(DEADLINE, forgotten).await.expect("the gateway stays");
    gateway.sync(Vec::new()).await.expect_err("a forgotten key is still accepted");
    gateway.refresh_from(&tokens, None).await.unwrap();
    assert_eq!(gateway_keys(&admin).await, keys);
    tasks.stop();
}
