//! The TLS configuration of one process, and both sides of its handshakes.

use std::any::Any;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use doldam_proto::frame::handshake::HANDSHAKE_BYTES;
use doldam_proto::id::{ClusterId, NodeId};
use doldam_proto::security::{JoinToken, ServerRole, datanode_name, role_name};
use parking_lot::RwLock;
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::NoClientAuth;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::{Connect, TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use super::net::SecureNet;
use super::stream::{Socket, TlsStream, Traffic};
use super::verify::{PROVIDER, PeerCertificate, ProofOfKey, Trust, is_premature};
use super::{HANDSHAKE_TIMEOUT, TLS_FIRST_BYTE};
use crate::net::{BoxStream, Net};

const ALERT_FIRST_BYTE: u8 = 0x15;

/// A process's trusted CAs and, for a server, its certificate. Clones share this configuration. The default value has
/// neither, and fails every handshake until [`install`](Self::install) is called.
#[derive(Clone, Default)]
pub struct Tls(Arc<RwLock<Option<Arc<Configs>>>>);

struct Configs {
    cluster: ClusterId,
    client: Arc<ClientConfig>,
    server: Option<ServerConfigs>,
}

struct ServerConfigs {
    calls: Arc<ServerConfig>,
    blocks: Arc<ServerConfig>,
    own: Bytes,
    https: HttpsCertificate,
    roots: RootCertStore,
}

/// The server-side authentication state of an accepted TLS connection.
#[derive(Debug)]
pub struct Session {
    /// The certificate that the peer presented. Users present none.
    pub certificate: Option<PeerCertificate>,
    authenticated: CancellationToken,
    attachment: OnceLock<Arc<dyn Any + Send + Sync>>,
}

// These traits are part of the released API. A panic cannot leave the attachment half set.
impl std::panic::UnwindSafe for Session {}
impl std::panic::RefUnwindSafe for Session {}

impl Session {
    /// Records that the peer has presented valid credentials.
    pub fn note_authenticated(&self) {
        self.authenticated.cancel();
    }

    /// Waits until the peer has presented valid credentials. Cancel-safe.
    pub async fn authenticated(&self) {
        self.authenticated.cancelled().await;
    }

    /// Attaches the server's own state of this connection. Only the first call has an effect.
    pub fn attach(&self, state: Arc<dyn Any + Send + Sync>) {
        self.attachment.get_or_init(|| state);
    }

    /// Returns the attached state, if it has the type `T`.
    pub fn attached<T: Any>(&self) -> Option<&T> {
        self.attachment.get()?.downcast_ref()
    }

    /// Returns the role in the peer's certificate, if the certificate was valid at the handshake.
    pub fn role(&self) -> Option<ServerRole> {
        self.certificate?.role
    }
}

impl Tls {
    /// Creates the configuration for a client of `cluster` that trusts the CAs `roots`.
    ///
    /// # Errors
    /// Fails if a certificate is malformed.
    pub fn for_client(cluster: ClusterId, roots: &[Bytes]) -> io::Result<Self> {
        Self::trusting(cluster, Trust::Roots(root_store(roots)?))
    }

    /// Creates the configuration for a server that has not enrolled yet. It trusts only the CA that the join token
    /// pins.
    ///
    /// # Errors
    /// Fails if rustls rejects the configuration.
    pub fn for_joining(token: &JoinToken) -> io::Result<Self> {
        Self::trusting(token.cluster, Trust::Pin(token.pin))
    }

    fn trusting(cluster: ClusterId, trust: Trust) -> io::Result<Self> {
        let configs = Configs { cluster, client: client_config(trust, None)?, server: None };
        Ok(Self(Arc::new(RwLock::new(Some(Arc::new(configs))))))
    }

    /// Installs a certificate chain, its PKCS #8 key and the trusted `roots` for all later handshakes.
    ///
    /// # Errors
    /// Fails without changing anything if an argument is malformed or the key does not match the certificate.
    pub fn install(
        &self,
        cluster: ClusterId,
        roots: &[Bytes],
        chain: &[Bytes],
        key: &[u8],
    ) -> io::Result<()> {
        let first = chain.first().cloned().unwrap_or_default();
        let chain = chain.iter().map(|certificate| certificate.to_vec().into()).collect();
        let own = certified(chain, PrivatePkcs8KeyDer::from(key.to_vec()).into())?;
        let roots = root_store(roots)?;
        let client = client_config(Trust::Roots(roots.clone()), Some(Arc::clone(&own)))?;
        let blocks = server_config(Arc::clone(&own), Arc::new(ProofOfKey))?;
        // Standard gRPC libraries require ALPN. A client that offers no protocol is also accepted.
        let mut calls = ServerConfig::clone(&blocks);
        calls.alpn_protocols = vec![b"h2".to_vec()];
        // HTTPS requests no client certificate, because a browser would prompt its user to choose one.
        let https = HttpsCertificate(server_config(own, Arc::new(NoClientAuth))?);
        let server =
            Some(ServerConfigs { calls: Arc::new(calls), blocks, own: first, https, roots });
        *self.0.write() = Some(Arc::new(Configs { cluster, client, server }));
        Ok(())
    }

    /// Wraps `plain` in a network on which `connect` reaches only this cluster's namenodes, and `connect_datanode` only
    /// its datanodes.
    pub fn secure(&self, plain: Arc<dyn Net>) -> Arc<dyn Net> {
        Arc::new(SecureNet { plain, tls: self.clone() })
    }

    /// Returns the server's current certificate for HTTPS, if it has one.
    pub fn https(&self) -> Option<HttpsCertificate> {
        Some(self.0.read().as_ref()?.server.as_ref()?.https.clone())
    }

    /// Returns whether this server's certificate is not valid yet, because it was issued while a clock was ahead.
    pub fn is_premature(&self) -> bool {
        self.configs()
            .is_ok_and(|configs| configs.server.as_ref().is_some_and(|it| is_premature(&it.own)))
    }

    /// Performs the server side of a TLS handshake on a namenode's RPC connection.
    ///
    /// # Errors
    /// Fails if the server has no certificate, or the handshake fails or times out.
    pub async fn accept_calls(&self, stream: BoxStream) -> io::Result<(BoxStream, Session)> {
        self.accept(stream, Traffic::Calls).await
    }

    /// Performs the server side of a TLS handshake on a datanode's block stream connection.
    ///
    /// # Errors
    /// Fails in the same cases as [`accept_calls`](Self::accept_calls).
    pub async fn accept_blocks(&self, stream: BoxStream) -> io::Result<(BoxStream, Session)> {
        self.accept(stream, Traffic::Blocks).await
    }

    async fn accept(
        &self,
        stream: BoxStream,
        traffic: Traffic,
    ) -> io::Result<(BoxStream, Session)> {
        let configs = self.configs()?;
        let server = configs.server.as_ref().ok_or_else(no_certificate)?;
        let config = if traffic == Traffic::Calls { &server.calls } else { &server.blocks };
        let stream = accept(config, stream, traffic).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let certificate = PeerCertificate::of(chain, configs.cluster, &server.roots);
        let session = Session {
            certificate,
            authenticated: CancellationToken::new(),
            attachment: OnceLock::new(),
        };
        Ok((Box::new(TlsStream(stream.into())), session))
    }

    pub(super) async fn to_namenode(&self, stream: BoxStream) -> io::Result<BoxStream> {
        let configs = self.configs()?;
        let name = role_name(configs.cluster, ServerRole::Namenode);
        connect(&configs, stream, name, "a namenode", Traffic::Calls).await
    }

    pub(super) async fn to_datanode(
        &self,
        stream: BoxStream,
        node: Option<NodeId>,
    ) -> io::Result<BoxStream> {
        let configs = self.configs()?;
        let (name, expected) = match node {
            Some(node) => (datanode_name(configs.cluster, node), format!("datanode {node}")),
            None => (role_name(configs.cluster, ServerRole::Datanode), "a datanode".to_owned()),
        };
        connect(&configs, stream, name, &expected, Traffic::Blocks).await
    }

    fn configs(&self) -> io::Result<Arc<Configs>> {
        self.0.read().clone().ok_or_else(no_certificate)
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Tls").finish_non_exhaustive()
    }
}

/// A certificate for HTTPS with its key.
#[derive(Debug, Clone)]
pub struct HttpsCertificate(Arc<ServerConfig>);

impl HttpsCertificate {
    /// Parses an operator-supplied certificate chain and private key, both in PEM.
    ///
    /// # Errors
    /// Fails if either is malformed, or the key does not match the certificate.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> io::Result<Self> {
        // Discard the parser's errors, because they quote their input, which may contain a private key.
        let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>().ok();
        let chain = chain.filter(|chain| !chain.is_empty());
        let chain =
            chain.ok_or_else(|| io::Error::other("expected a certificate in PEM format"))?;
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| io::Error::other("expected an unencrypted private key in PEM format"))?;
        Ok(Self(server_config(certified(chain, key)?, Arc::new(NoClientAuth))?))
    }

    /// Performs the server side of an HTTPS handshake.
    ///
    /// # Errors
    /// Fails if the handshake fails or times out.
    pub async fn accept(&self, stream: BoxStream) -> io::Result<BoxStream> {
        Ok(Box::new(TlsStream(accept(&self.0, stream, Traffic::Https).await?.into())))
    }
}

