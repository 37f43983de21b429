//! The cluster keys, which encrypt the secrets in the replicated metadata, so that journals and backups reveal none.
//!
//! Each namenode keeps them in `security/cluster.key`. The file keeps former keys too, for older backups.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::wire::{ClusterKey, KeyringRecord};
use doldam_runtime::Seams;
use doldam_runtime::encryption::RecoveryKeys;
use doldam_runtime::security::secret_file::{self, FileError};
use doldam_runtime::tasks::run_blocking;
use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::SecurityError;
use crate::directory::CLUSTER_KEY_FILE;

/// Maximum number of cluster keys. Further rotations are refused, because a discarded key could be the only one that
/// decrypts a backup.
pub(crate) const KEYS_MAX: usize = 1000;

pub(crate) struct Keyring {
    path: PathBuf,
    seams: Seams,
    keys: Mutex<Vec<ClusterKey>>,
    /// Held while the file is replaced.
    storing: tokio::sync::Mutex<()>,
}

impl Keyring {
    pub(super) fn open(seams: &Seams, dir: &Path) -> Result<Self, FileError> {
        let path = dir.join(secret_file::DIRECTORY).join(CLUSTER_KEY_FILE);
        // Ignore an unusable directory here; it is reported later during startup.
        let exists = matches!(seams.disk.file_bytes(&path), Ok(Some(_)));
        let record = if exists {
            secret_file::read::<KeyringRecord>(seams.disk.as_ref(), &path)?
        } else {
            None
        };
        let keys = record.unwrap_or_default().keys.into();
        Ok(Self { path, seams: seams.clone(), keys, storing: tokio::sync::Mutex::default() })
    }

    /// Reads the keys in a saved copy of the key file. Blocks on the disk.
    pub(crate) fn read(seams: &Seams, path: &Path) -> Result<Self, FileError> {
        let keys =
            secret_file::read_existing::<KeyringRecord>(seams.disk.as_ref(), path)?.keys.into();
        Ok(Self {
            path: path.to_owned(),
            seams: seams.clone(),
            keys,
            storing: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.keys.lock().iter().map(|key| key.id).collect()
    }

    /// The keys that unlock data directories.
    pub(crate) fn recovery_keys(&self) -> RecoveryKeys {
        RecoveryKeys::of_cluster_keys(&self.keys.lock())
    }

    /// All keys except those in `known`.
    pub(super) fn except(&self, known: &[u64]) -> Vec<ClusterKey> {
        self.keys.lock().iter().filter(|key| !known.contains(&key.id)).cloned().collect()
    }

    /// Generates a key and stores it. Returns its id.
    pub(crate) async fn generate(&self) -> Result<u64, SecurityError> {
        let id = self.seams.random.next_u64().max(1);
        let secret = self.random::<32>().to_vec().into();
        self.add(vec![ClusterKey { id, secret }]).await?;
        Ok(id)
    }

    /// Adds the unknown ones among `keys` to the key file. They become usable only once they are stored.
    pub(crate) async fn add(&self, mut keys: Vec<ClusterKey>) -> Result<(), SecurityError> {
        let _storing = self.storing.lock().await;
        let known = self.ids();
        keys.retain(|key| !known.contains(&key.id));
        if keys.is_empty() {
            return Ok(());
        }
        let record = KeyringRecord { keys: [self.except(&[]), keys].concat() };
        let disk = Arc::clone(&self.seams.disk);
        let path = self.path.clone();
        let stored = record.clone();
        let written = run_blocking(move || secret_file::write(disk.as_ref(), &path, &stored)).await;
        written.map_err(|panicked| {
            FileError::of("write", &self.path)(std::io::Error::other(panicked))
        })??;
        *self.keys.lock() = record.keys;
        Ok(())
    }

    pub(super) fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.seams.random.fill(&mut bytes);
        bytes
    }

    /// Encrypts `secret` with AES-256-GCM and a random nonce, which comes first. `purpose` is authenticated with it.
    pub(crate) fn seal(
        &self,
        id: u64,
        purpose: &str,
        secret: &[u8],
    ) -> Result<Bytes, SecurityError> {
        let (nonce, mut sealed) = (self.random::<NONCE_LEN>(), secret.to_vec());
        self.cipher(id)?
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(purpose),
                &mut sealed,
            )
            .map_err(|_| self.missing())?;
        Ok([&nonce[..], &sealed].concat().into())
    }

    pub(crate) fn unseal(
        &self,
        id: u64,
        purpose: &str,
        sealed: &[u8],
    ) -> Result<Vec<u8>, SecurityError> {
        let (nonce, sealed) = sealed.split_first_chunk().ok_or_else(|| self.missing())?;
        let (nonce, mut bytes) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let opened = self.cipher(id)?.open_in_place(nonce, Aad::from(purpose), &mut bytes);
        Ok(opened.map_err(|_| self.missing())?.to_vec())
    }

    fn cipher(&self, id: u64) -> Result<LessSafeKey, SecurityError> {
        let keys = self.keys.lock();
        let key = keys.iter().find(|key| key.id == id);
        let key = key.and_then(|key| UnboundKey::new(&AES_256_GCM, &key.secret).ok());
        key.map(LessSafeKey::new).ok_or_else(|| self.missing())
    }

    pub(crate) fn missing(&self) -> SecurityError {
        SecurityError::KeyMissing { path: self.path.clone() }
    }
}
