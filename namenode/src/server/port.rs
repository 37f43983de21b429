//! TLS on a namenode's connections: those that it accepts, and those to other members.
//!
//! A *stranger* is a connection that has not presented valid credentials yet. Strangers are limited in number and time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::security::SecurityError;
use doldam_runtime::admission::{Admitted, ConnectionLimit};
use doldam_runtime::grpc::{Guarded, PortGuard};
use doldam_runtime::http::{Https, OperatorCertificate};
use doldam_runtime::net::{BoxFuture, BoxStream, Listener, Net};
use doldam_runtime::security::{Session, TLS_FIRST_BYTE};
use doldam_runtime::tasks::BackgroundTasks;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::formation::Listed;
use crate::engine::records::{security, tokens};
use crate::engine::succession::Witness;
use crate::member::inquiry;
use crate::role::Role;
use crate::rpc::UserConnection;
use crate::security::notice;

/// Maximum number of unauthenticated connections. At the limit, a new one evicts the oldest.
const STRANGERS_MAX: usize = 512;
const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection beyond its user's share stays open, so that the client can read the error.
const REFUSAL_LINGER: Duration = Duration::from_millis(200);

pub(crate) struct Port {
    role: Arc<Role>,
    listed: Option<Arc<Listed>>,
    strangers: ConnectionLimit,
}

impl Port {
    pub(crate) fn new(role: Arc<Role>, listed: Option<Arc<Listed>>) -> Self {
        Self { role, listed, strangers: ConnectionLimit::new(STRANGERS_MAX) }
    }

    async fn open_tls(&self, stream: BoxStream) -> Option<Guarded> {
        let stranger = timeout(STRANGER_TIMEOUT, self.strangers.admit()).await.ok()?;
        let accepted = tokio::select! {
            biased;
            accepted = self.role.security.identity.tls().accept_calls(stream) => accepted,
            () = stranger.evicted() => return None,
        };
        let (stream, session) =
            accepted.inspect_err(|cause| debug!(%cause, "a TLS handshake failed")).ok()?;
        let (role, session) = (Arc::clone(&self.role), Arc::new(session));
        let connection = Arc::new(UserConnection::default());
        session.attach(Arc::<UserConnection>::clone(&connection));
        let stream = connection.pausing(stream);
        let expelled = Box::pin(expel_tls(role, Arc::clone(&session), connection, stranger));
        Some(Guarded { stream, session: Some(session), expelled })
    }

    /// Accepts a connection without TLS. If security is required, it stays open only long enough for the peer to read
    /// the error.
    async fn open_plain(&self, stream: BoxStream) -> Option<Guarded> {
        let role = Arc::clone(&self.role);
        let expelled: BoxFuture<'static, ()> = if role.security.is_required() {
            let stranger = timeout(STRANGER_TIMEOUT, self.strangers.admit()).await.ok()?;
            Box::pin(async move { _ = timeout(STRANGER_TIMEOUT, stranger.evicted()).await })
        } else {
            Box::pin(async move { role.security.until(|| role.security.is_required()).await })
        };
        Some(Guarded { stream, session: None, expelled })
    }

    /// Passes on a [`notice`], and closes its connection. Always returns `None`.
    async fn read_notice(&self, stream: BoxStream) -> Option<Guarded> {
        let stranger = timeout(STRANGER_TIMEOUT, self.strangers.admit()).await.ok()?;
        let history = tokio::select! {
            biased;
            history = notice::read(stream) => history?,
            _ = timeout(STRANGER_TIMEOUT, stranger.evicted()) => return None,
        };
        self.role.sightings.note(&history, Witness::Unverified);
        None
    }

    /// Responds to an [`inquiry`] if this namenode is listed, and closes its connection. Always returns `None`.
    async fn respond_to_inquiry(&self, stream: BoxStream) -> Option<Guarded> {
        let listed = self.listed.as_ref()?;
        let stranger = timeout(STRANGER_TIMEOUT, self.strangers.admit()).await.ok()?;
        tokio::select! {
            biased;
            _ = inquiry::respond(stream, listed.report(&self.role)) => None,
            _ = timeout(STRANGER_TIMEOUT, stranger.evicted()) => None,
        }
    }
}