fn no_certificate() -> io::Error {
    io::Error::other("this server has no certificate yet")
}

fn root_store(roots: &[Bytes]) -> io::Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    roots.iter().try_for_each(|root| store.add(root[..].into())).map_err(io::Error::other)?;
    Ok(store)
}

fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> io::Result<Arc<SingleCertAndKey>> {
    let certified = CertifiedKey::from_der(chain, key, &PROVIDER).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            io::Error::other("the key does not match the certificate")
        }
        other => io::Error::other(other),
    })?;
    Ok(Arc::new(certified.into()))
}

pub(super) fn client_config(
    trust: Trust,
    own: Option<Arc<SingleCertAndKey>>,
) -> io::Result<Arc<ClientConfig>> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn server_config(
    own: Arc<SingleCertAndKey>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> io::Result<Arc<ServerConfig>> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(own);
    // Disable session tickets, because a resumed session would skip certificate verification.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

async fn accept(
    config: &Arc<ServerConfig>,
    stream: BoxStream,
    traffic: Traffic,
) -> io::Result<tokio_rustls::server::TlsStream<Socket>> {
    let handshake =
        TlsAcceptor::from(Arc::clone(config)).accept_with(traffic.socket(stream), |it| {
            it.set_buffer_limit(Some(traffic.buffer_bytes()));
        });
    timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake)).await?
}

