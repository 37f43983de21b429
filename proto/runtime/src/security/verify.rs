//! Decides which certificates to trust. rustls and webpki do all cryptography and path validation.

use std::sync::{Arc, LazyLock};

use doldam_proto::id::ClusterId;
use doldam_proto::security::{ServerRole, role_name};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::cipher_suite;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    RootCertStore, SignatureScheme,
};

/// The maximum length of a peer's certificate chain.
const CHAIN_MAX: usize = 6;

/// The cryptography provider for all TLS connections. It prefers AES-128-GCM, the fastest cipher suite on processors
/// with AES instructions.
#[expect(
    deprecated,
    reason = "`ring` lacks post-quantum key exchange, but builds with only a C compiler"
)]
pub(super) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    Arc::new(CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() })
});

/// Returns a hash that identifies a CA by its name and public key, regardless of who signed `certificate`. Returns
/// `None` if the certificate is malformed.
pub fn pin_of(certificate: &[u8]) -> Option<[u8; 32]> {
    let certificate = CertificateDer::from(certificate);
    let anchor = webpki::anchor_from_trusted_cert(&certificate).ok()?;
    let mut hasher = blake3::Hasher::new_derive_key("doldam CA pin 1");
    hasher.update(&(anchor.subject.len() as u64).to_le_bytes()).update(&anchor.subject);
    Some(hasher.update(&anchor.subject_public_key_info).finalize().into())
}

/// Returns a server's key id: the hash of its `SubjectPublicKeyInfo` in DER.
pub fn key_id(public_key_info: &[u8]) -> [u8; 32] {
    blake3::hash(public_key_info).into()
}

/// The certificate of a peer that has proved that it has the private key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The hash of the certificate's public key, as computed by [`key_id`].
    pub key_id: [u8; 32],
    /// The server role in the certificate, or `None` if it has expired or no trusted CA issued it.
    pub role: Option<ServerRole>,
}

impl PeerCertificate {
    pub(super) fn of(
        chain: &[CertificateDer<'_>],
        cluster: ClusterId,
        roots: &RootCertStore,
    ) -> Option<Self> {
        let (own, links) = chain.split_first()?;
        let own = ParsedCertificate::try_from(own).ok()?;
        let is_valid = verify_chain(&own, links, roots, UnixTime::now()).is_ok();
        let has_role = |role: &ServerRole| {
            let name = ServerName::try_from(role_name(cluster, *role));
            is_valid && name.is_ok_and(|name| verify_server_name(&own, &name).is_ok())
        };
        let roles = [ServerRole::Namenode, ServerRole::Datanode, ServerRole::Gateway];
        let key_id = key_id(&own.subject_public_key_info());
        Some(Self { key_id, role: roles.into_iter().find(has_role) })
    }
}

/// Returns whether the validity of `certificate` begins in the future. That is checked before its issuer.
pub(super) fn is_premature(certificate: &[u8]) -> bool {
    let certificate = CertificateDer::from(certificate);
    let verified = ParsedCertificate::try_from(&certificate)
        .and_then(|own| verify_chain(&own, &[], &RootCertStore::empty(), UnixTime::now()));
    matches!(
        verified,
        Err(Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }
        ))
    )
}

fn verify_chain(
    own: &ParsedCertificate<'_>,
    links: &[CertificateDer<'_>],
    roots: &RootCertStore,
    now: UnixTime,
) -> Result<(), Error> {
    if links.len() >= CHAIN_MAX {
        return Err(CertificateError::UnknownIssuer.into());
    }
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(own, roots, links, now, algorithms)
}

macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &PROVIDER.signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
}

/// The CAs that a client trusts to issue server certificates.
#[derive(Debug)]
pub(super) enum Trust {
    /// Trust the CAs in this store.
    Roots(RootCertStore),
    /// Trust only the CA with this pin (hash). The server must include that CA's certificate in its chain.
    Pin([u8; 32]),
    /// Trust these CAs, and also a server that presents one of them as its own certificate, as Kubernetes' clients do.
    #[cfg(feature = "server")]
    Bundle(Vec<CertificateDer<'static>>),
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        links: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let own = ParsedCertificate::try_from(presented)?;
        match self {
            Self::Roots(roots) => verify_chain(&own, links, roots, now)?,
            Self::Pin(pin) => {
                let mut roots = RootCertStore::empty();
                let pinned = links.iter().filter(|link| pin_of(link) == Some(*pin));
                roots.add_parsable_certificates(pinned.cloned());
                verify_chain(&own, links, &roots, now)?;
            }
            #[cfg(feature = "server")]
            Self::Bundle(trusted) if trusted.iter().any(|it| it[..] == presented[..]) => {
                // It needs no issuer and may be a CA. webpki checks the dates before it objects to either.
                match verify_chain(&own, &[], &RootCertStore::empty(), now) {
                    Err(Error::InvalidCertificate(
                        CertificateError::UnknownIssuer | CertificateError::Other(_),
                    )) => {}
                    verified => verified?,
                }
            }
            #[cfg(feature = "server")]
            Self::Bundle(trusted) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(trusted.iter().cloned());
                verify_chain(&own, links, &roots, now)?;
            }
        }
        verify_server_name(&own, name)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// A client certificate verifier that accepts any certificate, or none, as long as the client has the matching private
/// key.
///
/// The handshake therefore authorizes nothing: [`PeerCertificate`] validates the chain afterwards. This lets a server
/// with an expired certificate renew it, and lets every refusal state its reason.
#[derive(Debug)]
pub(super) struct ProofOfKey;

impl ClientCertVerifier for ProofOfKey {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _own: &CertificateDer<'_>,
        _links: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
