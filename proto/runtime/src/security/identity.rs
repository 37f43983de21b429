//! A server's private key and certificate, and the cluster security state that it stores on disk.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use doldam_proto::id::ClusterId;
use doldam_proto::security::JoinToken;
use doldam_proto::wire::disk_encryption::Stage;
use doldam_proto::wire::{Certificate, Grant, IdentityRecord, ServerReport};
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING as ALGORITHM, EcdsaKeyPair, KeyPair};
use tracing::warn;

use super::secret_file::{self, FileError};
use super::tls::Tls;
use crate::disk::Disk;
use crate::tasks::run_blocking;

const FILE_NAME: &str = "identity";

/// A copy of the identity: the disk that it is read through, which may encrypt it, and its path.
type IdentityFile = (Arc<dyn Disk>, PathBuf);

/// A server's security identity. A copy is stored as `security/identity` in each of the server's directories.
pub struct Identity {
    files: Mutex<Vec<IdentityFile>>,
    tls: Tls,
    record: Mutex<IdentityRecord>,
    required: AtomicBool,
    /// When the operator's HTTPS certificate expires, in seconds since the Unix epoch; 0 without one.
    https_expiry: Mutex<Arc<AtomicU64>>,
    /// Held while the identity files are being replaced.
    storing: tokio::sync::Mutex<()>,
}

impl Identity {
    /// Loads the identity from `dirs`, or returns an empty one if there is none. This call blocks and writes nothing.
    ///
    /// # Errors
    /// Fails if a copy is unreadable or damaged, and there is no good copy.
    pub fn open(disk: Arc<dyn Disk>, dirs: &[PathBuf]) -> Result<Self, FileError> {
        Self::open_in(dirs.iter().map(|dir| (Arc::clone(&disk), dir.clone())).collect())
    }

