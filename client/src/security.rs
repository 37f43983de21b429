//! Administration of a secured cluster: users, access keys, join tokens, servers and key rotation.
//!
//! All calls except [`Client::who_am_i`], [`Client::derive_key`] and the cluster's totals and summary are for
//! superusers. Access keys and join tokens are generated in the client, and the namenode receives only their hashes.
//! `docs/security.md` describes the procedures.

mod kerberos;
mod status;

use std::time::Duration;

use doldam_proto::security::{AccessKey, Secret};
pub use doldam_proto::security::{JoinToken, ServerRole};
use doldam_proto::wire;
use doldam_proto::wire::manage_request::{Action, Change};
use doldam_runtime::security::Credentials;

pub use self::kerberos::{
    KerberosNamenode, KerberosSettings, KerberosStatus, KeytabKey, ProxyRule, RefusalCause,
    RefusedLogin, RpcProtection,
};
pub use self::status::{
    Encryption, ExposedKey, Key, PlainCaller, SecurityStatus, Server, User, WhoAmI,
};
use crate::admin::{ClusterReport, ClusterStatus};
use crate::client::Client;
use crate::error::ClientError;
use crate::metadata::method;

/// A change to a user. Fields that are not set leave the user unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserChange {
    /// Create the user if necessary.
    pub create: bool,
    /// Whether the user bypasses all permission checks.
    pub superuser: Option<bool>,
    /// Whether all of the user's keys are refused.
    pub disabled: Option<bool>,
    /// Groups to join.
    pub add_groups: Vec<String>,
    /// Groups to leave.
    pub remove_groups: Vec<String>,
}

/// A change to the whole cluster's security.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecurityAction {
    /// Requires credentials from all callers. This permanently ends permissive mode, which also accepts plain
    /// connections.
    Require,
    /// Replaces the key that signs block tokens.
    RotateBlockKey,
    /// Replaces the key that encrypts the secrets stored in the namenode's metadata.
    RotateClusterKey,
    /// Creates a new CA. The earlier ones stay trusted.
    RotateCa,
    /// Stops trusting all but the newest CA.
    RetireCa,
    /// Invalidates all join tokens.
    RevokeJoinTokens,
    /// Lets Hadoop clients log in over `hdfs://`, whose encryption is weaker than TLS.
    AllowHadoopTokens,
    /// Refuses such logins again, and ends the current ones.
    DenyHadoopTokens,
    /// Replaces the key that signs derived keys, which invalidates all of them.
    RotateCredentialKey,
    /// Refuses Kerberos logins and their delegation tokens, until [`Client::allow_kerberos`].
    DenyKerberos,
    /// Makes the datanodes replace the machine keys of their encrypted data directories.
    RotateDiskKey,
    /// Permanently keeps new replicas off data directories that are not encrypted.
    RequireEncryption,
}

/// A key that stands in for an access key until it expires. It cannot administer the cluster or derive further keys,
/// and it is revoked with its access key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DerivedKey {
    /// The key, which works wherever an access key does.
    pub key: AccessKey,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// Whether the cluster currently lets Hadoop clients log in over `hdfs://`.
    pub allows_hadoop_tokens: bool,
}

#[expect(
    clippy::missing_errors_doc,
    reason = "each fails as the module says, or with the namenode's reason"
)]
impl Client {
    /// Returns the authenticated user.
    pub async fn who_am_i(&self) -> Result<WhoAmI, ClientError> {
        self.authenticate(false).await
    }

    /// Like [`who_am_i`](Self::who_am_i), for gateways. `from_url` says that the key arrived in a URL.
    #[doc(hidden)]
    pub async fn authenticate(&self, from_url: bool) -> Result<WhoAmI, ClientError> {
        let request = wire::WhoAmIRequest { from_url };
        Ok(self.metadata().query("authenticate", &method::WHO_AM_I, request).await?.into())
    }

