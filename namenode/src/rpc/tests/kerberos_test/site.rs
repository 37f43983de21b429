//! A secured namenode with a keytab, and the calls of its administrator, its gateways and its users.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use doldam_kerberos::testing::{self, Ticket};
use doldam_proto::security::{AUTHORIZATION_KEY, AccessKey, Secret};
use doldam_proto::wire;
use doldam_proto::wire::backup_service_client::BackupServiceClient;
use doldam_proto::wire::manage_request::{Action, Change};
use doldam_proto::wire::security_service_client::SecurityServiceClient;
use doldam_runtime::Seams;
use doldam_runtime::clock::{Clock, ManualClock, Uptime};
use doldam_runtime::grpc::{self, Channel};
use doldam_runtime::net::RealNet;
use doldam_runtime::security::{Credentials, Tls};
use doldam_runtime::tasks::BackgroundTasks;
use futures::StreamExt;
use tonic::{Request, Response, Status};

use crate::callers::PresentedKey;
use crate::rpc::admin::security_service::Logins;
use crate::rpc::entry::guard::KnownKey;
use crate::rpc::tests::TIMEOUT;
use crate::{ADMIN_CREDENTIALS, NamenodeConfig, NamenodeHandle, SecureMode};

pub(super) const HTTP: &str = "HTTP/nn@R";
pub(super) const PEER: &str = "10.0.0.1:5000";

/// A manual clock that starts at the real time, because TLS checks certificates against that.
pub(super) struct TestClock {
    pub(super) manual: ManualClock,
    start_ms: u64,
}

impl Clock for TestClock {
    fn now(&self) -> Uptime {
        self.manual.now()
    }

    fn wall_ms(&self) -> u64 {
        self.start_ms + self.now().as_millis() as u64
    }
}

pub(super) struct Site {
    pub(super) handle: NamenodeHandle,
    pub(super) clock: Arc<TestClock>,
    pub(super) config: NamenodeConfig,
    admin: Credentials,
    tasks: BackgroundTasks,
}

/// The keys of a sign-in.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) login: AccessKey,
    pub(super) token: AccessKey,
}

fn unique() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(super) fn settings() -> wire::KerberosSettings {
    wire::KerberosSettings {
        realms: vec!["R".into(), "S".into()],
        token_renew_interval_ms: 60_000,
        ..Default::default()
    }
}

pub(super) fn with_key<T>(key: &AccessKey, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert(AUTHORIZATION_KEY, format!("Bearer {}", key.expose()).parse().unwrap());
    request
}

pub(super) fn negotiate(ticket: &Ticket) -> wire::KerberosSignInRequest {
    wire::KerberosSignInRequest {
        token: ticket.spnego().into(),
        attempt: unique().to_be_bytes().repeat(4).into(),
        client_address: PEER.into(),
        ..Default::default()
    }
}

impl Site {
    /// Starts a new cluster in `dir`, and allows Kerberos.
    pub(super) async fn create(dir: &Path) -> Self {
        std::fs::write(dir.join("keytab"), testing::keytab(&[("nn/nn@R", 1), (HTTP, 1)])).unwrap();
        let site = Self::open(dir).await;
        site.manage(Change::Action(Action::AllowHadoopTokens.into())).await.unwrap();
        site.manage(Change::AllowKerberos(settings())).await.unwrap();
        site
    }

    pub(super) async fn open(dir: &Path) -> Self {
        let system = Seams::system();
        let clock = Arc::new(TestClock {
            manual: ManualClock::default(),
            start_ms: system.clock.wall_ms(),
        });
        let config = NamenodeConfig {
            is_new_cluster: true,
            dir: dir.join("namenode"),
            listen: "127.0.0.1:0".to_owned(),
            http: None,
            secure: Some(SecureMode::Required),
            audit_log: Some(dir.join("audit.log")),
            journal_segment_bytes: doldam_runtime::config::ByteSize(5 << 20),
            kerberos_keytab: Some(dir.join("keytab")),
            ..NamenodeConfig::default()
        };
        let tasks = BackgroundTasks::default();
        let seams = Seams { clock: clock.clone(), ..system };
        let handle = crate::run(config.clone(), seams, &tasks, None).await.unwrap();
        let admin = Credentials::read(dir.join("namenode").join(ADMIN_CREDENTIALS)).unwrap();
        Self { handle, clock, config, admin, tasks }
    }

    pub(super) async fn stop(self) {
        self.tasks.shutdown(TIMEOUT).await.unwrap();
    }

    pub(super) fn logins(&self) -> Arc<Logins> {
        Arc::clone(&self.handle.gate.serving().unwrap().logins)
    }

    fn connect(&self, tls: &Tls) -> Channel {
        grpc::channel(tls.secure(Arc::new(RealNet)), self.handle.local_addr(), TIMEOUT).unwrap()
    }

