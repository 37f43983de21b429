//! A server's calls to the leader: enrolling with a join token, and keeping its certificate and keys current.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::group::MEMBERS_MAX;
use doldam_proto::id::ClusterId;
use doldam_proto::security::{AUTHORIZATION_KEY, JoinToken, REVOKED_KEY, ServerRole, is_host_name};
use doldam_proto::wire::security_service_client::SecurityServiceClient;
use doldam_proto::wire::{
    DiskKeysReport, EnrollRequest, Grant, ServerReport, SyncRequest, WrappedKeys,
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Response, Status};
use tracing::warn;

use super::identity::Identity;
use super::secret_file::FileError;
use super::tls::Tls;
use super::token_source::TokenSource;
use super::verify::pin_of;
use crate::address::namenode_address;
use crate::grpc::{self, Channel};
use crate::net::Net;
use crate::tasks::with_causes;

/// How long one namenode may take to respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two attempts to enroll with a watched token.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const STAYS_REVOKED: &str = "this server was revoked; to readmit it, replace it with an empty one, or restart it with \
                             a new join token and without --wait-for-join-token";

type Service = SecurityServiceClient<Channel>;

/// The reason why a server did not get a grant (its certificate and keys) from the leader.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The leader refused the request. A retry would fail too.
    #[error("{0}")]
    Refused(String),
    /// No leader responded, or none with a trusted certificate.
    #[error("{0}")]
    Unreachable(String),
    /// The server's identity files cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
}

/// The description of itself that a server sends to the leader.
#[derive(Debug, Clone, Default)]
pub struct ServerDescription {
    /// The server's role.
    pub role: ServerRole,
    /// The server's address as `HOST:PORT`.
    pub address: String,
    /// The server's UUID, if it is a datanode.
    pub node_uuid: Bytes,
    /// The host names and IP addresses at which the server serves HTTPS.
    pub host_names: Vec<String>,
}

impl ServerDescription {
    /// Returns the names for the certificate of a server that serves HTTPS on `listen`: the loopback names, this
    /// machine's name and IP address, the hosts of its other `addresses`, and the `configured` names.
    pub async fn https_names(
        net: &dyn Net,
        listen: &str,
        addresses: &[&str],
        configured: &[String],
    ) -> Vec<String> {
        let hosts =
            addresses.iter().chain([&listen]).filter_map(|address| address.rsplit_once(':'));
        let hosts = hosts.map(|(host, _port)| host.trim_matches(['[', ']']));
        let mut names: Vec<String> =
            ["localhost", "127.0.0.1", "::1"].into_iter().chain(hosts).map(str::to_owned).collect();
        let towards = addresses.first().unwrap_or(&listen);
        names.extend(timeout(CALL_TIMEOUT, net.local_names(towards)).await.unwrap_or_default());
        names.extend_from_slice(configured);
        names.retain(|name| is_host_name(name) && !matches!(name.as_str(), "0.0.0.0" | "::"));
        names.sort_unstable();
        names.dedup();
        names
    }
}

/// A server's client for the leader's security service.
pub struct Enrollment {
    identity: Arc<Identity>,
    plain: Arc<dyn Net>,
    server: ServerDescription,
    configured: Vec<String>,
    /// Namenode addresses from the leader's last response, or from [`learn`](Self::learn).
    learned: Vec<String>,
    /// The namenode that responded last.
    leader: Option<(String, Service)>,
    /// Whether the last refusal was of the credentials, rather than of the request.
    is_unauthenticated: bool,
    is_revoked: bool,
    /// Whether this server enrolls again by itself, so that the leader may forget it.
    reenrolls: bool,
    /// What a datanode with encrypted directories adds to its reports.
    pub disk_keys: Option<DiskKeysReport>,
    /// What a datanode adds when it enrolls again.
    pub readmission: Readmission,
}

/// How a datanode's key relates to its former ones.
#[derive(Clone, Default)]
pub struct Readmission {
    /// The `KEY` file with which it enrolls in place of its former key.
    pub locked: Option<WrappedKeys>,
    /// Whether enrolling must fail if all its former keys are revoked.
    pub unless_revoked: bool,
}

