//! Finds the user of a request, and returns a client that acts for that user.
//!
//! On an open cluster, the access key ID is the user's name and no signature is checked. On a secured cluster, the
//! leader verifies a user's first signature, and returns the day's signing key and a derived key. The gateway caches
//! both as a *session*. Every call to the namenode presents the derived key, so a revocation applies to the next
//! request.

pub(crate) mod credentials;
mod string_to_sign;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header;
use axum::http::request::Parts;
use doldam_client::{AccessKey, Client, ClientConfig, ClientError};
use doldam_proto::account::{NOBODY, check_account};
use doldam_proto::security::Secret;
use doldam_proto::security::s3_key::S3KeyId;
use doldam_proto::wire::SignInRequest;
use doldam_runtime::Seams;
use doldam_runtime::clock::Uptime;
use doldam_runtime::http::{RemoteAddress, Transport};
use doldam_runtime::security::Identity;
use doldam_runtime::security::signature::SigningKey;
use doldam_runtime::shares::Holder;
use doldam_web::Web;
use doldam_web::gateway::is_open;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

use self::credentials::{Credentials, Version};
use crate::error::{Code, S3Error};
use crate::payload::chunks::Signer;
use crate::request::Request;

/// How long a session, or the lease of an open cluster's client, is used for new requests. A write that could not be
/// aborted ends when its lease is no longer renewed.
const SESSION_LIFETIME: Duration = Duration::from_mins(10);
const SESSIONS_MAX: usize = 4096;
/// The most signatures that the leader is verifying for this gateway, and how long a further one waits.
const SIGN_INS_MAX: (usize, Duration) = (64, Duration::from_secs(5));

/// The extension of a request whose credentials are in its URL.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Presigned;

/// The user of a request.
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) client: Client,
    /// Whether the cluster has verified the name.
    pub(crate) is_authenticated: bool,
    /// Verifies the signatures of an `aws-chunked` body.
    pub(crate) signer: Option<Signer>,
}

#[derive(Clone)]
struct Session {
    key: AccessKey,
    signing_key: Option<SigningKey>,
    since: Uptime,
}

pub(crate) struct Authenticator {
    namenodes: Vec<String>,
    config: ClientConfig,
    seams: Seams,
    /// The client of an open cluster, and the time at which it got its lease.
    open: Mutex<Option<(Client, Uptime)>>,
    /// The client that presents this server's certificate.
    server: OnceCell<Client>,
    sign_ins: Semaphore,
    /// The sessions by access key ID and scope.
    sessions: Mutex<BTreeMap<(String, String), Session>>,
}

impl Authenticator {
    pub(crate) fn new(namenodes: Vec<String>, config: ClientConfig, seams: Seams) -> Self {
        let (open, server, sessions) = Default::default();
        Self {
            namenodes,
            config,
            seams,
            open,
            server,
            sign_ins: Semaphore::new(SIGN_INS_MAX.0),
            sessions,
        }
    }

    /// Authenticates a request, and counts it towards its user's share. The `x-amz-` parameters of a presigned URL
    /// become headers of `parts`.
    pub(crate) async fn authenticate(
        &self,
        web: &Web,
        parts: &mut Parts,
        request: &Request,
    ) -> Result<User, S3Error> {
        // Without the port, the calls of all connections from one host can share a batch.
        if let Some(RemoteAddress(remote)) = parts.extensions.get_mut() {
            *remote = SocketAddr::new(remote.ip(), 0);
        }
        let credentials = Credentials::parse(&parts.headers, &request.query)?;
        let is_open = is_open(parts);
        if let Some(credentials) = &credentials {
            credentials.check_time(self.seams.clock.wall_ms(), is_open)?;
            if credentials.is_presigned() {
                parts.extensions.insert(Presigned);
            }
        }
        if is_open {
            credentials::hoist(&mut parts.headers, &request.query)?;
            return self
                .trust(web, parts, credentials.as_ref().map(|it| it.access_key_id.as_str()))
                .await;
        }
        let Transport { is_encrypted, identity, .. } =
            parts.extensions.get().cloned().unwrap_or_default();
        let (Some(credentials), Some(identity), true) = (credentials, identity, is_encrypted)
        else {
            parts.headers.remove(header::AUTHORIZATION);
            _ = web.authenticate(parts, None).await; // It fails too, and has the refusal audited.
            return Err(Code::AccessDenied.because(
                "this cluster is secured: use https://, with the keys that `doldam admin key s3` prints",
            ));
        };
        let text = credentials.string_to_sign(parts, request)?;
        if parts.headers.contains_key("x-amz-security-token") {
            return Err(Code::InvalidToken
                .because("Doldam issues no session tokens; unset AWS_SESSION_TOKEN"));
        }
        let Session { key, signing_key, .. } =
            self.session(&identity, parts, &credentials, text).await?;
        let name = key.user.clone();
        parts.headers.remove(header::AUTHORIZATION);
        web.authenticate(parts, Some(key)).await?;
        let signer = signing_key.and_then(|key| Signer::of(key, &credentials));
        Ok(User { name, client: web.client_for(parts).await?, is_authenticated: true, signer })
    }