    /// Like [`open`](Self::open), for directories that each have their own view of the disk. Without any, the
    /// identity is only in memory.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_in(dirs: Vec<(Arc<dyn Disk>, PathBuf)>) -> Result<Self, FileError> {
        let files = files_in(dirs);
        let (mut copies, mut failure) = (Vec::<IdentityRecord>::new(), None);
        for (disk, file) in &files {
            match secret_file::read(disk.as_ref(), file) {
                Ok(copy) => copies.extend(copy),
                // Ignore an unusable directory. The server reports it separately, and may run without it.
                Err(error) if !matches!(disk.file_bytes(file), Ok(Some(_))) => drop(error),
                Err(error) => failure = Some(error),
            }
        }
        let age =
            |it: &IdentityRecord| (it.required, it.certificate.as_ref().map(|it| it.expires_ms));
        let record = match (copies.into_iter().max_by_key(age), failure) {
            (None, Some(failure)) => return Err(failure),
            (record, _) => record.unwrap_or_default(),
        };
        let (tls, required) = (Tls::default(), record.required.into());
        install(&tls, &record).map_err(|error| FileError::of("read", &files[0].1)(error))?;
        Ok(Self {
            files: files.into(),
            tls,
            record: record.into(),
            required,
            https_expiry: Mutex::default(),
            storing: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the TLS configuration, which is updated whenever the certificate is renewed.
    pub fn tls(&self) -> &Tls {
        &self.tls
    }

    /// Returns the id of the cluster that enrolled this server, if any.
    pub fn cluster(&self) -> Option<ClusterId> {
        ClusterId::from_slice(&self.record.lock().cluster_id)
    }

    /// Returns whether the cluster refuses connections without TLS. Once true, this stays true.
    pub fn is_required(&self) -> bool {
        self.required.load(Ordering::Acquire)
    }

    /// Returns the cluster's stage of encryption at rest, as of the last grant.
    pub fn encryption(&self) -> Stage {
        self.record.lock().encryption()
    }

    /// Returns the server's current certificate, if it has one.
    pub fn certificate(&self) -> Option<Certificate> {
        self.record.lock().certificate.clone()
    }

    /// Returns the certificates of the trusted CAs.
    pub fn roots(&self) -> Vec<Bytes> {
        self.record.lock().roots.clone()
    }

    /// Returns whether this server enrolled with `token`.
    pub fn has_used(&self, token: &JoinToken) -> bool {
        token.secret.hash() == self.record.lock().join_token_hash[..]
    }

    /// Reports the current value of `seconds` to the leader as the expiry of the operator's HTTPS certificate.
    pub(crate) fn report_https_expiry(&self, seconds: Arc<AtomicU64>) {
        *self.https_expiry.lock() = seconds;
    }

    pub(super) fn https_expires_ms(&self) -> u64 {
        self.https_expiry.lock().load(Ordering::Relaxed) * 1000
    }

    /// Returns the report from which the leader decides whether to renew this server's certificate.
    pub fn report(&self) -> ServerReport {
        let record = self.record.lock();
        let certificate = record.certificate.as_ref();
        let (authority, expires_ms) =
            certificate.map_or((0, 0), |it| (it.authority, it.expires_ms));
        let (roots, required) = (record.roots.len() as u32, record.required);
        ServerReport { authority, expires_ms, roots, required, ..ServerReport::default() }
    }

    /// Returns the server's public key as an uncompressed P-256 point. The first call generates and stores the key
    /// pair.
    ///
    /// # Errors
    /// Fails if the key cannot be stored.
    pub async fn public_key(&self) -> Result<Bytes, FileError> {
        if self.record.lock().private_key.is_empty() {
            self.replace_key().await?;
        }
        let key = self.record.lock().private_key.clone();
        let pair = EcdsaKeyPair::from_pkcs8(&ALGORITHM, &key, &SystemRandom::new());
        let pair = pair.map_err(|error| self.error(io::Error::other(error.to_string())))?;
        Ok(Bytes::copy_from_slice(pair.public_key().as_ref()))
    }

    /// Generates a new private key and discards the certificate. The server stays in secured mode.
    ///
    /// # Errors
    /// Fails if the key cannot be stored.
    pub async fn replace_key(&self) -> Result<(), FileError> {
        let key = EcdsaKeyPair::generate_pkcs8(&ALGORITHM, &SystemRandom::new());
        let key = key.map_err(|_| self.error(io::Error::other("cannot generate a key")))?;
        self.update(|record| {
            (record.private_key, record.certificate) = (key.as_ref().to_vec().into(), None);
        })
        .await
    }

    /// Stores the certificate, CAs and mode in `grant`, and then starts using them. `token` is the join token that was
    /// exchanged for the grant, if any.
    ///
    /// # Errors
    /// Fails if the grant is malformed or cannot be stored.
    pub async fn adopt(&self, grant: &Grant, token: Option<&JoinToken>) -> Result<(), FileError> {
        self.update(|record| {
            record.cluster_id = grant.cluster_id.clone();
            record.certificate = grant.certificate.clone().or(record.certificate.take());
            record.roots.clone_from(&grant.roots);
            record.required |= grant.required;
            record.encryption = grant.encryption;
            if let Some(token) = token {
                record.join_token_hash = token.secret.hash().as_bytes().to_vec().into();
            }
        })
        .await
    }

    /// Stores the identity in `dirs` from now on, and deletes its copies in the other directories.
    ///
    /// # Errors
    /// Fails, and deletes nothing, if it cannot be stored in any of `dirs`.
    pub async fn move_to(&self, dirs: Vec<(Arc<dyn Disk>, PathBuf)>) -> Result<(), FileError> {
        let _storing = self.storing.lock().await;
        if dirs.is_empty() {
            return Err(self.error(io::Error::other("no other directory works")));
        }
        let record = self.record.lock().clone();
        let (old, new) = (self.files.lock().clone(), files_in(dirs));
        let moved = run_blocking(move || {
            if record == IdentityRecord::default() {
                return Ok(new);
            }
            write_copies(&new, &record)?;
            for (disk, file) in old.iter().filter(|old| new.iter().all(|new| new.1 != old.1)) {
                if let Some(cause) =
                    disk.remove_file(file).err().filter(|it| it.kind() != io::ErrorKind::NotFound)
                {
                    warn!(file = %file.display(), %cause, "cannot delete a copy of this server's key");
                }
            }
            Ok(new)
        });
        let files = moved.await.map_err(|panicked| self.error(io::Error::other(panicked)))??;
        *self.files.lock() = files;
        Ok(())
    }

    async fn update(&self, change: impl FnOnce(&mut IdentityRecord)) -> Result<(), FileError> {
        let _storing = self.storing.lock().await;
        let mut record = self.record.lock().clone();
        change(&mut record);
        if record == *self.record.lock() {
            return Ok(());
        }
        // Require TLS before writing the files, so that a full disk cannot leave the port open to unauthenticated
        // clients.
        self.required.store(record.required, Ordering::Release);
        install(&Tls::default(), &record).map_err(|error| self.error(error))?;
        let (files, stored) = (self.files.lock().clone(), record.clone());
        let written = run_blocking(move || write_copies(&files, &stored)).await;
        written.map_err(|panicked| self.error(io::Error::other(panicked)))??;
        install(&self.tls, &record).map_err(|error| self.error(error))?;
        *self.record.lock() = record;
        Ok(())
    }

    fn error(&self, source: io::Error) -> FileError {
        let first = self.files.lock().first().map_or_else(|| FILE_NAME.into(), |it| it.1.clone());
        FileError::of("write", &first)(source)
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Identity").finish_non_exhaustive()
    }
}

fn files_in(dirs: Vec<(Arc<dyn Disk>, PathBuf)>) -> Vec<IdentityFile> {
    let file = |dir: PathBuf| dir.join(secret_file::DIRECTORY).join(FILE_NAME);
    dirs.into_iter().map(|(disk, dir)| (disk, file(dir))).collect()
}

fn install(tls: &Tls, record: &IdentityRecord) -> io::Result<()> {
    let Some(certificate) = &record.certificate else { return Ok(()) };
    let cluster = ClusterId::from_slice(&record.cluster_id);
    let cluster = cluster.ok_or_else(|| io::Error::other("the cluster id is missing"))?;
    tls.install(cluster, &record.roots, &certificate.chain, &record.private_key)
}

/// Writes the identity to each of `files`, and succeeds if at least one write does. A data directory that has
/// disappeared is not recreated.
fn write_copies(files: &[IdentityFile], record: &IdentityRecord) -> Result<(), FileError> {
    let write = |(disk, file): &IdentityFile| {
        let exists = file.ancestors().nth(2).map_or(Ok(()), |dir| disk.space(dir).map(drop));
        exists.map_err(FileError::of("write", file))?;
        secret_file::write(disk.as_ref(), file, record)
    };
    let mut failures: Vec<FileError> = files.iter().filter_map(|file| write(file).err()).collect();
    if failures.len() == files.len() {
        return failures.pop().map_or(Ok(()), Err);
    }
    for failure in failures {
        warn!(%failure, cause = %failure.source, "a copy of this server's identity is out of date");
    }
    Ok(())
}