impl Enrollment {
    /// Creates a client for `server` that looks for the leader among `namenodes`. It connects on first use, with TLS
    /// over the network `plain`.
    pub fn new(
        identity: Arc<Identity>,
        plain: Arc<dyn Net>,
        server: ServerDescription,
        namenodes: &[String],
    ) -> Self {
        let configured = namenodes.iter().map(|address| namenode_address(address)).collect();
        Self {
            identity,
            plain,
            server,
            configured,
            learned: Vec::new(),
            leader: None,
            is_unauthenticated: false,
            is_revoked: false,
            reenrolls: false,
            disk_keys: None,
            readmission: Readmission::default(),
        }
    }

    /// Sets additional namenodes to try before the configured ones.
    pub fn learn(&mut self, mut namenodes: Vec<String>) {
        namenodes.truncate(2 * MEMBERS_MAX);
        self.learned = namenodes;
    }

    /// Returns whether the leader refused the last call because this server is revoked.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    /// Sets the address that later requests report for this server.
    pub fn set_address(&mut self, address: String) {
        self.server.address = address;
    }

    /// Exchanges the join token `token` for a certificate. The token's secret is sent only to a namenode whose
    /// certificate is from the CA that the token pins.
    ///
    /// The caller must store the returned grant with [`Identity::adopt`].
    ///
    /// # Errors
    /// Fails if the token is refused, or no leader is reached in one round of attempts.
    pub async fn enroll(&mut self, token: &JoinToken) -> Result<Grant, EnrollError> {
        let (role, granted) = (self.server.role.name(), token.role.name());
        if role != granted {
            return Err(EnrollError::Refused(format!(
                "the join token is for a {granted}; create one with `doldam admin join-token --role {role}`"
            )));
        }
        if let Some(ours) = self.identity.cluster().filter(|ours| *ours != token.cluster) {
            return Err(EnrollError::Refused(format!(
                "the join token is for cluster {}, but this {role} belongs to cluster {ours}",
                token.cluster
            )));
        }
        let unusable =
            |error: &(dyn std::error::Error + 'static)| EnrollError::Refused(with_causes(error));
        let net =
            Tls::for_joining(token).map_err(|it| unusable(&it))?.secure(Arc::clone(&self.plain));
        let mut bearer: tonic::metadata::AsciiMetadataValue =
            format!("Bearer {}", token.expose()).parse().map_err(|it| unusable(&it))?;
        bearer.set_sensitive(true);
        let ServerDescription { address, node_uuid, host_names, .. } = self.server.clone();
        let public_key = self.identity.public_key().await?;
        let Readmission { locked, unless_revoked } = self.readmission.clone();
        let message =
            EnrollRequest { public_key, address, node_uuid, host_names, locked, unless_revoked };
        self.leader = None;
        let grant = self.call(&net, |mut service| {
            let mut request = Request::new(message.clone());
            request.metadata_mut().insert(AUTHORIZATION_KEY, bearer.clone());
            async move { service.enroll(request).await }
        });
        let grant = grant.await;
        // Drop the enrollment connection, because it has no client certificate.
        self.leader = None;
        grant
    }

    /// Like [`enroll`](Self::enroll), but retries until the leader accepts a token from `tokens`, and also returns that
    /// token. `ours` is the cluster that the server's data belongs to, if any. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the server's key cannot be stored.
    pub async fn enroll_when_valid(
        &mut self,
        tokens: &TokenSource,
        ours: Option<ClusterId>,
    ) -> Result<(Grant, JoinToken), FileError> {
        let mut logged = String::new();
        loop {
            let cause = match tokens.read(ours).await {
                Ok(token) => match self.enroll(&token).await {
                    Ok(grant) => return Ok((grant, token)),
                    Err(EnrollError::File(error)) => return Err(error),
                    Err(EnrollError::Refused(why) | EnrollError::Unreachable(why)) => why,
                },
                Err(why) => why,
            };
            if cause != logged {
                warn!(%cause, "waiting to enroll with a join token");
                logged = cause;
            }
            sleep(WATCH_INTERVAL).await;
        }
    }

    /// Builds the periodic `Sync` request for a server that holds the cluster keys with these ids.
    pub fn sync_request(&self, cluster_keys: Vec<u64>) -> SyncRequest {
        let ServerDescription { address, host_names, .. } = self.server.clone();
        let renew = self.identity.certificate().is_none_or(|it| it.host_names != host_names)
            || self.identity.tls().is_premature();
        let report = Some(ServerReport {
            cluster_keys,
            reenrolls: self.reenrolls,
            ..self.identity.report()
        });
        SyncRequest {
            https_expires_ms: self.identity.https_expires_ms(),
            report,
            address,
            host_names,
            renew,
            kerberos: None,
            disk_keys: self.disk_keys.clone(),
        }
    }

    /// Reports this server's state to the leader, and returns the leader's grant (certificate and keys). The caller
    /// must store the grant with [`Identity::adopt`].
    ///
    /// # Errors
    /// Fails if this server is unknown or revoked, or no leader is reached in one round of attempts.
    pub async fn sync(&mut self, cluster_keys: Vec<u64>) -> Result<Grant, EnrollError> {
        self.sync_with(self.sync_request(cluster_keys)).await
    }

    /// Like [`sync`](Self::sync), with a [request](Self::sync_request) to which the caller has added.
    ///
    /// # Errors
    /// As [`sync`](Self::sync).
    pub async fn sync_with(&mut self, request: SyncRequest) -> Result<Grant, EnrollError> {
        let net = self.identity.tls().secure(Arc::clone(&self.plain));
        let send = |mut service: Service| {
            let request = request.clone();
            async move { service.sync(request).await }
        };
        self.call(&net, send).await
    }

    /// Brings the certificate and keys of a datanode or a gateway up to date, and stores them. Enrolls with `token` if
    /// the server has no certificate yet, and otherwise syncs with the leader.
    ///
    /// If the cluster no longer accepts this server's identity, the server enrolls again, provided that it has not used
    /// `token` before.
    ///
    /// # Errors
    /// Fails in the same cases as [`enroll`](Self::enroll) and [`sync`](Self::sync).
    pub async fn refresh(&mut self, token: Option<&JoinToken>) -> Result<Grant, EnrollError> {
        let token = token.filter(|token| !self.identity.has_used(token));
        self.sync_or_enroll(token, false).await
    }

    /// Like [`refresh`](Self::refresh), with the current token of `tokens`. If that is watched, a server without a
    /// certificate waits as in [`enroll_when_valid`](Self::enroll_when_valid). A watched token readmits a server
    /// that the leader does not know, but never a revoked one, because it arrives without an operator's decision.
    ///
    /// # Errors
    /// Fails in the same cases as those two.
    pub fn refresh_from<'a>(
        &'a mut self,
        tokens: &'a TokenSource,
        ours: Option<ClusterId>,
    ) -> Pin<Box<dyn Future<Output = Result<Grant, EnrollError>> + Send + 'a>> {
        Box::pin(async move {
            if tokens.is_watched() && self.identity.certificate().is_none() {
                let (grant, token) = self.enroll_when_valid(tokens, ours).await?;
                self.identity.adopt(&grant, Some(&token)).await?;
                return Ok(grant);
            }
            self.reenrolls = tokens.is_watched() && self.server.role == ServerRole::Gateway;
            let token = tokens.read(ours.or(self.identity.cluster())).await.ok();
            if !tokens.is_watched() {
                return self.refresh(token.as_ref()).await;
            }
            // Even a used token counts: a restore, or a gateway's absence, can make the leader forget the key first.
            match self.sync_or_enroll(token.as_ref(), true).await {
                Err(_) if self.is_revoked => Err(EnrollError::Refused(STAYS_REVOKED.to_owned())),
                result => result,
            }
        })
    }

    fn trusts_ca_of(&self, token: &JoinToken) -> bool {
        self.identity.roots().iter().any(|root| pin_of(root) == Some(token.pin))
    }

    async fn sync_or_enroll(
        &mut self,
        token: Option<&JoinToken>,
        keeps_key: bool,
    ) -> Result<Grant, EnrollError> {
        let (grant, used) = match (self.identity.certificate(), token) {
            (None, Some(token)) => (self.enroll(token).await?, Some(token)),
            (Some(_), Some(token)) => match self.sync(Vec::new()).await {
                Ok(grant) => (grant, None),
                Err(refusal) if keeps_key && self.is_revoked => return Err(refusal),
                Err(EnrollError::Refused(_)) if self.is_unauthenticated => {
                    if !keeps_key {
                        // A revoked key cannot enroll again, so generate a new one.
                        self.identity.replace_key().await?;
                    }
                    (self.enroll(token).await?, Some(token))
                }
                // The key is still valid after an outage or another refusal, such as for a full disk. A datanode that
                // discarded it could not enroll again.
                Err(failure) if self.trusts_ca_of(token) => return Err(failure),
                // The sync may have failed because a security reset gave the namenodes a new CA. This server can verify
                // that CA only through the join token, so try to enroll again.
                Err(failure) => (self.enroll(token).await.map_err(|_| failure)?, Some(token)),
            },
            (_, None) => (self.sync(Vec::new()).await?, None),
        };
        self.identity.adopt(&grant, used).await?;
        Ok(grant)
    }

    /// Sends a request to each known namenode in turn, and follows redirects. Any address is safe to try, because TLS
    /// verifies the responder.
    async fn call<F: Future<Output = Result<Response<Grant>, Status>>>(
        &mut self,
        net: &Arc<dyn Net>,
        send: impl Fn(Service) -> F,
    ) -> Result<Grant, EnrollError> {
        self.is_revoked = false;
        let mut known = self.leader.take();
        let last = known.as_ref().map(|(address, _)| address);
        let mut waiting: Vec<String> =
            last.into_iter().chain(&self.learned).chain(&self.configured).rev().cloned().collect();
        let (mut tried, mut failures) = (Vec::new(), Vec::new());
        while let Some(address) = waiting.pop().filter(|_| tried.len() < 4 * MEMBERS_MAX) {
            if tried.contains(&address) {
                continue;
            }
            tried.push(address.clone());
            let service =
                match (known.take(), grpc::channel(Arc::clone(net), &address, CALL_TIMEOUT)) {
                    (Some((_, service)), _) => service,
                    (None, Ok(channel)) => Service::new(channel),
                    (None, Err(bad)) => {
                        failures.push(bad.to_string());
                        continue;
                    }
                };
            let status = match timeout(CALL_TIMEOUT, send(service.clone())).await {
                Ok(Ok(grant)) => {
                    let grant = grant.into_inner();
                    self.learn(grant.namenodes.clone());
                    self.leader = Some((address, service));
                    return Ok(grant);
                }
                Ok(Err(status)) => status,
                Err(_elapsed) => Status::deadline_exceeded("no response"),
            };
            match FsError::from_status(&status) {
                Some(FsError::NotLeader { leader }) if !leader.is_empty() => waiting.push(leader),
                Some(_) if !matches!(status.code(), Code::Unavailable | Code::Internal) => {
                    self.is_unauthenticated = status.code() == Code::Unauthenticated;
                    self.is_revoked = status.metadata().contains_key(REVOKED_KEY);
                    return Err(EnrollError::Refused(status.message().to_owned()));
                }
                Some(_) | None => {}
            }
            let cause = std::error::Error::source(&status);
            let cause = cause.map_or_else(|| status.message().to_owned(), with_causes);
            failures.push(format!("{address} ({cause})"));
        }
        Err(EnrollError::Unreachable(format!("no leader responded: {}", failures.join(", "))))
    }
}
