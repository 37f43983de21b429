//! Encrypts the files of a data directory. See `docs/development/decisions/0088-encryption-at-rest.md`.
//!
//! Each directory has one random [`DirectoryKey`]. Every file gets its own [`Cipher`] from that key and a salt. The
//! directory's [`KeyFile`] holds the key, wrapped by the [`MachineKey`] and by the cluster's [`RecoveryKeys`].

mod disk;
mod file;
mod key_file;
#[cfg(any(test, feature = "conformance"))]
pub mod ledger;
mod machine_key;
mod recovery;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use aes::Aes256Enc;
use aes::cipher::{InnerIvInit, KeyInit, StreamCipher, StreamCipherSeek};
use ctr::{Ctr64LE, CtrCore};
use doldam_proto::id::NodeUuid;
use doldam_proto::security::Secret;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

pub use self::disk::EncryptedDisk;
pub use self::file::{DATA_HEADER_BYTES, EncryptedFile, HOLE, SHORT_HEADER_BYTES};
pub use self::key_file::KeyFile;
pub use self::machine_key::{MachineKey, MachineKeyError};
pub use self::recovery::{NodeRecoveryKeys, RecoveryKeys};
use crate::random::Random;

/// What a value is derived from a directory's key for. The numbers are part of the stored format.
#[derive(Clone, Copy)]
enum Purpose {
    File = 1,
    Pack = 2,
    Mask = 3,
}

/// The key of one data directory.
#[derive(Clone)]
pub struct DirectoryKey {
    secret: Secret,
    /// The source of salts and nonces.
    random: Arc<dyn Random>,
}

impl DirectoryKey {
    /// Generates a key.
    pub fn generate(random: &Arc<dyn Random>) -> Self {
        Self { secret: new_secret(&**random), random: Arc::clone(random) }
    }

    /// Returns a new salt or nonce. It comes from the operating system, which reseeds in a clone of a virtual machine.
    pub fn fresh<const BYTES: usize>(&self) -> [u8; BYTES] {
        let id = self.random.next_id();
        std::array::from_fn(|index| id[index])
    }

    /// Returns the cipher of the pack with this `name`, which no other pack may ever have.
    pub fn pack_cipher(&self, name: &[u8]) -> Cipher {
        Cipher::new(self.derive(Purpose::Pack, name))
    }

    /// Returns a value that can be compared in place of the hash in `input`, but cannot confirm guessed contents.
    pub fn mask(&self, input: &[u8]) -> [u8; 32] {
        self.derive(Purpose::Mask, input)
    }

    fn derive(&self, purpose: Purpose, input: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.secret.0);
        hasher.update(&[purpose as u8]).update(input).finalize().into()
    }

    /// Encrypts this key with AES-256-GCM for the datanode `node`. A random nonce comes first.
    fn wrap(&self, wrapping_key: &Secret, node: NodeUuid) -> bytes::Bytes {
        let nonce = self.fresh::<NONCE_LEN>();
        let mut wrapped = self.secret.0.to_vec();
        gcm(wrapping_key)
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(node.0),
                &mut wrapped,
            )
            .expect("a key is short enough for AES-GCM");
        [&nonce[..], &wrapped].concat().into()
    }
}

impl std::fmt::Debug for DirectoryKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("DirectoryKey(..)")
    }
}

/// Reverses [`DirectoryKey::wrap`]. Returns `None` for another key or datanode.
fn unwrap(wrapping_key: &Secret, node: NodeUuid, wrapped: &[u8]) -> Option<Secret> {
    let (nonce, sealed) = wrapped.split_first_chunk()?;
    let mut bytes = sealed.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    Secret::from_slice(gcm(wrapping_key).open_in_place(nonce, Aad::from(node.0), &mut bytes).ok()?)
}

fn gcm(key: &Secret) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key.0).expect("a secret has 256 bits"))
}

fn new_secret(random: &dyn Random) -> Secret {
    let mut secret = Secret([0; 32]);
    secret.0.copy_from_slice([random.next_id(), random.next_id()].as_flattened());
    secret
}

/// AES-256 in counter mode, with the key of one file. A counter block is the offset divided by 16, and then the nonce.
pub struct Cipher {
    aes: Box<Aes256Enc>,
    #[cfg(any(test, feature = "conformance"))]
    key: [u8; 32],
}

impl Cipher {
    fn new(key: [u8; 32]) -> Self {
        Self {
            aes: Box::new(Aes256Enc::new(&key.into())),
            #[cfg(any(test, feature = "conformance"))]
            key,
        }
    }

    /// Encrypts the `bytes` at `offset` in place. **No offset may be encrypted twice with one nonce.**
    pub fn encrypt(&self, nonce: u64, offset: u64, bytes: &mut [u8]) {
        #[cfg(any(test, feature = "conformance"))]
        ledger::record(self.key, nonce, offset..offset + bytes.len() as u64);
        self.decrypt(nonce, offset, bytes);
    }

    /// Decrypts the `bytes` at `offset` in place.
    pub fn decrypt(&self, nonce: u64, offset: u64, bytes: &mut [u8]) {
        let first_block = (u128::from(nonce) << 64).to_le_bytes();
        let mut stream =
            Ctr64LE::from_core(CtrCore::inner_iv_init(&*self.aes, &first_block.into()));
        stream.seek(offset);
        stream.apply_keystream(bytes);
    }
}

impl std::fmt::Debug for Cipher {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Cipher(..)")
    }
}