    async fn trust(
        &self,
        web: &Web,
        parts: &mut Parts,
        claimed: Option<&str>,
    ) -> Result<User, S3Error> {
        let name = claimed.or(self.config.user.as_deref()).unwrap_or(NOBODY);
        if let Some(only) = self.config.user.as_ref().filter(|only| *only != name) {
            return Err(Code::InvalidAccessKeyId.because(format!(
                "this gateway was started with --user, so the access key ID must be {only}"
            )));
        }
        let invalid = |why| {
            Code::InvalidAccessKeyId
                .because(format!("on an open cluster, the access key ID is a user name: {why}"))
        };
        check_account(name).map_err(invalid)?;
        parts.extensions.insert(Holder::User(name.into()));
        parts.headers.remove(header::AUTHORIZATION);
        web.authenticate(parts, None).await?;
        let now = self.seams.clock.now();
        let current = self.open.lock().clone().filter(|(_, since)| now < *since + SESSION_LIFETIME);
        let client = if let Some((client, _)) = current {
            client
        } else {
            let client = web.client_for(parts).await?.with_own_lease();
            self.open.lock().insert((client, now)).0.clone()
        };
        Ok(User {
            name: name.to_owned(),
            client: forwarding(&client, parts).acting_as(name)?,
            is_authenticated: false,
            signer: None,
        })
    }

    /// Returns the session in which the signature of `text` is valid.
    async fn session(
        &self,
        identity: &Identity,
        parts: &Parts,
        credentials: &Credentials,
        text: Vec<u8>,
    ) -> Result<Session, S3Error> {
        let scope = if let Version::Four { scope, .. } = &credentials.version {
            scope.as_str()
        } else {
            ""
        };
        let name = (credentials.access_key_id.clone(), scope.to_owned());
        let now = self.seams.clock.now();
        let is_current = |session: &Session| now < session.since + SESSION_LIFETIME;
        let known = self.sessions.lock().get(&name).filter(|it| is_current(it)).cloned();
        // The leader also gets a signature that is wrong here. It audits it, and the secret may have been rotated.
        if let Some(session) = known.filter(|it| {
            it.signing_key.as_ref().is_some_and(|key| key.verifies(&text, &credentials.signature))
        }) {
            return Ok(session);
        }
        let turn = timeout(SIGN_INS_MAX.1, self.sign_ins.acquire()).await;
        let _turn = turn.map_err(|_| {
            Code::SlowDown.because("too many signatures are waiting to be verified")
        })?;
        let request = SignInRequest {
            access_key_id: name.0.clone(),
            string_to_sign: text.into(),
            signature: credentials.signature.clone().into(),
        };
        let signing_in =
            async { forwarding(self.server(identity).await?, parts).sign_in(request).await };
        let granted = signing_in.await.map_err(refusal_of_sign_in)?;
        let (Some(id), Some(secret)) =
            (S3KeyId::parse(&name.0), Secret::from_slice(&granted.session_secret))
        else {
            let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
            return Err(Code::SignatureDoesNotMatch.because(format!(
                "the signature is wrong; check the secret access key, and that no proxy changes the request: the \
                 gateway received the Host header {:?}",
                host.unwrap_or_default()
            )));
        };
        let session = Session {
            key: AccessKey { user: id.user, secret },
            signing_key: SigningKey::from_slice(&granted.signing_key),
            since: now,
        };
        let mut sessions = self.sessions.lock();
        if sessions.len() >= SESSIONS_MAX {
            sessions.retain(|_, session| is_current(session));
        }
        if sessions.len() < SESSIONS_MAX && session.signing_key.is_some() {
            sessions.insert(name, session.clone());
        }
        Ok(session)
    }

    async fn server(&self, identity: &Identity) -> Result<&Client, ClientError> {
        let connect = || {
            let seams = Seams {
                net: identity.tls().secure(Arc::clone(&self.seams.net)),
                ..self.seams.clone()
            };
            let config = ClientConfig { credentials: None, ..self.config.clone() };
            Client::builder()
                .namenodes(self.namenodes.iter().cloned())
                .config(config)
                .seams(seams)
                .connect()
        };
        self.server.get_or_try_init(connect).await
    }
}

fn forwarding(client: &Client, parts: &Parts) -> Client {
    parts
        .extensions
        .get()
        .map_or_else(|| client.clone(), |RemoteAddress(remote)| client.forwarding_for(*remote))
}

/// Hides the cause of a failure, which may name the namenodes, from a caller who is not authenticated yet.
fn refusal_of_sign_in(error: ClientError) -> S3Error {
    let error = S3Error::from(error);
    if error.code == Code::InvalidAccessKeyId {
        return error;
    }
    tracing::warn!(cause = error.message, "cannot verify a signature");
    Code::ServiceUnavailable.because(
        "cannot verify the signature; check that the namenodes are upgraded and have a leader",
    )
}