impl PortGuard for Port {
    fn open(&self, stream: BoxStream, first_byte: Option<u8>) -> BoxFuture<'_, Option<Guarded>> {
        match first_byte {
            Some(TLS_FIRST_BYTE) => Box::pin(self.open_tls(stream)),
            Some(byte) if byte == notice::MAGIC[0] => Box::pin(self.read_notice(stream)),
            Some(byte) if byte == inquiry::MAGIC[0] => Box::pin(self.respond_to_inquiry(stream)),
            Some(_) | None => Box::pin(self.open_plain(stream)),
        }
    }
}

/// Resolves when a TLS connection must be closed: it has not authenticated in time, it exceeds its user's share, or its
/// peer is a disabled user or a revoked server.
async fn expel_tls(
    role: Arc<Role>,
    session: Arc<Session>,
    connection: Arc<UserConnection>,
    stranger: Admitted,
) {
    tokio::select! {
        biased;
        () = session.authenticated() => drop(stranger),
        _ = timeout(STRANGER_TIMEOUT, stranger.evicted()) => return,
    }
    let Some(certificate) = session.certificate else {
        let is_disabled = || {
            let is_refused = connection.only_user().and_then(|name| {
                role.peek(|tables| match security::user(tables, name)? {
                    Some(user) => Ok(user.disabled
                        || (user.keys.is_empty() && tokens::count(tables, name)? == 0)),
                    None => security::is_user_deleted(tables, name),
                })
            });
            is_refused == Some(true)
        };
        return tokio::select! {
            biased;
            () = role.security.until(is_disabled) => {}
            () = connection.refused() => sleep(REFUSAL_LINGER).await,
        };
    };
    // A lagging follower may not know a new member yet, so an unknown server is disconnected only after a later
    // security change.
    let mut is_first = true;
    role.security
        .until(|| {
            let server = role.peek(|tables| security::server(tables, &certificate.key_id));
            let may_be_unknown = std::mem::take(&mut is_first);
            server.is_some_and(|server| server.map_or(!may_be_unknown, |server| server.revoked))
        })
        .await;
}

/// The network to the other members.
///
/// In permissive mode, a link is plain until the other member has said that it has a certificate. A failed handshake
/// never leads to a plain call, only to a [`notice`].
pub(crate) struct PeerNet {
    role: Arc<Role>,
    secure: Arc<dyn Net>,
}

impl PeerNet {
    pub(crate) fn new(role: Arc<Role>) -> Self {
        let secure = role.security.identity.tls().secure(Arc::clone(&role.security.seams.net));
        Self { role, secure }
    }
}

impl Net for PeerNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        let security = &self.role.security;
        let has_certificates =
            || security.is_secured_peer(address) && security.identity.cluster().is_some();
        let net = if security.is_required() || has_certificates() {
            &self.secure
        } else {
            &security.seams.net
        };
        net.connect(address)
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.secure.bind(address)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.secure.resolve(address)
    }

    fn local_names<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        self.secure.local_names(peer)
    }
}

/// Returns the TLS configuration of the namenode's HTTP listener.
pub(crate) fn https(role: &Arc<Role>, tasks: &BackgroundTasks) -> Result<Https, SecurityError> {
    let (role, config) = (Arc::clone(role), &role.security.config);
    let files = config.https_certificate.as_ref().zip(config.https_key.as_ref());
    let operator = files.map(|(chain, key)| OperatorCertificate::watch(chain, key, tasks));
    Ok(Https {
        identity: Some(Arc::clone(&role.security.identity)),
        operator: operator.transpose().map_err(SecurityError::Https)?,
        mode: Box::new(move || role.security.mode()),
    })
}