    fn channel(&self) -> Channel {
        self.connect(&Tls::for_client(self.admin.cluster, &self.admin.roots).unwrap())
    }

    pub(super) fn client(&self) -> SecurityServiceClient<Channel> {
        SecurityServiceClient::new(self.channel())
    }

    /// Connects with the namenode's certificate, as its gateway does.
    pub(super) fn server(&self) -> SecurityServiceClient<Channel> {
        SecurityServiceClient::new(self.connect(self.handle.identity().tls()))
    }

    pub(super) async fn backup(&self) -> Vec<u8> {
        let request = with_key(&self.admin.key, wire::BackupRequest {});
        let mut client = BackupServiceClient::new(self.channel());
        let parts = client.backup(request).await.unwrap().into_inner();
        parts.map(|part| part.unwrap().data.to_vec()).concat().await
    }

    /// Replaces the stopped namenode in `dir` with one that has only `backup` and the cluster key.
    pub(super) async fn restore(dir: &Path, backup: &[u8]) -> Self {
        let [new, old, file] = ["namenode", "old", "backup"].map(|name| dir.join(name));
        std::fs::rename(&new, &old).unwrap();
        std::fs::write(&file, backup).unwrap();
        crate::backup::restore(&Seams::system(), &file, &new, None, &drop).unwrap();
        std::fs::create_dir_all(new.join("security")).unwrap();
        for name in ["security/cluster.key", ADMIN_CREDENTIALS] {
            std::fs::copy(old.join(name), new.join(name)).unwrap();
        }
        Self::open(dir).await
    }

    pub(super) async fn manage_as(&self, key: &AccessKey, change: Change) -> Result<(), Status> {
        let id = wire::RequestId {
            client_id: vec![1; 16].into(),
            sequence: unique().into(),
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        };
        let request = wire::ManageRequest { request: Some(id), change: Some(change) };
        self.client().manage(with_key(key, request)).await.map(drop)
    }

    pub(super) async fn manage(&self, change: Change) -> Result<(), Status> {
        self.manage_as(&self.admin.key, change).await
    }

    pub(super) async fn set_user(&self, name: &str, edit: impl FnOnce(&mut wire::SetUser)) {
        let mut change = wire::SetUser { name: name.into(), ..Default::default() };
        edit(&mut change);
        self.manage(Change::SetUser(change)).await.unwrap();
    }

    pub(super) async fn status(&self) -> wire::KerberosStatusResponse {
        let request = with_key(&self.admin.key, wire::KerberosStatusRequest::default());
        self.client().kerberos_status(request).await.unwrap().into_inner()
    }

    pub(super) fn ticket(&self, principal: &str) -> Ticket {
        Ticket { nonce: unique(), ..Ticket::new(principal, HTTP, self.clock.wall_ms()) }
    }

    pub(super) async fn send(&self, request: wire::KerberosSignInRequest) -> Result<Keys, Status> {
        let response = self.server().kerberos_sign_in(request).await?.into_inner();
        let key = |secret| AccessKey {
            user: response.user.clone(),
            secret: Secret::from_slice(secret).unwrap(),
        };
        Ok(Keys { login: key(&response.login_secret), token: key(&response.token_secret) })
    }

    pub(super) async fn sign_in(&self, principal: &str) -> Result<Keys, Status> {
        self.send(negotiate(&self.ticket(principal))).await
    }

    pub(super) async fn act_for(&self, key: &AccessKey, user: &str) -> Result<Keys, Status> {
        self.send(wire::KerberosSignInRequest {
            key: key.expose(),
            do_as: user.into(),
            client_address: PEER.into(),
            ..Default::default()
        })
        .await
    }

    pub(super) async fn who(&self, key: &AccessKey) -> Result<wire::WhoAmIResponse, Status> {
        self.client()
            .who_am_i(with_key(key, wire::WhoAmIRequest::default()))
            .await
            .map(Response::into_inner)
    }

    pub(super) fn presented(&self, key: &AccessKey) -> Option<PresentedKey> {
        KnownKey::find(&self.handle.gate, key).unwrap().map(|known| known.presented())
    }

    /// Gets a delegation token that `yarn` may renew.
    pub(super) async fn delegate(&self, key: &AccessKey) -> Result<AccessKey, Status> {
        Ok(self.logins().get_delegation_token(self.presented(key).as_ref(), "yarn/rm@R").await?.1)
    }

    pub(super) async fn renew(&self, key: &AccessKey, token: &AccessKey) -> Result<u64, Status> {
        Ok(self.logins().renew_delegation_token(self.presented(key).as_ref(), token).await?)
    }

    pub(super) async fn cancel(&self, key: &AccessKey, token: &AccessKey) -> Result<(), Status> {
        Ok(self.logins().cancel_delegation_token(self.presented(key).as_ref(), token).await?)
    }
}
