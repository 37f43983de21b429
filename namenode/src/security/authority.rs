//! Creates, rotates and uses the cluster's CA and the keys that sign block tokens and derived keys. Each change returns
//! the next version of the [`Secrets`].
//!
//! Every CA is signed by its predecessor, and a server presents this chain of signatures. A peer that trusts only an
//! earlier CA therefore still accepts the server.

use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::{ClusterId, NodeId};
use doldam_proto::security::block_token::MasterKey;
use doldam_proto::security::{Secret, ServerRole, datanode_name, role_name};
use doldam_proto::wire::{AuthorityRecord, Certificate, MasterKeyRecord, Secrets, ServerRecord};
use doldam_runtime::security::Tls;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber, SignatureAlgorithm,
};
use time::OffsetDateTime;

use super::SecurityError;
use super::keyring::Keyring;

/// Maximum number of CAs kept across rotations. Credentials that trust the oldest of them still work.
const AUTHORITIES_MAX: usize = 5;
const AUTHORITY_LIFETIME: Duration = Duration::from_hours(20 * 365 * 24);
const TEMPORARY_LIFETIME: Duration = Duration::from_hours(24);
const CA_KEY: &str = "CA key";
const BLOCK_KEY: &str = "block key";
const CREDENTIAL_KEY: &str = "credential key";

/// An uncompressed P-256 point.
struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Returns the id under which the state stores the server with `public_key`.
pub(crate) fn key_id(public_key: &[u8]) -> Bytes {
    doldam_runtime::security::key_id(&PublicKey(public_key).subject_public_key_info())
        .to_vec()
        .into()
}

/// The certificates of the trusted CAs.
pub(crate) fn roots(secrets: &Secrets) -> Vec<Bytes> {
    secrets.authorities.iter().filter(|it| !it.retired).map(|it| it.root.clone()).collect()
}

pub(super) fn block_keys(
    keyring: &Keyring,
    secrets: &Secrets,
) -> Result<Vec<MasterKey>, SecurityError> {
    let unseal = |key: &MasterKeyRecord| {
        let secret = keyring.unseal(secrets.cluster_key, BLOCK_KEY, &key.sealed_key)?;
        Ok(MasterKey {
            id: key.id,
            secret: Secret::from_slice(&secret).ok_or_else(|| keyring.missing())?,
        })
    };
    secrets.block_keys.iter().map(unseal).collect()
}

/// Returns the key that signs derived keys, or `None` if the cluster has none yet.
pub(crate) fn credential_key(
    keyring: &Keyring,
    secrets: &Secrets,
) -> Result<Option<Secret>, SecurityError> {
    let Some(key) = &secrets.credential_key else { return Ok(None) };
    let secret = keyring.unseal(secrets.cluster_key, CREDENTIAL_KEY, &key.sealed_key)?;
    Secret::from_slice(&secret).map(Some).ok_or_else(|| keyring.missing())
}

fn failed(error: impl std::fmt::Display) -> SecurityError {
    FsError::Internal { what: format!("cannot create a certificate: {error}") }.into()
}

/// Performs CA and key operations for one cluster, with a fixed current time.
pub(crate) struct Authority<'a> {
    pub(crate) keyring: &'a Keyring,
    pub(crate) cluster: ClusterId,
    pub(crate) now_ms: u64,
}

