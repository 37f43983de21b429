//! The S3 credentials that belong to an access key.
//!
//! The namenode stores nothing for them. The ID names the access key, and the secret is a MAC of that key's hash under
//! the cluster's *credential key*. So they end when the access key is revoked, or the credential key is rotated.
//!
//! *Temporary* credentials have the same ID, and a session token that states their scope. Their secret is also a MAC of
//! that token, so it is useless with another token or without one.

use data_encoding::{BASE64URL_NOPAD, HEXLOWER, HEXLOWER_PERMISSIVE};
use prost::Message;

use super::Secret;
use super::derived_key::KEY_ID_BYTES;
use crate::account::check_account;
use crate::wire::S3Scope;

/// The maximum length of a session token.
pub const TOKEN_BYTES_MAX: usize = 4096;
const PREFIX: &str = "DD";
/// The secret has 40 digits, the length of Amazon's secrets.
const SECRET_BYTES: usize = 20;

/// The access key that an S3 access key ID names.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct S3KeyId {
    /// The user who owns the access key.
    pub user: String,
    /// The id of the access key.
    pub key_id: [u8; KEY_ID_BYTES],
}

impl S3KeyId {
    /// Names the access key `key_id` of `user`.
    pub fn new(user: String, key_id: [u8; KEY_ID_BYTES]) -> Self {
        Self { user, key_id }
    }

    /// Reads an access key ID. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.strip_prefix(PREFIX)?.as_bytes()).ok()?;
        let (key_id, user) = bytes.split_first_chunk()?;
        let user = str::from_utf8(user).ok().filter(|user| check_account(user).is_ok())?;
        Some(Self::new(user.to_owned(), *key_id))
    }

    /// Returns the access key ID, which has only capital letters and digits.
    pub fn text(&self) -> String {
        format!(
            "{PREFIX}{}{}",
            HEXLOWER.encode(&self.key_id),
            HEXLOWER.encode(self.user.as_bytes())
        )
        .to_ascii_uppercase()
    }

    /// Returns the secret access key. `key_hash` is the stored hash of the access key.
    pub fn secret(&self, credential_key: &Secret, key_hash: &[u8]) -> String {
        let mut hasher = blake3::Hasher::new_keyed(&credential_key.0);
        hasher.update(b"s3 secret 1").update(key_hash).update(self.user.as_bytes());
        HEXLOWER.encode(&hasher.finalize().as_bytes()[..SECRET_BYTES])
    }

    /// Returns the secret access key that goes with a session `token`.
    pub fn temporary_secret(
        &self,
        credential_key: &Secret,
        key_hash: &[u8],
        token: &str,
    ) -> String {
        let mut hasher = blake3::Hasher::new_keyed(&credential_key.0);
        hasher.update(b"s3 temporary secret 1").update(key_hash);
        hasher.update(blake3::hash(token.as_bytes()).as_bytes()).update(self.user.as_bytes());
        HEXLOWER.encode(&hasher.finalize().as_bytes()[..SECRET_BYTES])
    }
}

/// Returns the session token that states `scope`.
pub fn token_of(scope: &S3Scope) -> String {
    BASE64URL_NOPAD.encode(&scope.encode_to_vec())
}

/// Reads a session token. It is unverified until a signature proves its secret.
pub fn scope_of(token: &str) -> Option<S3Scope> {
    let token = Some(token).filter(|token| token.len() <= TOKEN_BYTES_MAX)?;
    let bytes = BASE64URL_NOPAD.decode(token.as_bytes()).ok()?;
    S3Scope::decode(&bytes[..]).ok().filter(|scope| scope.expires_ms != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_its_key_and_the_secret_depends_on_every_input() {
        let id = S3KeyId::new("ann lee".to_owned(), [1; 6]);
        assert_eq!(S3KeyId::parse(&id.text()).as_ref(), Some(&id));
        assert_eq!(S3KeyId::parse("AKIAIOSFODNN7EXAMPLE"), None);
        let secret = id.secret(&Secret([2; 32]), &[1; 32]);
        assert_ne!(secret, id.secret(&Secret([3; 32]), &[1; 32]));
        assert_ne!(secret, id.secret(&Secret([2; 32]), &[3; 32]));
        assert_ne!(
            secret,
            S3KeyId::new("bob".to_owned(), [1; 6]).secret(&Secret([2; 32]), &[1; 32])
        );
    }
}