/// Performs the client side of a TLS handshake with the server `name`. The caller must apply a timeout.
async fn connect(
    configs: &Configs,
    stream: BoxStream,
    name: String,
    expected: &str,
    traffic: Traffic,
) -> io::Result<BoxStream> {
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    let (mut socket, mut hello) = (traffic.socket(stream), Vec::new());
    let connector = TlsConnector::from(Arc::clone(&configs.client));
    // Send the `ClientHello` manually, so that a non-TLS response can be recognized before rustls consumes it.
    let mut prepared = Ok(0);
    let placeholder = Socket::with_capacity(1, Box::new(tokio::io::duplex(1).0));
    let mut handshake = Box::pin(connector.connect_with(name, placeholder, |connection| {
        connection.set_buffer_limit(Some(traffic.buffer_bytes()));
        prepared = connection.write_tls(&mut hello);
    }));
    prepared?;
    socket.write_all(&hello).await?;
    let response = socket.fill_buf().await.unwrap_or_default();
    if response.starts_with(b"DLDM") && response.len() > HANDSHAKE_BYTES {
        let why = "the datanode is at its connection limit";
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
    }
    if !matches!(response.first(), Some(&(TLS_FIRST_BYTE | ALERT_FIRST_BYTE))) {
        return Err(io::Error::other(
            "the server did not respond with TLS: it is starting, has no certificate, or belongs to a cluster \
             that is not secured",
        ));
    }
    *Connect::get_mut(&mut handshake).ok_or_else(no_certificate)? = socket;
    let stream = handshake.await.map_err(|error| explain(error, expected))?;
    Ok(Box::new(TlsStream(stream.into())))
}

/// The reason why a client rejected a server's certificate.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadCertificate(String);

impl BadCertificate {
    /// Returns whether a rejected certificate is among the causes of `error`.
    pub fn is_cause_of(error: &(dyn std::error::Error + 'static)) -> bool {
        std::iter::successors(Some(error), |error| (*error).source())
            .filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref())
            .any(<dyn std::error::Error + Send + Sync>::is::<Self>)
    }
}

/// Replaces a certificate error with a message that tells the operator how to fix it.
fn explain(error: io::Error, expected: &str) -> io::Error {
    use CertificateError as Cause;
    let Some(rustls::Error::InvalidCertificate(cause)) =
        error.get_ref().and_then(|inner| inner.downcast_ref())
    else {
        return error;
    };
    io::Error::other(BadCertificate(match cause {
        Cause::UnknownIssuer | Cause::BadSignature => {
            "the server's certificate is not from this cluster's CA; check the address, and that the credentials or \
             the join token are for this cluster"
                .to_owned()
        }
        Cause::NotValidForName | Cause::NotValidForNameContext { .. } => {
            format!("the server's certificate is not that of {expected} of this cluster")
        }
        Cause::Expired
        | Cause::ExpiredContext { .. }
        | Cause::NotValidYet
        | Cause::NotValidYetContext { .. } => {
            "the server's certificate has expired or is not valid yet; check the clocks of both machines".to_owned()
        }
        other => format!("the server's certificate is invalid: {other}"),
    }))
}