impl Authority<'_> {
    /// Creates a new CA and block token key, encrypted with `cluster_key`. `lost` holds earlier secrets that can no
    /// longer be decrypted, if any. Only their version and key numbering are continued.
    pub(super) fn found(
        &self,
        cluster_key: u64,
        lost: Option<&Secrets>,
    ) -> Result<Secrets, SecurityError> {
        let version = lost.map_or(0, |lost| lost.version);
        let mut secrets =
            self.rotate_ca(&Secrets { version, cluster_key, ..Secrets::default() })?;
        let last = lost.and_then(|lost| lost.block_keys.last());
        secrets.block_keys = vec![self.new_key(cluster_key, BLOCK_KEY, last)?];
        Ok(secrets)
    }

    /// Generates a new key for signing block tokens. The previous one is kept, so that its tokens can be renewed.
    pub(crate) fn rotate_block_key(&self, secrets: &Secrets) -> Result<Secrets, SecurityError> {
        let last = secrets.block_keys.last();
        let new = self.new_key(secrets.cluster_key, BLOCK_KEY, last)?;
        Ok(Secrets {
            block_keys: last.cloned().into_iter().chain([new]).collect(),
            ..next(secrets)
        })
    }

    /// Generates a new key for signing derived keys, which invalidates all earlier ones.
    pub(crate) fn rotate_credential_key(
        &self,
        secrets: &Secrets,
    ) -> Result<Secrets, SecurityError> {
        let new =
            self.new_key(secrets.cluster_key, CREDENTIAL_KEY, secrets.credential_key.as_ref())?;
        Ok(Secrets { credential_key: Some(new), ..next(secrets) })
    }

    pub(crate) fn allow_hadoop_tokens(secrets: &Secrets, allows_hadoop_tokens: bool) -> Secrets {
        Secrets { allows_hadoop_tokens, ..next(secrets) }
    }

    fn new_key(
        &self,
        cluster_key: u64,
        purpose: &str,
        last: Option<&MasterKeyRecord>,
    ) -> Result<MasterKeyRecord, SecurityError> {
        let sealed_key = self.keyring.seal(cluster_key, purpose, &self.keyring.random::<32>())?;
        Ok(MasterKeyRecord {
            id: last.map_or(1, |last| last.id + 1),
            sealed_key,
            created_ms: self.now_ms,
        })
    }

    pub(crate) fn rotate_ca(&self, secrets: &Secrets) -> Result<Secrets, SecurityError> {
        let key = KeyPair::generate().map_err(failed)?;
        let id = u64::from_le_bytes(self.keyring.random());
        let mut params = self.authority_params(id);
        let expires_ms = self.set_validity(&mut params, AUTHORITY_LIFETIME)?;
        let root = Bytes::from(params.self_signed(&key).map_err(failed)?.der().to_vec());
        let link = if secrets.authorities.is_empty() {
            root.clone()
        } else {
            params.use_authority_key_identifier_extension = true;
            params.signed_by(&key, &self.issuer(secrets)?).map_err(failed)?.der().to_vec().into()
        };
        let sealed_key = self.keyring.seal(secrets.cluster_key, CA_KEY, &key.serialize_der())?;
        let mut secrets = next(secrets);
        for former in &mut secrets.authorities {
            former.sealed_key.clear();
        }
        secrets.authorities.push(AuthorityRecord {
            id,
            root,
            link,
            sealed_key,
            expires_ms,
            retired: false,
        });
        secrets.authorities.drain(..secrets.authorities.len().saturating_sub(AUTHORITIES_MAX));
        Ok(secrets)
    }

    pub(crate) fn retire_ca(secrets: &Secrets) -> Secrets {
        let mut secrets = next(secrets);
        for former in secrets.authorities.iter_mut().rev().skip(1) {
            former.retired = true;
        }
        secrets
    }

    /// Re-encrypts all secrets with `cluster_key`.
    pub(crate) fn reseal(
        &self,
        secrets: &Secrets,
        cluster_key: u64,
    ) -> Result<Secrets, SecurityError> {
        let (former, mut secrets) = (secrets.cluster_key, Secrets { cluster_key, ..next(secrets) });
        let authorities = secrets.authorities.iter_mut().map(|it| (CA_KEY, &mut it.sealed_key));
        let block_keys = secrets.block_keys.iter_mut().map(|it| (BLOCK_KEY, &mut it.sealed_key));
        let credential_key =
            secrets.credential_key.iter_mut().map(|it| (CREDENTIAL_KEY, &mut it.sealed_key));
        for (purpose, sealed) in
            authorities.chain(block_keys).chain(credential_key).filter(|(_, it)| !it.is_empty())
        {
            let secret = self.keyring.unseal(former, purpose, sealed)?;
            *sealed = self.keyring.seal(cluster_key, purpose, &secret)?;
        }
        Ok(secrets)
    }

    /// Issues a certificate for `server`. The caller must have checked `host_names`.
    pub(super) fn issue(
        &self,
        secrets: &Secrets,
        server: &ServerRecord,
        host_names: &[String],
        lifetime: Duration,
    ) -> Result<Certificate, SecurityError> {
        let mut names = vec![role_name(self.cluster, server.role())];
        match server.role() {
            ServerRole::Datanode => names.push(datanode_name(self.cluster, NodeId(server.node_id))),
            _ => names.extend_from_slice(host_names),
        }
        let mut params = CertificateParams::new(names).map_err(failed)?;
        params
            .distinguished_name
            .push(DnType::CommonName, format!("Doldam {}", server.role().name()));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let expires_ms = self.set_validity(&mut params, lifetime)?;
        let own = params.signed_by(&PublicKey(&server.public_key), &self.issuer(secrets)?);
        let links = secrets.authorities.iter().rev().map(|it| it.link.clone());
        Ok(Certificate {
            chain: [own.map_err(failed)?.der().to_vec().into()].into_iter().chain(links).collect(),
            authority: secrets.authorities.last().map_or(0, |it| it.id),
            expires_ms,
            host_names: host_names.to_vec(),
        })
    }

    /// Returns the TLS configuration of a namenode that exists only in memory, with which a restore reads the backups.
    pub(crate) fn temporary_namenode(&self, secrets: &Secrets) -> Result<Tls, SecurityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let server = ServerRecord {
            public_key: key.public_key_raw().to_vec().into(),
            role: ServerRole::Namenode.into(),
            ..ServerRecord::default()
        };
        let certificate = self.issue(secrets, &server, &[], TEMPORARY_LIFETIME)?;
        let tls = Tls::default();
        tls.install(self.cluster, &roots(secrets), &certificate.chain, &key.serialize_der())
            .map_err(failed)?;
        Ok(tls)
    }

    fn issuer(&self, secrets: &Secrets) -> Result<Issuer<'static, KeyPair>, SecurityError> {
        let newest = secrets.authorities.last().ok_or_else(|| failed("the cluster has no CA"))?;
        let key = self.keyring.unseal(secrets.cluster_key, CA_KEY, &newest.sealed_key)?;
        Ok(Issuer::new(self.authority_params(newest.id), KeyPair::try_from(key).map_err(failed)?))
    }

    /// Returns the certificate parameters of the CA `id`. Its name must never change, because each issued certificate
    /// repeats it.
    fn authority_params(&self, id: u64) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("Doldam CA {id:016x}"));
        params.distinguished_name.push(DnType::OrganizationalUnitName, self.cluster.to_string());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params
    }

    /// Sets a certificate's validity period and a random serial number. Returns the expiry time.
    fn set_validity(
        &self,
        params: &mut CertificateParams,
        lifetime: Duration,
    ) -> Result<u64, SecurityError> {
        let at =
            |secs: u64| OffsetDateTime::from_unix_timestamp(secs.cast_signed()).map_err(failed);
        let now = self.now_ms / 1000;
        // With a later start, a certificate that is issued while the clock is ahead would lock everyone out.
        params.not_before = OffsetDateTime::UNIX_EPOCH;
        params.not_after = at(now + lifetime.as_secs())?;
        params.serial_number = Some(SerialNumber::from_slice(&self.keyring.random::<16>()));
        Ok((now + lifetime.as_secs()) * 1000)
    }
}

fn next(secrets: &Secrets) -> Secrets {
    Secrets { version: secrets.version + 1, ..secrets.clone() }
}
