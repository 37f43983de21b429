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
use bytes::Bytes;
use doldam_client::{AccessKey, Client, ClientConfig, ClientError, ErrorKind};
use doldam_proto::account::{NOBODY, check_account};
use doldam_proto::security::Secret;
use doldam_proto::security::s3_key::S3KeyId;
use doldam_proto::wire::{S3KeyRequest, S3KeyResponse, SignInRequest, SignInResponse};
use doldam_runtime::Seams;
use doldam_runtime::clock::Uptime;
use doldam_runtime::http::{RemoteAddress, Transport};
use doldam_runtime::security::Identity;
use doldam_runtime::security::signature::SigningKey;
use doldam_runtime::shares::Holder;
use doldam_web::Web;
use doldam_web::gateway::is_open;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};
use tokio::time::timeout;

use self::credentials::{Credentials, Version};
use crate::error::{Code, S3Error};
use crate::payload::chunks::Signer;
use crate::request::Request;
use crate::scope::Scope;

/// How long a session, or the lease of an open cluster's client, is used for new requests. A write that could not be
/// aborted ends when its lease is no longer renewed.
const SESSION_LIFETIME: Duration = Duration::from_mins(10);
const SESSION_TOKEN: &str = "x-amz-security-token";
const SESSIONS_MAX: usize = 4096;
/// The most signatures that the leader is verifying for this gateway, and how long a further one waits.
const SIGN_INS_MAX: (usize, Duration) = (64, Duration::from_secs(5));

/// The extension of a request whose credentials are in its URL.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Presigned;

/// The extension of an anonymous request to a public bucket.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Public;

