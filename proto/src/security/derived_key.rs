//! Derived keys: credentials that stand in for an access key until they expire, and that cannot administer the cluster.
//!
//! A derived key is an [`AccessKey`], so clients and gateways pass it on unchanged. The namenode stores nothing for it.
//! Its secret has three parts:
//!
//! | Bytes | Content |
//! |---|---|
//! | 6 | The id of the access key |
//! | 6 | The expiry, in milliseconds since the Unix epoch, big-endian |
//! | 20 | A MAC of the expiry, the user and the access key's hash, under the cluster's *credential key* |

use super::{AccessKey, Secret};

/// The length of an access key's id, which is the start of its hash.
pub const KEY_ID_BYTES: usize = 6;
const EXPIRY_BYTES: usize = 6;
const PUBLIC_BYTES: usize = KEY_ID_BYTES + EXPIRY_BYTES;

/// The public part of a derived key. It is unverified until [`sign`](Self::sign) reproduces the key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The user who owns the access key.
    pub user: String,
    /// The id of the access key.
    pub key_id: [u8; KEY_ID_BYTES],
    /// When the derived key expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

impl Claim {
    /// Creates a claim. An expiry beyond the year 10000 is shortened.
    pub fn new(user: String, key_id: [u8; KEY_ID_BYTES], expires_ms: u64) -> Self {
        Self { user, key_id, expires_ms: expires_ms.min((1 << (8 * EXPIRY_BYTES)) - 1) }
    }

    /// Returns the claim that `key` makes if it is a derived key. For any other key, the result is meaningless.
    pub fn of(key: &AccessKey) -> Self {
        let (mut key_id, mut expiry) = ([0; KEY_ID_BYTES], [0; 8]);
        key_id.copy_from_slice(&key.secret.0[..KEY_ID_BYTES]);
        expiry[8 - EXPIRY_BYTES..].copy_from_slice(&key.secret.0[KEY_ID_BYTES..PUBLIC_BYTES]);
        Self::new(key.user.clone(), key_id, u64::from_be_bytes(expiry))
    }

    /// Returns the derived key. `key_hash` is the stored hash of the access key.
    pub fn sign(&self, credential_key: &Secret, key_hash: &[u8]) -> AccessKey {
        let mut secret = [0; 32];
        let (public, mac) = secret.split_at_mut(PUBLIC_BYTES);
        public[..KEY_ID_BYTES].copy_from_slice(&self.key_id);
        public[KEY_ID_BYTES..].copy_from_slice(&self.expires_ms.to_be_bytes()[8 - EXPIRY_BYTES..]);
        let mut hasher = blake3::Hasher::new_keyed(&credential_key.0);
        hasher
            .update(b"derived key 1")
            .update(public)
            .update(key_hash)
            .update(self.user.as_bytes());
        hasher.finalize_xof().fill(mac);
        AccessKey { user: self.user.clone(), secret: Secret(secret) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_derived_key_states_its_claim_and_its_mac_depends_on_every_input() {
        let claim = Claim::new("ann".to_owned(), [1; 6], 1 << 41);
        let (signer, hash) = (Secret([2; 32]), [1; 32]);
        let key = claim.sign(&signer, &hash);
        assert_eq!(Claim::of(&key), claim);
        for other in [
            Claim { user: "bob".to_owned(), ..claim.clone() }.sign(&signer, &hash),
            Claim { key_id: [3; 6], ..claim.clone() }.sign(&signer, &hash),
            Claim { expires_ms: 1 << 42, ..claim.clone() }.sign(&signer, &hash),
            claim.sign(&Secret([3; 32]), &hash),
            claim.sign(&signer, &[3; 32]),
        ] {
            assert_ne!(other.secret.0[PUBLIC_BYTES..], key.secret.0[PUBLIC_BYTES..]);
        }
    }
}
