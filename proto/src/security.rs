//! The secrets and names of a secured cluster, as text and as bytes.
//!
//! An [`AccessKey`] identifies a user, and a [`JoinToken`] admits a server. Servers prove their role with a certificate
//! for a [`role_name`]. A [`block_token`] lets its holder read or write one block. A [`derived_key`] stands in
//! for an access key until it expires.

pub mod block_token;
pub mod derived_key;
pub mod expiry;
pub mod s3_key;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};

use crate::account::check_account;
use crate::id::{ClusterId, NodeId};
pub use crate::wire::ServerRole;

/// The gRPC metadata key and HTTP header that carries `Bearer` followed by an access key or a join token.
pub const AUTHORIZATION_KEY: &str = "authorization";
/// The gRPC metadata key that a refusal carries if the calling server's key is revoked, rather than unknown.
pub const REVOKED_KEY: &str = "doldam-revoked";
/// The gRPC metadata key that names the user for whom a namenode acts when it copies file data as a client.
pub const ACTING_AS_KEY: &str = "doldam-acting-as";
/// The built-in superuser that a namenode uses on behalf of an operator with access to its directory. This user has no
/// access keys.
pub const NAMENODE_USER: &str = "doldam-namenode";
/// How long a login to the web UI lasts.
pub const SESSION_LIFETIME: Duration = Duration::from_hours(12);

const ACCESS_KEY_PREFIX: &str = "doldam-key-1.";
const JOIN_TOKEN_PREFIX: &str = "doldam-join-1.";
/// The maximum length of the encoded part of an access key or a join token.
const TEXT_BYTES_MAX: usize = 256;

/// A 256-bit secret. `Debug` never shows it, and it is compared in constant time.
#[derive(Clone)]
pub struct Secret(pub [u8; 32]);

impl Secret {
    /// Reads a secret from `bytes`. Returns `None` unless there are exactly 32 bytes.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the hash that the namenode stores instead of the secret. Comparing this hash with bytes takes constant
    /// time.
    pub fn hash(&self) -> blake3::Hash {
        blake3::derive_key("doldam secret hash 1", &self.0).into()
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        blake3::Hash::from(self.0) == other.0
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret(..)")
    }
}

/// The error for text that is not a valid access key or join token. The message never includes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadSecret {
    /// The text is not a valid access key.
    #[error("invalid access key: expected the complete text that starts with {ACCESS_KEY_PREFIX}")]
    AccessKey,
    /// The text is not a valid join token.
    #[error(
        "invalid join token: expected the complete line that `doldam admin join-token` printed"
    )]
    JoinToken,
}

/// A user's credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessKey {
    /// The name of the user who owns the key.
    pub user: String,
    /// The secret, which only that user knows.
    pub secret: Secret,
}

impl AccessKey {
    /// Returns the key's public id, as shown in listings.
    pub fn id(&self) -> String {
        short_id(self.secret.hash().as_bytes())
    }

    /// Returns the key as text, including its secret.
    pub fn expose(&self) -> String {
        encode(ACCESS_KEY_PREFIX, &[&self.secret.0, self.user.as_bytes()])
    }
}

impl FromStr for AccessKey {
    type Err = BadSecret;

    fn from_str(text: &str) -> Result<Self, BadSecret> {
        let parse = || {
            let bytes = decode(ACCESS_KEY_PREFIX, text)?;
            let (secret, user) = bytes.split_first_chunk()?;
            let user = str::from_utf8(user).ok().filter(|user| check_account(user).is_ok())?;
            Some(Self { user: user.to_owned(), secret: Secret(*secret) })
        };
        parse().ok_or(BadSecret::AccessKey)
    }
}

/// A token with which a new server verifies the cluster's CA and proves that it may join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The hash of the name and public key of the cluster's CA.
    pub pin: [u8; 32],
    /// The server role that the token grants.
    pub role: ServerRole,
    /// The secret, which is sent only to a namenode whose CA matches `pin`.
    pub secret: Secret,
}