/// The user of a request.
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) client: Client,
    /// Whether the cluster is secured.
    pub(crate) is_authenticated: bool,
    /// Verifies the signatures of an `aws-chunked` body.
    pub(crate) signer: Option<Signer>,
    pub(crate) scope: Scope,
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
    /// Like `sign_ins`, for the lookups of CORS rules and public buckets. They need no signature.
    visits: Semaphore,
    /// The sessions by access key ID, scope of the signature, and session token.
    sessions: Mutex<BTreeMap<[String; 3], Session>>,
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
            visits: Semaphore::new(SIGN_INS_MAX.0),
            sessions,
        }
    }

    /// Authenticates a request, and counts it towards its user's share. The `x-amz-` parameters of a presigned URL
    /// become headers of `parts`. `bucket` is the path of the request's bucket.
    pub(crate) async fn authenticate(
        &self,
        web: &Web,
        parts: &mut Parts,
        request: &Request,
        credentials: Option<Credentials>,
        bucket: Option<&str>,
    ) -> Result<User, S3Error> {
        // Without the port, the calls of all connections from one host can share a batch.
        if let Some(RemoteAddress(remote)) = parts.extensions.get_mut() {
            *remote = SocketAddr::new(remote.ip(), 0);
        }
        let is_open = is_open(parts);
        if let Some(credentials) = &credentials {
            if credentials.is_for_sts() {
                return Err(Code::AuthorizationHeaderMalformed
                    .because("the request is signed for STS, not for S3"));
            }
            credentials.check_time(self.now_ms(), is_open)?;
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
        parts.headers.remove(header::AUTHORIZATION);
        let Some(credentials) = credentials.filter(|_| identity(parts).is_ok()) else {
            return self.anonymous(web, parts, bucket).await;
        };
        let text = credentials.string_to_sign(parts, request)?;
        let token = crate::request::text(&parts.headers, SESSION_TOKEN)?.unwrap_or_default();
        let scope = Scope::of_token(token, self.now_ms())?;
        let Session { key, signing_key, .. } =
            self.session(parts, &credentials, token, text).await?;
        let name = key.user.clone();
        web.authenticate(parts, Some(key)).await?;
        let signer = signing_key.and_then(|key| Signer::of(key, &credentials));
        Ok(User {
            name,
            client: web.client_for(parts).await?,
            is_authenticated: true,
            signer,
            scope,
        })
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.seams.clock.wall_ms()
    }

    /// Admits a request without credentials to a secured cluster, if its `bucket` is public.
    async fn anonymous(
        &self,
        web: &Web,
        parts: &mut Parts,
        bucket: Option<&str>,
    ) -> Result<User, S3Error> {
        let visit = match bucket.filter(|_| identity(parts).is_ok()) {
            Some(bucket) => self.visit(parts, bucket).await?,
            None => SignInResponse::default(),
        };
        let Some(secret) = Secret::from_slice(&visit.session_secret) else {
            _ = web.authenticate(parts, None).await; // It fails too, and has the refusal audited.
            return Err(needs_credentials());
        };
        let name = NOBODY.to_owned();
        web.authenticate(parts, Some(AccessKey { user: name.clone(), secret })).await?;
        parts.extensions.insert(Public);
        Ok(User {
            name,
            client: web.client_for(parts).await?,
            is_authenticated: true,
            signer: None,
            scope: Scope::Public,
        })
    }

    /// Returns the CORS configuration of `bucket`, or nothing. Browsers ask for it without credentials.
    pub(crate) async fn cors(
        &self,
        web: &Web,
        parts: &Parts,
        bucket: &str,
    ) -> Result<Bytes, S3Error> {
        if !is_open(parts) {
            return Ok(self.visit(parts, bucket).await?.cors);
        }
        let _turn = turn(&self.visits).await?;
        match web.client_for(parts).await?.bucket_settings(bucket).await {
            Err(error) if matches!(error.kind(), ErrorKind::Request | ErrorKind::Denied) => {
                Ok(Bytes::new())
            }
            settings => Ok(settings?.cors.unwrap_or_default()),
        }
    }

    /// Asks the leader what anonymous clients may do in `bucket`. They cannot tell a missing one from a private one.
    async fn visit(&self, parts: &Parts, bucket: &str) -> Result<SignInResponse, S3Error> {
        let _turn = turn(&self.visits).await?;
        let request = SignInRequest { bucket: bucket.to_owned(), ..SignInRequest::default() };
        match self.server(parts).await?.sign_in(request).await {
            Err(error) if error.refusal().is_some_and(|it| it.kind() == ErrorKind::Request) => {
                Ok(SignInResponse::default())
            }
            visit => visit.map_err(refusal_of_sign_in),
        }
    }

    /// Exchanges the signature of an STS request for temporary credentials.
    pub(crate) async fn assume_role(
        &self,
        parts: &mut Parts,
        request: &Request,
        role: S3KeyRequest,
    ) -> Result<S3KeyResponse, S3Error> {
        let credentials = Credentials::parse(&parts.headers, &request.query)?;
        let credentials = credentials
            .filter(|it| it.is_for_sts() && !it.is_presigned())
            .ok_or_else(needs_credentials)?;
        credentials.check_time(self.now_ms(), false)?;
        let text = credentials.string_to_sign(parts, request)?;
        if parts.headers.contains_key(SESSION_TOKEN) {
            return Err(Code::AccessDenied.because("temporary credentials cannot create others"));
        }
        let request = SignInRequest {
            string_to_sign: text.into(),
            assume_role: Some(role),
            ..SignInRequest::default()
        };
        let assumed = self.sign_in(parts, &credentials, request).await?.assumed;
        assumed
            .ok_or_else(|| Code::ServiceUnavailable.because("the namenode issued no temporary key"))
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
            scope: Scope::Unlimited,
        })
    }

    /// Returns the session in which the signature of `text` is valid.
    async fn session(
        &self,
        parts: &Parts,
        credentials: &Credentials,
        token: &str,
        text: Vec<u8>,
    ) -> Result<Session, S3Error> {
        let name = [&credentials.access_key_id, credentials.scope(), token].map(str::to_owned);
        let now = self.seams.clock.now();
        let is_current = |session: &Session| now < session.since + SESSION_LIFETIME;
        let known = self.sessions.lock().get(&name).filter(|it| is_current(it)).cloned();
        // The leader also gets a signature that is wrong here. It audits it, and the secret may have been rotated.
        if let Some(session) = known.filter(|it| {
            it.signing_key.as_ref().is_some_and(|key| key.verifies(&text, &credentials.signature))
        }) {
            return Ok(session);
        }
        let request = SignInRequest {
            string_to_sign: text.into(),
            session_token: token.to_owned(),
            ..SignInRequest::default()
        };
        let granted = self.sign_in(parts, credentials, request).await?;
        let (Some(id), Some(secret)) = (
            S3KeyId::parse(&credentials.access_key_id),
            Secret::from_slice(&granted.session_secret),
        ) else {
            return Err(Code::InternalError.because("the namenode sent an invalid session"));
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

    /// Has the leader verify the signature of `credentials`.
    async fn sign_in(
        &self,
        parts: &Parts,
        credentials: &Credentials,
        request: SignInRequest,
    ) -> Result<SignInResponse, S3Error> {
        let _turn = turn(&self.sign_ins).await?;
        let request = SignInRequest {
            access_key_id: credentials.access_key_id.clone(),
            signature: credentials.signature.clone().into(),
            form_scope: matches!(credentials.version, Version::Form { .. })
                .then(|| credentials.scope().to_owned()),
            ..request
        };
        let granted =
            self.server(parts).await?.sign_in(request).await.map_err(refusal_of_sign_in)?;
        if granted == SignInResponse::default() {
            let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
            return Err(Code::SignatureDoesNotMatch.because(format!(
                "the signature is wrong; check the secret access key and any session token, and that no proxy changes \
                 the request: the gateway received the Host header {:?}",
                host.unwrap_or_default()
            )));
        }
        Ok(granted)
    }

    /// Returns the client that presents this server's certificate.
    async fn server(&self, parts: &Parts) -> Result<Client, S3Error> {
        let identity = identity(parts)?;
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
        Ok(forwarding(
            self.server.get_or_try_init(connect).await.map_err(refusal_of_sign_in)?,
            parts,
        ))
    }
}

/// Returns this server's identity, if the request arrived over TLS.
fn identity(parts: &Parts) -> Result<Arc<Identity>, S3Error> {
    let Transport { is_encrypted, identity, .. } =
        parts.extensions.get().cloned().unwrap_or_default();
    identity.filter(|_| is_encrypted).ok_or_else(needs_credentials)
}

fn needs_credentials() -> S3Error {
    Code::AccessDenied.because(
        "this cluster is secured: use https://, with the keys that `doldam admin key s3` prints",
    )
}

async fn turn(turns: &Semaphore) -> Result<SemaphorePermit<'_>, S3Error> {
    let turn = timeout(SIGN_INS_MAX.1, turns.acquire()).await.ok().and_then(Result::ok);
    turn.ok_or_else(|| Code::SlowDown.because("too many requests are waiting to be authenticated"))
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
    Code::ServiceUnavailable
        .because("cannot verify the signature; check that the namenodes have a leader")
}