    /// Derives a key from this client's access key. It lasts for `lifetime`, which is at most 366 days, or until the
    /// access key expires.
    pub async fn derive_key(&self, lifetime: Duration) -> Result<DerivedKey, ClientError> {
        let user = self.who_am_i().await?.user;
        let request = wire::DeriveKeyRequest { lifetime_ms: milliseconds(lifetime) };
        let wire::DeriveKeyResponse { secret, expires_ms, allows_hadoop_tokens } =
            self.metadata().query("derive a key", &method::DERIVE_KEY, request).await?;
        let secret = Secret::from_slice(&secret).ok_or_else(|| ClientError::BadAnswer {
            peer: "the namenode".to_owned(),
            what: "the derived key is not 32 bytes".to_owned(),
        })?;
        Ok(DerivedKey { key: AccessKey { user, secret }, expires_ms, allows_hadoop_tokens })
    }

    /// Like [`report`](Self::report), but available to any user of a secured cluster. The servers are listed only for a
    /// superuser.
    pub async fn cluster_totals(&self) -> Result<ClusterReport, ClientError> {
        Ok(self.cluster_summary().await?.report)
    }

    /// Like [`cluster_status`](Self::cluster_status), but available to any user of a secured cluster. It names servers,
    /// users and paths only for a superuser.
    pub async fn cluster_summary(&self) -> Result<ClusterStatus, ClientError> {
        if !self.metadata().has_access_key() || self.who_am_i().await?.superuser {
            return self.cluster_status().await;
        }
        let query = self.metadata().query("report", &method::TOTALS, wire::ReportRequest {});
        query.await?.try_into()
    }

    /// Returns the security mode, the CAs and the enrolled servers.
    pub async fn security_status(&self) -> Result<SecurityStatus, ClientError> {
        let request = wire::SecurityStatusRequest {};
        let query = self.metadata().query("security status", &method::SECURITY_STATUS, request);
        Ok(query.await?.into())
    }

    /// Returns the next page of users, in name order after `start_after`. An empty page marks the end.
    pub async fn list_users(&self, start_after: &str) -> Result<Vec<User>, ClientError> {
        let request = wire::ListUsersRequest { start_after: start_after.to_owned() };
        let query = self.metadata().query("list users", &method::LIST_USERS, request);
        Ok(query.await?.users.into_iter().map(Into::into).collect())
    }

    /// Creates or changes a user. The change applies from the user's next call.
    pub async fn set_user(&self, name: &str, change: UserChange) -> Result<(), ClientError> {
        let UserChange { create, superuser, disabled, add_groups, remove_groups } = change;
        let name = name.to_owned();
        let change = wire::SetUser { name, create, superuser, disabled, add_groups, remove_groups };
        self.metadata().manage("change a user", Change::SetUser(change)).await.map(drop)
    }

    /// Deletes a user with all keys, tokens, group memberships and quotas. Files keep their owner, and the name stays
    /// reserved until [`release_user_name`](Self::release_user_name).
    pub async fn delete_user(&self, name: &str) -> Result<(), ClientError> {
        self.metadata().manage("delete a user", Change::DeleteUser(name.to_owned())).await.map(drop)
    }

    /// Lets a new user take the name of a deleted one, and with it that user's files, ACL entries and lifecycle rules.
    pub async fn release_user_name(&self, name: &str) -> Result<(), ClientError> {
        let change = Change::ReleaseUserName(name.to_owned());
        self.metadata().manage("release a user's name", change).await.map(drop)
    }

    /// Creates an access key, and its user if necessary. Without a `lifetime` it never expires.
    pub async fn create_access_key(
        &self,
        user: &str,
        lifetime: Option<Duration>,
    ) -> Result<Credentials, ClientError> {
        let key = AccessKey { user: user.to_owned(), secret: self.new_secret() };
        let change = Change::AddKey(wire::AddKey {
            user: user.to_owned(),
            hash: key.secret.hash().as_bytes().to_vec().into(),
            lifetime_ms: lifetime.map_or(0, milliseconds),
        });
        let wire::ManageResponse { roots, namenodes, .. } =
            self.metadata().manage("create an access key", change).await?;
        Ok(Credentials { cluster: self.cluster_id(), namenodes, key, roots })
    }