impl JoinToken {
    /// Returns the token as text, including its secret.
    pub fn expose(&self) -> String {
        encode(JOIN_TOKEN_PREFIX, &[&self.cluster.0, &self.pin, &self.secret.0, &[self.role as u8]])
    }
}

impl FromStr for JoinToken {
    type Err = BadSecret;

    fn from_str(text: &str) -> Result<Self, BadSecret> {
        let parse = || {
            let bytes = decode(JOIN_TOKEN_PREFIX, text)?;
            let (cluster, rest) = bytes.split_first_chunk()?;
            let (pin, rest) = rest.split_first_chunk()?;
            let (secret, &[role @ (1..)]) = rest.split_first_chunk()? else { return None };
            let role = ServerRole::try_from(i32::from(role)).ok()?;
            Some(Self { cluster: ClusterId(*cluster), pin: *pin, role, secret: Secret(*secret) })
        };
        parse().ok_or(BadSecret::JoinToken)
    }
}

/// Encodes `parts` in Base64 after `prefix`. Four checksum bytes are appended, so that a mistyped or truncated secret
/// is reported as such.
fn encode(prefix: &str, parts: &[&[u8]]) -> String {
    let mut bytes = parts.concat();
    bytes.extend_from_slice(&blake3::hash(&bytes).as_bytes()[..4]);
    format!("{prefix}{}", BASE64URL_NOPAD.encode(&bytes))
}

fn decode(prefix: &str, text: &str) -> Option<Vec<u8>> {
    let text = text.trim_start_matches('\u{feff}').trim();
    let text = text.strip_prefix(prefix).filter(|text| text.len() <= TEXT_BYTES_MAX)?;
    let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
    let (content, check) = bytes.split_last_chunk::<4>()?;
    blake3::hash(content).as_bytes().starts_with(check).then(|| content.to_vec())
}

/// Extracts the bearer token from the value of an `authorization` header.
pub fn bearer(value: &str) -> Option<&str> {
    let (scheme, secret) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(secret)
}

/// Returns the first twelve hexadecimal digits of a hash, which serve as the id of an access key or a server's key.
pub fn short_id(hash: &[u8]) -> String {
    HEXLOWER.encode(&hash[..hash.len().min(6)])
}

impl ServerRole {
    /// Returns the role's name, as used in messages and certificates.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "server",
            Self::Namenode => "namenode",
            Self::Datanode => "datanode",
            Self::Gateway => "gateway",
        }
    }
}

/// Returns the DNS name in the certificate of every server with this role. No real host has this name.
pub fn role_name(cluster: ClusterId, role: ServerRole) -> String {
    format!("{}.{cluster}.doldam.invalid", role.name())
}

/// Returns the DNS name that identifies one datanode in its certificate.
pub fn datanode_name(cluster: ClusterId, node: NodeId) -> String {
    format!("n{node}.{}", role_name(cluster, ServerRole::Datanode))
}

/// Validates the host names and IP addresses that a server requests in its HTTPS certificate.
///
/// # Errors
/// Fails if there are more than 32, or if one is malformed, is a wildcard, or could be mistaken for a role name.
pub fn check_host_names(names: &[String]) -> Result<(), String> {
    if names.len() > 32 {
        return Err(format!("{} host names exceed the limit of 32", names.len()));
    }
    match names.iter().find(|name| !is_host_name(name)) {
        Some(name) => {
            Err(format!("invalid host name {:?}", &name[..name.floor_char_boundary(253)]))
        }
        None => Ok(()),
    }
}

/// Returns whether `text` seems to contain an access key or a join token, so that no message or log may repeat it.
pub fn has_secret(text: &str) -> bool {
    ["doldam-key-", "doldam-join-"].iter().any(|prefix| text.contains(prefix))
}

/// Returns whether `name` is an IP address, or a host name that a certificate may contain.
pub fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let is_reserved =
        name.rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("invalid"));
    name.parse::<core::net::IpAddr>().is_ok()
        || (name.len() <= 253 && name.split('.').all(is_label) && !is_reserved)
}
