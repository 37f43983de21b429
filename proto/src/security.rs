//! The secrets and names of a secured cluster, as text and as bytes.
//!
//! An [`AccessKey`] identifies a user, and a [`JoinToken`] admits a server. Servers prove their role with a certificate
//! for a [`role_name`]. A [`block_token`] lets its holder read or write one block.

pub mod block_token;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::account::check_account;
use crate::id::{ClusterId, NodeId};
pub use crate::wire::ServerRole;

/// The gRPC metadata and HTTP header that carries `Bearer` and an access key or a join token.
pub const AUTHORIZATION_KEY: &str = "authorization";
/// The gRPC metadata in which a namenode names the user for whom it copies data.
pub const ACTING_AS_KEY: &str = "doldam-acting-as";
/// The superuser as whom a namenode acts for its operator, who has access to its directory. It has no access keys.
pub const NAMENODE_USER: &str = "doldam-namenode";

const ACCESS_KEY_PREFIX: &str = "doldam-key-1.";
const JOIN_TOKEN_PREFIX: &str = "doldam-join-1.";
/// Longer text is neither an access key nor a join token.
const TEXT_BYTES_MAX: usize = 256;

/// 256 secret bits. They are never shown by `Debug`, and are compared in constant time.
#[derive(Clone)]
pub struct Secret(pub [u8; 32]);

impl Secret {
    /// Returns `None` unless there are 32 bytes.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// What the namenode stores instead of the secret. Comparing it with bytes takes constant time.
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

/// Text that is not the expected kind of secret. The message never repeats the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadSecret {
    /// Not an access key.
    #[error("invalid access key: expected the complete text that starts with {ACCESS_KEY_PREFIX}")]
    AccessKey,
    /// Not a join token.
    #[error(
        "invalid join token: expected the complete line that `doldam admin join-token` printed"
    )]
    JoinToken,
}

/// A user's credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessKey {
    /// Whose key it is.
    pub user: String,
    /// Known only to the user.
    pub secret: Secret,
}

impl AccessKey {
    /// The public name of this key in listings.
    pub fn id(&self) -> String {
        short_id(self.secret.hash().as_bytes())
    }

    /// The key as text, including its secret.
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

/// Lets a new server recognize the cluster and prove that it was invited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The hash of the name and public key of the cluster's CA.
    pub pin: [u8; 32],
    /// The role that it grants.
    pub role: ServerRole,
    /// Sent only to a namenode whose certificate matches the pin.
    pub secret: Secret,
}

impl JoinToken {
    /// The token as text, including its secret.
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

/// Ends with four bytes of a hash, so that a mistyped or truncated secret is reported as such.
fn encode(prefix: &str, parts: &[&[u8]]) -> String {
    let mut bytes = parts.concat();
    bytes.extend_from_slice(&blake3::hash(&bytes).as_bytes()[..4]);
    format!("{prefix}{}", URL_SAFE_NO_PAD.encode(bytes))
}

fn decode(prefix: &str, text: &str) -> Option<Vec<u8>> {
    let text = text.trim_start_matches('\u{feff}').trim();
    let text = text.strip_prefix(prefix).filter(|text| text.len() <= TEXT_BYTES_MAX)?;
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (content, check) = bytes.split_last_chunk::<4>()?;
    blake3::hash(content).as_bytes().starts_with(check).then(|| content.to_vec())
}

/// The secret in the value of an `authorization` header.
pub fn bearer(value: &str) -> Option<&str> {
    let (scheme, secret) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(secret)
}

/// The first twelve hexadecimal digits of a hash, which name an access key or a server's key.
pub fn short_id(hash: &[u8]) -> String {
    hash.iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

impl ServerRole {
    /// The role in messages and certificates.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "server",
            Self::Namenode => "namenode",
            Self::Datanode => "datanode",
            Self::Gateway => "gateway",
        }
    }
}

/// The name in the certificate of every server with this role. No real host has it.
pub fn role_name(cluster: ClusterId, role: ServerRole) -> String {
    format!("{}.{cluster}.doldam.invalid", role.name())
}

/// The name in the certificate of one datanode.
pub fn datanode_name(cluster: ClusterId, node: NodeId) -> String {
    format!("n{node}.{}", role_name(cluster, ServerRole::Datanode))
}

/// Checks the names and IP addresses that a server wants in its certificate for HTTPS.
///
/// # Errors
/// If there are more than 32, or one is malformed, a wildcard, or could be the name of a role.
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

/// Whether `name` is an IP address, or a host name that a certificate may contain.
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