    /// Revokes the key of `user` with this `id`, or all of the user's keys if `id` is `None`. This applies from the
    /// next call.
    pub async fn revoke_access_key(&self, user: &str, id: Option<&str>) -> Result<(), ClientError> {
        if id == Some("") {
            return Err(ClientError::InvalidOption {
                option: "key id",
                why: "is empty".to_owned(),
            });
        }
        let change =
            wire::RevokeKey { user: user.to_owned(), id: id.unwrap_or_default().to_owned() };
        self.metadata().manage("revoke an access key", Change::RevokeKey(change)).await.map(drop)
    }

    /// Creates a token that admits up to `uses` servers with this `role`.
    pub async fn create_join_token(
        &self,
        role: ServerRole,
        lifetime: Duration,
        uses: u32,
    ) -> Result<JoinToken, ClientError> {
        let secret = self.new_secret();
        let hash = secret.hash().as_bytes().to_vec().into();
        let lifetime_ms = milliseconds(lifetime);
        let change =
            Change::AddJoinToken(wire::AddJoinToken { hash, role: role.into(), lifetime_ms, uses });
        let pin = self.metadata().manage("create a join token", change).await?.pin;
        let pin = pin[..].try_into().map_err(|_| ClientError::BadAnswer {
            peer: "the namenode".to_owned(),
            what: "the pin of its CA is not 32 bytes".to_owned(),
        })?;
        Ok(JoinToken { cluster: self.cluster_id(), pin, role, secret })
    }

    /// Revokes the server with this address or key id, or the datanode with this id, and closes its connections to the
    /// namenodes.
    pub async fn revoke_server(&self, server: &str) -> Result<(), ClientError> {
        self.metadata()
            .manage("revoke a server", Change::RevokeServer(server.to_owned()))
            .await
            .map(drop)
    }

    /// Changes the security mode or rotates a key. Each server applies the change within about a second: see
    /// [`Server::is_current`].
    pub async fn change_security(&self, action: SecurityAction) -> Result<(), ClientError> {
        let action = match action {
            SecurityAction::Require => Action::Require,
            SecurityAction::RotateBlockKey => Action::RotateBlockKey,
            SecurityAction::RotateClusterKey => Action::RotateClusterKey,
            SecurityAction::RotateCa => Action::RotateCa,
            SecurityAction::RetireCa => Action::RetireCa,
            SecurityAction::RevokeJoinTokens => Action::RevokeJoinTokens,
            SecurityAction::AllowHadoopTokens => Action::AllowHadoopTokens,
            SecurityAction::DenyHadoopTokens => Action::DenyHadoopTokens,
            SecurityAction::RotateCredentialKey => Action::RotateCredentialKey,
            SecurityAction::DenyKerberos => Action::DenyKerberos,
            SecurityAction::RotateDiskKey => Action::RotateDiskKey,
            SecurityAction::RequireEncryption => Action::RequireEncryption,
        };
        self.metadata().manage("change security", Change::Action(action.into())).await.map(drop)
    }

    fn new_secret(&self) -> Secret {
        // Build the secret from two random ids. Each id comes from a fresh seed, so forked processes never generate the
        // same secret.
        let (random, mut secret) = (&self.metadata().seams.random, Secret([0; 32]));
        secret.0.copy_from_slice([random.next_id(), random.next_id()].as_flattened());
        secret
    }
}

/// Converts a lifetime to milliseconds, at least 1, because 0 means unlimited.
fn milliseconds(lifetime: Duration) -> u64 {
    u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX).max(1)
}
