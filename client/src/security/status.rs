//! The reports of a secured cluster on its users and servers. Times are in milliseconds since the Unix epoch.

use doldam_proto::security::short_id;
use doldam_proto::wire;
use doldam_proto::wire::disk_encryption::Stage;
use serde::Serialize;

/// The authenticated user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct WhoAmI {
    /// The user's name.
    pub user: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Whether the user bypasses all permission checks. It is false for a derived key, which cannot administer.
    pub superuser: bool,
    /// When the access key expires, if it does.
    pub key_expires_ms: Option<u64>,
    /// Whether the cluster refuses plain connections; false in permissive mode.
    pub required: bool,
    /// The Kerberos principal, if the key comes from a Kerberos login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
}

/// A user of a secured cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Whether the user bypasses all permission checks.
    pub superuser: bool,
    /// Whether all of the user's keys are refused.
    pub disabled: bool,
    /// The user's access keys.
    pub keys: Vec<Key>,
    /// The Kerberos principals that may log in as this user even if it is a superuser.
    pub principals: Vec<String>,
}

/// An access key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Key {
    /// The key's public name.
    pub id: String,
    /// When the key was created.
    pub created_ms: u64,
    /// When the key expires, if it does.
    pub expires_ms: Option<u64>,
}

/// The state of a secured cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SecurityStatus {
    /// Whether the cluster refuses plain connections; false in permissive mode.
    pub required: bool,
    /// The current time on the leader's clock.
    pub time_ms: u64,
    /// The number of trusted CAs. It is more than 1 during a rotation.
    pub trusted_cas: usize,
    /// When the newest CA expires.
    pub ca_expires_ms: u64,
    /// The lifetime of new server certificates. They are renewed after a third of it.
    pub certificate_lifetime_ms: u64,
    /// When the key that signs block tokens was created.
    pub block_key_created_ms: u64,
    /// The number of valid join tokens.
    pub join_tokens: u32,
    /// The enrolled servers, including revoked ones.
    pub servers: Vec<Server>,
    /// The namenodes and live datanodes that have no certificate.
    pub unenrolled: Vec<String>,
    /// The users that have called the current leader without credentials.
    pub plain_callers: Vec<PlainCaller>,
    /// Whether Hadoop clients may log in over `hdfs://`.
    pub allows_hadoop_tokens: bool,
    /// The valid access keys that the current leader has seen in URLs.
    pub exposed_keys: Vec<ExposedKey>,
    /// Whether replicas must be encrypted on disk.
    pub encryption: Encryption,
    /// The live datanodes whose machine key is older than the last rotation.
    pub unrotated: Vec<String>,
    /// The id of the newest CA.
    #[doc(hidden)]
    #[serde(skip)]
    pub ca_id: u64,
    /// The valid join tokens, without their secrets.
    #[doc(hidden)]
    #[serde(skip)]
    pub valid_join_tokens: Vec<wire::JoinTokenStatus>,
}

/// Whether a cluster's replicas must be encrypted on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Encryption {
    /// Each datanode decides.
    Optional,
    /// New replicas must be, but plain data directories remain.
    Required,
    /// All replicas are, and must be.
    Complete,
}

/// An access key that was sent in a URL, from a token file that holds one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ExposedKey {
    /// The key's user.
    pub user: String,
    /// The key's public name.
    pub id: String,
    /// The time of the last such request.
    pub last_seen_ms: u64,
}

/// An enrolled server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Server {
    /// `namenode`, `datanode` or `gateway`.
    pub role: String,
    /// The address that the server reported last.
    pub address: String,
    /// The id of a datanode.
    pub node_id: Option<u32>,
    /// The public name of the server's key.
    pub key_id: String,
    /// When the server's certificate expires; absent until the server has confirmed the certificate.
    pub expires_ms: Option<u64>,
    /// When the HTTPS certificate that the operator supplied expires, if the server has reported one.
    pub https_expires_ms: Option<u64>,
    /// Whether the server is revoked.
    pub revoked: bool,
    /// Whether the server has stored the cluster's current security mode, CAs and keys.
    pub is_current: bool,
}

/// A user that called without credentials in permissive mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PlainCaller {
    /// The user name that the caller claimed.
    pub user: String,
    /// The host that the calls came from.
    pub host: String,
    /// The time of the last call.
    pub last_seen_ms: u64,
}

pub(super) fn unless_zero<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

impl From<wire::WhoAmIResponse> for WhoAmI {
    fn from(response: wire::WhoAmIResponse) -> Self {
        let wire::WhoAmIResponse { user, groups, superuser, key_expires_ms, required, .. } =
            response;
        let key_expires_ms = unless_zero(key_expires_ms);
        let principal = unless_zero(response.principal);
        Self { user, groups, superuser, key_expires_ms, required, principal }
    }
}

impl From<wire::UserRecord> for User {
    fn from(user: wire::UserRecord) -> Self {
        let wire::UserRecord { name, groups, superuser, disabled, keys, principals } = user;
        let keys = keys.into_iter().map(|key| Key {
            id: short_id(&key.hash),
            created_ms: key.created_ms,
            expires_ms: unless_zero(key.expires_ms),
        });
        Self { name, groups, superuser, disabled, keys: keys.collect(), principals }
    }
}

impl From<wire::SecurityStatusResponse> for SecurityStatus {
    fn from(status: wire::SecurityStatusResponse) -> Self {
        let newest = status.authorities.last().copied().unwrap_or_default();
        let encryption = match status.encryption() {
            Stage::Optional => Encryption::Optional,
            Stage::Required => Encryption::Required,
            Stage::Complete => Encryption::Complete,
        };
        let servers = status.servers.iter().map(|server| {
            let report = server.report.clone().unwrap_or_default();
            let has_key = server.role() != wire::ServerRole::Namenode
                || report.cluster_keys.contains(&status.cluster_key);
            let https = status.https_expiries.iter().find(|it| it.key_id == server.key_id);
            Server {
                role: server.role().name().to_owned(),
                address: server.address.clone(),
                node_id: unless_zero(server.node_id),
                key_id: short_id(&server.key_id),
                expires_ms: unless_zero(report.expires_ms),
                https_expires_ms: https.map(|it| it.expires_ms),
                revoked: server.revoked,
                is_current: has_key
                    && (report.authority, report.required) == (newest.id, status.required)
                    && report.roots as usize == status.authorities.len(),
            }
        });
        let servers = servers.collect();
        let plain_callers = status.plain_callers.into_iter().map(|caller| {
            let wire::PlainCaller { user, host, last_seen_ms } = caller;
            PlainCaller { user, host, last_seen_ms }
        });
        let exposed_keys = status.exposed_keys.into_iter().map(|key| {
            let wire::ExposedKey { user, id, last_seen_ms } = key;
            ExposedKey { user, id, last_seen_ms }
        });
        Self {
            required: status.required,
            time_ms: status.wall_ms,
            encryption,
            unrotated: status.unrotated,
            trusted_cas: status.authorities.len(),
            ca_expires_ms: newest.expires_ms,
            certificate_lifetime_ms: status.certificate_lifetime_ms,
            block_key_created_ms: status.block_key_created_ms,
            join_tokens: status.join_tokens,
            servers,
            unenrolled: status.unenrolled,
            plain_callers: plain_callers.collect(),
            allows_hadoop_tokens: status.allows_hadoop_tokens,
            exposed_keys: exposed_keys.collect(),
            ca_id: newest.id,
            valid_join_tokens: status.valid_join_tokens,
        }
    }
}
